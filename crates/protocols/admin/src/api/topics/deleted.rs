//! Deleted topics and records that can be restored: lists, restores and purges them. The routes need rights on the cluster,
//! because the rights on a name may be meant for a new topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Resource;
use thetis_catalog::{HiddenRecords, KeptTopic, Restoring, Topic};
use thetis_stream::Stream;
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use thetis_types::{Offset, StreamId};

use super::trim::{after_steps, by_leader, stream_of};
use super::{ChangeTopic, TopicRef, stored_name};
use crate::Backend;
use crate::api::{Call, Error, Listed, Page, Paging, Request, Routes, Unanswered};

/// Their writes to metadata share flushes.
const PARTITIONS_AT_ONCE: usize = 8;

const LIST: Call<Option<String>, Vec<Deleted>> = Call::new("deleted", list_here);
const CHANGE: Call<Wanted, (Deleted, bool)> = Call::new("deleted-records", change_here).changes();

operations! {
    /// List the deleted topics and records that can be restored
    pub LIST_DELETED: "GET /api/v1/deleted", [Describe on Cluster],
        list(Paging) -> Page<Deleted>, calls [LIST];
    /// Restore a deleted topic, or deleted records
    pub RESTORE_DELETED: "POST /api/v1/deleted/{topic}/restore", [Alter on Cluster].changes(),
        restore(ChangeTopic, RestoreOptions) -> DeletedChanged, calls [CHANGE];
    /// Purge deleted topics and records
    pub PURGE_DELETED: "DELETE /api/v1/deleted/{topic}", [Alter on Cluster].changes(),
        purge(PurgeDeleted) -> DeletedChanged;
}

/// A deleted topic, or the deleted records of a topic that exists.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Deleted {
    /// The topic's name.
    pub topic: String,
    /// Its id.
    pub id: String,
    /// When the topic was deleted; null if only records are.
    pub deleted_ms: Option<i64>,
    /// When the topic, or the first of the records, is purged.
    pub until_ms: i64,
    /// The offsets that are kept.
    pub records: u64,
    /// Their bytes on each replica, or in the object store.
    pub bytes: u64,
}

/// What a request has restored or purged.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeletedChanged {
    /// As they were listed.
    pub items: Vec<Deleted>,
    /// Whether the request was only checked.
    pub dry_run: bool,
    /// The nodes whose records are not counted.
    #[serde(default)]
    pub unanswered: Vec<Unanswered>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct RestoreOptions {
    /// The topic's id, if the name is listed more than once.
    pub id: Option<String>,
    /// Delete a new topic that has the name. It can be restored in turn.
    pub replace: bool,
    /// Restore a topic although the ACLs of its name allow more than at its deletion.
    pub accept_acls: bool,
    /// Only the records of this partition.
    pub partition: Option<u32>,
    /// Only the records from this offset on.
    pub from: Option<u64>,
}

/// What to purge.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PurgeDeleted {
    /// The topic's name.
    pub topic: String,
    /// Only the topic with this id; by default all of this name.
    pub id: Option<String>,
    /// Only say what would be purged.
    #[serde(default)]
    pub dry_run: bool,
}

/// The deleted records in the partitions of one leader.
#[derive(Serialize, Deserialize)]
struct Wanted {
    topic: TopicRef,
    partitions: Vec<u32>,
    /// None for a purge.
    restored_from: Option<u64>,
    dry_run: bool,
}

impl Deleted {
    fn of_records<'a>(
        topic: &Topic,
        streams: impl Iterator<Item = &'a Stream>,
        from: Offset,
    ) -> Deleted {
        let all = Vec::from_iter(streams.filter_map(|it| HiddenRecords::of(it, from)));
        Deleted {
            topic: topic.name.clone(),
            id: topic.id.to_string(),
            deleted_ms: None,
            until_ms: all.iter().map(|it| it.until_ms).min().unwrap_or(i64::MAX),
            records: all.iter().map(|it| it.offsets.count()).sum(),
            bytes: all.iter().map(|it| it.bytes).sum(),
        }
    }

    fn of_topic(backend: &Backend, kept: &KeptTopic) -> Deleted {
        let here =
            kept.topic.partitions.iter().filter_map(|it| backend.catalog.stream(StreamId(*it)));
        let here = Vec::from_iter(here);
        let views =
            Vec::from_iter(here.iter().filter_map(|it| backend.catalog.compacted_view(it).ok()?));
        Deleted {
            topic: kept.topic.name.clone(),
            id: kept.topic.id.to_string(),
            deleted_ms: Some(kept.deleted_ms),
            until_ms: kept.until_ms,
            records: here.iter().map(|it| it.committed_end().since(it.trim_offset())).sum(),
            bytes: here
                .iter()
                .chain(&views)
                .filter_map(|it| it.with_hidden().readable_bytes().ok())
                .sum(),
        }
    }

    fn add(&mut self, other: &Deleted) {
        self.until_ms = self.until_ms.min(other.until_ms);
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

fn list_here(backend: &Backend, only: Option<String>) -> Result<Vec<Deleted>, Error> {
    backend.catalog.refresh_kept()?;
    let is_wanted = |name: &String| only.as_ref().is_none_or(|it| it == name);
    let (kept, live) = (backend.catalog.kept_topics(), backend.catalog.list());
    let topics =
        kept.iter().filter(|it| is_wanted(&it.topic.name)).map(|it| Deleted::of_topic(backend, it));
    let records = live.iter().filter(|it| is_wanted(&it.name)).map(|it| {
        let views = views_with_more(backend, it.here())?;
        Ok(Deleted::of_records(it, it.here().chain(&views), Offset(0)))
    });
    let records = records.collect::<Result<Vec<_>, Error>>()?;
    Ok(topics.chain(records.into_iter().filter(|it| it.records > 0)).collect())
}

/// The compacted views that may have had records which their partitions no longer have.
fn views_with_more<'a>(
    backend: &Backend,
    streams: impl Iterator<Item = &'a Stream>,
) -> Result<Vec<Stream>, Error> {
    let trimmed =
        streams.filter(|it| it.hidden_trims().list().is_empty() && it.trim_offset().0 > 0);
    let views = trimmed.filter_map(|it| backend.catalog.compacted_view(it).transpose());
    views.collect::<Result<_, _>>().map_err(Error::unavailable)
}

