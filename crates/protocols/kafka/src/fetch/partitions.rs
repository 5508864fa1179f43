//! The partitions of one fetch, or of a fetch session through all its fetches.
//!
//! Owns which of them are looked at for a response: the *queue*, in which those wait that may have something to tell.
//! All others have a listener that puts them there, so a fetch costs what has changed, however many partitions the
//! session has. How a partition is read is the business of [`super`].

use std::collections::{HashMap, VecDeque};
use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use thetis_stream::{Lifecycle, Listener, Stream};
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep_until};

use super::sessions::{Next, ReportedOffsets};
use super::wanted::{Route, TopicKey, WantedPartition};
use super::{Fetcher, PartitionResult, READ_COMMITTED, deadline};
use crate::partition::Partition as Kept;
use crate::wire::{ErrorCode, FetchRequest};

/// A topic and the number of a partition.
pub(super) type Key = (Arc<TopicKey>, i32);

/// See the top of the file.
#[derive(Default)]
pub(super) struct Partitions {
    /// Whether the reader waits for transactions to end.
    is_committed: bool,
    /// PERF: a fetch looks each partition up about ten times. The hash has a random seed, and no client sees the map's order.
    all: HashMap<Key, Partition, foldhash::fast::RandomState>,
    /// Those that are looked at for the next response, in this order.
    queue: VecDeque<Key>,
    /// Bytes of names that no topic can have.
    long_names_bytes: usize,
    /// Made when something has to be waited for.
    changes: Option<Changes>,
}

struct Partition {
    wanted: WantedPartition,
    told: ReportedOffsets,
    is_queued: bool,
    /// Bytes for the reader, when last looked at during this request.
    waiting: usize,
    /// Fires when the stream changes. A partition outside the queue always has one.
    listener: Option<Listener>,
}

/// Partitions whose streams have changed: at most one message for each listener.
struct Changes {
    sender: UnboundedSender<Key>,
    receiver: UnboundedReceiver<Key>,
}

/// What a stream wakes when it changes.
struct Bell {
    key: Key,
    changes: UnboundedSender<Key>,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        // Without a receiver there is no session any more.
        let _ = self.changes.send(self.key.clone());
    }
}

impl Partitions {
    /// Takes up what a request says: partitions to read from a new place, and partitions to forget.
    pub(super) fn ask(&mut self, fetcher: &Fetcher, request: &FetchRequest, by_topic_id: bool) {
        self.is_committed = request.isolation_level == READ_COMMITTED;
        let topic_key = |name: &String, id| Arc::new(TopicKey::of(name, id, by_topic_id));
        for topic in &request.topics {
            let key = topic_key(&topic.topic, topic.topic_id);
            let find = key.partitions(fetcher);
            if topic.topic.len() > TOPIC_NAME_BYTES_MAX {
                self.long_names_bytes += topic.topic.len();
            }
            for asked in &topic.partitions {
                let key = (key.clone(), asked.partition);
                let wanted = WantedPartition {
                    topic: key.0.clone(),
                    found: find(asked.partition),
                    asked: asked.clone(),
                    route: Route::Direct,
                };
                if let Some(known) = self.all.get_mut(&key) {
                    known.find(wanted.found);
                    known.wanted.asked = wanted.asked;
                } else {
                    self.all.insert(key.clone(), Partition::new(wanted));
                }
                self.enqueue(key);
            }
        }
        let mut is_any_gone = false;
        for topic in &request.forgotten_topics_data {
            let key = topic_key(&topic.topic, topic.topic_id);
            for partition in &topic.partitions {
                is_any_gone |= self.all.remove(&(key.clone(), *partition)).is_some();
            }
        }
        if is_any_gone {
            self.queue.retain(|key| self.all.contains_key(key));
        }
    }

    /// How many there are. A name that is too long counts as so many as take its memory.
    pub(super) fn len(&self) -> usize {
        self.all.len() + self.long_names_bytes / TOPIC_NAME_BYTES_MAX
    }

