//! For each rule of `spec/README.md`: a fault in the code that breaks it, and the steps of its counterexample. Random
//! histories would take hours to come upon some of them. The steps check nothing; the clients find what is lost.
//!
//! All are about the first shard, which node A serves at the beginning.

use std::time::Duration;

use thetis_journal::sim::{Call, Fault};
use thetis_types::sync::mpsc;
use thetis_types::{ShardId, thread};

use super::clients::{LARGE, served};
use super::machine::End;
use super::metadata::Access;
use super::network::Way;
use super::site::{Site, records};
use crate::{Outcome, Setting};

pub(super) const A: u32 = 1;
pub(super) const B: u32 = 2;
pub(super) const C: u32 = 3;
pub(super) const SHARD: ShardId = ShardId(0);
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// How long a step may take. With the rule in place some never happen, and the next one follows all the same.
pub(super) const STEP_MAX: Duration = Duration::from_secs(6);
/// Bytes of a record that has blocks of its own.
pub(super) const RECORD: usize = 9_000;

/// A rule of the protocol, and how it is tested.
pub struct Scenario {
    /// As its table in `spec/README.md` or `sim/README.md` names it.
    pub rule: &'static str,
    /// The planted fault that breaks it.
    pub fault: &'static str,
    pub(super) steps: fn(&mut Site),
}

impl Scenario {
    /// Plays the steps; the seed decides the order of threads and how long calls take.
    #[must_use]
    pub fn play(&self, setting: Setting) -> Outcome {
        super::play_steps(setting, self.steps)
    }
}

/// One for each rule.
pub const SCENARIOS: [Scenario; 16] = [
    Scenario {
        rule: "a fence is durable",
        fault: "copy: a fence is not written",
        steps: a_fenced_node_restarts,
    },
    Scenario {
        rule: "a fence covers what a copy lacks",
        fault: "copy: an empty one is not fenced",
        steps: an_empty_replica_is_fenced,
    },
    Scenario {
        rule: "a copy has on disk what it answers",
        fault: "copy: it says more than is durable",
        steps: the_new_owner_loses_power,
    },
    Scenario {
        rule: "the epoch of the contents decides first",
        fault: "copy: the position alone decides",
        steps: a_former_owner_wrote_further,
    },
    Scenario {
        rule: "a new owner brings up a quorum before it serves",
        fault: "mirror: an owner serves before a quorum has its contents",
        steps: the_new_owner_is_alone,
    },
    Scenario {
        rule: "without a fence only a copy with everything is named",
        fault: "mirror: any copy may go on without a fence",
        steps: the_heir_lags,
    },
    Scenario {
        rule: "an emptied disk is another copy",
        fault: "copy: an emptied disk counts as the old one",
        steps: a_disk_is_emptied,
    },
    Scenario {
        rule: "a restart needs a new epoch",
        fault: "cluster: a restart keeps its epoch",
        steps: the_owner_restarts_with_less,
    },
    Scenario {
        rule: "a failed opening needs a new epoch",
        fault: "cluster: a failed opening keeps its epoch",
        steps: an_opening_fails,
    },
    Scenario {
        rule: "new contents replace the old in one step",
        fault: "copy: it has the epoch of new contents before them",
        steps: bringing_up_is_interrupted,
    },
    Scenario {
        rule: "changes apply in order and without gaps",
        fault: "copy: changes may be missing",
        steps: a_connection_breaks,
    },
    Scenario {
        rule: "new copies are named when a quorum of them has everything",
        fault: "cluster: new copies are named at once",
        steps: a_new_replica_is_slow,
    },
    Scenario {
        rule: "while copies are replaced both sets have a say",
        fault: "mirror: only the newest set counts",
        steps: new_replicas_are_not_named_yet,
    },
    Scenario {
        rule: "the copies are read after the term has ended",
        fault: "cluster: the copies are read before the term has ended",
        steps: a_takeover_is_held_up,
    },
    Scenario {
        rule: "the copies record is replaced only as it was read",
        fault: "cluster: any record of the copies is replaced",
        steps: an_old_write_arrives,
    },
    Scenario {
        rule: "metadata writes are guarded",
        fault: "cluster: a former owner names copies",
        steps: a_write_of_a_former_owner_arrives,
    },
];

