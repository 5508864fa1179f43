//! Applies retention: trims each stream as far as its topic's age and size limits allow. Nothing else trims by age or size.
//!
//! Decides from frame headers alone and only ever moves a trim offset. Every entry that goes was
//! looked at: there is no bound that could be missing. What cannot be judged stays: an entry without a
//! timestamp goes only with a later one that is old. What time it is, the store says: a system clock that jumps ahead
//! makes no record old.

use std::sync::Arc;

use thetis_meta::{BATCH_WRITES_MAX, Key, KeyRange, MetaError};
use thetis_stream::{ReadError, Stream, StreamError};
use thetis_types::Offset;

use crate::{
    Catalog, CatalogError, Format, HookError, Retention, RetentionPolicies, RetentionPolicy, Topic,
    TopicHooks,
};

/// Entries judged at a time.
const PAGE_ENTRIES: usize = 1_024;

/// Entries judged in one stream by one call; the next call goes on.
const STREAM_ENTRIES_MAX: usize = 256 * PAGE_ENTRIES;

/// Entries without a timestamp that are passed in a row. The next call gets behind a longer run by a search.
const UNDATED_ENTRIES_MAX: usize = PAGE_ENTRIES - 1;

/// What an entry must exceed to stay.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// Entries whose largest timestamp is below this go.
    keep_from_ms: Option<i64>,
    /// Entries go while at least this many bytes remain after them.
    keep_bytes: Option<u64>,
}

impl Limits {
    fn of(retention: Retention, now_ms: i64) -> Limits {
        Limits {
            keep_from_ms: retention.age_ms.map(|age_ms| now_ms.saturating_sub_unsigned(age_ms)),
            keep_bytes: retention.bytes,
        }
    }

    /// Whether an entry goes, with `bytes_after` bytes remaining without it.
    fn lets_go(&self, max_timestamp: i64, bytes_after: u64) -> bool {
        let is_old = max_timestamp >= 0 && self.keep_from_ms.is_some_and(|ms| max_timestamp < ms);
        is_old || self.keep_bytes.is_some_and(|keep| bytes_after >= keep)
    }
}

impl Catalog {
    /// Deletes what deleted topics have left, and trims every stream that is past its topic's limits; returns
    /// how many were. Failures are logged and left for the next call.
    pub fn retain(&self) -> usize {
        self.retain_where(|_| true)
    }

    /// [`Catalog::retain`] for the topics that set limits of their own; those that take the
    /// defaults keep everything.
    pub fn retain_chosen(&self) -> usize {
        self.retain_where(Topic::sets_retention)
    }

    /// Trims the partitions of one topic that this node leads, as [`Catalog::retain`] would; returns how many were.
    ///
    /// # Errors
    /// The retention policies cannot be read.
    pub fn retain_topic(&self, topic: &Arc<Topic>) -> Result<usize, HookError> {
        self.trim_all(std::slice::from_ref(topic))
    }

    /// Deletes the records of `stream` before an offset because a client asks for it: also from the compacted view, which
    /// outlives retention. Returns where the stream begins then. Blocks.
    ///
    /// # Errors
    /// As [`Catalog::prepare_removal`] and [`Stream::trim`]. After a failure of metadata, call again.
    pub fn delete_records(
        &self,
        topic: &Topic,
        stream: &Stream,
        before: Offset,
    ) -> Result<Offset, CatalogError> {
        self.prepare_removal(topic, stream)?;
        let start = stream.trim(before)?;
        if let Some(store) = self.shards.store(stream.part().shard())
            && let Some(view) = store.view_of(stream.part())?
        {
            view.trim(before.min(view.committed_end()))?;
        }
        Ok(start)
    }

    fn retain_where(&self, applies: impl Fn(&Topic) -> bool) -> usize {
        self.finish_deletions();
        for store in self.stores() {
            store.delete_abandoned();
            store.keep_calendar();
        }
        let mut topics = self.list();
        topics.retain(|topic| applies(topic));
        let trimmed = self.trim_all(&topics).unwrap_or_else(|error| {
            tracing::warn!(%error, "retention policies cannot be read, so nothing is trimmed");
            0
        });
        for topic in &topics {
            if let Err(error) = self.drop_trimmed(topic) {
                tracing::debug!(topic = topic.name, %error, "trimmed segments stay for now");
            }
        }
        trimmed
    }

