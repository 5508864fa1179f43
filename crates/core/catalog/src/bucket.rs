//! Topics as the bucket knows them, beside the objects with their records: names and configurations are
//! there when the machine is lost that had the metadata (docs/formats/bucket.md). Owns these
//! objects and their writer. What is done about a topic waits for them a little, and never for a store
//! that is away.
//!
//! Other metadata, and the topics of a cluster, are in a series of objects (docs/formats/bucket.md):
//!
//! | module | owns |
//! |---|---|
//! | `kept` | finding the records that are backed up |
//! | `name` | the names of the objects |
//! | `series` | their bytes, and reading them |
//! | `tail` | listing them |
//! | `missed` | whether the metadata has changes that they lack |
//! | `backup` | writing them |
//! | `heartbeat` | when a node shows that it runs |
//! | `gate` | that records reach the bucket after their metadata |
//! | `refresh` | reading them into metadata that is from a backup |
//! | `fence` | that a cluster stops once another is restored from its bucket |

pub mod backup;
pub mod fence;
mod gate;
pub mod heartbeat;
pub mod kept;
pub(crate) mod missed;
pub mod name;
pub mod refresh;
pub mod series;
mod tail;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use thetis_types::ColdSort;
use thetis_types::thread::{self, each};

use thetis_object::envelope::Envelope;
use thetis_object::{ObjectError, ObjectKey, ObjectStore, pages};
use thetis_types::sync::{Condvar, Mutex};

use crate::record::{TOPICS, TopicId, TopicRecord};
use crate::topic::Topic;

const TOPIC: Envelope = Envelope { magic: *b"THTSTOPI", version: 1 };

/// The longest that a change of topics waits for the bucket to know it.
const TOLD_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long before a store that did not answer is asked again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Topics written or read at once.
const CALLS_AT_ONCE: usize = 16;

/// The bucket's knowledge of topics, kept true by a thread of its own.
pub(crate) struct Bucket(Arc<Shared>);

struct Shared {
    objects: Arc<dyn ObjectStore>,
    state: Mutex<State>,
    /// There is something to write, or no more.
    changed: Condvar,
}

type Changes = BTreeMap<TopicId, Option<TopicRecord>>;

#[derive(Default)]
struct State {
    /// What is not written yet; `None` for topics that are gone.
    changes: Changes,
    is_writing: bool,
    is_away: bool,
    is_slow: bool,
    is_closing: bool,
}

impl Bucket {
    /// Tells `objects` of `topics` what it does not know, from now on.
    pub(crate) fn new(objects: Arc<dyn ObjectStore>, topics: Vec<Arc<Topic>>) -> Bucket {
        let shared = Arc::new(Shared { objects, state: Mutex::default(), changed: Condvar::new() });
        let writer = Arc::clone(&shared);
        let work = move || writer.work(topics);
        let started = thread::Builder::new().name("topics-bucket".into()).spawn(work);
        if let Err(error) = started {
            tracing::warn!(%error, "topics cannot be saved in the bucket");
            shared.state.lock().is_away = true;
        }
        Bucket(shared)
    }

    /// Whether the last attempt to write has failed, or takes long.
    pub(crate) fn is_behind(&self) -> bool {
        let state = self.0.state.lock();
        state.is_away || state.is_slow
    }

    /// Tells the bucket of changes. Returns when it knows, or after a while.
    pub(crate) fn tell(&self, changes: Changes) {
        let mut state = self.0.state.lock();
        state.changes.extend(changes);
        self.0.changed.notify_all();
        while !state.is_away && (state.is_writing || !state.changes.is_empty()) {
            if self.0.changed.wait_for(&mut state, TOLD_WAIT_MAX).timed_out() {
                state.is_slow = state.is_writing;
                return;
            }
        }
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.0.state.lock().is_closing = true;
        self.0.changed.notify_all();
    }
}

impl Shared {
    /// Writes what changes until nobody tells of changes any more.
    fn work(&self, topics: Vec<Arc<Topic>>) {
        let mut before = Some(topics);
        loop {
            let mut state = self.state.lock();
            while before.is_none() && state.changes.is_empty() && !state.is_closing {
                state.is_writing = false;
                self.changed.notify_all();
                self.changed.wait(&mut state);
            }
            if state.is_closing {
                return;
            }
            state.is_writing = true;
            let changes = std::mem::take(&mut state.changes);
            drop(state);
            let unknown = match &before {
                Some(topics) => unknown(&*self.objects, topics),
                None => Ok(Changes::new()),
            };
            let (left, failure) = match unknown {
                Err(error) => (changes, Some(error)),
                Ok(unknown) => {
                    before = None;
                    write_all(&*self.objects, or_older(changes, unknown))
                }
            };
            let mut state = self.state.lock();
            let newer = std::mem::take(&mut state.changes);
            state.changes = or_older(newer, left);
            state.is_away = failure.is_some();
            state.is_slow = false;
            if let Some(error) = failure {
                tracing::warn!(%error, "not all topics are saved in the bucket yet");
                self.changed.notify_all();
                if !state.is_closing {
                    let _ = self.changed.wait_for(&mut state, RETRY_AFTER);
                }
            }
        }
    }
}

/// All changes, the newer one of each topic.
fn or_older(newer: Changes, mut older: Changes) -> Changes {
    older.extend(newer);
    older
}

