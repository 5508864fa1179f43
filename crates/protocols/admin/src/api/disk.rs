//! Why the disks of the cluster are not freed: each topic with its size, its retention, and what keeps more than that. Each
//! leader tells of its partitions; a replica has the same bytes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Held, HeldRecords, Holder, Outlook, Retention, Topic};
use thetis_report::Transaction;
use thetis_stream::Stream;
use thetis_types::ColdSort;

use super::{Call, Error, Listed, Page, Paging, Request, Routes, readers};
use crate::{Backend, Candidate, Hold};

/// It reads a little of each partition, and may wait for a round of maintenance.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Bytes of deleted records in a topic's files from which on they are told of.
const SHARED_BYTES_MIN: u64 = 1 << 20;

const HERE: Call<(), Vec<Part>> = Call::new("space.topics", here).waiting(WAIT_MAX);

operations! {
    /// List the topics of the cluster with what keeps their space, the most held first
    pub LIST_TOPIC_SPACE: "GET /api/v1/space/topics", [Describe on Cluster],
        list(Paging) -> Page<TopicSpace>, calls [HERE];
}

/// The space of a topic on the disks of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TopicSpace {
    /// The topic.
    pub topic: String,
    /// Bytes of its records on each replica.
    pub disk_bytes: u64,
    /// The age up to which its records stay; null for no limit.
    pub retention_ms: Option<u64>,
    /// The bytes that stay in each partition; null for no limit.
    pub retention_bytes: Option<u64>,
    /// What keeps more than that, the largest first.
    pub holds: Vec<SpaceHold>,
    /// How many smaller holds are left out.
    pub holds_omitted: usize,
}

/// Bytes that would be free without their holder.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SpaceHold {
    /// What keeps them.
    pub holder: SpaceHolder,
    /// The partition; null if it concerns the whole topic.
    pub partition: Option<u32>,
    /// How many, at most.
    pub bytes: u64,
    /// Which holder it is, and the remedy.
    pub message: String,
}

/// A kind of holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SpaceHolder {
    /// The topic or the records are deleted, and can be restored.
    Undo,
    /// A Pulsar subscription has not acknowledged the records.
    Subscription,
    /// The topic's table does not have them yet.
    Table,
    /// The link of another site does not have them yet.
    Link,
    /// An earlier record has a later timestamp.
    Timestamp,
    /// An open transaction stops compaction.
    Transaction,
    /// The topic's records are in files with deleted records of others.
    SharedFiles,
}

/// What one node knows of a topic.
#[derive(Default, Serialize, Deserialize)]
struct Part {
    topic: String,
    disk_bytes: u64,
    retention: (Option<u64>, Option<u64>),
    held: HeldRecords,
    /// Deleted records in the files that this topic has most of.
    shared_bytes: u64,
}

fn here(backend: &Backend, (): ()) -> Result<Vec<Part>, Error> {
    let space = crate::space(&backend.catalog).map_err(Error::unavailable)?;
    let mut shared: BTreeMap<&str, u64> = BTreeMap::new();
    for (topic, bytes) in space.candidates.iter().filter_map(kept_by) {
        *shared.entry(topic).or_default() += bytes;
    }
    let stable_end = |stream: &Stream| backend.committed.known_stable_end(stream).ok();
    let part = |outlook: &Outlook<'_>, topic: &Topic| {
        let Retention { age_ms, bytes } = outlook.retention(topic);
        Ok(Part {
            topic: topic.name.clone(),
            disk_bytes: backend.traffic.sizes.of_topic(topic).disk_bytes,
            retention: (age_ms, bytes),
            held: outlook.held(topic, &stable_end).map_err(Error::unavailable)?,
            shared_bytes: shared.get(&topic.name[..]).copied().unwrap_or(0),
        })
    };
    let topics = backend.catalog.list();
    let parts = backend.catalog.trimmer.with_outlook(|outlook| {
        topics.iter().map(|topic| part(outlook, topic)).collect::<Result<Vec<_>, Error>>()
    });
    let mut parts = parts.map_err(Error::unavailable)??;
    parts.retain(|it| it.disk_bytes + it.shared_bytes > 0 || !it.held.shown.is_empty());
    Ok(parts)
}