    /// Whether metadata has any of Pulsar's policies (docs/formats/pulsar-policies.md).
    fn has_policies(&self) -> Result<bool, MetaError> {
        let all = KeyRange::under(Key::of("pulsar").word("policies"));
        Ok(!self.environment().meta.range(&all, 1)?.items.is_empty())
    }

    pub(crate) fn policies<'a>(
        &self,
        hooks: &'a [Arc<dyn TopicHooks>],
    ) -> Result<Policies<'a>, HookError> {
        let known = hooks.iter().find_map(|it| it.retention().transpose()).transpose()?;
        let are_unread = known.is_none() && self.has_policies()?;
        Ok(Policies { known, are_unread })
    }

    fn trim_all(&self, topics: &[Arc<Topic>]) -> Result<usize, HookError> {
        if !topics.iter().any(|topic| topic.here().any(has_records)) {
            return Ok(0);
        }
        // SUBTLE: read after the topics. A protocol protects the backlog before it shortens the settings.
        let hooks = self.hooks();
        let policies = self.policies(&hooks)?;
        let plans: Vec<Plan<'_>> = topics.iter().filter_map(|it| policies.plan(self, it)).collect();
        if plans.is_empty() {
            return Ok(0);
        }
        // SUBTLE: settings and policies may have been old when the cuts were computed, by any time. A cut counts only if
        // they still hold afterwards, so no record goes that was within a retention when that was raised.
        let policies = self.policies(&hooks)?;
        let names: Vec<&str> = plans.iter().map(|plan| plan.topic.name.as_str()).collect();
        let are_current = self.refresh_topics(&names).is_ok();
        let mut due = Vec::new();
        for Plan { topic, rule, cuts } in plans {
            let now = match are_current {
                true => Ok(self.get(&topic.name)),
                false => self.refresh_topic(&topic.name),
            };
            match now {
                Ok(Some(now)) if now.id == topic.id && policies.rule(&now) == Some(rule) => {}
                Ok(_) => continue,
                Err(error @ CatalogError::Meta(_)) => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(topic = topic.name, %error, "not trimmed by retention");
                    continue;
                }
            }
            due.extend(cuts.into_iter().map(|(stream, cut)| Trim { topic, rule, stream, cut }));
        }
        Ok(due.chunks(BATCH_WRITES_MAX).map(|due| self.trim_batch(due, &policies, &hooks)).sum())
    }

    /// Returns how many streams were trimmed.
    fn trim_batch(
        &self,
        due: &[Trim<'_>],
        policies: &Policies<'_>,
        hooks: &[Arc<dyn TopicHooks>],
    ) -> usize {
        let is_free = |it: &&Trim<'_>| {
            let end = or_warn(it.topic, it.stream, policies.end(it.stream, it.rule));
            end.is_some_and(|end| it.cut <= end)
        };
        let mut due: Vec<&Trim<'_>> = due.iter().filter(is_free).collect();
        let streams: Vec<(&Topic, &Stream)> = due.iter().map(|it| (it.topic, it.stream)).collect();
        if hooks.iter().any(|hooks| hooks.removing_all(&streams).is_err()) {
            due.retain(|it| {
                let saved = self.prepare_removal(it.topic, it.stream);
                or_warn(it.topic, it.stream, saved.map_err(HookError::from)).is_some()
            });
        }
        let cuts: Vec<(&Stream, Offset)> = due.iter().map(|it| (it.stream, it.cut)).collect();
        let outcomes = due.iter().zip(Stream::trim_all(&cuts));
        outcomes
            .filter_map(|(it, done)| or_warn(it.topic, it.stream, done.map_err(HookError::from)))
            .count()
    }
}

fn has_records(stream: &Stream) -> bool {
    stream.trim_offset() < stream.committed_end()
}

fn or_warn<T>(topic: &Topic, stream: &Stream, outcome: Result<T, HookError>) -> Option<T> {
    let warn = |error: &HookError| {
        // The next leader of a partition that moves trims it.
        if !stream.is_leaving() && !stream.has_left() {
            tracing::warn!(topic = topic.name, stream = %stream.id(), %error, "not trimmed by retention");
        }
    };
    outcome.inspect_err(warn).ok()
}