/// Writes `changes`; returns those that could not be, and why.
fn write_all(objects: &dyn ObjectStore, changes: Changes) -> (Changes, Option<ObjectError>) {
    let changes: Vec<_> = changes.into_iter().collect();
    let (mut left, mut failure) = (Changes::new(), None);
    let results = each(&changes, CALLS_AT_ONCE, |(id, topic)| write(objects, *id, topic));
    for (change, result) in changes.into_iter().zip(results) {
        if let Err(error) = result {
            left.extend([change]);
            failure = Some(error);
        }
    }
    (left, failure)
}

/// Replaces what the bucket knows of a topic.
fn write(
    objects: &dyn ObjectStore,
    id: TopicId,
    topic: &Option<TopicRecord>,
) -> Result<(), ObjectError> {
    let known = pages(objects, &prefix_of(id)).collect::<Result<Vec<_>, _>>()?.concat();
    if let Some(topic) = topic {
        let newest = known.iter().filter_map(|info| Named::of(&info.key)).map(|it| it.number).max();
        let number = newest.map_or(0, |number| number.wrapping_add(1));
        let record = TOPICS.encode(topic);
        let name = Named { id, number, crc: crc32c::crc32c(&record) };
        // A try whose answer is lost is followed by another under the next number.
        objects.create(&name.key(), &[TOPIC.seal(&record)])?;
    }
    known.iter().try_for_each(|info| objects.delete(&info.key))
}

/// Those of `topics` that the bucket does not know, or otherwise than they are. What it knows besides is
/// left alone: it may be all that is left of another store.
fn unknown(objects: &dyn ObjectStore, topics: &[Arc<Topic>]) -> Result<Changes, ObjectError> {
    let known = listed(objects)?;
    let mut unknown = Changes::new();
    for topic in topics {
        let record = topic.record();
        let crc = crc32c::crc32c(&TOPICS.encode(&record));
        if known.get(&topic.id).is_none_or(|known| known.crc != crc) {
            unknown.insert(topic.id, Some(record));
        }
    }
    Ok(unknown)
}

/// The newest object of each topic.
fn listed(objects: &dyn ObjectStore) -> Result<BTreeMap<TopicId, Named>, ObjectError> {
    let mut found: BTreeMap<TopicId, Named> = BTreeMap::new();
    for page in pages(objects, &prefix()) {
        for name in page?.iter().filter_map(|info| Named::of(&info.key)) {
            let newest = found.entry(name.id).or_insert(name);
            if name.number > newest.number {
                *newest = name;
            }
        }
    }
    Ok(found)
}

/// An object that cannot be read, and why.
pub type Flawed = (ObjectKey, String);

/// All topics that a bucket knows, by name, and what it has of others.
///
/// # Errors
/// The store did not answer.
pub fn topics(objects: &dyn ObjectStore) -> Result<(Vec<TopicRecord>, Vec<Flawed>), ObjectError> {
    let names: Vec<Named> = listed(objects)?.into_values().collect();
    let (mut topics, mut flawed) = (Vec::new(), Vec::new());
    let read = each(&names, CALLS_AT_ONCE, |name| read(objects, &name.key()));
    for (name, read) in names.iter().zip(read) {
        match read? {
            Ok(topic) => topics.push((name, topic)),
            Err(why) => flawed.push((name.key(), why)),
        }
    }
    // A crash, or a copy of the bucket that keeps deleted objects, leaves a topic beside its successor. That has later streams.
    topics.cold_sort_by_key(|(_, topic)| Reverse(topic.partitions.first().copied()));
    let mut current: BTreeMap<String, TopicRecord> = BTreeMap::new();
    for (name, topic) in topics {
        match current.get(&topic.name) {
            Some(later) => flawed.push((name.key(), replaced_by(later))),
            None => drop(current.insert(topic.name.clone(), topic)),
        }
    }
    Ok((current.into_values().collect(), flawed))
}

fn replaced_by(later: &TopicRecord) -> String {
    format!(
        "an earlier topic of the name {}, which is left out. To get it instead, recover from a copy without {}",
        later.name,
        prefix_of(later.id)
    )
}

fn read(
    objects: &dyn ObjectStore,
    key: &ObjectKey,
) -> Result<Result<TopicRecord, String>, ObjectError> {
    let Some(info) = objects.head(key)? else { return Ok(Err("it is missing".to_owned())) };
    let object = objects.read(key, 0..info.size)?;
    let record = TOPIC.open(&object).map_err(|error| error.to_string());
    Ok(record.and_then(|(_, record)| TOPICS.decode(&record).map_err(|e| e.to_string())))
}

/// The name of a topic's object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Named {
    id: TopicId,
    /// The largest is right.
    number: u32,
    /// Of the record, so that a listing tells whether it is the present one.
    crc: u32,
}

fn prefix() -> ObjectKey {
    ObjectKey::new("topics").expect("one short segment")
}

fn prefix_of(id: TopicId) -> ObjectKey {
    ObjectKey::new(format!("topics/{id}")).expect("two short segments")
}

impl Named {
    fn key(self) -> ObjectKey {
        let Named { id, number, crc } = self;
        ObjectKey::new(format!("topics/{id}/{number:08x}-{crc:08x}.tht")).expect("short segments")
    }

    fn of(key: &ObjectKey) -> Option<Named> {
        let (id, rest) = key.as_str().strip_prefix("topics/")?.split_once('/')?;
        let (number, crc) = rest.strip_suffix(".tht")?.split_once('-')?;
        let number_in = |digits| u32::from_str_radix(digits, 16).ok();
        let id = TopicId(id.parse().ok()?);
        Some(Named { id, number: number_in(number)?, crc: number_in(crc)? })
    }
}