/// The topic with the most records in a finished file of the journal, and the deleted bytes that stay with them.
fn kept_by(file: &Candidate) -> Option<(&str, u64)> {
    let is_finished = file.engine == "journal" && !file.holds.contains(&Hold::Open);
    let topic = file.holds.iter().filter(|_| is_finished).find_map(|hold| match hold {
        Hold::Log { topic, .. } => topic.as_deref(),
        _ => None,
    });
    topic.zip(Some(file.bytes.saturating_sub(file.live_bytes)))
}

fn list(request: &Request, paging: Paging) -> Result<Page<TopicSpace>, Error> {
    paging.page_of(request, |_| Ok(all_topics(request)))
}

fn all_topics(request: &Request) -> Listed<TopicSpace> {
    let replies = HERE.on_all(&request.backend, &());
    let mut sums: BTreeMap<String, Part> = BTreeMap::new();
    for part in replies.answered.into_iter().flat_map(|(_, it)| it) {
        let sum = sums.entry(part.topic).or_default();
        sum.disk_bytes += part.disk_bytes;
        sum.shared_bytes += part.shared_bytes;
        sum.retention = part.retention;
        sum.held.merge(part.held);
    }
    let (deleted, _) = super::topics::deleted::gather(&request.backend, None);
    deleted.iter().for_each(|it| _ = sums.entry(it.topic.clone()).or_default());
    let mut held = sums.values().flat_map(|it| &it.held.shown);
    let has_transactions = held.any(|it| it.holder == Holder::Transaction);
    let transactions =
        if has_transactions { readers::open_transactions(request) } else { Vec::new() };
    let mut all =
        Vec::from_iter(sums.into_iter().map(|(topic, sum)| shown(topic, sum, &transactions)));
    for it in deleted {
        let Ok(place) = all.binary_search_by_key(&&it.topic, |it| &it.topic) else { continue };
        let what = if it.deleted_ms.is_some() {
            "a deleted topic of this name"
        } else {
            "its deleted records"
        };
        let message =
            format!("{what} can be restored; `thetis topic purge {}` frees the space", it.topic);
        all[place].holds.push(SpaceHold {
            holder: SpaceHolder::Undo,
            partition: None,
            bytes: it.bytes,
            message,
        });
        all[place].holds.cold_sort_by_key(|it| Reverse(it.bytes));
    }
    all.cold_sort_by_key(|it| {
        Reverse((it.holds.iter().map(|it| it.bytes).sum::<u64>(), it.disk_bytes))
    });
    Listed::whole(all, replies.unanswered)
}

fn shown(topic: String, sum: Part, transactions: &[Transaction]) -> TopicSpace {
    let mut holds =
        Vec::from_iter(sum.held.shown.into_iter().map(|it| hold(&topic, it, transactions)));
    if sum.shared_bytes >= SHARED_BYTES_MIN {
        let message = "its records share journal files with deleted records, and too many of them are left to be worth \
                       copying; the files go when more of their records expire, or when this topic is trimmed";
        let (holder, message) = (SpaceHolder::SharedFiles, message.to_owned());
        holds.push(SpaceHold { holder, partition: None, bytes: sum.shared_bytes, message });
        holds.cold_sort_by_key(|it| Reverse(it.bytes));
    }
    let (retention_ms, retention_bytes) = sum.retention;
    let (disk_bytes, holds_omitted) = (sum.disk_bytes, sum.held.omitted);
    TopicSpace { topic, disk_bytes, retention_ms, retention_bytes, holds, holds_omitted }
}

/// A leader knows only where a transaction begins; its coordinator has the name.
fn hold(topic: &str, held: Held, transactions: &[Transaction]) -> SpaceHold {
    let Held { partition, offset, bytes, holder, why } = held;
    let is_it = |transaction: &&Transaction| {
        let mut written = transaction.partitions.iter().filter(|it| it.subscription.is_none());
        written.any(|it| {
            it.topic == topic && it.partition == partition && it.first_offset <= Some(offset)
        })
    };
    let message = match transactions.iter().find(is_it).filter(|_| holder == Holder::Transaction) {
        Some(it) => format!(
            "the {} transaction {:?} is open at offset {offset}, where compaction stops; have its producer end it, or use \
             `thetis transaction abort`",
            it.protocol.name(),
            it.id
        ),
        None => why,
    };
    let holder = match holder {
        Holder::Subscription => SpaceHolder::Subscription,
        Holder::Link => SpaceHolder::Link,
        Holder::Table => SpaceHolder::Table,
        Holder::Timestamp => SpaceHolder::Timestamp,
        Holder::Transaction => SpaceHolder::Transaction,
    };
    SpaceHold { holder, partition: Some(partition), bytes, message }
}
