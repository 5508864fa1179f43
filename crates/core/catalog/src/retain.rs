//! Applies retention: trims each stream as far as its topic's age and size limits allow. Nothing else trims by age or size.
//! It only ever moves a trim offset.

mod copies;
mod limits;
mod outlook;
pub(crate) mod protection;
mod segments;
mod slack;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::{BATCH_WRITES_MAX, Key, KeyRange, MetaError, MetaStore, keyspace};
use thetis_stream::{Medium, Read, Store, Stream};
use thetis_types::sync::Mutex;
use thetis_types::{Offset, jobs};

pub use self::copies::Passed;
pub use self::limits::start_of_last;
use self::limits::{Limits, beyond_hold, cut_of};
pub use self::outlook::{Held, HeldRecords, Holder, Outlook, Threat};
use crate::link_holds::{self, Holds};
use crate::{
    Admission, CatalogError, Cut, Format, GracePeriods, HookError, Hooks, LinkHolds, Losses,
    Registry, Retention, RetentionPolicies, RetentionPolicy, TableProgress, Topic, TopicHooks,
    TrimCause, invariants, is_moving,
};

/// With fewer reserves free, a disk is short of space. Producers are refused with less than one.
pub(crate) const SHORT_RESERVES: u64 = 3;

component! {
    /// Deletes records: by retention, and on request.
    pub struct Trimmer {
        registry: Arc<Registry>,
        hooks: Arc<Hooks>,
        admission: Arc<Admission>,
        tables: Arc<TableProgress>,
        losses: Arc<Losses>,
        link_holds: Arc<LinkHolds>,
        grace_periods: Arc<GracePeriods>,
    } state {
        /// Held by retention from its last look at the subscriptions until the trim.
        trimming: [Mutex<()>; Medium::ALL.len()],
    }
}

impl Trimmer {
    /// Trims the partitions of one topic that this node leads, as [`crate::Catalog::retain`] would; returns how many were.
    ///
    /// # Errors
    /// The retention policies cannot be read.
    pub fn retain_topic(&self, topic: &Arc<Topic>) -> Result<usize, HookError> {
        self.trim_all(std::slice::from_ref(topic), None)
    }

    /// See [`crate::PartitionHandle::trim`].
    pub(crate) fn trim(&self, cut: Cut<'_>, cause: TrimCause) -> Result<Offset, CatalogError> {
        self.admission.check_trim(cut.topic, cause)?;
        let until_ms = match cause {
            TrimCause::Consumed => None,
            _ => self.grace_periods.records_until(cut.topic, cut.stream),
        };
        Ok(cut.stream.trim_until(cut.before, until_ms)?)
    }

    /// Deletes the records of `stream` before an offset because a client asks for it: also from the compacted view, which
    /// outlives retention. Returns where the stream begins then. Blocks.
    ///
    /// # Errors
    /// As [`Hooks::prepare_removal`] and [`Stream::trim`]. After a failure of metadata, call again.
    pub fn delete_records(
        &self,
        topic: &Topic,
        stream: &Stream,
        before: Offset,
    ) -> Result<Offset, CatalogError> {
        // A node that was paused has not heard of a new protection yet.
        let current = self.registry.look(&topic.name)?;
        self.admission.check_trim(current.as_deref().unwrap_or(topic), TrimCause::Request)?;
        self.hooks.prepare_removal(topic, stream)?;
        let until_ms = self.grace_periods.records_until(topic, stream);
        if until_ms.is_some()
            && let Some(view) = self.registry.compacted_view(stream)?
        {
            self.fill_view(topic, stream, &view, before).map_err(|why| CatalogError::Unsaved {
                name: topic.name.clone(),
                why: format!("{why} (thetis.undo.ms=0 does without that)"),
            })?;
        }
        let start = stream.trim_until(before, until_ms)?;
        if let Some(view) = self.registry.compacted_view(stream)? {
            // A copy that has read the deleted records would add them behind the end that is trimmed here.
            self.hooks.all().iter().for_each(|hooks| hooks.await_view(stream));
            view.trim_until(before.min(view.committed_end()), until_ms)?;
        }
        Ok(start)
    }