/// By what the streams of a topic are trimmed.
#[derive(Clone, Copy, PartialEq)]
struct Rule {
    retention: Retention,
    keeps_backlog: bool,
    /// With a table, the bytes that stay for it beyond the retention.
    table_hold_bytes: Option<u64>,
}

/// Where the streams of a topic are to begin, by a rule that may be out of date.
struct Plan<'a> {
    topic: &'a Topic,
    rule: Rule,
    cuts: Vec<(&'a Stream, Offset)>,
}

/// Where one stream is to begin, by a rule that still holds.
struct Trim<'a> {
    topic: &'a Topic,
    rule: Rule,
    stream: &'a Stream,
    cut: Offset,
}

/// The retention policies of protocols, as they were read at one time.
pub(crate) struct Policies<'a> {
    known: Option<Box<dyn RetentionPolicies + 'a>>,
    /// A process without the Pulsar server cannot read its policies and subscriptions, which may keep more.
    are_unread: bool,
}

impl Policies<'_> {
    /// Those of a topic; none if they cannot be known here.
    pub(crate) fn of(&self, topic: &Topic) -> Option<RetentionPolicy> {
        let is_unknown = match topic.format {
            Format::Pulsar => self.known.is_none(),
            Format::Plain if topic.sets_retention() => false,
            _ => self.are_unread,
        };
        (!is_unknown).then(|| self.known.as_ref().map(|it| it.of(topic)).unwrap_or_default())
    }

    /// None if the topic keeps everything, or may.
    fn rule(&self, topic: &Topic) -> Option<Rule> {
        let policy = self.of(topic)?;
        let retention = topic.retention(&policy);
        let keeps_backlog = topic.keeps_backlog(&policy);
        let hold_bytes = u64::try_from(topic.config().table_hold_bytes).unwrap_or(u64::MAX);
        let table_hold_bytes = topic.has_table().then_some(hold_bytes);
        (retention != Retention::FOREVER).then_some(Rule {
            retention,
            keeps_backlog,
            table_hold_bytes,
        })
    }

    /// The offset from which everything stays, whatever its age.
    fn end(&self, stream: &Stream, rule: Rule) -> Result<Offset, HookError> {
        let end = stream.committed_end();
        let backlogs = self.known.as_ref().filter(|_| rule.keeps_backlog);
        let needed = backlogs.map(|it| it.backlog_from(stream)).transpose()?.flatten();
        Ok(needed.map_or(end, |needed| needed.min(end)))
    }

    /// The part of a cut that the protocol lets go now; none if that is nothing.
    fn released(
        &self,
        topic: &Topic,
        stream: &Stream,
        cut: Option<Offset>,
    ) -> Result<Option<Offset>, HookError> {
        let (Some(known), Some(cut)) = (&self.known, cut) else { return Ok(cut) };
        Ok(Some(known.release(topic, stream, cut)?).filter(|cut| *cut > stream.trim_offset()))
    }

    /// None if nothing of the topic is to go.
    fn plan<'t>(&self, catalog: &Catalog, topic: &'t Topic) -> Option<Plan<'t>> {
        let rule = self.rule(topic)?;
        let mut cuts = Vec::new();
        for stream in topic.here().filter(|it| has_records(it)) {
            let limits = Limits::of(rule.retention, stream.believed_ms());
            let table = catalog.table_offset(topic, stream).zip(rule.table_hold_bytes);
            let cut = self.end(stream, rule).and_then(|mut end| {
                if let Some((needed, hold_bytes)) = table.filter(|(needed, _)| *needed < end) {
                    end = needed.max(beyond_hold(stream, limits, hold_bytes, end)?);
                }
                Ok(cut_of(stream, limits, end)?)
            });
            let cut = cut.and_then(|cut| self.released(topic, stream, cut));
            cuts.extend(or_warn(topic, stream, cut).flatten().map(|cut| (stream, cut)));
        }
        (!cuts.is_empty()).then_some(Plan { topic, rule, cuts })
    }
}

