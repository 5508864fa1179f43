//! The nodes on which random histories are played, and their restarts and failovers between the phases of a history.
//! `clients/python/histories.py` plays and judges them.

use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::pulsar::Broker;
use thetis_e2e::say;
use thetis_e2e::seed::process_seed;
use thetis_e2e::server::{Server, Stop};

use crate::experiment::option;

/// Histories with consecutive seeds.
#[derive(Clone, Copy)]
pub(crate) struct Histories {
    pub(crate) nodes: usize,
    pub(crate) seed: u64,
    pub(crate) times: u64,
}

impl Histories {
    /// Those that `cargo xtask experiment histories` asks for.
    pub(crate) fn fresh(default_times: u64) -> Histories {
        Histories {
            nodes: option("nodes").unwrap_or(1),
            seed: process_seed(),
            times: option("times").unwrap_or(default_times),
        }
    }

    /// Plays them on new nodes with these `flags`. `arguments` begin with the kind. Returns when they have passed.
    pub(crate) fn play(self, flags: &[&str], arguments: &[&str]) {
        let seed = format!("--seed={}", self.seed);
        let times = format!("--times={}", self.times);
        run("histories.py", &[arguments, &[&seed, &times]].concat(), self.nodes, flags);
    }
}

/// Apache Pulsar with the settings for histories, and the argument that names it.
pub(crate) fn apache_pulsar() -> (Broker, String) {
    let broker = Broker::start(include_str!("../clients/pulsar/histories.conf"));
    let argument = format!("--apache={},{},", broker.address, broker.http);
    (broker, argument)
}

/// Runs a program on one new node or three. Between its phases, a single node is restarted, and a cluster loses a node.
pub(crate) fn run(script: &str, arguments: &[&str], nodes: usize, flags: &[&str]) {
    assert!(matches!(nodes, 1 | 3), "histories run on 1 node or on 3, not on {nodes}");
    let builder = Server::builder().listen(&[Admin, Pulsar, PulsarHttp]).flags(flags);
    let start = |nodes: &[Server]| {
        Driver::python(script, &[arguments, &["--thetis", &addresses(nodes)]].concat())
    };
    if nodes == 1 {
        let mut alone = [builder.start()];
        serve(start(&alone), |stop| {
            if let Some(stop) = stop {
                alone[0].restart(stop);
            }
            addresses(&alone)
        });
    } else {
        let mut cluster = builder.cluster(nodes);
        cluster.await_balance();
        let mut failovers = 0;
        serve(start(&cluster), |stop| {
            cluster.iter_mut().filter(|node| !node.is_running()).for_each(Server::start_again);
            cluster.await_balance();
            if let Some(stop) = stop {
                lose_node(&mut cluster, failovers % nodes, stop);
                failovers += 1;
            }
            addresses(&cluster)
        });
    }
}

/// Tells `program` the addresses that `prepare` returns for each phase. Before phase 0 no node is stopped.
fn serve(mut program: Driver, mut prepare: impl FnMut(Option<Stop>) -> String) {
    while let Some(line) = program.next_line() {
        if let Some(phase) = line.strip_prefix("prepare ") {
            let stop = match phase.parse::<u32>().expect("a phase has a number") {
                0 => None,
                1 => Some(Stop::Kill),
                _ => Some(Stop::Term),
            };
            program.send(&prepare(stop));
        } else if line != "working" {
            say(&line);
        }
    }
    program.finish();
}

fn lose_node(cluster: &mut Cluster, lost: usize, stop: Stop) {
    cluster[lost].stop(stop);
    for other in (0..cluster.len()).filter(|index| *index != lost) {
        // Nodes are numbered from 1, in the order in which they joined.
        cluster.await_takeover(lost + 1, other);
    }
}

/// Those of the nodes that run, as `history_run.py` reads them.
fn addresses(nodes: &[Server]) -> String {
    let of = |node: &Server| [node.pulsar(), node.pulsar_http(), node.bootstrap()].join(",");
    Vec::from_iter(nodes.iter().filter(|node| node.is_running()).map(of)).join(" ")
}