    /// Copies the records before an offset into the compacted view. One that a trim overtakes begins anew, and could not be restored.
    fn fill_view(
        &self,
        topic: &Topic,
        stream: &Stream,
        view: &Stream,
        before: Offset,
    ) -> Result<(), HookError> {
        let from = view.committed_end().max(stream.trim_offset());
        let before = before.min(stream.committed_end());
        if before <= from {
            return Ok(());
        }
        // A trim is how space is freed, so it must not need any.
        if !self.has_room(stream, stream.bytes_between(from, before)?) {
            tracing::warn!(
                topic = topic.name,
                "a disk is short of space, so the compacted view is trimmed for good"
            );
            return Ok(());
        }
        let (hooks, mut reached) = (self.hooks.all(), None);
        let policies = self.policies(&hooks)?;
        // The view takes only whole entries.
        let end = match stream.read(Offset(before.0 - 1), 1)? {
            Read::Entries(entries) => entries.first().map_or(before, |it| it.range().end),
            _ => before,
        };
        while reached.unwrap_or(from) < before {
            hooks.iter().for_each(|it| it.await_view(stream));
            let now = policies.released(topic, stream, end)?;
            if std::mem::replace(&mut reached, now) == now {
                return Err(
                    "its compacted view waits for an open transaction, or cannot copy a record"
                        .into(),
                );
            }
        }
        Ok(())
    }

    /// Whether retention would delete all hidden records of these streams again. Blocks.
    ///
    /// # Errors
    /// The policies or the records cannot be read.
    pub fn would_expire_again(
        &self,
        topic: &Topic,
        streams: &[&Stream],
    ) -> Result<bool, HookError> {
        let hooks = self.hooks.all();
        let retention =
            self.policies(&hooks)?.rule(topic).map_or(Retention::FOREVER, |it| it.retention);
        let total_bytes = self.segment_bytes(topic, retention)?;
        for stream in streams {
            let retention = retention.left_to(stream, total_bytes);
            // Retention leaves a compacted view alone.
            let view = self.registry.compacted_view(stream)?;
            if view.is_some_and(|it| !it.hidden_trims().list().is_empty()) {
                return Ok(false);
            }
            if stream.hidden_trims().list().is_empty() {
                continue;
            }
            let last = Offset(stream.trim_offset().0.saturating_sub(1));
            if !Limits::now(retention, stream).reach(&stream.with_hidden(), last)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits for the trims that are under way. Call it after a subscription was created or set back, and before its client is
    /// told: later trims see the subscription, and the running ones may not have.
    pub fn await_trims(&self) {
        self.trimming.iter().for_each(|of_medium| drop(of_medium.lock()));
    }

    /// Trims the streams that depend on `medium` and whose slack is used up, or else all. Returns how many.
    pub(crate) fn retain_in(
        &self,
        medium: Option<Medium>,
        applies: impl Fn(&Topic) -> bool,
    ) -> usize {
        let mut topics = self.registry.list();
        topics.retain(|topic| applies(topic));
        // Not the others: one may have its limits just before it is protected.
        let protected =
            Vec::from_iter(topics.iter().filter(|it| it.config().is_protected).cloned());
        if medium.is_none_or(|it| it == Medium::Disk) && !protected.is_empty() {
            self.record_limits(&protected);
        }
        let trimmed = self.trim_all(&topics, medium).unwrap_or_else(|error| {
            jobs::failed("retention policies", error);
            0
        });
        // It needs only metadata, so one medium does it for all.
        if medium.is_none_or(|it| it == Medium::Disk) {
            for topic in &topics {
                if let Err(error) = self.drop_trimmed(topic) {
                    jobs::delayed(format_args!("topic {:?}", topic.name), error);
                }
            }
        }
        trimmed
    }

    /// Whether metadata has any of Pulsar's policies (docs/formats/pulsar.md).
    fn has_policies(&self) -> Result<bool, MetaError> {
        let all = KeyRange::under(keyspace::PULSAR_POLICIES.key());
        Ok(!self.registry.environment().meta.range(&all, 1)?.items.is_empty())
    }

    pub(crate) fn policies<'a>(
        &self,
        hooks: &'a [Arc<dyn TopicHooks>],
    ) -> Result<Policies<'a>, HookError> {
        let known = hooks.iter().find_map(|it| it.retention().transpose()).transpose()?;
        let are_unread = known.is_none() && self.has_policies()?;
        let mut has_unread_subscriptions = false;
        for store in self.registry.stores().iter().filter(|_| known.is_none()) {
            has_unread_subscriptions |= store.has_own("cursors")?;
        }
        Ok(Policies {
            known,
            are_unread,
            has_unread_subscriptions,
            link_holds: OnceCell::new(),
            meta: Arc::clone(&self.registry.environment().meta),
            protected: OnceCell::new(),
        })
    }