/// The end of the entries below `end` that lie more than `hold_bytes` before those that `limits` keep.
fn beyond_hold(
    stream: &Stream,
    limits: Limits,
    hold_bytes: u64,
    end: Offset,
) -> Result<Offset, HookError> {
    let mut kept = limits.keep_bytes.unwrap_or(u64::MAX);
    if let Some(ms) = limits.keep_from_ms {
        let young = stream.first_at_time(ms)?.map(|it| stream.bytes_between(it, Offset(u64::MAX)));
        kept = kept.min(young.transpose()?.unwrap_or(0));
    }
    let with_hold =
        Limits { keep_from_ms: None, keep_bytes: Some(kept.saturating_add(hold_bytes)) };
    Ok(cut_of(stream, with_hold, end)?.unwrap_or_default())
}

/// The end of what `limits` let go of the entries below `end`; none if that is nothing.
fn cut_of(stream: &Stream, limits: Limits, end: Offset) -> Result<Option<Offset>, CatalogError> {
    let start = stream.trim_offset();
    if start >= end {
        return Ok(None);
    }
    let mut cut = behind_undated(stream, start, limits).map_err(StreamError::from)?.min(end);
    let mut bytes = match limits.keep_bytes {
        Some(_) => stream.bytes_between(cut, Offset(u64::MAX)).map_err(StreamError::from)?,
        None => 0,
    };
    let mut at = cut;
    let mut judged = 0;
    // Entries without a timestamp between `cut` and `at`. Compaction leaves one wherever it removes records.
    let mut undated = 0;
    'judging: while at < end && judged < STREAM_ENTRIES_MAX {
        let page = stream.headers(at, PAGE_ENTRIES).map_err(StreamError::from)?;
        if page.is_empty() {
            break;
        }
        for header in page {
            at = header.base_offset.plus(u64::from(header.record_count));
            bytes = bytes.saturating_sub(u64::from(header.payload_bytes));
            judged += 1;
            if at <= end && limits.lets_go(header.max_timestamp, bytes) {
                cut = at;
                undated = 0;
            } else if at < end && header.max_timestamp < 0 && undated < UNDATED_ENTRIES_MAX {
                undated += 1;
            } else {
                break 'judging;
            }
        }
    }
    Ok((cut > start).then_some(cut))
}

/// Where judging begins: behind entries without a timestamp if the first one behind them that has one is old.
/// They were appended before it. Else nothing behind them would ever go.
fn behind_undated(stream: &Stream, start: Offset, limits: Limits) -> Result<Offset, ReadError> {
    let Some(keep_from_ms) = limits.keep_from_ms else { return Ok(start) };
    let date = |at| {
        let headers = stream.headers(at, 1)?;
        Ok::<_, ReadError>(headers.first().map(|header| header.max_timestamp))
    };
    if date(start)?.is_none_or(|ms| ms >= 0) {
        return Ok(start);
    }
    let Some(dated) = stream.first_at_time(0)? else { return Ok(start) };
    let is_old = date(dated)?.is_some_and(|ms| (0..keep_from_ms).contains(&ms));
    Ok(if is_old { dated.max(start) } else { start })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_judged_stays() {
        let by_age = Limits { keep_from_ms: Some(1_000), keep_bytes: None };
        assert!(by_age.lets_go(999, 0));
        assert!(!by_age.lets_go(1_000, 0));
        assert!(!by_age.lets_go(-1, 0), "no timestamp");
        assert!(!by_age.lets_go(i64::MAX, 0), "stamped in the future");
        assert!(by_age.lets_go(0, 0), "1970");
        let by_size = Limits { keep_from_ms: None, keep_bytes: Some(10) };
        assert!(by_size.lets_go(-1, 10));
        assert!(!by_size.lets_go(-1, 9));
    }

    #[test]
    fn a_clock_before_1970_and_an_endless_age_keep_everything() {
        let early = Limits::of(Retention::of(604_800_000, -1), -5);
        assert!(!early.lets_go(0, 0));
        let longest = Limits::of(Retention::of(i64::MAX, -1), i64::MIN);
        assert!(!longest.lets_go(0, 0));
    }
}