impl Site {
    /// So many nodes, with one record on all of them.
    pub(super) fn found(&mut self, nodes: u32) {
        self.add();
        self.make_topic();
        (1..nodes).for_each(|_| self.add());
        self.await_whole();
        self.write(A, RECORD);
        thread::sleep(SECOND);
    }

    /// Appends through a node once it serves the shard, and waits a while for the answer. Whether it was acknowledged.
    pub(super) fn write(&self, node: u32, bytes: usize) -> bool {
        let stream = || served(self.node(node)?.catalog()).pop();
        self.wait(STEP_MAX, |_| stream().is_some());
        let Some(stream) = stream() else { return false };
        let (clients, (answered, answer)) = (self.shared.clients.clone(), mpsc::sync_channel(1));
        thread::spawn(move || answered.try_send(clients.write(&stream, bytes)).is_ok());
        answer.recv_timeout(STEP_MAX) == Ok(true)
    }

    /// Waits until B or C is named as the owner. Returns that node, and the other one.
    pub(super) fn successor(&self) -> (u32, u32) {
        self.wait(STEP_MAX, |view| view.shards[&SHARD].owner > Some(A));
        if self.view().shards[&SHARD].owner == Some(C) { (C, B) } else { (B, C) }
    }

    fn await_replicas(&self, count: usize) {
        self.wait(3 * STEP_MAX, |view| view.shards[&SHARD].replicas.len() == count);
    }

    /// A node ends, and others know at once.
    pub(super) fn lose(&mut self, node: u32) {
        self.end(node, End::Kill);
        self.end_lease(node);
    }

    /// A node joins, and the write that names its replica stays under way.
    fn add_unnamed(&mut self) {
        self.access(A, Access::Late(records("copies")));
        self.add();
        self.wait(STEP_MAX, |_| self.machines[&A].uplink.has_late_writes());
    }

    /// A is cut off and replaced, and its successor reaches nobody. Returns the third node.
    pub(super) fn replace_unnoticed(&self) -> u32 {
        self.isolate(A);
        self.end_lease(A);
        let (_, other) = self.successor();
        self.link(B, C, Way::Cut);
        other
    }

    /// A is lost after a record that B did not get.
    fn lose_a_while_b_lags(&mut self) {
        self.link(A, B, Way::Cut);
        self.write(A, RECORD);
        self.lose(A);
        self.successor();
    }

    /// A comes back in the place of another node, and the two that run decide.
    fn exchange_for_a(&mut self, node: u32) {
        self.lose(node);
        self.shared.net.open_all();
        self.start(A);
        thread::sleep(STEP_MAX);
    }
}

fn a_fenced_node_restarts(site: &mut Site) {
    site.found(3);
    let other = site.replace_unnoticed();
    site.end(other, End::Kill);
    site.start(other);
    site.link(A, other, Way::Open);
    site.write(A, RECORD);
}

fn an_empty_replica_is_fenced(site: &mut Site) {
    site.found(2);
    site.link(A, C, Way::Slow(SECOND));
    site.add();
    site.await_replicas(3);
    site.replace_unnoticed();
    site.link(A, C, Way::Open);
    site.write(A, RECORD);
}

fn the_new_owner_loses_power(site: &mut Site) {
    site.found(3);
    site.machines[&B].disk(SHARD).fail(Some(Fault { call: Call::Sync, after: 0, sticky: false }));
    site.write(A, LARGE);
    site.lose(A);
    site.successor();
    site.link(B, C, Way::Cut);
    thread::sleep(SECOND);
    site.end(B, End::PowerCut);
}