    fn trim_all(&self, topics: &[Arc<Topic>], medium: Option<Medium>) -> Result<usize, HookError> {
        let is_chosen =
            |it: &Stream| medium.is_none_or(|medium| it.medium() == medium) && has_records(it);
        if !topics.iter().any(|topic| topic.here().any(is_chosen)) {
            return Ok(0);
        }
        // SUBTLE: read after the topics. A protocol protects the backlog before it shortens the settings.
        let hooks = self.hooks.all();
        let policies = self.policies(&hooks)?;
        let plans: Vec<Plan<'_>> = topics
            .iter()
            .filter_map(|it| policies.plan(self, it, &is_chosen, medium.is_some()))
            .collect();
        if plans.is_empty() {
            return Ok(0);
        }
        let cuts = Vec::from_iter(plans.iter().flat_map(|plan| &plan.trims).map(|it| it.cut));
        // A command covers all media, and so may wait for the most remote one.
        let medium = medium.unwrap_or(Medium::Bucket);
        // Before the trim: afterwards a reader soon goes on at the new start, and nothing shows what it has missed.
        let Some(mut unread) = self.losses.find_unread(&cuts, medium) else {
            jobs::delayed("readers", "the positions of some are unknown");
            return Ok(0);
        };
        // SUBTLE: settings and policies may have been old when the cuts were computed, by any time. A cut counts only if
        // they still hold afterwards, so no record goes that was within a retention when that was raised.
        let policies = self.policies(&hooks)?;
        let names: Vec<&str> = plans.iter().map(|plan| plan.topic.name.as_str()).collect();
        if self.registry.is_clustered() {
            self.registry.refresh_defaults()?;
        }
        let are_current = self.registry.refresh_topics(&names).is_ok();
        let mut due = Vec::new();
        for Plan { topic, rule, trims } in plans {
            let now = match are_current {
                true => Ok(self.registry.get(&topic.name)),
                false => self.registry.refresh_topic(&topic.name),
            };
            match now {
                Ok(Some(now)) if now.id == topic.id && policies.rule(&now) == Some(rule) => {}
                Ok(_) => continue,
                Err(error @ CatalogError::Meta(_)) => return Err(error.into()),
                Err(error) => {
                    jobs::failed(format_args!("topic {:?}", topic.name), error);
                    continue;
                }
            }
            due.extend(trims);
        }
        let trim_batch = |due| {
            jobs::work_on("saving trims");
            let _trimming = self.trimming[medium as usize].lock();
            self.trim_batch(due, &policies, &hooks)
        };
        let count = due.chunks(BATCH_WRITES_MAX).map(trim_batch).sum();
        unread.retain(|(cut, _)| cut.stream.trim_offset() >= cut.before);
        self.losses.note(&unread);
        Ok(count)
    }

    /// Returns how many streams were trimmed.
    fn trim_batch(
        &self,
        due: &[Trim<'_>],
        policies: &Policies<'_>,
        hooks: &[Arc<dyn TopicHooks>],
    ) -> usize {
        let is_free = |Trim { cut, forced, passed, .. }: &&Trim<'_>| {
            cut.before <= *forced
                || passed.is_some_and(|it| it.frees(policies, cut))
                || or_report(cut.topic, cut.stream, policies.acknowledged_end(cut.stream))
                    .is_some_and(|end| cut.before <= end)
        };
        let is_bounded = |Trim { cut, bound, .. }: &&Trim<'_>| {
            invariants::check_trim(&self.registry.shards, cut.stream, cut.before, *bound).is_ok()
        };
        let mut due: Vec<Cut<'_>> =
            due.iter().filter(is_bounded).filter(is_free).map(|it| it.cut).collect();
        due.retain(|it| it.stream.allows_expiry());
        due.retain(|it| {
            let admitted = self.admission.check_trim(it.topic, TrimCause::Retention);
            or_report(it.topic, it.stream, admitted.map_err(HookError::from)).is_some()
        });
        let streams: Vec<(&Topic, &Stream)> = due.iter().map(|it| (it.topic, it.stream)).collect();
        if hooks.iter().any(|hooks| hooks.removing_all(&streams).is_err()) {
            due.retain(|it| {
                let saved = self.hooks.prepare_removal(it.topic, it.stream);
                or_report(it.topic, it.stream, saved.map_err(HookError::from)).is_some()
            });
        }
        let cuts = Vec::from_iter(due.iter().map(|it| {
            (it.stream, it.before, self.grace_periods.records_until(it.topic, it.stream))
        }));
        let outcomes = due.iter().zip(Stream::trim_all(&cuts));
        outcomes
            .filter_map(|(it, done)| or_report(it.topic, it.stream, done.map_err(HookError::from)))
            .count()
    }

    /// Whether the disks of `stream` are so full that retention and compaction must not wait.
    #[must_use]
    pub fn is_short_of_space(&self, stream: &Stream) -> bool {
        !self.has_room(stream, 0)
    }

    /// Whether the disks of `stream` can take so many more bytes without being short of space.
    pub(crate) fn has_room(&self, stream: &Stream, bytes: u64) -> bool {
        let has_room = |store: Arc<Store>| store.lacking_bytes(SHORT_RESERVES, bytes) == 0;
        !is_on_disk(stream) || self.registry.store_of(stream.id()).is_none_or(has_room)
    }
}

