//! A cluster of real processes under random faults, with clients of all protocols at once. Nothing acknowledged may be
//! lost, doubled or reordered, and the cluster must become whole with no more help than a supervisor gives.
//!
//! This file draws the faults and decides what to wait for between them. `tests/README.md` describes the test.
#![expect(clippy::disallowed_methods, reason = "faults last for a time, and pauses are measured")]

mod bookies;
mod brokers;
mod clients;
mod compacted;
mod conditions;
mod damage;
mod full;
mod health;
mod history;
mod idle;
mod incidents;
mod kinds;
mod memory;
mod mover;
mod nodes;
mod pauses;
mod raw;
mod storm;
mod throttle;
mod torn;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use thetis_e2e::network::Network;
use thetis_e2e::seed::{Dice, process_seed};
use thetis_e2e::wait::deadline;
use thetis_e2e::{clock, reproduce, say};

use crate::experiment::option;
use brokers::Brokers;
use clients::{Clients, KAFKA_PROGRAMS, PROGRAMS};
use damage::{Form, Target};
use health::Oracle;
use idle::Idle;
use kinds::{BOOKIE_KINDS, BookieFault, Condition, Fault, KINDS, Kind, parse_faults};
use mover::Mover;
use nodes::Supervisor;

const SHORT_DURATION: Duration = Duration::from_secs(30);
/// With conditions, the disks and the retention suffice for so long.
const DURATION_MAX: Duration = Duration::from_secs(4 * 3600);
/// The kinds of faults that Apache Kafka gets too.
const KINDS_BESIDE_KAFKA: &str = "kill,term,pause,cut-off,one-way";
/// The faults of nodes in a run with bookies. The others are about records on the nodes' disks.
const KINDS_BESIDE_BOOKIES: &str = "kill,term,pause,cut-off,one-way,wipe,restore,move";

/// How long a node is away or a link is down. Some faults end before the other nodes take over, and some after.
const FAULT_MS: std::ops::Range<u64> = 200..15_000;
/// The same beside moves, which are to meet many faults.
const FAULT_MS_BESIDE_MOVES: std::ops::Range<u64> = 100..4_000;
/// How much older a restored file or directory is.
const AGE_MS: std::ops::Range<u64> = 1_000..8_000;
const POLL_EVERY: Duration = Duration::from_millis(200);

#[test]
#[ignore = "ci: root, java, pulsar, alone, nightly"]
fn a_cluster_outlasts_a_few_faults() {
    let test = "random_faults::a_cluster_outlasts_a_few_faults";
    reproduce(test);
    let setup = Setup { nodes: 3, clients: PROGRAMS, has_brokers: false };
    let mut faults = KINDS.map(|(_, kind)| Fault { kind, second: None }).to_vec();
    // One of these would take the whole time.
    faults.retain(|fault| !fault.kind.is_condition());
    run(test, setup, &faults, End::After(SHORT_DURATION));
}

#[test]
#[ignore = "an experiment: cargo xtask experiment random-faults"]
fn a_cluster_outlasts_all_kinds_of_faults() {
    let minutes: u64 = option("times").unwrap_or(60);
    let nodes = option("nodes").unwrap_or(3);
    assert!((3..=9).contains(&nodes), "the number of nodes is from 3 to 9");
    let beside: Option<String> = option("beside");
    let (possible_faults, possible_clients) = match beside.as_deref() {
        None if has_bookies() => {
            let of_bookies = BOOKIE_KINDS.map(|(name, _)| name).join(",");
            (format!("{KINDS_BESIDE_BOOKIES},{of_bookies}"), PROGRAMS)
        }
        None => (KINDS.map(|(name, _)| name).join(","), PROGRAMS),
        Some("kafka") => (KINDS_BESIDE_KAFKA.to_owned(), KAFKA_PROGRAMS),
        Some(other) => panic!("--beside takes only kafka, not {other}"),
    };
    assert!(beside.is_none() || nodes == 3, "Apache Kafka is compared with three nodes");
    let faults = some_of("faults", &possible_faults);
    let clients = some_of("clients", possible_clients);
    say(&format!(
        "to reproduce: cargo xtask experiment random-faults --seed {} --times {minutes} --nodes {nodes} \
         --clients {clients} --faults {faults}{}{}",
        process_seed(),
        option::<String>("profile").map_or_else(String::new, |it| format!(" --profile {it}")),
        if beside.is_some() { " --beside kafka" } else { "" }
    ));
    let test = "random_faults::a_cluster_outlasts_all_kinds_of_faults";
    let setup = Setup { nodes, clients: &clients, has_brokers: beside.is_some() };
    run(test, setup, &parse_faults(&faults), End::After(Duration::from_secs(60 * minutes)));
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
    run(test, setup, &parse_faults(&faults), End::Moves(moves));
}

