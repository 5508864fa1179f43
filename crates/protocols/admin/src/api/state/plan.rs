//! The steps that make a cluster match a state. Owns their order, their execution and their lines in the audit trail.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use serde_json::Value;
use thetis_access::{Attempt, Change};
use thetis_catalog::{HeldLimits, Topic, TopicSpec};
use thetis_types::{ColdSort, set_of};

use super::turn::ApplyTurn;
use super::{Pruned, StateApplied, StateChange, StateProblem, defaults, policies, topics};
use crate::Backend;
use crate::api::{Error, acls};

/// Problems in a response.
const PROBLEMS_MAX: usize = 100;

/// Steps that are written to metadata together.
const BATCH_STEPS_MAX: usize = 100;

/// The order of steps. Wherever a run stops, the ACLs allow nothing that neither the old nor the new state allows: denials
/// come first and go last. Users and topics that go never meet the new ACLs, and those that come never meet the old ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    DeleteUser,
    ChangePassword,
    DeleteTopic,
    /// Before the settings that they outlast.
    HoldLimits,
    /// Before namespaces, so that a topic has its own retention before it could inherit a shorter one.
    Configure,
    Space,
    /// Changes that remove a setting, after which the topic inherits from its namespace.
    Reset,
    AddDeny,
    AddAllow,
    RemoveAllow,
    RemoveDeny,
    Quota,
    Grow,
    CreateTopic,
    ConfigureNew,
    CreateUser,
    DeleteSpace,
}

/// New values by name; `None` removes one.
pub(super) type Edits<T> = Vec<(String, Option<T>)>;

pub(super) enum Work {
    Access(Vec<Change>),
    CreateTopic(TopicSpec, HeldLimits),
    Configure(Arc<Topic>, Edits<String>),
    KeepBacklog,
    HoldLimits(HeldLimits),
    /// With the protected limits of a topic that is new.
    TopicPolicies(Edits<Value>, Option<HeldLimits>),
    Defaults(Edits<String>),
    Grow(u32),
    DeleteTopic,
    Space(Edits<Value>),
    DeleteSpace,
}

struct Step {
    stage: Stage,
    index: Option<usize>,
    change: StateChange,
    work: Work,
}

/// An error, and the field of the entry that has caused it.
pub(super) struct Refusal(pub(super) String, pub(super) Error);

impl Refusal {
    pub(super) fn of(field: impl Into<String>, why: impl Display) -> Refusal {
        Refusal(field.into(), Error::invalid(why))
    }

    pub(super) fn twice(field: &str, what: impl Display) -> Refusal {
        Refusal::of(field, format!("{what} is listed twice; keep one"))
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal(String::new(), error)
    }
}

#[derive(Default)]
pub(super) struct Problems(pub(super) Vec<StateProblem>);

impl Problems {
    fn add(&mut self, kind: &str, index: Option<usize>, Refusal(field, error): Refusal) {
        self.0.push(StateProblem { kind: kind.to_owned(), index, field, error });
    }

    /// Notes what `check` has against each entry.
    pub(super) fn each<'a, T>(
        &mut self,
        kind: &str,
        entries: &'a [T],
        mut check: impl FnMut(&'a T) -> Result<(), Refusal>,
    ) {
        for (index, entry) in entries.iter().enumerate() {
            if self.0.len() < PROBLEMS_MAX
                && let Err(refusal) = check(entry)
            {
                self.add(kind, Some(index), refusal);
            }
        }
    }
}

pub(super) struct Plan<'a> {
    pub(super) backend: &'a Backend,
    pub(super) attempt: Attempt<'a>,
    prune: &'a [Pruned],
    /// The entry that is being planned, as in [`StateProblem`].
    kind: &'static str,
    index: Option<usize>,
    /// One of the links that copy into this cluster.
    pub(super) link: Option<String>,
    pub(super) deleted_topics: BTreeSet<String>,
    steps: Vec<Step>,
    kept: Vec<String>,
    problems: Problems,
}