pub(crate) fn is_on_disk(stream: &Stream) -> bool {
    matches!(stream.medium(), Medium::Disk | Medium::OtherShard)
}

fn has_records(stream: &Stream) -> bool {
    stream.trim_offset() < stream.committed_end()
}

fn or_report<T>(topic: &Topic, stream: &Stream, outcome: Result<T, HookError>) -> Option<T> {
    let warn = |error: &HookError| {
        // The next leader of a partition that moves trims it.
        if !is_moving(stream) {
            jobs::failed(format_args!("{} of topic {:?}", stream.id(), topic.name), error);
        }
    };
    outcome.inspect_err(warn).ok()
}

/// By what the streams of a topic are trimmed.
#[derive(Clone, Copy, PartialEq)]
struct Rule {
    retention: Retention,
    /// The part of it that also deletes unacknowledged records.
    of_backlog: Retention,
    /// With a table, the bytes that stay for it beyond the retention.
    table_hold_bytes: Option<u64>,
}

/// Where the streams of a topic are to begin, by a rule that may be out of date.
struct Plan<'a> {
    topic: &'a Topic,
    rule: Rule,
    trims: Vec<Trim<'a>>,
}

/// Where one stream is to begin.
struct Trim<'a> {
    cut: Cut<'a>,
    /// The records before this offset go although a subscription has not acknowledged them.
    forced: Offset,
    /// The records from this offset on must stay.
    bound: Offset,
    /// Only in a copy.
    passed: Option<&'a Passed>,
}

/// The retention policies of protocols, as they were read at one time.
pub(crate) struct Policies<'a> {
    known: Option<Box<dyn RetentionPolicies + 'a>>,
    /// A process without the Pulsar server cannot read its policies and subscriptions, which may keep more.
    are_unread: bool,
    has_unread_subscriptions: bool,
    /// Read when the first record is due.
    link_holds: OnceCell<BTreeMap<Key, Holds>>,
    meta: Arc<dyn MetaStore>,
    /// Read for the first protected topic.
    protected: OnceCell<Result<protection::Recorded, CatalogError>>,
}

