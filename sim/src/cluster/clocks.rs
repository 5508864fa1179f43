//! Machines with wrong clocks. Each history stamps records, applies retention on every node, and checks that no record
//! goes before its time. Most also check that a record goes when its time has come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use thetis_catalog::{Format, TopicSpec};
use thetis_stream::{Append, Stream};
use thetis_types::clock::Clock;
use thetis_types::{Entry, schedule, thread};

use super::machine::End;
use super::scenarios::{A, B, C, SECOND, STEP_MAX, Scenario};
use super::site::{HEALING_MAX, Site};
use crate::chance::one_of;
use crate::world::Time;

pub(super) const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

/// Topics whose retention is longer than a history, and much shorter.
const KEPT: (&str, i64) = ("kept", HOUR_MS);
const BRIEF: (&str, i64) = ("brief", 1_000);

/// The clocks of one machine.
pub(super) struct MachineClock {
    pub(super) time: Arc<Time>,
    /// How far its wall clock is ahead.
    pub(super) skew_ms: Arc<AtomicI64>,
}

impl Clock for MachineClock {
    fn wall_ms(&self) -> i64 {
        self.time.wall_ms() + self.skew_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        self.time.monotonic()
    }
}

/// One for each way in which clocks are wrong.
pub const WRONG_CLOCKS: [Scenario; 7] = [
    Scenario {
        rule: "a node starts with a wrong clock",
        fault: "time: a node trusts its own clock",
        steps: a_node_starts_wrong,
    },
    Scenario {
        rule: "the clock of a leader jumps",
        fault: "time: a node trusts its own clock",
        steps: a_clock_jumps,
    },
    Scenario {
        rule: "the first node of a cluster has a wrong clock",
        fault: "time: a node trusts its own clock",
        steps: the_founder_is_wrong,
    },
    Scenario {
        rule: "a node starts with a wrong clock while another is down",
        fault: "time: an agreement is forgotten",
        steps: one_node_remembers,
    },
    Scenario {
        rule: "all nodes start, and no two clocks agree",
        fault: "time: a node without a majority acts alone",
        steps: |site| all_start_with(site, [9 * HOUR_MS, 5 * HOUR_MS, one_of(&[0, -YEAR_MS])]),
    },
    Scenario {
        rule: "all nodes start a year behind",
        fault: "time: stamps follow a clock that is set back",
        steps: |site| all_start_with(site, [-YEAR_MS; 3]),
    },
    Scenario {
        rule: "the clock of a client is a year ahead",
        fault: "time: a future timestamp is believed",
        steps: a_client_is_ahead,
    },
];

fn any_skew_ms() -> i64 {
    one_of(&[9 * HOUR_MS, -9 * HOUR_MS, YEAR_MS, -YEAR_MS])
}

impl Site {
    pub(super) fn set_clock(&self, node: u32, skew_ms: i64) {
        schedule::note(format_args!("the clock of node {node} is {skew_ms} ms ahead"));
        self.machines[&node].skew_ms.store(skew_ms, Ordering::Relaxed);
        // Tells the checks that time may have jumped: most clocks may be wrong by now.
        self.shared.time.set_wall(0);
    }

    fn start_with_clock(&mut self, node: u32, skew_ms: i64) {
        self.end(node, End::Kill);
        self.set_clock(node, skew_ms);
        self.start(node);
    }

    /// Adds nodes until there are three, and creates both topics on A, with a record in the one that keeps it.
    fn found_with_retention(&mut self) {
        (self.machines.len()..3).for_each(|_| self.add());
        self.await_whole();
        thread::sleep(SECOND);
        for (name, ms) in [KEPT, BRIEF] {
            let configs = BTreeMap::from([("retention.ms".to_owned(), ms.to_string())]);
            let spec =
                TopicSpec { name: name.into(), partitions: 1, format: Format::Kafka, configs };
            self.node(A).expect("it runs").catalog().create_here(spec).expect("nothing fails yet");
        }
        self.stamp(KEPT.0, 0);
    }