    /// Waits until there is enough to answer with, or the client's time is up. Reads nothing, and leaves out the partitions
    /// that are relayed. Cancel safe, if [`Partitions::hear_changes`] follows.
    pub(super) async fn wait(
        &mut self,
        fetcher: &Fetcher,
        min_bytes: i32,
        wait: Duration,
        bytes_max: usize,
        is_relayed: &(dyn Fn(&Key) -> bool + Sync),
    ) {
        let enough = usize::try_from(min_bytes).map_or(bytes_max, |min| min.min(bytes_max));
        self.hear_changes(fetcher);
        if wait.is_zero()
            || self.all.is_empty()
            || self.count(fetcher, enough, is_relayed).is_none()
        {
            return;
        }
        let deadline = sleep_until(deadline::of(wait, Instant::now(), fetcher.origin));
        let moved = fetcher.cluster.moved.listen();
        tokio::pin!(deadline, moved);
        for place in 0..self.queue.len() {
            let key = self.queue[place].clone();
            self.listen(&key);
        }
        // After listening, so that nothing committed in between is slept over.
        let Some(mut bytes) = self.count(fetcher, enough, is_relayed) else { return };
        loop {
            let changes = self.changes.get_or_insert_with(Changes::new);
            let key = tokio::select! {
                () = &mut deadline => break,
                // The response may have to name another node.
                () = &mut moved => break,
                Some(key) = changes.receiver.recv() => key,
            };
            self.hear(fetcher, &key);
            self.listen(&key);
            let Some(partition) = self.all.get_mut(&key) else { continue };
            let Some(waiting) =
                partition.wanted.waiting_bytes(&fetcher.cluster, enough, self.is_committed)
            else {
                break;
            };
            bytes = bytes - std::mem::replace(&mut partition.waiting, waiting) + waiting;
            if bytes >= enough {
                break;
            }
        }
        // What else has come goes into the same response.
        self.hear_changes(fetcher);
    }

    /// Those of [`Partitions::queued`], as the session has them.
    pub(super) fn in_queue(&self) -> impl Iterator<Item = (&Key, &WantedPartition)> {
        self.queue.iter().map(|key| (key, &self.all[key].wanted))
    }

    /// Those to look at for a response.
    pub(super) fn queued(&self, fetcher: &Fetcher) -> Vec<WantedPartition> {
        let checked = |wanted: &WantedPartition| WantedPartition {
            topic: wanted.topic.clone(),
            found: wanted.in_epoch(&fetcher.cluster).cloned(),
            asked: wanted.asked.clone(),
            route: Route::Direct,
        };
        self.queue.iter().map(|key| checked(&self.all[key].wanted)).collect()
    }

    /// All responses to [`Partitions::queued`], for a request without a session.
    pub(super) fn name(&mut self, responses: Vec<PartitionResult>) -> Vec<(Key, PartitionResult)> {
        std::mem::take(&mut self.queue).into_iter().zip(responses).collect()
    }

    /// The responses to [`Partitions::queued`] that tell the client something, or all of them. Decides what is looked at
    /// for the next one.
    pub(super) fn settle(
        &mut self,
        responses: Vec<PartitionResult>,
        is_full: bool,
    ) -> Vec<(Key, PartitionResult)> {
        let (mut told, mut last) = (Vec::new(), VecDeque::new());
        for (key, response) in self.name(responses) {
            let partition = self.all.get_mut(&key).expect("what is forgotten leaves the queue");
            let offset = partition.wanted.asked.fetch_offset;
            let turn = partition.told.hear(offset, response.as_ref().map_err(|code| *code));
            let next = match turn.next {
                Next::Rests if !self.rests(&key, &response) => Next::Stays,
                next => next,
            };
            match next {
                Next::Stays => self.queue.push_back(key.clone()),
                Next::Last => last.push_back(key.clone()),
                Next::Rests => {}
            }
            if is_full || turn.is_news {
                told.push((key, response));
            }
        }
        self.queue.append(&mut last);
        told
    }