fn a_former_owner_wrote_further(site: &mut Site) {
    site.found(3);
    site.isolate(A);
    // Farther than its successor, which begins a file for its stamp.
    for _ in 0..8 {
        site.write(A, 30_000);
    }
    site.lose(A);
    let (owner, _) = site.successor();
    thread::sleep(SECOND);
    site.exchange_for_a(owner);
}

fn the_new_owner_is_alone(site: &mut Site) {
    site.found(3);
    site.lose(A);
    let (owner, _) = site.successor();
    site.link(B, C, Way::Cut);
    site.write(owner, RECORD);
    site.exchange_for_a(owner);
}

fn the_heir_lags(site: &mut Site) {
    site.found(3);
    site.link(A, B, Way::Cut);
    site.write(A, RECORD);
    site.end(A, End::Stop);
}

fn a_disk_is_emptied(site: &mut Site) {
    site.found(3);
    site.link(A, B, Way::Cut);
    site.write(A, RECORD);
    site.end(C, End::DiskLost);
    site.lose(A);
    site.start(C);
    site.successor();
}

fn the_owner_restarts_with_less(site: &mut Site) {
    site.found(3);
    site.link(A, B, Way::Cut);
    site.machines[&A].disk(SHARD).fail(Some(Fault { call: Call::Write, after: 0, sticky: true }));
    site.write(A, RECORD);
    site.end(A, End::Kill);
    site.link(A, C, Way::Cut);
    site.link(A, B, Way::Open);
    site.start(A);
    thread::sleep(2 * SECOND);
    site.lose(A);
    site.successor();
}

fn an_opening_fails(site: &mut Site) {
    site.found(3);
    site.lose(A);
    let (owner, _) = site.successor();
    // The first two files it makes say which epoch it has; the others are those of the journal.
    site.machines[&owner].disk(SHARD).fail(Some(Fault {
        call: Call::Create,
        after: 2,
        sticky: true,
    }));
    thread::sleep(SECOND);
}

fn bringing_up_is_interrupted(site: &mut Site) {
    site.found(3);
    site.link(B, C, Way::Slow(SECOND));
    site.lose_a_while_b_lags();
    // The first message of the new owner has arrived, and no other.
    thread::sleep(2 * SECOND);
    site.exchange_for_a(C);
}

fn a_connection_breaks(site: &mut Site) {
    site.found(3);
    site.link(A, B, Way::Cut);
    site.write(A, RECORD);
    site.shared.net.reset(B);
    site.link(A, B, Way::Open);
    site.link(A, C, Way::Cut);
    site.write(A, RECORD);
    site.lose(A);
    site.successor();
}

fn a_new_replica_is_slow(site: &mut Site) {
    site.found(1);
    site.link(A, B, Way::Slow(SECOND));
    site.add();
    site.await_replicas(2);
    site.lose(A);
    site.successor();
}

fn new_replicas_are_not_named_yet(site: &mut Site) {
    site.found(2);
    site.add_unnamed();
    site.lose_a_while_b_lags();
}

fn a_takeover_is_held_up(site: &mut Site) {
    site.found(2);
    site.access(B, Access::Held(records("term")));
    site.end_lease(A);
    thread::sleep(2 * SECOND);
    site.add();
    site.await_replicas(3);
    site.link(A, B, Way::Cut);
    site.write(A, RECORD);
    [A, C].into_iter().for_each(|node| site.access(node, Access::Cut));
    site.access(B, Access::Open);
    site.successor();
}

fn an_old_write_arrives(site: &mut Site) {
    site.found(1);
    site.add_unnamed();
    site.access(A, Access::Open);
    site.add();
    site.await_whole();
    site.machines[&A].uplink.deliver();
    site.lose_a_while_b_lags();
}

fn a_write_of_a_former_owner_arrives(site: &mut Site) {
    site.found(1);
    site.add_unnamed();
    site.link(A, B, Way::Cut);
    site.end(A, End::Kill);
    site.start(A);
    site.write(A, RECORD);
    site.machines[&A].uplink.deliver();
    site.lose(A);
    site.successor();
}
