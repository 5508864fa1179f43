//! The retention of a topic that a link copies: it deletes what its source has deleted, once nothing here needs that.

use thetis_meta::BATCH_WRITES_MAX;
use thetis_types::Offset;

use super::limits::{Limits, beyond_hold, cut_of};
use super::{Policies, Trim};
use crate::{Cut, HookError, Retention, Trimmer};

/// The subscriptions whose unacknowledged records the source has deleted, so that they keep none here either.
#[derive(Clone, Default)]
pub struct Passed {
    /// Their names.
    pub subscriptions: Vec<String>,
    /// Where those records end.
    pub until: Offset,
}

impl Passed {
    /// Whether no other subscription needs the records of `cut`. One may have been created or set back a moment ago.
    pub(super) fn frees(&self, policies: &Policies<'_>, cut: &Cut<'_>) -> bool {
        let holders =
            policies.known.as_ref().and_then(|it| it.holders(cut.stream, cut.before).ok());
        cut.before <= self.until
            && holders.is_some_and(|all| all.iter().all(|it| self.subscriptions.contains(it)))
    }
}

impl Trimmer {
    /// Moves the starts of copies towards those of their sources. What a subscription, a table or a further site lacks stays, as
    /// it would in any topic with these settings. Blocks.
    ///
    /// # Errors
    /// Some were not moved; call again.
    pub fn trim_copies(&self, cuts: &[(Cut<'_>, Passed)]) -> Result<(), HookError> {
        let hooks = self.hooks.all();
        for cuts in cuts.chunks(BATCH_WRITES_MAX) {
            let policies = self.policies(&hooks)?;
            let mut due = Vec::new();
            for (cut, passed) in cuts {
                due.extend(policies.trim_of_copy(self, *cut, passed)?);
            }
            for due in due.chunk_by(|a, b| a.cut.stream.medium() == b.cut.stream.medium()) {
                let _trimming = self.trimming[due[0].cut.stream.medium() as usize].lock();
                self.trim_batch(due, &policies, &hooks);
            }
        }
        Ok(())
    }
}

impl Policies<'_> {
    fn trim_of_copy<'t>(
        &self,
        trimmer: &Trimmer,
        Cut { topic, stream, before: start }: Cut<'t>,
        passed: &'t Passed,
    ) -> Result<Option<Trim<'t>>, HookError> {
        let table_bytes = u64::try_from(topic.config().table_hold_bytes).unwrap_or(u64::MAX);
        let table = trimmer.tables.offset(topic, stream).map(|it| (it, table_bytes));
        let link =
            self.link_hold(trimmer, topic, stream)?.map(|it| (it.0, topic.link_hold_bytes()));
        let policy = self.known_of(topic);
        let mut end = start;
        // A protected copy follows its source only as far as its own retention goes.
        if topic.config().is_protected {
            end = match self.retention_of(topic, &policy) {
                Retention::FOREVER => Offset(0),
                retention => {
                    cut_of(stream, Limits::now(retention, stream), start)?.unwrap_or_default()
                }
            };
        }
        for (needed, hold_bytes) in table.into_iter().chain(link).filter(|it| it.0 < start) {
            let bytes = Some(stream.bytes_between(start, stream.committed_end())?);
            let kept = Limits::now(Retention { age_ms: None, bytes }, stream);
            end = end.min(needed.max(beyond_hold(stream, kept, hold_bytes, start)?));
        }
        let acknowledged = self.acknowledged_end(stream)?.max(passed.until);
        let mut forced = Offset(0);
        if acknowledged < end {
            for retention in [self.expiry_of(topic), topic.backlog_retention(&policy)] {
                let cut = cut_of(stream, Limits::now(retention, stream), end)?;
                forced = forced.max(cut.unwrap_or_default());
            }
        }
        let before = self.released(topic, stream, end.min(acknowledged.max(forced)))?;
        Ok(before.map(|before| Trim {
            cut: Cut { topic, stream, before },
            forced,
            bound: end.min(start),
            passed: Some(passed),
        }))
    }
}
