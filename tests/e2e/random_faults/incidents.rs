//! The steps of the conditions in which a node runs, but its work is refused or never arrives. If such a fault is the only one,
//! `/health` must name the node or part that it has harmed.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::Command;

use rustix::fs::OFlags;
use thetis_e2e::wire::Connection;

use super::conditions::Plan;
use super::kinds::{Condition, Kind};
use super::memory::MemoryLimit;
use super::{Run, health};

/// Enough for the clients of the run.
const CONNECTIONS_MAX: usize = 300;
const MEMORY_MIB: std::ops::Range<u64> = 96..256;

impl Run<'_> {
    fn is_alone(&self, plan: &Plan) -> bool {
        plan.second.is_none() && !self.is_second
    }

    /// The other nodes must take its work over, and name it and no other.
    fn hold_until_named(&mut self, plan: &mut Plan, harmed: Option<String>) {
        self.hold_until_failover(plan);
        let Some(harmed) = harmed else { return };
        let others = Vec::from_iter((0..self.nodes.count()).filter(|it| *it != plan.node));
        self.wait_until("the other nodes name the harmed one", |run| {
            let mut named = others.iter().map(|it| health::blamed(&run.nodes.cluster[*it]));
            named.find(|it| *it != [harmed.clone()]).map(|it| format!("one names {it:?}"))
        });
    }

    /// What `/health` calls the node, if this is the only fault.
    fn subject_of(&self, plan: &Plan) -> Option<String> {
        let id = || self.nodes.cluster[plan.node].status()["node"].clone();
        self.is_alone(plan).then(|| format!("node {}", id()))
    }

    fn restart_with(&mut self, plan: &mut Plan, flag: &str) {
        self.nodes.stop(plan.node, plan.signal());
        self.nodes.cluster[plan.node].add_flags([flag]);
        self.nodes.start_again(plan.node);
    }

    fn restart_without(&mut self, plan: &mut Plan, flag: &str) {
        self.nodes.stop(plan.node, plan.signal());
        self.nodes.cluster[plan.node].remove_flag(flag);
        self.nodes.start_again(plan.node);
    }

    /// The node keeps its lease, or its clients.
    pub(super) fn harm_network(&mut self, condition: Condition, plan: &mut Plan) -> u64 {
        let (node, harmed) = (plan.node, self.subject_of(plan));
        let others = Vec::from_iter((0..self.nodes.count()).filter(|it| *it != node));
        for &other in &others {
            let (network, nodes) = (self.network, &self.nodes);
            match condition {
                Condition::LargePackets => {
                    network.drop_large_packets(nodes.host(node), nodes.host(other))
                }
                Condition::ClosedPort => network.close(nodes.cluster[node].bootstrap()),
                _ => [(node, other), (other, node)]
                    .into_iter()
                    .for_each(|(from, to)| network.block(nodes.host(from), nodes.peer(to))),
            }
        }
        self.note(node, &format!("gets the fault {}", Kind::Condition(condition).name()));
        self.hold_until_named(plan, harmed);
        self.network.reconnect();
        others.len() as u64
    }

    pub(super) fn same_address(&mut self, plan: &mut Plan) -> u64 {
        let (other, harmed) = (plan.other_node(self.nodes.count()), self.subject_of(plan));
        self.note(
            plan.node,
            &format!("restarts, and advertises the address of node {}", other + 1),
        );
        let flag = format!("--kafka-advertised={}", self.nodes.cluster[other].bootstrap());
        self.restart_with(plan, &flag);
        self.hold_until_named(plan, harmed);
        self.restart_without(plan, &flag);
        1
    }

    pub(super) fn unwritable_directory(&mut self, plan: &mut Plan) -> u64 {
        let (data, harmed) = (self.nodes.data(plan.node), self.subject_of(plan));
        self.note(plan.node, "its directory is given to another user");
        let owner = data.metadata().expect("it is there").uid();
        give(&data, 0);
        self.hold_until_named(plan, harmed);
        give(&data, owner);
        1
    }

    pub(super) fn blocked_log(&mut self, plan: &mut Plan) -> u64 {
        self.note(plan.node, "restarts with a log that nobody reads");
        let path = self.nodes.data(plan.node).with_file_name("pipe");
        let made = Command::new("mkfifo").arg("--mode=666").arg(&path).status();
        assert!(made.expect("mkfifo can be run").success());
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
        let mut pipe = options.open(&path).expect("it was made");
        while pipe.write(&[b'\n'; 4096]).is_ok() {}
        let flag = format!("--log-file={}", path.display());
        self.restart_with(plan, &flag);
        self.hold(plan);
        if self.is_alone(plan) {
            self.await_subject(plan.node, "log", || {});
            self.await_whole();
            self.await_clients();
        }
        self.restart_without(plan, &flag);
        std::fs::remove_file(path).expect("it is the test's own");
        1
    }

    pub(super) fn leaked_connections(&mut self, plan: &mut Plan) -> u64 {
        self.note(plan.node, "restarts, and a client leaks all the connections that it allows");
        let flag = format!("--kafka-connections-max={CONNECTIONS_MAX}");
        self.restart_with(plan, &flag);
        let address = self.nodes.cluster[plan.node].bootstrap().to_owned();
        let mut leaked = Vec::new();
        let connect = || {
            let mut connection = Connection::open(&address).ok()?;
            connection.api_versions(0).ok().map(|_| connection)
        };
        let mut leak = || leaked.extend(std::iter::from_fn(connect));
        if self.is_alone(plan) {
            self.await_subject(plan.node, "kafka connection", &mut leak);
        } else {
            self.wait(plan.time / 4);
            leak();
            self.hold(plan);
        }
        self.restart_without(plan, &flag);
        leaked.len() as u64
    }

    /// Waits until this node and no other reports `subject`. Calls `meanwhile` before each look.
    fn await_subject(&mut self, node: usize, subject: &str, mut meanwhile: impl FnMut()) {
        self.wait_until(&format!("only the harmed node names {subject:?}"), |run| {
            meanwhile();
            let names = |it: &usize| health::names(&run.nodes.cluster[*it], subject);
            let naming = Vec::from_iter((0..run.nodes.count()).filter(names));
            (naming != [node]).then(|| format!("the nodes at {naming:?} do"))
        });
    }

    pub(super) fn memory_limit(&mut self, plan: &mut Plan) -> u64 {
        let mib = plan.dice.between(MEMORY_MIB.start, MEMORY_MIB.end);
        self.note(plan.node, &format!("restarts with {mib} MiB of memory"));
        self.nodes.stop(plan.node, plan.signal());
        self.nodes.start_again(plan.node);
        let limit = MemoryLimit::start(self.nodes.cluster[plan.node].process(), mib << 20);
        self.hold(plan);
        if self.is_alone(plan) {
            self.await_whole();
            self.await_clients();
        }
        let used = limit.used_bytes() >> 20;
        // It has derived its budget from the limit.
        self.nodes.stop(plan.node, plan.signal());
        self.nodes.start_again(plan.node);
        used
    }
}

/// Files may vanish meanwhile, so the result says nothing.
fn give(directory: &Path, user: u32) {
    let mut command = Command::new("chown");
    command.args(["-fR", &user.to_string()]).arg(directory).status().expect("chown can be run");
}