/// The sums of all nodes.
pub(in crate::api) fn gather(
    backend: &Backend,
    only: Option<String>,
) -> (Vec<Deleted>, Vec<Unanswered>) {
    let replies = LIST.on_all(backend, &only);
    let mut sums = BTreeMap::<_, Deleted>::new();
    for part in replies.answered.into_iter().flat_map(|(_, it)| it) {
        sums.entry((part.topic.clone(), part.deleted_ms, part.id.clone()))
            .and_modify(|it| it.add(&part))
            .or_insert(part);
    }
    (sums.into_values().collect(), replies.unanswered)
}

fn list(request: &Request, paging: Paging) -> Result<Page<Deleted>, Error> {
    paging.page_of(request, |_| {
        let (all, unanswered) = gather(&request.backend, None);
        Ok(Listed::whole(all, unanswered))
    })
}

/// The deleted topics of a name, and the one that exists.
struct TopicsOfName {
    kept: Vec<(Arc<KeptTopic>, Deleted)>,
    live: Option<Arc<Topic>>,
    unanswered: Vec<Unanswered>,
}

impl TopicsOfName {
    fn find(backend: &Backend, name: &str, id: Option<&String>) -> Result<TopicsOfName, Error> {
        if name.len() > TOPIC_NAME_BYTES_MAX {
            return Err(nothing(name));
        }
        let live =
            backend.catalog.look(name)?.filter(|it| id.is_none_or(|id| *id == it.id.to_string()));
        backend.catalog.refresh_kept()?;
        let (listed, unanswered) = gather(backend, Some(name.to_owned()));
        let kept =
            backend.catalog.kept_topics().into_iter().filter(|it| it.topic.name == name).map(
                |kept| {
                    let here = Deleted::of_topic(backend, &kept);
                    (kept, listed.iter().find(|it| it.id == here.id).cloned().unwrap_or(here))
                },
            );
        Ok(TopicsOfName {
            kept: kept.filter(|it| id.is_none_or(|id| *id == it.1.id)).collect(),
            live,
            unanswered,
        })
    }
}

fn nothing(name: &str) -> Error {
    Error::not_found(format!(
        "nothing of {name:.TOPIC_NAME_BYTES_MAX$} is kept that fits the request; `thetis topic deleted` lists what is, and topic.undo sets for how long"
    ))
}

fn restore(
    request: &Request,
    ChangeTopic { topic: name, dry_run }: ChangeTopic,
    asked: RestoreOptions,
) -> Result<DeletedChanged, Error> {
    let (backend, name) = (&request.backend, stored_name(&name).to_owned());
    request.audit(Resource::Topic, &name, serde_json::json!(asked));
    let TopicsOfName { mut kept, live, unanswered } =
        TopicsOfName::find(backend, &name, asked.id.as_ref())?;
    // Beside a topic that was restored, the deleted ones are those that it has replaced.
    let is_restored =
        live.as_ref().is_some_and(|it| backend.catalog.kept_topic(&name, it.id).is_some());
    if is_restored && asked.replace {
        return Err(Error::conflict(format!(
            "{name:?} is restored already; to replace it again, add the --id that `thetis topic deleted` shows"
        )));
    }
    kept.retain(|_| asked.partition.is_none() && asked.from.is_none() && !is_restored);
    let restored = match &kept[..] {
        [] => {
            let topic = live.ok_or_else(|| nothing(&name))?;
            check_records(&topic, &asked)?;
            let change = |dry_run| {
                change_records(backend, &topic, asked.partition, asked.from.or(Some(0)), dry_run)
            };
            // All leaders check first, so that a refusal leaves every partition as it was.
            let checked = change(true)?.ok_or_else(|| nothing(&name))?;
            if dry_run { checked } else { change(false)?.ok_or_else(|| nothing(&name))? }
        }
        [(kept, listed)] => {
            if asked.replace
                && backend.catalog.get(&name).is_some()
                && let Some(reader) = crate::api::readers::active_reader(backend, &name)?
            {
                return Err(Error::conflict(format!(
                    "{reader:?} is reading the new topic {name:?}, and would go on at its positions there; stop the consumers and producers first"
                )));
            }
            let how = Restoring { replaces: asked.replace, accepts_acls: asked.accept_acls };
            match dry_run {
                true => backend.catalog.undo.check_restore(kept, how)?,
                false => drop(backend.catalog.undo.restore(kept, how).map_err(|error| {
                    let is_replaced = live.is_some() && backend.catalog.get(&name).is_none();
                    after_steps(is_replaced.into(), error.into())
                })?),
            }
            listed.clone()
        }
        several => {
            return Err(Error::conflict(format!(
                "{} deleted topics had the name {name:?}; add the --id that `thetis topic deleted` shows",
                several.len()
            )));
        }
    };
    Ok(DeletedChanged { items: vec![restored], dry_run, unanswered })
}

