//! What operators ask about retention: what keeps records that are due, and which records are due soon. Changes nothing.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use thetis_stream::Stream;
use thetis_types::{ColdSort, Offset};

use super::limits::Limits;
use super::{Policies, has_records};
use crate::{HookError, Level, Retention, Topic, Trimmer};

/// Holds of one topic that are listed.
const HELD_MAX: usize = 20;

/// Entries behind a late timestamp among which an old one is looked for.
const FOLLOWING_ENTRIES: usize = 16;

/// Timestamps are often a little out of order. One in the past counts only if it holds records for at least this long.
const DELAY_MS_MIN: u64 = 60_000;

/// A record is deleted soon once it is in the last of so many equal parts of an age or a size.
const SOON_PARTS: u64 = 4;

/// What keeps records beyond their retention, or from compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// It has not acknowledged them.
    Subscription,
    /// It does not have them yet.
    Table,
    /// The link of another site does not have them yet.
    Link,
    /// An earlier record has a later timestamp.
    Timestamp,
    /// It is open before them.
    Transaction,
}

/// Records of one partition that would be gone without their holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The partition.
    pub partition: u32,
    /// The first of them.
    pub offset: u64,
    /// Their bytes, at most.
    pub bytes: u64,
    /// What keeps them.
    pub holder: Holder,
    /// Which one that is, and the remedy.
    pub why: String,
}

/// The largest holds of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldRecords {
    /// The largest first.
    pub shown: Vec<Held>,
    /// How many smaller ones are left out.
    pub omitted: usize,
}

impl HeldRecords {
    /// Adds the holds of other partitions.
    pub fn merge(&mut self, other: HeldRecords) {
        self.shown.extend(other.shown);
        self.shown.cold_sort_by_key(|it| (Reverse(it.bytes), it.partition));
        self.omitted += other.omitted + self.shown.len().saturating_sub(HELD_MAX);
        self.shown.truncate(HELD_MAX);
    }
}

/// The offsets before which records are deleted soon, whether or not they were read.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Threat {
    /// For subscriptions, whose backlog has limits of its own.
    pub backlog: u64,
    /// For all other readers.
    pub others: u64,
}

/// The retention of all topics at one moment. Its methods block.
pub struct Outlook<'a> {
    trimmer: &'a Trimmer,
    policies: Policies<'a>,
}

impl Trimmer {
    /// Reads the policies once, for any number of questions. Blocks.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn with_outlook<T>(&self, ask: impl FnOnce(&Outlook<'_>) -> T) -> Result<T, HookError> {
        let hooks = self.hooks.all();
        Ok(ask(&Outlook { trimmer: self, policies: self.policies(&hooks)? }))
    }
}