impl<'a> Plan<'a> {
    pub(super) fn new(backend: &'a Backend, attempt: Attempt<'a>, prune: &'a [Pruned]) -> Self {
        let (link, deleted_topics, steps, kept, problems) = Default::default();
        Plan {
            backend,
            attempt,
            prune,
            kind: "",
            index: None,
            link,
            deleted_topics,
            steps,
            kept,
            problems,
        }
    }

    pub(super) fn prunes(&self, what: Pruned) -> bool {
        self.prune.contains(&what) || self.prune.contains(&Pruned::All)
    }

    /// Plans each entry of a kind.
    pub(super) fn each<T>(
        &mut self,
        kind: &'static str,
        entries: &[T],
        mut plan: impl FnMut(&mut Self, &T) -> Result<(), Refusal>,
    ) {
        for (index, entry) in entries.iter().enumerate() {
            self.within(kind, Some(index), |this| plan(this, entry));
        }
    }

    /// Plans the deletions of a kind, if they are asked for.
    pub(super) fn prune(
        &mut self,
        kind: &'static str,
        what: Pruned,
        plan: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) {
        if self.prunes(what) {
            self.within(kind, None, |this| Ok(plan(this)?));
        }
    }

    fn within(
        &mut self,
        kind: &'static str,
        index: Option<usize>,
        plan: impl FnOnce(&mut Self) -> Result<(), Refusal>,
    ) {
        (self.kind, self.index) = (kind, index);
        if self.problems.0.len() < PROBLEMS_MAX
            && let Err(refusal) = plan(self)
        {
            self.problems.add(kind, index, refusal);
        }
    }

    pub(super) fn add(
        &mut self,
        stage: Stage,
        action: &str,
        name: &str,
        details: Vec<String>,
        work: Work,
    ) {
        let change = StateChange {
            action: action.into(),
            kind: self.kind.into(),
            name: name.into(),
            details,
        };
        self.steps.push(Step { stage, index: self.index, change, work });
    }

    /// Refuses to delete what a link may have copied. It would be missing after a failover.
    pub(super) fn check_no_link(&self, name: &str) -> Result<(), Error> {
        self.link.as_ref().map_or(Ok(()), |link| {
            Err(Error::conflict(format!(
                "link {link} may have copied {name}; list it, or delete it by hand"
            )))
        })
    }

    pub(super) fn keep(&mut self, name: &str, why: &str) {
        self.kept.push(format!("{} {name}: {why}", self.kind));
    }

    /// The edits that give `owner` the `wanted` values, and a line for each. Values that `show` writes alike are equal.
    pub(super) fn compare<T: Clone>(
        &mut self,
        owner: &str,
        present: &BTreeMap<String, T>,
        wanted: &BTreeMap<String, T>,
        show: impl Fn(&str, &T) -> String,
    ) -> (Edits<T>, Vec<String>) {
        let mut edits = Vec::new();
        for name in set_of(present.keys().chain(wanted.keys())) {
            let line = match [present, wanted].map(|all| all.get(name).map(|it| show(name, it))) {
                [None, Some(new)] => format!("{name}: {new}"),
                [Some(old), Some(new)] if old != new => format!("{name}: {old} -> {new}"),
                [Some(old), None] if self.prunes(Pruned::Settings) => {
                    format!("{name}: {old} -> not set")
                }
                [Some(old), None] => {
                    self.keep(owner, &format!("{name} is {old}; --prune settings removes it"));
                    continue;
                }
                _ => continue,
            };
            edits.push(((name.clone(), wanted.get(name).cloned()), line));
        }
        edits.into_iter().unzip()
    }

