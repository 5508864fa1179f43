//! Runs a test that was written for one node on a cluster (`THETIS_E2E_NODES=3`): two more nodes join its server.
//!
//! Pulsar's test clients look topics up, so all three nodes lead partitions for them. The tests of the other protocols send raw
//! requests to one address, so their server leads everything, and the other two only keep replicas and vote.

use serde_json::Value;
use tempfile::NamedTempFile;

use crate::builder::value_of;
use crate::server::{Server, free_address, run};
use crate::slots;
use crate::wait::eventually;

/// The flags of which each node needs its own value.
const LISTENERS: [&str; 5] = ["--text", "--pulsar", "--pulsar-http", "--admin", "--registry"];

/// The other two nodes of a server.
#[derive(Debug)]
pub(crate) struct Companions {
    meeting: String,
    /// The test's flags.
    flags: Vec<String>,
    /// The admin listener of the test's server.
    admin: String,
    /// The file with an administrator, if the test enforces ACLs and has not arranged for the admin listener itself.
    login: Option<NamedTempFile>,
    /// Whether the test's server leads all shards.
    is_drained: bool,
    nodes: Vec<Server>,
}

/// One word for each flag and each value.
fn words(flags: &[String]) -> Vec<String> {
    let split = |flag: &String| match flag.split_once('=') {
        Some((name, value)) if LISTENERS.contains(&name) => vec![name.to_owned(), value.to_owned()],
        _ => vec![flag.clone()],
    };
    flags.iter().flat_map(split).collect()
}

impl Companions {
    /// Makes the server with these flags the founder of a cluster, if that is asked for and the test has no cluster of its own.
    pub(crate) fn of(
        flags: &mut Vec<String>,
        environment: &[(String, String)],
    ) -> Option<Companions> {
        let is_member = |flag: &String| flag.starts_with("--cluster") || flag.starts_with("--join");
        // The other nodes would lack the variables, such as those for a bucket.
        if !std::env::var("THETIS_E2E_NODES").is_ok_and(|it| it == "3")
            || flags.iter().any(is_member)
            || !environment.is_empty()
        {
            return None;
        }
        drop(slots::take(3 * slots::NODE));
        *flags = words(flags);
        let uses_admin = flags.iter().any(|flag| flag == "--admin");
        if !uses_admin {
            flags.extend(["--admin".to_owned(), free_address()]);
        }
        let admin = value_of(flags, "--admin")?.to_owned();
        let has_acls = flags.iter().any(|flag| flag.starts_with("--access-obey-rules"));
        let login = (has_acls && !uses_admin).then(|| {
            let login = NamedTempFile::new().expect("a temporary file can be made");
            std::fs::write(&login, "operator:secret").expect("it can be written");
            flags.push(format!("--access-admin-file={}", login.path().display()));
            flags.push("--admin-authenticate=true".to_owned());
            login
        });
        let companions = Companions {
            meeting: free_address(),
            flags: flags.clone(),
            admin,
            login,
            is_drained: !flags.iter().any(|flag| flag == "--pulsar"),
            nodes: Vec::new(),
        };
        flags.extend(["--cluster".to_owned(), companions.meeting.clone()]);
        Some(companions)
    }

    /// Called whenever the test's server has started. Returns when the cluster is whole, and led as the test needs it.
    pub(crate) fn settle(&mut self) {
        while self.nodes.len() < 2 {
            let mut flags = self.flags.clone();
            for at in 1..flags.len() {
                if LISTENERS.contains(&flags[at - 1].as_str()) {
                    flags[at] = free_address();
                }
            }
            flags.extend(["--join".to_owned(), self.meeting.clone()]);
            self.nodes.push(Server::builder().flags(flags).start());
        }
        self.await_shards("have three replicas", |shard| {
            let is_well = |copy: &Value| copy["state"] == "serves" || copy["state"] == "follows";
            shard["copies"].as_array().is_some_and(|all| all.len() == 3 && all.iter().all(is_well))
        });
        if self.is_drained {
            for node in ["2", "3"] {
                self.ask(&["drain", node]);
            }
            let serves = |copy: &Value| copy["state"] == "serves" && copy["node"] == 1;
            self.await_shards("are led by the first node", |shard| {
                shard["copies"].as_array().is_some_and(|all| all.iter().any(serves))
            });
        }
    }

    /// From now on the test's server leads all shards.
    pub(crate) fn drain(&mut self) {
        self.is_drained = true;
        self.settle();
    }

    fn await_shards(&self, what: &str, holds: impl Fn(&Value) -> bool) {
        eventually(&format!("all shards {what}"), || {
            let status: Value = serde_json::from_slice(&self.ask(&["status", "--json"])).ok()?;
            let shards = status["shards"].as_array()?;
            (shards.len() == 3 && shards.iter().all(&holds)).then_some(())
        });
    }

    /// The output of a subcommand of `thetis cluster`.
    fn ask(&self, arguments: &[&str]) -> Vec<u8> {
        let mut command = run("cluster");
        command.args(arguments).args(["--admin", &self.admin]);
        command.args(self.login.iter().map(|file| format!("--login={}", file.path().display())));
        command.output().expect("the program runs").stdout
    }
}
