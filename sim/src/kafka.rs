//! A history of Kafka's transactions and compaction: producers write transactions into two partitions, of which one is
//! compacted, while processes die and devices fail. Owns the sequence of processes.
//!
//! Partitions, compaction and the coordinator's state machine are the server's. Sockets, groups and the tasks that connect
//! these parts need tokio and are left out; `front` connects them with threads.

pub(crate) mod compaction;
pub(crate) mod front;
pub(crate) mod ledger;
mod offsets;
pub(crate) mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Configs, Defaults};
use thetis_stream::{Stream, StreamSpec};
use thetis_types::sync::Mutex;
use thetis_types::{Durability, Profile, StreamId, schedule, thread};

use crate::chance::{Tally, below, once_in, one_of};
use crate::crew::Crew;
use crate::history::{DEATHS, begin};
use crate::node::Trouble;
use crate::oracle::Death;
use crate::world::World;
use front::Front;
use ledger::Ledger;
use writer::Writer;

/// The partition that keeps all records, and the one that is compacted.
const PLAIN: usize = 0;
pub(crate) const COMPACTED: usize = 1;

/// Steps within which the last process, whose devices do not fail, must have ended all transactions.
const FINAL_STEPS_MAX: usize = 500;

/// What outlives the processes.
struct History {
    world: Arc<World>,
    /// The two partitions and the coordinator's log.
    streams: Vec<StreamId>,
    configs: Configs,
    writers: Vec<Mutex<Writer>>,
    ledger: Ledger,
}

/// Plays one history; a broken promise panics.
pub(crate) fn play(tally: Arc<Tally>) {
    let world = Arc::new(World::new(tally, false));
    let history = Arc::new(History::new(&world));
    let trouble = Trouble { objects: one_of(&[0, 50]), meta: one_of(&[0, 20, 200]) };
    for _ in 0..3 + below(3) {
        let mut crew = Crew::idle(&world, begin(&world, &mut Death::Closed, trouble));
        if let Some(front) = Front::open(&world, &crew.node, &history.streams) {
            history.read(&front, true);
            history.work(&mut crew, &Arc::new(front));
            crew.disturb();
            thread::sleep(Duration::from_millis(below(2_000)));
        }
        crew.end(one_of(&DEATHS));
    }
    history.finish();
}

/// Settings under which a round of compaction is due after each record.
pub(crate) fn compaction_configs(keeps_tombstones: bool) -> Configs {
    let kept_ms = if keeps_tombstones { 1_u64 << 50 } else { 0 };
    let set = BTreeMap::from([
        ("delete.retention.ms".to_owned(), kept_ms.to_string()),
        ("min.cleanable.dirty.ratio".to_owned(), "0".to_owned()),
    ]);
    Configs::parse(&set, &Defaults::default()).expect("they are valid")
}

impl History {
    fn new(world: &Arc<World>) -> History {
        let crew = Crew::idle(world, begin(world, &mut Death::Closed, Trouble::default()));
        let specs = [(); 3].map(|()| StreamSpec {
            profile: if once_in(2) { Profile::WalOnly } else { one_of(&Profile::BUILT_IN) },
            durability: Some(Durability::Disk),
            label: "simulated".into(),
            ..StreamSpec::default()
        });
        let streams = crew
            .node
            .store
            .create(&specs)
            .expect("nothing fails yet")
            .iter()
            .map(Stream::id)
            .collect();
        crew.end(Death::Closed);
        let keeps_tombstones = once_in(2);
        History {
            world: world.clone(),
            streams,
            configs: compaction_configs(keeps_tombstones),
            writers: (0..3).map(|id| Mutex::new(Writer::new(id))).collect(),
            ledger: Ledger::with_compaction(keeps_tombstones),
        }
    }

    /// Starts the threads of one process.
    fn work(self: &Arc<Self>, crew: &mut Crew, front: &Arc<Front>) {
        for index in 0..self.writers.len() {
            let (history, front) = (self.clone(), front.clone());
            crew.repeat("producer", Duration::from_millis(20), move || {
                let mut writer = history.writers[index].lock();
                writer.plan(None);
                writer.step(&*front, &history.ledger);
            });
        }
        let mut repeat = |name, pause_ms, step: fn(&History, &Front)| {
            let (history, front) = (self.clone(), front.clone());
            crew.repeat(name, Duration::from_millis(pause_ms), move || step(&history, &front));
        };
        repeat("markers", 20, |_, front| front.end_transactions());
        repeat("consumer", 400, |history, front| _ = history.read(front, false));
        repeat("compactor", 300, |history, front| _ = history.compact(front));
        repeat("snapshots", one_of(&[100, 3_000]), |history, front| {
            let saved = front.partitions[one_of(&[PLAIN, COMPACTED])].save();
            history.world.tally.count(if saved.is_ok() {
                "kafka: saved"
            } else {
                "kafka: not saved"
            });
        });
    }

    /// Whether a round was made.
    fn compact(&self, front: &Front) -> bool {
        let done = compaction::round(
            &front.partitions[COMPACTED],
            self.configs.typed(),
            &mut front.compacted.lock(),
        );
        schedule::note(format_args!("compaction: {done:?}"));
        match done {
            Ok(true) => self.world.tally.count("kafka: compacted"),
            Ok(false) => {}
            Err(_) => self.world.tally.count("kafka: compaction failed"),
        }
        done.unwrap_or(false)
    }

    /// Reads both partitions from their start; false if that failed. No compaction runs beside a reader that `is_alone`.
    fn read(&self, front: &Front, is_alone: bool) -> bool {
        [PLAIN, COMPACTED].into_iter().all(|index| {
            self.ledger.read(&front.partitions[index], &front.line, index, is_alone).is_some()
        })
    }

    /// A last process ends all transactions; then everything that was ever read is judged.
    fn finish(&self) {
        let world = &self.world;
        let mut crew = Crew::idle(world, begin(world, &mut Death::Closed, Trouble::default()));
        let front = Arc::new(Front::open(world, &crew.node, &self.streams).expect("nothing fails"));
        let marking = front.clone();
        crew.repeat("markers", Duration::from_millis(20), move || marking.end_transactions());
        let has_ended = (0..FINAL_STEPS_MAX).any(|_| {
            thread::sleep(Duration::from_millis(50));
            self.writers.iter().for_each(|writer| writer.lock().step(&*front, &self.ledger));
            self.writers.iter().all(|writer| writer.lock().is_idle()) && front.is_stable()
        });
        assert!(has_ended, "a transaction stays open");
        // Failed rounds leave many segments. The next round then only merges those, and leaves out the newest records.
        let stream = front.partitions[COMPACTED].stream();
        if stream.segments().is_fragmented(thetis_types::Offset(0)).expect("nothing fails") {
            self.compact(&front);
        }
        let is_compacted = self.compact(&front);
        assert!(self.read(&front, true), "a partition cannot be read");
        self.ledger.judge(is_compacted);
        drop(front);
        crew.end(Death::Closed);
    }
}
