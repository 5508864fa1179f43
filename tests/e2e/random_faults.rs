//! A cluster of real processes under random faults, with clients of all protocols at once. Nothing acknowledged may be
//! lost, doubled or reordered, and the cluster must become whole with no more help than a supervisor gives.
//!
//! This file draws the faults and decides what to wait for between them. `tests/README.md` describes the test.
#![expect(clippy::disallowed_methods, reason = "faults last for a time, and pauses are measured")]

mod brokers;
mod clients;
mod compacted;
mod damage;
mod history;
mod mover;
mod nodes;
mod pauses;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use thetis_e2e::network::Network;
use thetis_e2e::seed::{Dice, process_seed};
use thetis_e2e::{reproduce, say};

use crate::experiment::option;
use brokers::Brokers;
use clients::{Clients, KAFKA_PROGRAMS, PROGRAMS};
use damage::{Form, Target};
use mover::Mover;
use nodes::Supervisor;

const DURATION_IN_CI: Duration = Duration::from_secs(30);
/// The kinds of faults that Apache Kafka gets too.
const KINDS_BESIDE_KAFKA: &str = "kill,term,pause,cut-off,one-way";

/// How long a node is away or a link is down. Some faults end before the other nodes take over, and some after.
const FAULT_MS: std::ops::Range<u64> = 200..15_000;
/// The same beside moves, which are to meet many faults.
const FAULT_MS_BESIDE_MOVES: std::ops::Range<u64> = 100..4_000;
/// How much older a restored file or directory is.
const AGE_MS: std::ops::Range<u64> = 1_000..8_000;
/// How long the cluster may take to become whole, and a client to go on. It only ends a run that is stuck.
const RECOVERY_MAX: Duration = Duration::from_secs(180);
const POLL_EVERY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Kill,
    Term,
    Pause,
    CutOff,
    OneWay,
    Wipe,
    Restore,
    Move,
    Damage(Target),
}

const KINDS: [(&str, Kind); 13] = [
    ("kill", Kind::Kill),
    ("term", Kind::Term),
    ("pause", Kind::Pause),
    ("cut-off", Kind::CutOff),
    ("one-way", Kind::OneWay),
    ("wipe", Kind::Wipe),
    ("restore", Kind::Restore),
    ("move", Kind::Move),
    ("sealed-file", Kind::Damage(Target::SealedFile)),
    ("open-file", Kind::Damage(Target::OpenFile)),
    ("state-file", Kind::Damage(Target::StateFile)),
    ("metadata", Kind::Damage(Target::Metadata)),
    ("raft-log", Kind::Damage(Target::RaftLog)),
];

fn parse_kinds(list: &str) -> Vec<Kind> {
    let parse = |name: &str| {
        let found = KINDS.iter().find(|(known, _)| *known == name);
        let names = KINDS.map(|(known, _)| known).join(",");
        found.unwrap_or_else(|| panic!("{name:?} is no kind of fault; choose from {names}")).1
    };
    list.split(',').map(parse).collect()
}

#[test]
#[ignore = "ci: root, java, pulsar, alone"]
fn a_cluster_outlasts_a_few_faults() {
    let test = "random_faults::a_cluster_outlasts_a_few_faults";
    reproduce(test);
    let setup = Setup { nodes: 3, clients: PROGRAMS, has_brokers: false };
    run(test, setup, &KINDS.map(|(_, kind)| kind), End::After(DURATION_IN_CI));
}

#[test]
#[ignore = "an experiment: cargo xtask experiment random-faults"]
fn a_cluster_outlasts_all_kinds_of_faults() {
    let minutes: u64 = option("times").unwrap_or(60);
    let nodes = option("nodes").unwrap_or(3);
    assert!((3..=9).contains(&nodes), "the number of nodes is from 3 to 9");
    let beside: Option<String> = option("beside");
    let (possible_faults, possible_clients) = match beside.as_deref() {
        None => (KINDS.map(|(name, _)| name).join(","), PROGRAMS),
        Some("kafka") => (KINDS_BESIDE_KAFKA.to_owned(), KAFKA_PROGRAMS),
        Some(other) => panic!("--beside takes only kafka, not {other}"),
    };
    assert!(beside.is_none() || nodes == 3, "Apache Kafka is compared with three nodes");
    let faults = some_of("faults", &possible_faults);
    let clients = some_of("clients", possible_clients);
    say(&format!(
        "to reproduce: cargo xtask experiment random-faults --seed {} --times {minutes} --nodes {nodes} \
         --clients {clients} --faults {faults}{}",
        process_seed(),
        if beside.is_some() { " --beside kafka" } else { "" }
    ));
    let test = "random_faults::a_cluster_outlasts_all_kinds_of_faults";
    let setup = Setup { nodes, clients: &clients, has_brokers: beside.is_some() };
    run(test, setup, &parse_kinds(&faults), End::After(Duration::from_secs(60 * minutes)));
}