    fn stream_of(&self, topic: &str) -> Option<Stream> {
        self.running().find_map(|node| node.catalog().get(topic)?.here().next().cloned())
    }

    /// Appends a record whose timestamp is so far ahead of the leader's stamp.
    fn stamp(&self, topic: &str, ahead_ms: i64) {
        let append = |stream: Stream| {
            let entry = Entry::of_record("record".into(), stream.stamp_ms() + ahead_ms);
            stream.append(&Append::of(entry)).and_then(|it| it.wait()).is_ok()
        };
        assert!(self.wait(HEALING_MAX, |_| self.stream_of(topic).is_some_and(append)), "no leader");
    }

    /// Applies retention until `topic` has so many records; whether it does.
    fn retains(&self, topic: &str, records: u64) -> bool {
        self.wait(3 * STEP_MAX, |_| {
            for node in self.running() {
                node.catalog().retain();
            }
            self.stream_of(topic)
                .is_some_and(|it| it.committed_end() == it.trim_offset().plus(records))
        })
    }

    fn check_expiry(&self) {
        self.stamp(BRIEF.0, 0);
        assert!(self.retains(BRIEF.0, 0), "retention has stopped");
    }

    /// Neither a record from before the fault nor a new one may go, also after all clocks are corrected.
    fn check_nothing_goes_early(&self) {
        self.stamp(KEPT.0, 0);
        let stream = self.stream_of(KEPT.0).expect("it has just taken a record");
        let late_ms = self.shared.time.wall_ms() - stream.stamp_ms();
        assert!(late_ms < KEPT.1, "a new record is stamped as expired");
        let records = stream.committed_end().0;
        assert!(self.retains(KEPT.0, records), "a record is deleted early");
        self.machines.keys().for_each(|node| self.set_clock(*node, 0));
        thread::sleep(STEP_MAX);
        assert!(self.retains(KEPT.0, records), "the correction deletes a record");
        assert_eq!(self.nodes_that_say("clock"), 0, "a sound clock is reported");
    }

    fn nodes_that_say(&self, words: &str) -> usize {
        self.running().filter(|node| format!("{:?}", node.health.faults()).contains(words)).count()
    }

    /// With a wrong clock on A, everything works, and all nodes name A.
    fn check_outvoted(&self) {
        self.check_expiry();
        let all = self.running().count();
        let is_named =
            self.wait(2 * STEP_MAX, |_| self.nodes_that_say("the clock of node 1 ") == all);
        self.check_nothing_goes_early();
        assert!(is_named, "the wrong clock is not named");
    }
}

fn a_node_starts_wrong(site: &mut Site) {
    site.found_with_retention();
    site.start_with_clock(A, any_skew_ms());
    site.check_outvoted();
}

fn a_clock_jumps(site: &mut Site) {
    site.found_with_retention();
    site.set_clock(A, any_skew_ms());
    site.check_outvoted();
}

fn the_founder_is_wrong(site: &mut Site) {
    let skew_ms = any_skew_ms();
    // A machine has no clock of its own until it is added.
    site.shared.time.set_wall(skew_ms);
    site.add();
    site.shared.time.set_wall(-skew_ms);
    site.set_clock(A, skew_ms);
    site.await_whole();
    site.found_with_retention();
    site.check_outvoted();
}

fn one_node_remembers(site: &mut Site) {
    site.found_with_retention();
    site.lose(C);
    site.start_with_clock(A, any_skew_ms());
    site.check_outvoted();
}

fn all_start_with(site: &mut Site, skews_ms: [i64; 3]) {
    site.found_with_retention();
    [A, B, C].into_iter().for_each(|node| site.end(node, End::PowerCut));
    [A, B, C].into_iter().zip(skews_ms).for_each(|(node, ms)| site.start_with_clock(node, ms));
    site.await_whole();
    site.check_nothing_goes_early();
}

fn a_client_is_ahead(site: &mut Site) {
    site.found_with_retention();
    site.stamp(BRIEF.0, YEAR_MS);
    assert!(site.retains(BRIEF.0, 1), "a record is deleted early");
    site.lose(A);
    site.check_expiry();
}
