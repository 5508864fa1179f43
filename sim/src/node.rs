//! One process: the real store over the real journal and the real object log, on devices that are slow
//! and fail.

use std::sync::Arc;
use std::time::Duration;

use thetis_journal::sim::SimDisk;
use thetis_journal::{Journal, Recovery};
use thetis_meta::faults::{FaultRates, FaultyStore};
use thetis_object::faults::{FaultyObjects, ObjectFault};
use thetis_stream::{Engines, Limits, Materializing, Store};
use thetis_types::clock::SeededEntropy;
use thetis_types::measure::{Figure, Samples};
use thetis_types::schedule;
use thetis_wal::journal::JournalWal;
use thetis_wal::object::ObjectWal;

use crate::chance::{Tally, below, once_in, one_of, time_below};
use crate::crooked::Crooked;
use crate::disk::{Device, Line};
use crate::objects::Objects;
use crate::records::Records;
use crate::world::World;

/// How often a store of objects or metadata fails, once in so many calls; never at zero.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trouble {
    pub(crate) objects: u64,
    pub(crate) meta: u64,
}

/// A process.
pub(crate) struct Node {
    pub(crate) store: Store,
    pub(crate) line: Arc<Line>,
    pub(crate) journal: Journal,
    /// Its own disk.
    pub(crate) disk: SimDisk,
    pub(crate) objects: Arc<FaultyObjects>,
    /// What it found in its journal.
    pub(crate) found: Recovery,
}

/// A limit that clients reach.
const IN_FLIGHT_SMALL: u64 = 20_000;

fn millis(one: u64, more: u64) -> Duration {
    Duration::from_millis(one + below(more))
}

fn journal_options() -> thetis_journal::Options {
    thetis_journal::Options {
        file_bytes: one_of(&[16 << 10, 32 << 10, 128 << 10]),
        first_file_bytes: one_of(&[16 << 10, 4 << 20]),
        os_flush_interval: millis(1, 20),
        flushes_in_flight_max: one_of(&[1, 2, 3]),
        tail_cache_bytes: one_of(&[0, 64 << 10, 8 << 20]),
        unflushed_bytes_max: one_of(&[8 << 10, 1 << 30]),
        behind_wait_max: Duration::from_secs(1),
        io: one_of(&[thetis_journal::IoChoice::Auto, thetis_journal::IoChoice::Buffered]),
    }
}

fn object_options() -> thetis_wal::object::Options {
    thetis_wal::object::Options {
        linger: time_below(Duration::from_millis(50)),
        linger_max: Duration::ZERO,
        object_bytes: one_of(&[1 << 10, 16 << 10, 1 << 20]),
        object_bytes_max: 1 << 20,
        creates_in_flight_max: one_of(&[1, 2, 4]),
        head_pieces_max: one_of(&[1, 2, 4, 16]),
        tail_bytes_max: one_of(&[0, 4 << 10, 1 << 20]),
        cache_bytes_max: one_of(&[0, 16 << 10, 1 << 20]),
        disk_cache: None,
        retry_after: millis(1, 50),
        retry_after_max: Duration::from_secs(1),
        merged_bytes_min: one_of(&[0, 1 << 10]),
        merged_bytes_max: one_of(&[16 << 10, 1 << 20]),
        round_bytes_max: one_of(&[4 << 10, 1 << 20]),
        sources_kept: time_below(Duration::from_secs(2)),
        erase_within: one_of(&[Duration::from_secs(2), Duration::from_secs(24 * 60 * 60)]),
        abandoned_after: one_of(&[Duration::from_secs(60), Duration::from_secs(24 * 60 * 60)]),
        listed_every: one_of(&[Duration::from_secs(1), Duration::from_secs(24 * 60 * 60)]),
    }
}

fn limits() -> Limits {
    let materializing = Materializing {
        threads: one_of(&[1, 2]),
        step_bytes: one_of(&[1, 1 << 10, 16 << 10]),
        step_age: time_below(Duration::from_secs(1)),
        publish_timeout: Duration::from_secs(1 + below(20)),
        ..Materializing::default()
    };
    Limits {
        materializing,
        in_flight_bytes_max: one_of(&[IN_FLIGHT_SMALL, 256 << 20]),
        ..Limits::default()
    }
}

impl Node {
    /// Starts a process on `disk` and the stores of the world.
    ///
    /// # Errors
    /// Why it did not start; another try may.
    pub(crate) fn start(world: &World, disk: SimDisk, trouble: Trouble) -> Result<Node, String> {
        let line = Arc::new(Line::default());
        let entropy = Arc::new(SeededEntropy::new(schedule::draw()));
        let objects = FaultyObjects::new(
            Arc::new(Objects(world.objects.clone())),
            entropy.clone(),
            Default::default(),
        );
        let objects = Arc::new(objects);
        let (tally, cut) = (Arc::clone(&world.tally), Arc::clone(&line));
        objects.watch(move |request, key| {
            let fate = object_fate(&tally, &cut, trouble.objects);
            schedule::note(format_args!("{} {key}: {fate:?}", request.word()));
            Some(fate)
        });
        let rate = 1000_u64.checked_div(trouble.meta).unwrap_or(0);
        let rates = FaultRates { refuse: rate, lose_answer: rate, lose_request: rate, delay: rate };
        let meta = FaultyStore::new(world.meta.clone(), entropy.clone(), rates);
        let meta = Arc::new(meta);
        world.connect(&objects, &meta);
        let records = Arc::new(Records {
            store: meta.clone(),
            line: Arc::clone(&line),
            tally: Arc::clone(&world.tally),
        });
        let device = Arc::new(Device { disk: disk.clone(), line: Arc::clone(&line) });
        let (wal, found) =
            JournalWal::open(device, journal_options()).map_err(|error| error.to_string())?;
        let journal = wal.journal().clone();
        let object_log = ObjectWal::open(
            objects.clone(),
            records.clone(),
            world.time.clone(),
            entropy.clone(),
            object_options(),
        );
        let object_log = Arc::new(object_log.map_err(|error| error.to_string())?);
        let engines =
            Engines::new(Arc::new(Crooked(Arc::new(wal))), Some(Arc::new(Crooked(object_log))));
        let opened = Store::open(engines, records, world.time.clone(), entropy, limits());
        let (store, _) = opened.map_err(|error| error.to_string())?;
        Ok(Node { store, line, journal, disk, objects, found })
    }
}

impl Node {
    /// Bytes that wait for an engine.
    pub(crate) fn in_flight(&self) -> f64 {
        let mut samples = Samples::default();
        self.store.measure(&mut samples);
        let gauge = samples.0.iter().find(|it| it.family == "append_in_flight_bytes");
        match gauge.expect("it is always measured").figure {
            Figure::Gauge(bytes) => bytes,
            _ => unreachable!("what goes up and down is a gauge"),
        }
    }
}

fn object_fate(tally: &Tally, line: &Line, trouble: u64) -> ObjectFault {
    if line.call(Duration::from_millis(20)).is_err() {
        return ObjectFault::Refuse;
    }
    if trouble == 0 || !once_in(trouble) {
        return ObjectFault::Pass;
    }
    let (fate, name) = one_of(&[
        (ObjectFault::Refuse, "objects: refused"),
        (ObjectFault::LoseAnswer, "objects: answer lost"),
        (ObjectFault::LoseRequest, "objects: request lost"),
        (ObjectFault::Late, "objects: request late"),
    ]);
    tally.count(name);
    fate
}