#[test]
#[ignore = "an experiment: cargo xtask experiment moves"]
fn nothing_is_lost_or_doubled_by_many_moves() {
    let moves = option("times").unwrap_or(10_000);
    let faults = option("faults").unwrap_or_else(|| "kill,pause".to_owned());
    let clients = some_of("clients", PROGRAMS);
    say(&format!(
        "to reproduce: cargo xtask experiment moves --seed {} --times {moves} --clients {clients} \
         --faults {faults}",
        process_seed()
    ));
    let test = "random_faults::nothing_is_lost_or_doubled_by_many_moves";
    let setup = Setup { nodes: 3, clients: &clients, has_brokers: false };
    run(test, setup, &parse_kinds(&faults), End::Moves(moves));
}

/// The list in the option `name`, or without it all that is `possible`. Both are separated by commas.
fn some_of(name: &str, possible: &str) -> String {
    let chosen = option(name).unwrap_or_else(|| possible.to_owned());
    let is_possible = |word| possible.split(',').any(|it| it == word);
    assert!(
        chosen.split(',').all(is_possible),
        "--{name} cannot be {chosen}; choose from {possible}"
    );
    chosen
}

/// What takes part in a run.
#[derive(Clone, Copy)]
struct Setup<'a> {
    nodes: u32,
    clients: &'a str,
    /// Whether as many brokers of Apache Kafka get the same clients and faults.
    has_brokers: bool,
}

/// When the faults of a run end.
#[derive(Clone, Copy)]
enum End {
    After(Duration),
    /// Partitions move before and during each fault, until so many have.
    Moves(u64),
}

fn run(test: &str, setup: Setup, kinds: &[Kind], end: End) {
    Network::run_in(|network| match network {
        Ok(network) => Run::start(&network, setup).play(kinds, end),
        Err(why) => say(&format!("SKIPPED {test}: needs root, to make a network: {why}")),
    });
}

/// One run. The clients are dropped before the nodes.
struct Run<'a> {
    clients: Clients,
    mover: Arc<Mover>,
    fault_ms: std::ops::Range<u64>,
    nodes: Supervisor,
    brokers: Brokers,
    network: &'a Network,
    dice: Dice,
    /// The directory for the logs of nodes and clients.
    logs: PathBuf,
    began: Instant,
    /// When each fault began, and what it was.
    faults: Vec<(Instant, String)>,
    /// The node with damage that may be unrepaired.
    damaged: Option<usize>,
}

