//! A private network with nodes that can be cut off from it: what they send and what is sent to them disappears without
//! an error, as behind a broken switch. All of it is the loopback interface of a network namespace, so nothing of this
//! machine's own network is touched, and everything is gone when the last process in it ends.
//!
//! ```text
//! address of a node:  what it listens on, and what a rule for its user id makes the source of its connections
//! cut off:            a filter sends all packets from and to that address into a queue that drops them
//! blocked:            the same for the packets from that address to one listener
//! ```

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::server::{free_address, without_settings};

/// The user id of the node numbered 0. Nobody has these.
const FIRST_USER: u32 = 61_000;

/// A class whose packets are dropped; all others pass. Changes no packet's way yet.
const SETUP: &str = "
ip link set lo up
ip rule add pref 100 lookup local
ip rule del pref 0
tc qdisc add dev lo root handle 1: htb
tc class add dev lo parent 1: classid 1:1 htb rate 1gbit quantum 60000
tc qdisc add dev lo parent 1:1 blackhole
echo ready
exec cat
";

/// Runs in a new mount namespace. A process with libfaketime leaves files in `/dev/shm` when it is killed.
const ENTER_HOST: &str = r#"
mount --bind "$0" /etc/resolv.conf
mount -t tmpfs tmpfs /dev/shm
exec setpriv --clear-groups "$@"
"#;

/// Where a node runs.
#[derive(Clone, Debug)]
pub struct Host {
    /// The address of its listeners.
    pub address: String,
    /// As whom it runs, if not as the test.
    pub(crate) user: Option<u32>,
    /// What it sees as `/etc/resolv.conf`, if not this machine's file.
    pub(crate) resolv_conf: Option<PathBuf>,
}

impl Default for Host {
    /// This machine, as the test.
    fn default() -> Host {
        Host { address: "127.0.0.1".to_owned(), user: None, resolv_conf: None }
    }
}

impl Host {
    /// As [`free_address`], on this host.
    #[must_use]
    pub fn free_address(&self) -> String {
        free_address().replace("127.0.0.1", &self.address)
    }

    /// The command that runs a program on this host. The child process becomes that program.
    pub(crate) fn command(&self, program: &Path, variables: &[(String, String)]) -> Command {
        let variables = variables.iter().cloned();
        let (Some(user), Some(resolv_conf)) = (self.user, &self.resolv_conf) else {
            let mut command = without_settings(program);
            command.envs(variables);
            if let Some(user) = self.user {
                command.uid(user);
            }
            return command;
        };
        let mut command = without_settings(Path::new("unshare"));
        command.args(["--mount", "sh", "-ec", ENTER_HOST]).arg(resolv_conf);
        command.arg(format!("--reuid={user}")).arg("env");
        // A preloaded library is meant only for the program.
        command.args(variables.map(|(name, value)| format!("{name}={value}"))).arg(program);
        command
    }
}

/// The network of a thread and of what it starts.
pub struct Network(());

impl Network {
    /// Runs `test` in a thread with a network of its own, or with the reason why it has none.
    pub fn run_in(test: impl FnOnce(Result<Network, String>) + Send) {
        let named = thread::Builder::new().name(crate::test_name().unwrap_or_default());
        let outcome = thread::scope(|scope| {
            named
                .spawn_scoped(scope, || test(Network::enter()))
                .expect("a thread can be started")
                .join()
        });
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }

    fn enter() -> Result<Network, String> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-ec", SETUP]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child =
            command.stderr(Stdio::piped()).spawn().map_err(|error| format!("unshare: {error}"))?;
        let mut said = String::new();
        let stdout = child.stdout.take().expect("it is piped");
        let _ignored = BufReader::new(stdout).read_line(&mut said);
        let entered = (said == "ready\n").then(|| {
            let name_space = File::open(format!("/proc/{}/ns/net", child.id()))?;
            move_into_link_name_space(name_space.as_fd(), Some(LinkNameSpaceType::Network))
                .map_err(std::io::Error::from)
        });
        // Without its input, it ends.
        let output = child.wait_with_output().map_err(|error| error.to_string())?;
        match entered {
            Some(entered) => entered.map(|()| Network(())).map_err(|error| error.to_string()),
            None => Err(String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")),
        }
    }

    /// The host numbered so, from 0 to 99.
    ///
    /// # Panics
    /// When it was made before.
    #[must_use]
    pub fn host(&self, number: u32) -> Host {
        let (address, user) = (format!("127.0.1.{}", number + 1), FIRST_USER + number);
        let table = 1000 + number;
        run(&format!("ip route add local 127.0.0.0/8 dev lo src {address} table {table}"));
        run(&format!("ip rule add pref 10 uidrange {user}-{user} lookup {table}"));
        // It always reaches itself.
        let itself = format!("u32 match ip src {address} match ip dst {address}");
        run(&format!("tc filter add dev lo parent 1: protocol ip prio 1 {itself} flowid 1:0"));
        Host { address, user: Some(user), resolv_conf: None }
    }

    /// From now on the host reaches nobody and nobody reaches it.
    pub fn cut_off(&self, host: &Host) {
        for end in ["src", "dst"] {
            drop_packets(&format!("match ip {end} {}", host.address));
        }
    }

    /// From now on the host cannot call the listener at `address`, as behind a firewall. Calls in the other direction work.
    ///
    /// # Panics
    /// When the address has no port.
    pub fn block(&self, host: &Host, address: &str) {
        let (target, port) = address.split_once(':').expect("a listener has a port");
        let source = &host.address;
        drop_packets(&format!(
            "match ip src {source} match ip dst {target} match ip dport {port} 0xffff"
        ));
    }

    /// From now on nobody can call the listener at `address`.
    ///
    /// # Panics
    /// When the address has no port.
    pub fn close(&self, address: &str) {
        let (target, port) = address.split_once(':').expect("a listener has a port");
        drop_packets(&format!("match ip dst {target} match ip dport {port} 0xffff"));
    }

    /// From now on packets of 2 KiB or more are lost between two hosts, as with a wrong MTU.
    pub fn drop_large_packets(&self, one: &Host, other: &Host) {
        for (from, to) in [(&one.address, &other.address), (&other.address, &one.address)] {
            // A filter can test only bits of the packet's length.
            for bit in (11..16).map(|it| 1 << it) {
                let is_large = format!("match u16 {bit:#x} {bit:#x} at 2");
                drop_packets(&format!("match ip src {from} match ip dst {to} {is_large}"));
            }
        }
    }

    /// Ends all cuts and blocks.
    ///
    /// # Panics
    /// When there is none.
    pub fn reconnect(&self) {
        run("tc filter del dev lo parent 1: prio 2");
    }
}

fn drop_packets(matching: &str) {
    run(&format!("tc filter add dev lo parent 1: protocol ip prio 2 u32 {matching} flowid 1:1"));
}

fn run(line: &str) {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().expect("a line has a word"));
    let output = command.args(words).output().expect("the program made the network before");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}
