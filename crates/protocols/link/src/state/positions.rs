//! What the positions of groups and of subscriptions have in common.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_catalog::Topic;
use thetis_meta::keyspace;
use thetis_types::retry::poll_until;
use thetis_types::set_of;

use super::Round;
use crate::baseline::Baseline;
use crate::fault::Fault;
use crate::link::TICK;
use crate::reconcile::{ABSENT, Item, Memo, Verdict};

/// How long a command waits for the records before the positions that it copies.
const RECORDS_WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) const BEHIND: &str =
    "the copy lacks records before its position; wait until the lag is small";

/// How the scopes of a topic's positions begin. A topic that is copied again has others.
pub(super) fn topic_scope(topic: &Topic) -> String {
    topic.id.0.simple().to_string()
}

impl<'a> Round<'a> {
    /// A baseline of positions, without the topics that are no copies any more.
    pub(super) fn baseline_of_positions(&self, kind: &'static str) -> Result<Baseline<'a>, Fault> {
        let mut baseline = self.baseline(kind)?;
        let copies =
            || set_of(self.here().copies(&self.link.name).iter().map(|it| topic_scope(it)));
        let is_in = |all: &BTreeSet<String>, scope: &str| {
            scope.split_once('/').is_some_and(|it| all.contains(it.0))
        };
        let known = copies();
        if !baseline.scopes().all(|it| is_in(&known, it)) {
            // Another node may have just created it.
            self.here().catalog.refresh()?;
            let known = copies();
            baseline.retain(|scope, _| is_in(&known, scope));
        }
        Ok(baseline)
    }

    /// The rule for a position: one that was set here stays. Release 0.4.0 kept no record, so where that may have written, any
    /// position that is not ahead counts as the link's.
    pub(super) fn position_rule(&self) -> impl Fn(Item, Option<Memo>) -> Item + use<> {
        let has_old_nodes = self.here().catalog.view().level < keyspace::LINK_BASELINES.level;
        let is_upgraded =
            self.here().records.identity(self.remote.id()).is_some_and(|it| it.is_upgraded);
        move |item, memo| {
            let is_unrecorded = has_old_nodes || (is_upgraded && memo.is_none());
            let is_behind = item.theirs != ABSENT && item.behind_at.is_none();
            let yields = item.yields || item.ours == ABSENT || (is_unrecorded && is_behind);
            Item { yields, is_adoptable: is_unrecorded, ..item }
        }
    }

    /// Lets a command wait a while until the copy `has_records` that positions refer to.
    pub(super) fn await_records(&self, has_records: impl Fn() -> bool) {
        if self.must_finish() && !self.remote.definition.is_paused {
            let clock = &*self.here().catalog.environment().clock;
            poll_until(clock, RECORDS_WAIT_MAX, TICK, &has_records);
        }
    }

    /// Fails a command if the source has set a reader back, and its consumers here keep the link from doing the same.
    pub(super) fn check_set_back(
        &self,
        reader: &str,
        verdict: Verdict,
        is_ahead: bool,
    ) -> Result<(), String> {
        match self.must_finish() && verdict == Verdict::Write && is_ahead {
            true => Err(format!(
                "the source has set {reader} back, and it would skip records here; stop its consumers here, and try again"
            )),
            false => Ok(()),
        }
    }

    /// Why a position differs from the source's. `memo` is what the link remembers of it now.
    pub(super) fn why_different(&self, verdict: Verdict, memo: Option<Memo>) -> &'static str {
        match (verdict, memo) {
            (Verdict::Write, _) if self.writes() => {
                "it has consumers here, so its position is not copied"
            }
            (Verdict::Write, _) => "it has another position at the source",
            (_, Some(Memo::Own { resume_at: Some(_), .. })) => {
                "it has read at both sites, so a switch sets it back to the source's position unless it has consumers here"
            }
            _ => "its position was set here and stays; delete it here to copy the source's again",
        }
    }
}