impl<'a> Run<'a> {
    fn start(network: &'a Network, setup: Setup) -> Run<'a> {
        let name = format!("random-faults/{}-{}", process_seed(), std::process::id());
        let logs = thetis_e2e::target().join(name);
        fs::create_dir_all(&logs).expect("the directory for logs can be made");
        let nodes = Supervisor::start(network, setup.nodes);
        let brokers = if setup.has_brokers {
            Brokers::start(network, setup.nodes, &logs)
        } else {
            Brokers::default()
        };
        Run {
            clients: Clients::start(&nodes, &brokers, setup.clients, &logs),
            mover: Mover::start(&nodes, &mut Dice::new(process_seed())),
            fault_ms: FAULT_MS,
            nodes,
            brokers,
            network,
            dice: Dice::new(process_seed()),
            logs,
            began: Instant::now(),
            faults: Vec::new(),
            damaged: None,
        }
    }

    fn play(&mut self, kinds: &[Kind], end: End) {
        self.await_clients();
        self.began = Instant::now();
        // Every kind is drawn once before any is drawn again, so that a short run has many kinds.
        let mut left = Vec::new();
        while self.goes_on(end) {
            if left.is_empty() {
                left = kinds.to_vec();
            }
            let kind = left.swap_remove(self.dice.index(left.len()));
            let node = self.dice.index(self.nodes.count());
            self.strike(kind, node);
            // Some faults meet a cluster that has not recovered from the last one.
            match self.dice.between(0, 4) {
                0 => {}
                1 => self.await_clients(),
                _ => {
                    self.await_whole();
                    self.await_clients();
                }
            }
        }
        self.mover.move_for(Duration::ZERO);
        self.await_whole();
        self.await_clients();
        self.clients.stop_writing();
        self.wait_until("all records are read again", |run| run.clients.unread());
        self.clients.check_text(&self.nodes);
        self.await_whole();
        say(&format!(
            "  {} faults, {} moves of a partition and {} of all coordinators, {} regroupings; nodes ended {} times by themselves",
            self.faults.len(),
            self.mover.done(),
            self.mover.coordinators_done(),
            self.nodes.regroupings(),
            self.nodes.exits()
        ));
    }

    /// Whether another fault is due. In a run of moves, starts these again, and lets them run for a while.
    fn goes_on(&mut self, end: End) -> bool {
        match end {
            End::After(duration) => self.began.elapsed() < duration,
            End::Moves(count) => {
                self.fault_ms = FAULT_MS_BESIDE_MOVES;
                self.mover.move_for(RECOVERY_MAX);
                let before = self.mover.done();
                self.wait_until("partitions move", |run| {
                    (run.mover.done() == before).then(|| format!("{before} have"))
                });
                let lead_ms = self.dice.between(0, FAULT_MS_BESIDE_MOVES.end);
                self.wait(Duration::from_millis(lead_ms));
                self.mover.done() < count
            }
        }
    }

    fn strike(&mut self, kind: Kind, node: usize) {
        // Drawn before anything that depends on the state of the cluster, so that a seed repeats the list of faults.
        let mut dice = Dice::new(self.dice.next_u64());
        let time = Duration::from_millis(dice.between(self.fault_ms.start, self.fault_ms.end));
        let lasting = |what: &str| format!("{what} for {:.1} s", time.as_secs_f64());
        match kind {
            Kind::Kill | Kind::Term => {
                let signal = if kind == Kind::Kill { "KILL" } else { "TERM" };
                self.note(node, &lasting(&format!("ended by SIG{signal}")));
                self.brokers.signal(node, signal);
                self.nodes.stop(node, signal);
                self.wait(time);
                self.nodes.start_again(node);
                self.brokers.start_again(node);
            }
            Kind::Pause => {
                self.note(node, &lasting("paused"));
                self.nodes.signal(node, "STOP");
                self.brokers.signal(node, "STOP");
                self.wait(time);
                self.nodes.signal(node, "CONT");
                self.brokers.signal(node, "CONT");
            }
            Kind::CutOff | Kind::OneWay => {
                let what = self.break_links(kind, node, &mut dice);
                self.note(node, &lasting(&what));
                self.wait(time);
                self.network.reconnect();
            }
            Kind::Wipe => {
                self.await_whole();
                self.note(node, "disk wiped");
                self.nodes.stop(node, "KILL");
                fs::remove_dir_all(self.nodes.data(node)).expect("the directory can be removed");
                self.nodes.start_again(node);
                self.damaged = Some(node);
            }
            Kind::Move => {
                self.note(node, &lasting("the partitions of all nodes move"));
                self.mover.move_for(time);
                // The next fault may meet the other half.
                self.wait(time / 2);
            }
            Kind::Restore => self.restore(node, &mut dice),
            Kind::Damage(target) => self.damage(node, target, &mut dice),
        }
    }

    /// Returns what it did.
    fn break_links(&self, kind: Kind, node: usize, dice: &mut Dice) -> String {
        let count = self.nodes.count();
        let others = (1..count).map(|step| (node + step) % count);
        let block = |from: usize, to: usize| {
            self.network.block(self.nodes.host(from), self.nodes.peer(to));
            self.brokers.block(self.network, from, to);
        };
        match (kind, dice.between(0, 3)) {
            (Kind::CutOff, _) => {
                self.network.cut_off(self.nodes.host(node));
                self.brokers.cut_off(self.network, node);
                "cut off".to_owned()
            }
            (_, 0) => {
                others.for_each(|other| block(other, node));
                "cannot be called by other nodes".to_owned()
            }
            (_, 1) => {
                others.for_each(|other| block(node, other));
                "cannot call other nodes".to_owned()
            }
            _ => {
                let other = (node + 1 + dice.index(count - 1)) % count;
                block(node, other);
                format!("cannot call node {}", other + 1)
            }
        }
    }

    /// Copies a node's directory, and lets the node go on for a while.
    fn back_up(&mut self, node: usize, dice: &mut Dice) -> PathBuf {
        let backup = self.nodes.back_up(node);
        self.wait(Duration::from_millis(dice.between(AGE_MS.start, AGE_MS.end)));
        backup
    }

    fn restore(&mut self, node: usize, dice: &mut Dice) {
        self.await_whole();
        let backup = self.back_up(node, dice);
        self.note(node, "directory restored from a backup");
        self.nodes.stop(node, if dice.once_in(2) { "KILL" } else { "TERM" });
        let data = self.nodes.data(node);
        fs::remove_dir_all(&data).expect("the directory can be removed");
        fs::rename(backup, data).expect("the backup can be moved");
        self.nodes.start_again(node);
        self.damaged = Some(node);
    }

    fn damage(&mut self, node: usize, target: Target, dice: &mut Dice) {
        self.await_whole();
        let form = Form::ALL[dice.index(Form::ALL.len())];
        let stop = [None, None, Some("KILL"), Some("TERM")][dice.index(4)];
        let backup = (form == Form::Older).then(|| self.back_up(node, dice));
        let began = Instant::now();
        if let Some(signal) = stop {
            self.nodes.stop(node, signal);
        }
        let what = damage::apply(&self.nodes.data(node), backup.as_deref(), target, form, dice);
        let state = stop.map_or("running".to_owned(), |signal| format!("after SIG{signal}"));
        self.note_at(began, node, &format!("{what}, {state}"));
        if stop.is_some() {
            self.nodes.start_again(node);
        }
        self.damaged = Some(node);
        // Time for the node and for readers to meet the damage.
        self.wait(Duration::from_millis(dice.between(0, AGE_MS.end)));
    }

    /// Waits until the cluster is whole. Damage that no node has noticed does not show in `/health`, so the damaged node
    /// is first made to read its files.
    fn await_whole(&mut self) {
        if let Some(node) = self.damaged.take() {
            self.wait_until("the cluster is whole", |run| run.nodes.defect());
            self.wait_until("the damaged node is verified", |run| run.nodes.verify(node).err());
        }
        self.wait_until("the cluster is whole", |run| run.nodes.defect());
        self.wait_until("Apache Kafka is whole", |run| run.brokers.defect());
    }

    /// Waits until every client has made progress on every partition. Moves end: on a slow machine, each transaction of
    /// Pulsar would meet one, and be aborted.
    fn await_clients(&mut self) {
        self.mover.move_for(Duration::ZERO);
        let since = Instant::now();
        self.wait_until("all clients go on", |run| run.clients.stalled(since));
    }

    /// Waits until `obstacle` finds none.
    fn wait_until(&mut self, what: &str, obstacle: impl Fn(&Run) -> Option<String>) {
        let began = Instant::now();
        while let Some(obstacle) = obstacle(self) {
            assert!(began.elapsed() < RECOVERY_MAX, "waited in vain until {what}: {obstacle}");
            self.wait(POLL_EVERY);
        }
    }

    /// Lets time pass, in which nodes that exit are started again and any violation ends the test.
    fn wait(&mut self, time: Duration) {
        let until = Instant::now() + time;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            std::thread::sleep(left.min(POLL_EVERY));
            self.nodes.supervise();
            self.clients.check();
        }
    }

    fn note(&mut self, node: usize, what: &str) {
        self.note_at(Instant::now(), node, what);
    }

    fn note_at(&mut self, at: Instant, node: usize, what: &str) {
        let seconds = at.duration_since(self.began).as_secs();
        let line = format!("#{} at {seconds} s, node {}: {what}", self.faults.len() + 1, node + 1);
        say(&format!("  {} {line}", time_of_day()));
        self.faults.push((at, line));
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.nodes.save_logs(&self.logs);
        self.clients.report(&self.faults);
        if std::thread::panicking() {
            say(&format!("the seed was {}, and the faults were:", process_seed()));
            self.faults.iter().for_each(|(_, line)| say(&format!("  {line}")));
            self.nodes.keep_directories();
        }
        say(&format!("the logs of nodes and clients are in {}", self.logs.display()));
    }
}

/// UTC, as in the logs of the nodes.
fn time_of_day() -> String {
    let seconds = thetis_e2e::wire::batch::now_ms() / 1000;
    format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}