fn has_bookies() -> bool {
    option::<String>("profile").is_some_and(|it| it.starts_with("BOOKKEEPER_"))
}

/// The list in the option `name`, or without it all that is `possible`. Both are separated by commas.
fn some_of(name: &str, possible: &str) -> String {
    let chosen = option(name).unwrap_or_else(|| possible.to_owned());
    let is_possible = |word| possible.split(',').any(|it| it == word);
    assert!(
        chosen.split([',', '+']).all(is_possible),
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

fn run(test: &str, setup: Setup, faults: &[Fault], end: End) {
    let has_conditions = faults.iter().any(|fault| fault.kind.is_condition());
    let is_too_long = has_conditions && matches!(end, End::After(time) if time > DURATION_MAX);
    assert!(!is_too_long, "with these faults, a run lasts at most {DURATION_MAX:?}");
    if faults.iter().any(|it| it.kind.is_clock() || it.second.is_some_and(Kind::is_clock)) {
        clock::library().expect("a clock can be made wrong");
    }
    Network::run_in(|network| match network {
        Ok(network) => Run::start(&network, setup, has_conditions).play(faults, end),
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
    /// Only in a run with conditions.
    idle: Option<Idle>,
    /// While the clients write.
    oracle: Option<Oracle>,
    /// Whether the present fault comes during another one.
    is_second: bool,
    /// How many effects the conditions of each kind have had.
    effects: BTreeMap<Condition, u64>,
}

impl<'a> Run<'a> {
    fn start(network: &'a Network, setup: Setup, has_conditions: bool) -> Run<'a> {
        let name = format!("random-faults/{}-{}", process_seed(), std::process::id());
        let logs = thetis_e2e::target().join(name);
        fs::create_dir_all(&logs).expect("the directory for logs can be made");
        let nodes = Supervisor::start(network, setup.nodes, has_conditions);
        let brokers = if setup.has_brokers {
            Brokers::start(network, setup.nodes, &logs)
        } else {
            Brokers::default()
        };
        Run {
            idle: has_conditions.then(|| Idle::create(&nodes)),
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
            oracle: None,
            is_second: false,
            effects: BTreeMap::new(),
        }
    }

    fn play(&mut self, faults: &[Fault], end: End) {
        self.await_clients();
        self.began = Instant::now();
        let is_planned = faults.iter().all(|it| matches!(it.kind, Kind::Term | Kind::Move));
        self.oracle = Some(Oracle::new(is_planned));
        // Every kind is drawn once before any is drawn again, so that a short run has many kinds.
        let mut left = Vec::new();
        while self.goes_on(end) {
            if left.is_empty() {
                left = faults.to_vec();
            }
            let Fault { kind, second } = left.swap_remove(self.dice.index(left.len()));
            let node = self.dice.index(self.nodes.count());
            let second = second.or_else(|| self.draw_second(kind, faults));
            self.strike(kind, node, second);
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
        self.finish_bookies(faults.iter().any(|it| it.kind == Kind::Bookies(BookieFault::Replace)));
        self.await_whole();
        self.await_clients();
        self.oracle.take().inspect(|it| say(&format!("  /health reported {:?}", it.codes)));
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
        if option::<String>("profile").is_some_and(|it| it.starts_with("OBJECT_WAL")) {
            // Records bypass the journal, so it may have no tail to tear.
            self.effects.remove(&Condition::TornWrite);
        }
        assert!(
            self.effects.values().all(|it| *it > 0),
            "a fault had no effect: {:?}",
            self.effects
        );
    }

    /// Every other condition gets a second fault.
    fn draw_second(&mut self, first: Kind, faults: &[Fault]) -> Option<Kind> {
        let admitted =
            Vec::from_iter(faults.iter().map(|it| it.kind).filter(|it| first.admits(*it)));
        (!admitted.is_empty() && self.dice.once_in(2))
            .then(|| admitted[self.dice.index(admitted.len())])
    }

    /// Whether another fault is due. In a run of moves, starts these again, and lets them run for a while.
    fn goes_on(&mut self, end: End) -> bool {
        match end {
            End::After(duration) => self.began.elapsed() < duration,
            End::Moves(count) => {
                self.fault_ms = FAULT_MS_BESIDE_MOVES;
                self.mover.move_for(deadline());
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

    fn strike(&mut self, kind: Kind, node: usize, second: Option<Kind>) {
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
                self.nodes.wipe(node);
                self.nodes.start_again(node);
                self.damaged = Some(node);
            }
            Kind::Move => {
                self.note(node, &lasting("the partitions of all nodes move"));
                self.mover.move_for(time);
                // The next fault may meet the other half.
                self.wait(time / 2);
            }
            Kind::Bookies(fault) => self.strike_bookies(fault, node, time, &mut dice),
            Kind::Restore => self.restore(node, &mut dice),
            Kind::Damage(target) => self.damage(node, target, &mut dice),
            Kind::Condition(condition) => self.impose(condition, node, second, dice),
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
        self.nodes.restore(node, &backup);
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
        // The first fault has waited, and still lasts.
        if self.is_second {
            return;
        }
        if let Some(node) = self.damaged.take() {
            self.wait_until("the cluster is whole", |run| run.nodes.defect());
            self.wait_until("the damaged node is verified", |run| run.nodes.verify(node).err());
        }
        self.wait_until("the cluster is whole", |run| run.nodes.defect());
        self.wait_until("Apache Kafka is whole", |run| run.brokers.defect());
        self.check_idle();
    }

    fn check_idle(&mut self) {
        self.wait_until("all that is idle is served", |run| run.idle.as_ref()?.check().err());
    }

    /// Waits until every client has made progress on every partition. Moves end: on a slow machine, each transaction of
    /// Pulsar would meet one, and be aborted.
    fn await_clients(&mut self) {
        self.mover.move_for(Duration::ZERO);
        let since = Instant::now();
        self.wait_until("all clients go on", |run| run.clients.stalled(since));
    }

    /// Waits until `obstacle` finds none.
    fn wait_until(&mut self, what: &str, mut obstacle: impl FnMut(&Run) -> Option<String>) {
        let began = Instant::now();
        while let Some(obstacle) = obstacle(self) {
            assert!(began.elapsed() < deadline(), "waited in vain until {what}: {obstacle}");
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
            if let Some(oracle) = &mut self.oracle {
                oracle.check(&self.nodes, &self.clients);
            }
        }
    }

    fn note(&mut self, node: usize, what: &str) {
        self.note_at(Instant::now(), node, what);
    }

    fn note_at(&mut self, at: Instant, node: usize, what: &str) {
        self.note_subject(at, &format!("node {}", node + 1), what);
    }

    /// For a fault of something else than a node.
    fn note_of(&mut self, subject: &str, what: &str) {
        self.note_subject(Instant::now(), subject, what);
    }

    fn note_subject(&mut self, at: Instant, subject: &str, what: &str) {
        let seconds = at.duration_since(self.began).as_secs();
        let meanwhile = if self.is_second { " meanwhile" } else { "" };
        let line =
            format!("#{} at {seconds} s,{meanwhile} {subject}: {what}", self.faults.len() + 1);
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
