//! Copies all but the records. Each module reads one kind of state at both sides, and has `reconcile` decide.

pub(crate) mod acls;
mod group_requests;
pub(crate) mod groups;
pub(crate) mod holds;
mod orphans;
pub(crate) mod outputs;
mod policies;
mod positions;
mod settings;
pub(crate) mod site;
pub(crate) mod subscriptions;
pub(crate) mod topics;
mod uncopied;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::MutexGuard;
use thetis_catalog::Topic;

use crate::baseline::Baseline;
use crate::fault::Fault;
use crate::here::Here;
use crate::link::{Link, Run};
use crate::remote::Remote;

/// Why state is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Every few seconds. What has to wait is left to the next round.
    Background,
    /// For a command, which fails unless all is copied.
    Command,
    /// The same for a promotion, whose topics are halted.
    Switch,
    /// Nothing is written.
    Comparison,
    /// The same for a link that does not exist yet.
    Plan,
}

/// One copy of some kinds of state.
#[derive(Clone, Copy)]
pub(crate) struct Round<'a> {
    pub(crate) link: &'a Link,
    pub(crate) remote: &'a Remote,
    pub(crate) purpose: Purpose,
    /// With these, it is only about such topics.
    pub(crate) only: Option<&'a BTreeSet<String>>,
}

impl<'a> Round<'a> {
    pub(crate) fn of(run: &'a Run, purpose: Purpose) -> Round<'a> {
        Round { link: &run.link, remote: &run.remote, purpose, only: None }
    }

    pub(crate) fn here(&self) -> &'a Here {
        &self.link.here
    }

    pub(crate) fn writes(&self) -> bool {
        !matches!(self.purpose, Purpose::Comparison | Purpose::Plan)
    }

    fn must_finish(&self) -> bool {
        matches!(self.purpose, Purpose::Command | Purpose::Switch)
    }

    fn baseline(&self, kind: &'static str) -> Result<Baseline<'a>, Fault> {
        Baseline::read(self.here(), self.remote.id(), kind, self.writes())
    }

    fn is_about(&self, topic: &str) -> bool {
        self.only.is_none_or(|only| only.contains(topic))
    }

    /// The copies whose readers follow those of the source.
    pub(crate) fn followed(&self) -> Vec<Arc<Topic>> {
        let mut topics = self.link.followed(self.purpose == Purpose::Switch);
        topics.retain(|it| self.is_about(&it.name));
        topics
    }

    /// Whether the link still has the settings with which the round began.
    pub(crate) fn is_current(&self) -> bool {
        self.here()
            .records
            .definition(&self.link.name)
            .is_some_and(|it| it.0 == self.remote.definition)
    }

    /// Call it after the source was asked, and hold it while writing. The link may have been paused or finished meanwhile.
    fn lock(&self) -> Result<MutexGuard<'a, ()>, Fault> {
        let writing = self.link.writing.lock();
        if self.writes() {
            // This node may have been stalled, and not have heard.
            self.here().records.catch_up()?;
            self.is_current().then_some(()).ok_or("the link has changed; try again")?;
        }
        Ok(writing)
    }
}
