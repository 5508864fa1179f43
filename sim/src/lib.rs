//! A simulator: runs the real stream core on simulated disks, object stores and clocks, with streams of all
//! profiles, many writers, device faults, crashes and takeovers. An oracle checks every promise to clients.
//! The same seed gives the same history, thread by thread.
//!
//! | module | contains |
//! |---|---|
//! | `chance` | random choices from the seed, and how often each fault happened |
//! | `world` | what survives a process: disk, objects, metadata, time |
//! | `disk`, `records` | access to these, which is slow, fails, and ends with the process |
//! | `crooked`, `objects`, `planted` | deliberate faults, to prove that the simulator finds them |
//! | `node` | one process: the real core on these devices |
//! | `client` | the operations of users |
//! | `oracle` | what was promised to clients, and checks that it holds |
//! | `crew` | one process with its clients and faults, until it ends |
//! | `history` | a sequence of processes on the same data |
//! | `healing` | the final check: all records are found, and no garbage remains |
//! | `rot` | another final check: no damaged byte is served |
//! | `kafka` | another kind of history: Kafka's transactions and compaction on that core |
//! | `regrouping` | histories in which journals regroup their files |
//! | `many` | many seeds at once |
//! | [`cluster`] | the same for several nodes |
//! | [`links`] | histories of a partition that a link copies |
//! | [`tables`] | histories of a topic's Iceberg table |
//!
//! `thetis_types::schedule` decides which thread runs.

mod chance;
mod client;
pub mod cluster;
mod crew;
mod crooked;
mod disk;
mod event_loop;
mod healing;
mod history;
mod kafka;
pub mod links;
mod many;
mod node;
mod objects;
mod oracle;
mod planted;
mod records;
mod regrouping;
mod rot;
pub mod tables;
mod world;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::schedule;
pub use thetis_types::schedule::Setting;

use chance::Tally;
pub use many::{Summary, play_many, seeds};
pub use planted::{FAULTS, KAFKA_FAULTS, PULSAR_FAULTS};
pub use regrouping::{REGROUP_FAULTS, play_cut_regrouping, play_regrouping};

/// Seeds that are multiples of this give histories of Kafka's transactions and compaction.
pub const KAFKA_EVERY: u64 = 10;

/// What a seed gave.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The invariant that broke, or which threads wait for each other; nothing when all is well.
    pub failure: Option<String>,
    /// Two runs share it only if they did the same in the same order.
    pub fingerprint: u64,
    /// Places at which another thread could have gone on.
    pub steps: u64,
    /// Simulated time, without the idle days at the end.
    pub elapsed: Duration,
    /// How often each fault struck, and what clients did.
    pub counts: BTreeMap<&'static str, u64>,
    /// A line for each step, if they were to be recorded.
    pub trace: Vec<String>,
}

/// Plays the history of a seed.
#[must_use]
pub fn play(setting: Setting) -> Outcome {
    run(setting, if setting.seed.is_multiple_of(KAFKA_EVERY) { kafka::play } else { history::play })
}

fn run(setting: Setting, history: impl FnOnce(Arc<Tally>) + Send + 'static) -> Outcome {
    let tally = Arc::new(Tally::default());
    let counted = Arc::clone(&tally);
    let report = schedule::run(setting, move || history(counted));
    Outcome {
        failure: report.failure,
        fingerprint: report.fingerprint,
        steps: report.steps,
        elapsed: tally.at_work().unwrap_or(report.elapsed),
        counts: tally.counts(),
        trace: report.trace,
    }
}
