//! What enters the topics of this node. It is not counted on the path of a message, but read from the heads of their streams, so
//! it includes the records of all protocols.

use std::collections::HashMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_stream::Stream;
use thetis_types::StreamId;

use crate::partitions::Partitions;
use crate::rates::{Amount, Meter, Reading};
use crate::runtime::Runtime;
use crate::topics::{Topics, is_visible};

/// The pause between two readings of all heads.
const SAMPLE_EVERY: Duration = Duration::from_secs(5);

type Streams = HashMap<StreamId, Option<Box<Meter>>>;

/// Brings the meter of a stream up to its head.
fn sample(streams: &mut Streams, stream: &Stream, now: Duration) -> Reading {
    let head = stream.head();
    let total = Amount { messages: head.end.0, bytes: head.bytes };
    // A stream that the last sampling did not see is new, and all of its records are recent. Those of one that has come
    // from another node are not.
    let meter = streams.entry(stream.id()).or_insert_with(|| Some(Box::default()));
    let meter = meter.get_or_insert_with(|| Box::new(Meter::at(total)));
    if total != meter.total {
        meter.add(total.minus(meter.total), now);
    }
    Reading { total, ..meter.read(now) }
}

/// Samples the heads of all streams.
pub(crate) struct Inflow {
    topics: Topics,
    partitions: Arc<Partitions>,
    runtime: Runtime,
    started: Once,
    /// All partitions at the last sampling, with a meter if this node served them; none before the first one.
    streams: Mutex<Option<Streams>>,
}

impl Inflow {
    pub(crate) fn new(topics: Topics, partitions: Arc<Partitions>) -> Inflow {
        Inflow {
            topics,
            partitions,
            runtime: Runtime::current(),
            started: Once::new(),
            streams: Mutex::default(),
        }
    }

    /// What has entered a stream. Blocks while all are sampled.
    pub(crate) fn of(self: &Arc<Self>, stream: &Stream) -> Reading {
        // On a node without a Pulsar listener, nothing else starts it.
        self.start_sampling();
        let now = self.topics.catalog.environment().clock.monotonic();
        match &mut *self.streams.lock() {
            Some(streams) => sample(streams, stream, now),
            None => sample(&mut Streams::from([(stream.id(), None)]), stream, now),
        }
    }

    /// Starts the one task that reads all heads at intervals, unless it runs.
    pub(crate) fn start_sampling(self: &Arc<Self>) {
        self.started.call_once(|| {
            let inflow = Arc::downgrade(self);
            self.runtime.spawn(async move {
                while let Some(inflow) = inflow.upgrade() {
                    // It fails only when the runtime ends.
                    let _ = tokio::task::spawn_blocking(move || inflow.sample_streams()).await;
                    tokio::time::sleep(SAMPLE_EVERY).await;
                }
            });
        });
    }

    /// Reads the heads of all streams. Blocks.
    pub(crate) fn sample_streams(self: &Arc<Self>) {
        let topics = self.topics.catalog.list();
        let now = self.topics.catalog.environment().clock.monotonic();
        let mut locked = self.streams.lock();
        let mut before = locked.take();
        let streams = locked.insert(Streams::new());
        for place in topics.iter().filter(|it| is_visible(it)).flat_map(|it| &it.partitions) {
            let id = place.id();
            match (place.here(), &mut before) {
                (Some(_), Some(before)) => streams.extend(before.remove_entry(&id)),
                _ => drop(streams.insert(id, None)),
            }
            if let Some(stream) = place.here() {
                sample(streams, stream, now);
            }
        }
        drop(locked);
        let partitions = self.partitions.all();
        for partition in partitions.iter().filter(|it| it.throttle.is_limited()) {
            partition.throttle.note_inflow(self.of(&partition.stream));
        }
    }
}