impl Outlook<'_> {
    /// The retention that holds for a topic.
    #[must_use]
    pub fn retention(&self, topic: &Topic) -> Retention {
        self.policies.rule(topic).map_or(Retention::FOREVER, |it| it.retention)
    }

    /// What threatens the readers of `stream`, of which none is before `from`.
    ///
    /// # Errors
    /// The stream or its subscriptions cannot be read.
    pub fn threat(
        &self,
        topic: &Topic,
        stream: &Stream,
        from: Offset,
    ) -> Result<Threat, HookError> {
        let from = from.max(stream.trim_offset());
        let soon = |retention: Retention| -> Result<u64, HookError> {
            let near = |limit: Option<u64>| limit.map(|it| it - it / SOON_PARTS);
            let near = Retention { age_ms: near(retention.age_ms), bytes: near(retention.bytes) };
            let limits = Limits::now(near, stream);
            let is_reached = retention != Retention::FOREVER && limits.reach(stream, from)?;
            Ok(if is_reached { limits.boundary(stream)?.0 } else { 0 })
        };
        let expiry = self.policies.expiry_of(topic);
        let expired = soon(expiry)?;
        let Some(rule) = self.policies.rule(topic) else {
            return Ok(Threat { backlog: expired, others: 0 });
        };
        let due = soon(rule.retention)?;
        if due == 0 || rule.of_backlog == rule.retention {
            return Ok(Threat { backlog: due.max(expired), others: due });
        }
        let backlog = soon(rule.of_backlog)?.max(expired);
        // A subscription keeps the records for the other readers, too.
        let others = due.min(self.policies.acknowledged_end(stream)?.0.max(backlog));
        Ok(Threat { backlog, others })
    }

    /// What keeps records in the partitions of `topic` that this node leads. `stable_end` tells where the oldest open
    /// transaction of a stream begins.
    ///
    /// # Errors
    /// A stream or its subscriptions cannot be read.
    pub fn held(
        &self,
        topic: &Topic,
        stable_end: &dyn Fn(&Stream) -> Option<Offset>,
    ) -> Result<HeldRecords, HookError> {
        let mut shown = Vec::new();
        for (index, place) in (0..).zip(&topic.partitions) {
            let Some(stream) = place.here().filter(|it| has_records(it)) else { continue };
            let partition = if topic.segments().is_some() { 0 } else { index };
            let mut add = |holder, from: Offset, until: Offset, why| -> Result<(), HookError> {
                let bytes = stream.bytes_between(from, until)?;
                shown.push(Held { partition, offset: from.0, bytes, holder, why });
                Ok(())
            };
            let end = stream.committed_end();
            let due = self.past_retention(topic, stream, &mut add)?;
            let compacts = topic.config().cleanup.compacts;
            let until = if compacts { end } else { due };
            if let Some(from) = self.trimmer.tables.offset(topic, stream).filter(|it| *it < until) {
                let why = format!(
                    "its table lacks the records from offset {} on; `thetis table describe` says why",
                    from.0
                );
                add(Holder::Table, from, until, why)?;
            }
            let link = self.policies.link_hold(self.trimmer, topic, stream)?;
            // A node of 0.4.0 cannot read this holder.
            let is_known = self.trimmer.registry.view().level >= Level::SHARED_ACKS;
            if let Some((from, link)) = link.filter(|it| it.0 < until && is_known) {
                let why = format!(
                    "the link {link:?} of another site lacks the records from offset {} on; let it catch up, or lower \
                     thetis.link.hold.bytes",
                    from.0
                );
                add(Holder::Link, from, until, why)?;
            }
            if compacts && let Some(from) = stable_end(stream).filter(|it| *it < end) {
                let why = format!(
                    "a transaction is open at offset {}, where compaction stops; have its producer end it, or use \
                     `thetis transaction list` and `abort`",
                    from.0
                );
                add(Holder::Transaction, from, end, why)?;
            }
        }
        let mut held = HeldRecords::default();
        held.merge(HeldRecords { shown, omitted: 0 });
        Ok(held)
    }

    /// Adds the holds by subscriptions and timestamps. Returns where the records end that are past the retention.
    fn past_retention(
        &self,
        topic: &Topic,
        stream: &Stream,
        add: &mut dyn FnMut(Holder, Offset, Offset, String) -> Result<(), HookError>,
    ) -> Result<Offset, HookError> {
        let start = stream.trim_offset();
        let Some(rule) = self.policies.rule(topic) else { return Ok(start) };
        let limits = Limits::now(rule.retention, stream);
        let due = if limits.reach(stream, start)? { limits.boundary(stream)? } else { start };
        if let Some(known) = &self.policies.known
            && rule.of_backlog != rule.retention
            && let Some(from) = known.backlog_from(stream)?.filter(|it| *it < due)
            && let [first, others @ ..] = &known.holders(stream, due)?[..]
        {
            let others = match others.len() {
                0 => String::new(),
                count => format!(", and {count} more are behind"),
            };
            let why = format!(
                "the subscription {first:?} has not acknowledged offset {}{others}; have a consumer acknowledge it, or use \
                 `thetis subscription reset` or `delete`",
                from.0
            );
            add(Holder::Subscription, from, due, why)?;
        }
        if let Some((age_ms, keep_from_ms)) = rule.retention.age_ms.zip(limits.keep_from_ms)
            && let [first, following @ ..] = &stream.summaries(due, FOLLOWING_ENTRIES)?[..]
            && following.iter().any(|it| (0..keep_from_ms).contains(&it.max_timestamp))
            && let Ok(delay_ms) = u64::try_from(first.max_timestamp.saturating_sub(keep_from_ms))
            && delay_ms > age_ms.min(DELAY_MS_MIN.max(age_ms / 2))
        {
            let when =
                if delay_ms > age_ms { "in the future" } else { "later than the records after it" };
            let why = format!(
                "offset {} has a timestamp {when}, so no later record expires for up to {} s; use `thetis topic trim`, and check \
                 the producer's clock",
                due.0,
                delay_ms.min(age_ms) / 1_000
            );
            add(Holder::Timestamp, due, stream.committed_end(), why)?;
        }
        Ok(due)
    }
}