    /// Executes the steps until one fails; none if there is a problem already. A dry run has no turn.
    pub(super) fn finish(mut self, turn: Option<&ApplyTurn<'_>>) -> StateApplied {
        if !self.problems.0.is_empty() {
            return StateApplied { problems: self.problems.0, ..StateApplied::default() };
        }
        self.steps.cold_sort_by_key(|step| step.stage);
        let go_together = |a: &Step, b: &Step| {
            a.stage == b.stage
                && matches!(a.work, Work::Access(_) | Work::CreateTopic(..) | Work::DeleteTopic)
        };
        let mut outcomes = Vec::new();
        for batch in self.steps.chunk_by(go_together).flat_map(|it| it.chunks(BATCH_STEPS_MAX)) {
            let done = match turn {
                Some(turn) => turn.guard(|| self.execute(batch)),
                None => vec![Ok(()); batch.len()],
            };
            let has_failed = done.iter().any(Result::is_err);
            outcomes.extend(done);
            if has_failed {
                break;
            }
        }
        let mut changes = Vec::new();
        for (Step { index, change, .. }, outcome) in self.steps.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => changes.push(change),
                Err(error) => self.problems.add(&change.kind, index, error.into()),
            }
        }
        StateApplied { changes, kept: self.kept, problems: self.problems.0 }
    }

    fn change_access(&self, changes: Vec<Change>) -> Result<(), Error> {
        let removed = set_of(changes.iter().filter_map(Change::removed_rule).cloned());
        let revoke_saved = || match removed.is_empty() {
            true => Ok(()),
            false => acls::revoke_saved(self.backend, &|it| removed.contains(it), false).map(drop),
        };
        revoke_saved()?;
        self.attempt.change_access(changes)?;
        revoke_saved()
    }

    /// Returns an outcome for each step.
    fn execute(&self, batch: &[Step]) -> Vec<Result<(), Error>> {
        let Backend { catalog, spaces, .. } = self.backend;
        let (mut access, mut specs, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        let (mut outcomes, mut held) = (Vec::new(), BTreeMap::new());
        let of_catalog = |outcome: Result<_, _>| outcome.map(drop).map_err(Error::from);
        for Step { change: StateChange { name, .. }, work, .. } in batch {
            match work {
                Work::Access(changes) => access.extend_from_slice(changes),
                Work::CreateTopic(spec, limits) => {
                    specs.push(spec.clone());
                    held.extend((!limits.is_empty()).then(|| (spec.name.clone(), limits.clone())));
                }
                Work::Configure(topic, edits) => {
                    let changed = catalog.change_configs(topic.id, &topics::borrowed(edits));
                    outcomes.push(of_catalog(changed));
                }
                Work::KeepBacklog => outcomes.push(spaces.keep_backlog(name).map_err(Error::from)),
                Work::HoldLimits(limits) => outcomes
                    .push(catalog.trimmer.hold_limits(name, limits).map_err(Error::unavailable)),
                Work::TopicPolicies(edits, limits) => {
                    outcomes.push(policies::change(self.backend, name, edits, limits.as_ref()))
                }
                Work::Defaults(edits) => outcomes.push(defaults::change(self.backend, edits)),
                Work::Grow(total) => {
                    outcomes.push(of_catalog(catalog.add_partitions(name, *total)))
                }
                Work::DeleteTopic => deleted.push(name.as_str()),
                Work::Space(edits) => {
                    outcomes.push(spaces.change(name, edits).map_err(Error::from))
                }
                Work::DeleteSpace => outcomes.push(spaces.delete(name).map_err(Error::from)),
            }
        }
        if !access.is_empty() {
            // It writes the audit trail itself.
            return vec![self.change_access(access); batch.len()];
        }
        if !specs.is_empty() {
            outcomes = topics::create(self.backend, specs, &held);
        } else if !deleted.is_empty() {
            outcomes = catalog.delete_all(&deleted).into_iter().map(of_catalog).collect();
        }
        for (Step { change, .. }, outcome) in batch.iter().zip(&outcomes) {
            let entry = self.attempt.change_of(format!("{} {}", change.kind, change.name));
            let detail = format!("{} {}", change.action, change.for_log());
            entry.detail(detail.trim_end()).end(outcome.as_ref().err());
        }
        outcomes
    }
}