impl Policies<'_> {
    /// Those of a topic; none if they cannot be known here.
    pub(crate) fn of(&self, topic: &Topic) -> Option<RetentionPolicy> {
        let is_unknown = match topic.format {
            // The retention of its source applies.
            _ if topic.origin().is_some() => true,
            Format::Pulsar => self.known.is_none(),
            Format::Plain if topic.sets_retention() => false,
            _ => self.are_unread,
        };
        (!is_unknown).then(|| self.known_of(topic))
    }

    /// The policies of a topic as far as this node knows them, also of a copy.
    fn known_of(&self, topic: &Topic) -> RetentionPolicy {
        self.known.as_ref().map(|it| it.of(topic)).unwrap_or_default()
    }

    /// None if the topic keeps everything, or may.
    fn rule(&self, topic: &Topic) -> Option<Rule> {
        let policy = self.of(topic)?;
        let retention = self.retention_of(topic, &policy);
        let of_backlog = topic.backlog_retention(&policy);
        let hold_bytes = u64::try_from(topic.config().table_hold_bytes).unwrap_or(u64::MAX);
        let table_hold_bytes = topic.has_table().then_some(hold_bytes);
        (retention != Retention::FOREVER).then_some(Rule {
            retention,
            of_backlog,
            table_hold_bytes,
        })
    }

    /// The offset up to which all subscriptions have acknowledged everything.
    fn acknowledged_end(&self, stream: &Stream) -> Result<Offset, HookError> {
        if self.has_unread_subscriptions {
            return Ok(stream.trim_offset());
        }
        let end = stream.committed_end();
        let needed = self.known.as_ref().map(|it| it.backlog_from(stream)).transpose()?.flatten();
        Ok(needed.map_or(end, |needed| needed.min(end)))
    }

    /// The first offset of `stream` that the link of another site lacks, and that link.
    fn link_hold(
        &self,
        trimmer: &Trimmer,
        topic: &Topic,
        stream: &Stream,
    ) -> Result<Option<(Offset, &str)>, MetaError> {
        let read =
            self.link_holds.get().is_none().then(|| trimmer.link_holds.read_all()).transpose()?;
        let all = self.link_holds.get_or_init(|| read.unwrap_or_default());
        Ok(all.get(&link_holds::key(topic)).and_then(|it| it.first(topic, stream)))
    }

    /// The part of a cut that the protocol lets go now; none if that is nothing.
    fn released(
        &self,
        topic: &Topic,
        stream: &Stream,
        cut: Offset,
    ) -> Result<Option<Offset>, HookError> {
        let cut = Some(cut).filter(|cut| *cut > stream.trim_offset());
        let (Some(known), Some(cut)) = (&self.known, cut) else { return Ok(cut) };
        Ok(Some(known.release(topic, stream, cut)?).filter(|cut| *cut > stream.trim_offset()))
    }

    /// None if nothing of the topic is to go.
    fn plan<'t>(
        &self,
        trimmer: &Trimmer,
        topic: &'t Topic,
        is_chosen: &dyn Fn(&Stream) -> bool,
        has_slack: bool,
    ) -> Option<Plan<'t>> {
        let rule = self.rule(topic)?;
        jobs::work_on(format_args!("topic {:?}", topic.name));
        let first = topic.here().next()?;
        let total_bytes = trimmer.segment_bytes(topic, rule.retention);
        let total_bytes = or_report(topic, first, total_bytes.map_err(HookError::from))?;
        let trim = |stream| {
            let [retention, of_backlog] =
                [rule.retention, rule.of_backlog].map(|it| it.left_to(stream, total_bytes));
            let rule = Rule { retention, of_backlog, ..rule };
            or_report(topic, stream, self.trim(trimmer, topic, stream, rule))?
        };
        let waits = |it: &Stream| {
            has_slack
                && slack::can_wait(topic, it, rule.retention).unwrap_or(false)
                && !trimmer.is_short_of_space(it)
        };
        let chosen = topic.here().filter(|it| is_chosen(it) && jobs::advance() && !waits(it));
        let trims = Vec::from_iter(chosen.filter_map(trim));
        (!trims.is_empty()).then_some(Plan { topic, rule, trims })
    }

    /// None if nothing of the stream is to go.
    fn trim<'t>(
        &self,
        trimmer: &Trimmer,
        topic: &'t Topic,
        stream: &'t Stream,
        rule: Rule,
    ) -> Result<Option<Trim<'t>>, HookError> {
        let limits = Limits::now(rule.retention, stream);
        let mut end = stream.committed_end();
        let table = trimmer.tables.offset(topic, stream).zip(rule.table_hold_bytes);
        if let Some((needed, hold_bytes)) = table.filter(|(needed, _)| *needed < end) {
            end = needed.max(beyond_hold(stream, limits, hold_bytes, end)?);
        }
        let forced = match rule.of_backlog {
            Retention::FOREVER => None,
            of_backlog => cut_of(stream, Limits::now(of_backlog, stream), end)?,
        };
        let acknowledged = match rule.of_backlog == rule.retention {
            true => None,
            false => cut_of(stream, limits, end.min(self.acknowledged_end(stream)?))?,
        };
        let Some(mut cut) = forced.max(acknowledged) else { return Ok(None) };
        if let Some((needed, _)) = self.link_hold(trimmer, topic, stream)?.filter(|it| it.0 < cut) {
            cut = needed.max(beyond_hold(stream, limits, topic.link_hold_bytes(), cut)?);
        }
        let before = self.released(topic, stream, cut)?;
        let forced = forced.unwrap_or_default();
        Ok(before.map(|before| Trim {
            cut: Cut { topic, stream, before },
            forced,
            bound: cut.min(end),
            passed: None,
        }))
    }
}