    /// Lets a partition rest until its stream changes; false if it has changed since it was read.
    fn rests(&mut self, key: &Key, response: &PartitionResult) -> bool {
        self.listen(key);
        let Some(Partition { wanted, is_queued, .. }) = self.all.get_mut(key) else { return true };
        let (Ok(found), Ok(response)) = (&wanted.found, response) else { return false };
        let stream = found.stream();
        let is_unchanged = stream.visible_end().0.cast_signed() == response.high_watermark
            && stream.trim_offset().0.cast_signed() == response.log_start_offset
            // Otherwise it was not read, and has an error to tell.
            && wanted.asked.fetch_offset <= response.high_watermark
            && !is_gone(stream);
        *is_queued = !is_unchanged;
        is_unchanged
    }

    /// Bytes for the reader, up to about `enough`; `None` when they are enough, or a partition has something else to
    /// tell, which is not to wait.
    fn count(
        &mut self,
        fetcher: &Fetcher,
        enough: usize,
        is_relayed: &dyn Fn(&Key) -> bool,
    ) -> Option<usize> {
        let mut bytes = 0;
        for key in self.queue.iter().filter(|key| !is_relayed(key)) {
            let partition = self.all.get_mut(key)?;
            partition.waiting =
                partition.wanted.waiting_bytes(&fetcher.cluster, enough, self.is_committed)?;
            bytes += partition.waiting;
            if bytes >= enough {
                return None;
            }
        }
        (bytes < enough).then_some(bytes)
    }

    fn enqueue(&mut self, key: Key) {
        if let Some(partition) = self.all.get_mut(&key)
            && !std::mem::replace(&mut partition.is_queued, true)
        {
            partition.waiting = 0;
            self.queue.push_back(key);
        }
    }

    /// Puts into the queue what has changed, and looks again for streams that were missing or are gone.
    pub(super) fn hear_changes(&mut self, fetcher: &Fetcher) {
        while let Some(Ok(key)) = self.changes.as_mut().map(|it| it.receiver.try_recv()) {
            self.hear(fetcher, &key);
        }
        for key in &self.queue {
            let Some(partition) = self.all.get_mut(key) else { continue };
            let found = partition.wanted.found.as_ref();
            if found.map_or(true, |it| is_gone(it.stream())) {
                partition.find(key.0.partitions(fetcher)(key.1));
            }
        }
    }

    fn hear(&mut self, fetcher: &Fetcher, key: &Key) {
        if let Some(partition) = self.all.get_mut(key) {
            partition.listener = None;
            partition.find(key.0.partitions(fetcher)(key.1));
            self.enqueue(key.clone());
        }
    }

    /// Has changes of the partition's stream from now on reported.
    fn listen(&mut self, key: &Key) {
        let Some(partition) = self.all.get_mut(key) else { return };
        let (Ok(found), None) = (&partition.wanted.found, &partition.listener) else { return };
        let changes = self.changes.get_or_insert_with(Changes::new).sender.clone();
        let waker = Waker::from(Arc::new(Bell { key: key.clone(), changes }));
        let mut listener = found.stream().listen();
        match Pin::new(&mut listener).poll(&mut Context::from_waker(&waker)) {
            Poll::Pending => partition.listener = Some(listener),
            Poll::Ready(()) => waker.wake(),
        }
    }
}

/// Whether a stream will tell nothing more.
fn is_gone(stream: &Stream) -> bool {
    stream.lifecycle() == Lifecycle::Deleting || stream.has_left()
}

impl Partition {
    fn new(wanted: WantedPartition) -> Partition {
        Partition {
            wanted,
            told: ReportedOffsets::NOTHING,
            is_queued: false,
            waiting: 0,
            listener: None,
        }
    }

    /// Takes the stream that was found now, which is another one if the topic was deleted and created again, or the
    /// partition was on another node.
    fn find(&mut self, found: Result<Arc<Kept>, ErrorCode>) {
        let is_same = match (&found, &self.wanted.found) {
            (Ok(found), Ok(known)) => found.is_of(known.stream()),
            (found, known) => found.is_err() && known.is_err(),
        };
        if !is_same {
            (self.told, self.listener) = (ReportedOffsets::NOTHING, None);
        }
        self.wanted.found = found;
    }
}

impl Changes {
    fn new() -> Changes {
        let (sender, receiver) = unbounded_channel();
        Changes { sender, receiver }
    }
}