fn check_records(topic: &Topic, asked: &RestoreOptions) -> Result<(), Error> {
    topic.check_not_copy("given its deleted records back")?;
    let (name, count) = (&topic.name, topic.partition_count());
    match (asked.partition, asked.from) {
        (None, Some(offset @ 1..)) if count > 1 && topic.segments().is_none() => {
            Err(Error::invalid(format!(
                "topic {name:?} has {count} partitions; name the partition of offset {offset}"
            )))
        }
        (partition, _) => super::check_partition(topic, partition),
    }
}

fn purge(
    request: &Request,
    PurgeDeleted { topic: name, id, dry_run }: PurgeDeleted,
) -> Result<DeletedChanged, Error> {
    let (backend, name) = (&request.backend, stored_name(&name).to_owned());
    request.audit(Resource::Topic, &name, serde_json::json!({ "id": id }));
    let TopicsOfName { kept, live, unanswered } = TopicsOfName::find(backend, &name, id.as_ref())?;
    let records = live.map(|it| change_records(backend, &it, None, None, dry_run)).transpose()?;
    let mut items = Vec::from_iter(records.flatten());
    for (kept, listed) in kept {
        if !dry_run {
            backend
                .catalog
                .undo
                .purge(&kept)
                .map_err(|error| after_steps(items.len(), error.into()))?;
        }
        items.push(listed);
    }
    if items.is_empty() {
        Err(nothing(&name))
    } else {
        Ok(DeletedChanged { items, dry_run, unanswered })
    }
}

/// None if there are no such records.
fn change_records(
    backend: &Backend,
    topic: &Topic,
    partition: Option<u32>,
    restored_from: Option<u64>,
    dry_run: bool,
) -> Result<Option<Deleted>, Error> {
    let mut sum = Deleted::of_records(topic, std::iter::empty(), Offset(0));
    let mut is_lasting = false;
    for (done, (node, partitions)) in by_leader(backend, topic, partition)?.into_iter().enumerate()
    {
        let wanted = Wanted { topic: TopicRef::of(topic), partitions, restored_from, dry_run };
        let (found, lasts) = CHANGE
            .on(backend, node, &wanted)
            .map_err(|error| if dry_run { error } else { after_steps(done, error) })?;
        sum.add(&found);
        is_lasting |= lasts;
    }
    if dry_run && restored_from.is_some() && sum.records > 0 && !is_lasting {
        return Err(Error::conflict(format!(
            "retention would delete these records of {:?} again; first raise its retention.ms or retention.bytes",
            topic.name
        )));
    }
    Ok(Some(sum).filter(|it| it.records > 0))
}

/// Returns the records, and whether retention would leave any of them.
fn change_here(backend: &Backend, wanted: Wanted) -> Result<(Deleted, bool), Error> {
    let (catalog, topic) = (&backend.catalog, wanted.topic.current(backend)?);
    let mut streams =
        wanted.partitions.iter().map(|it| stream_of(&topic, *it)).collect::<Result<Vec<_>, _>>()?;
    streams
        .iter()
        .try_for_each(|it| catalog.partition(it).confirm())
        .map_err(Error::unavailable)?;
    let from = wanted.restored_from.map(Offset);
    let views = views_with_more(backend, streams.iter().copied())?;
    let found = Deleted::of_records(
        &topic,
        streams.iter().copied().chain(&views),
        from.unwrap_or_default(),
    );
    let is_lasting =
        !catalog.trimmer.would_expire_again(&topic, &streams).map_err(Error::unavailable)?;
    streams.retain(|_| !wanted.dry_run);
    let outcomes = thetis_types::thread::each(&streams, PARTITIONS_AT_ONCE, |stream| match from {
        Some(from) => catalog.undo.restore_records(stream, from),
        None => catalog.undo.purge_records(stream),
    });
    let done = outcomes.iter().flatten().count();
    outcomes.into_iter().try_for_each(|it| it.map_err(|error| after_steps(done, error.into())))?;
    Ok((found, is_lasting))
}
