//! A state that a node applies from its own file. Owns the record by which the cluster applies each version once
//! (docs/formats/topics.md), and the checks that need no cluster.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thetis_access::{Caller, Credential};
use thetis_catalog::{
    CatalogError, Configs, Defaults, Format, REPLICAS_MAX, StateFileProgress, is_kafka_name,
};
use thetis_meta::{Table, Version, keyspace};
use thetis_report::{Failure, SpacePolicies, Spaces};
use thetis_types::{map_of, set_of};

use super::plan::{Problems, Refusal};
use super::turn::{ApplyTurn, held_up, in_turn, is_held_up};
use super::{
    APPLY_STATE, State, StateApplied, StateProblem, TopicEntry, access, apply, spaces, topics,
};
use crate::api::Error;
use crate::api::topics::stored_name;
use crate::{Backend, Phase};

const APPLIED: Table<AppliedVersions, CatalogError> = Table::json(&keyspace::APPLIED_FILES);

/// Versions that are remembered.
const VERSIONS_MAX: usize = 1_000;

/// The versions of the state file that the cluster has applied.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct AppliedVersions {
    /// The last is the latest.
    versions: Vec<String>,
    /// The version with which each node has last started.
    nodes: BTreeMap<String, String>,
    /// Those of `versions` that are not applied yet.
    #[serde(default, rename = "refused", skip_serializing_if = "BTreeSet::is_empty")]
    pending: BTreeSet<String>,
    /// A version that is applied in part, and the last turn that it had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    begun: Option<(String, Version)>,
}

impl AppliedVersions {
    /// A known version is applied again only if the node's file went back to it, as in a rollback. A pending one is tried
    /// until a later one is applied.
    fn is_due(&self, node: &str, version: &str) -> bool {
        let place = |wanted: &str| self.versions.iter().position(|it| it == wanted);
        self.is_pending(version)
            || place(version)
                .is_none_or(|at| self.nodes.get(node).and_then(|it| place(it)) > Some(at))
    }

    /// Whether a new node completes a rollback that replaces nodes instead of restarting them. `others` are the live ones.
    fn is_return_to(&self, node: &str, version: &str, others: &[String]) -> bool {
        !self.nodes.contains_key(node)
            && self.versions.last().is_some_and(|it| it != version)
            && others.iter().all(|it| self.nodes.get(it).is_some_and(|it| it == version))
    }

    fn is_pending(&self, version: &str) -> bool {
        let mut last = self.versions.iter().rev().take_while(|it| self.pending.contains(*it));
        last.any(|it| it == version)
    }

    /// Makes it the latest version.
    fn note_pending(&mut self, version: &str) {
        self.versions.retain(|it| it != version);
        self.versions.push(version.to_owned());
        self.versions.drain(..self.versions.len().saturating_sub(VERSIONS_MAX));
        self.pending.retain(|it| self.versions.contains(it));
        self.pending.insert(version.to_owned());
        self.begun.take_if(|(it, _)| it == version);
    }
}

/// What became of a node's state file.
pub enum FileOutcome {
    /// The cluster has applied this version before.
    Known,
    /// It has not, and nothing was tried.
    Untried,
    /// It is applied, unless this has problems.
    Tried(StateApplied),
    /// It has lost its turn, perhaps to its correction. So it must not be tried again unasked.
    Overtaken(Error),
}

/// The checks of [`thetis_report::Spaces`] that need no cluster.
pub struct OfflineSpaces {
    /// For the name of a tenant, of a namespace, or of a topic in one.
    pub check_name: fn(&str) -> Result<(), Failure>,
    /// For a policy of a topic, if the flag is set, or else of a namespace.
    pub check_policy: fn(bool, &str, &Value) -> Result<SpacePolicies, Failure>,
}

impl State {
    /// What a new cluster would refuse, besides [`State::problems`].
    #[must_use]
    pub fn problems_on_new_cluster(&self, pulsar: &OfflineSpaces) -> Vec<StateProblem> {
        let mut problems = Problems::default();
        let check_name = |name: &str| {
            (pulsar.check_name)(name).map_err(|why| Refusal("name".into(), why.into()))
        };
        let check_policies = |is_topic, all: &SpacePolicies| {
            spaces::checked(all, &|name, value| (pulsar.check_policy)(is_topic, name, value))
                .map(drop)
        };
        problems.each("tenant", &self.tenant, |it| check_name(&it.name));
        problems.each("namespace", &self.namespace, |it| {
            check_name(&it.name).and_then(|()| check_policies(false, &it.policies))
        });
        let listed =
            map_of(self.topic.iter().map(|it| (stored_name(&it.name), it.partitions.unwrap_or(1))));
        let mut spellings = BTreeMap::new();
        problems.each("topic", &self.topic, |entry| {
            if entry.format() == Format::Pulsar && stored_name(&entry.name).contains('/') {
                check_name(stored_name(&entry.name))?;
            }
            check_new_topic(entry)?;
            topics::check_no_clash(entry, &listed, &mut spellings)?;
            check_policies(true, &entry.policies)
        });
        problems.0
    }

    /// What it means, whatever the order of its entries and the units of its values.
    fn meaning(&self, known: &dyn Spaces) -> BTreeSet<String> {
        let tenants = self.tenant.iter().map(|it| json!(["tenant", it]));
        let namespaces = self.namespace.iter().map(|it| {
            let policies = spaces::checked(&it.policies, &|name, it| known.check_policy(name, it));
            json!(["namespace", it.name, policies.unwrap_or_else(|_| it.policies.clone())])
        });
        let setting = |name: &str, value: &Value| {
            json!([name, topics::stored_value(name, value).ok().map(|it| topics::shown(name, &it))])
        };
        let defaults =
            self.default.iter().map(|it| json!(["default", setting(&it.name, &it.value)]));
        let topics = self.topic.iter().map(|it| {
            let name = stored_name(&it.name);
            let settings = Vec::from_iter(it.settings.iter().map(|(name, it)| setting(name, it)));
            let policies =
                spaces::checked(&it.policies, &|key, it| known.check_topic_policy(name, key, it));
            let policies = policies.unwrap_or_else(|_| it.policies.clone());
            let counts = [it.partitions, it.replication_factor];
            let held = (it.keeps_backlog, &it.protected_limits);
            json!(["topic", name, it.format(), counts, held, settings, policies])
        });
        let all = namespaces.chain(tenants).chain(defaults).chain(topics);
        set_of(all.chain(access::meaning(self)).map(|mut it| {
            it.sort_all_objects();
            it.to_string()
        }))
    }

    /// It has the passwords, so it is as slow to guess as a credential.
    fn version(&self, spaces: &dyn Spaces) -> String {
        let text = Vec::from_iter(self.meaning(spaces)).join("\n");
        STANDARD_NO_PAD.encode(&Credential::mark_of("apply.file", &text)[..18])
    }

    /// Applies it as the node itself, which needs no login, unless the cluster has done so. Deletes nothing. Blocks.
    ///
    /// # Errors
    /// The node does not run, or metadata failed. Call again.
    pub fn apply_once(&self, node: &Phase, may_try: bool) -> Result<FileOutcome, Error> {
        let backend = node.backend().ok_or_else(|| Error::unavailable("the node is stopping"))?;
        let (meta, key) = (&*backend.catalog.environment().meta, APPLIED.key().word("file"));
        let (me, version) = (backend.node_id().to_string(), self.version(&*backend.spaces));
        let known = APPLIED.get(meta, &key)?.unwrap_or_default();
        let mut others = Vec::from_iter(backend.catalog.view().nodes.keys().map(u32::to_string));
        others.retain(|it| *it != me);
        let is_wanted = |known: &AppliedVersions| {
            known.is_due(&me, &version)
                || (!others.is_empty() && known.is_return_to(&me, &version, &others))
        };
        let outcome = match is_wanted(&known) {
            false => FileOutcome::Known,
            true if !may_try => return Ok(FileOutcome::Untried),
            true => {
                // First, so that a version that another node applies from now on is a later one.
                APPLIED.update(meta, &key, &|record| {
                    let record = record.get_or_insert_default();
                    if is_wanted(record) && !record.is_pending(&version) {
                        record.note_pending(&version);
                    }
                    Ok(())
                })?;
                match in_turn(meta, |turn| self.apply_if_pending(&backend, &version, turn)) {
                    Err(error) if is_held_up(&error) => return Ok(FileOutcome::Overtaken(error)),
                    outcome => outcome?,
                }
            }
        };
        if matches!(&outcome, FileOutcome::Tried(it) if !it.problems.is_empty()) {
            return Ok(outcome);
        }
        if known.nodes.get(&me) != Some(&version) {
            APPLIED.update(meta, &key, &|record| {
                record.get_or_insert_default().nodes.insert(me.clone(), version.clone());
                Ok(())
            })?;
        }
        // Another node may have created the topics a moment ago.
        backend.catalog.refresh_all().map_err(Error::unavailable)?;
        backend.catalog.creation_hold.set(StateFileProgress::Applied);
        Ok(outcome)
    }

    fn apply_if_pending(
        &self,
        backend: &Backend,
        version: &str,
        turn: &ApplyTurn<'_>,
    ) -> Result<FileOutcome, Error> {
        let (meta, key) = (&*backend.catalog.environment().meta, APPLIED.key().word("file"));
        let Some(known) = APPLIED.get(meta, &key)?.filter(|it| it.is_pending(version)) else {
            return Ok(FileOutcome::Known);
        };
        let caller = Caller::free(&backend.access);
        let run = |turn| apply(backend, caller.attempt(APPLY_STATE.row), self, &[], turn);
        let note = |change: &dyn Fn(&mut AppliedVersions)| {
            let noted = |record: &mut Option<AppliedVersions>| {
                change(record.get_or_insert_default());
                Ok(())
            };
            turn.guard(|| vec![APPLIED.update(meta, &key, &noted).map_err(Error::from)]).remove(0)
        };
        let begin = |it: &mut AppliedVersions| {
            it.begun = Some((version.to_owned(), turn.id()));
            // From now on, going back to the former file is a rollback.
            it.nodes.insert(backend.node_id().to_string(), version.to_owned());
        };
        let last_turn = known.begun.filter(|(it, _)| it == version).map(|(_, turn)| turn);
        let is_overtaken = last_turn.is_some() && last_turn != turn.previous;
        if last_turn.is_some() && !is_overtaken {
            // At once, or this turn would count as another state's.
            note(&begin)?;
        }
        let planned = run(None)?;
        if is_overtaken && !planned.changes.is_empty() {
            return Err(held_up());
        }
        if !planned.problems.is_empty() {
            return Ok(FileOutcome::Tried(planned));
        }
        note(&begin)?;
        let applied = run(Some(turn))?;
        if let Some(problem) = applied.problems.iter().find(|it| is_held_up(&it.error)) {
            return Err(problem.error.clone());
        }
        if applied.problems.is_empty() {
            note(&|it| {
                it.pending.remove(version);
                it.begun = None;
            })?;
        }
        Ok(FileOutcome::Tried(applied))
    }

    /// Has the node report that it is not applied, and serve all the same. False if the node does not run any more.
    #[must_use]
    pub fn report_refusal(&self, node: &Phase, why: String) -> bool {
        let topics = set_of(self.topic.iter().map(|it| stored_name(&it.name).to_owned()));
        let report = |backend: std::sync::Arc<Backend>| {
            backend.catalog.creation_hold.set(StateFileProgress::Refused { topics, why })
        };
        node.backend().map(report).is_some()
    }
}

fn check_new_topic(entry: &TopicEntry) -> Result<(), Refusal> {
    let name = stored_name(&entry.name);
    if entry.format() == Format::Kafka && !is_kafka_name(name) {
        let why = format!(
            "{name:?} is not a topic name; use a-z, A-Z, 0-9, '.', '_' and '-', or name its protocol"
        );
        return Err(Refusal::of("name", why));
    }
    if let Some(factor) =
        entry.replication_factor.filter(|it| !(1..=REPLICAS_MAX).contains(&(*it as usize)))
    {
        let why = format!("replication_factor cannot be {factor}; write 1 to {REPLICAS_MAX}");
        return Err(Refusal::of("replication_factor", why));
    }
    Ok(Configs::parse(&entry.stored_settings()?, &Defaults::default())?.check_effect(None)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl AppliedVersions {
        fn note(&mut self, node: &str, version: &str, was_applied: bool) {
            if was_applied {
                self.note_pending(version);
                self.pending.remove(version);
            }
            self.nodes.insert(node.to_owned(), version.to_owned());
        }
    }

    #[test]
    fn a_version_is_applied_once_unless_a_node_goes_back_to_it() {
        let mut known = AppliedVersions::default();
        let starts = [
            ("1", "a", true),
            ("2", "a", false),
            ("1", "b", true),
            // A node that the change has not reached, and a new one with the old file.
            ("2", "a", false),
            ("3", "a", false),
            ("1", "c", true),
            ("2", "b", false),
            // A rollback.
            ("1", "a", true),
            ("2", "a", false),
        ];
        for (node, version, is_due) in starts {
            assert_eq!(known.is_due(node, version), is_due, "{version} on node {node}");
            known.note(node, version, is_due);
        }
        let example = r#"{"versions":["b","c","a"],"nodes":{"1":"a","2":"a","3":"a"}}"#;
        assert_eq!(serde_json::to_string(&known).unwrap(), example);
    }

    #[test]
    fn a_rollback_by_new_nodes_applies_with_the_last() {
        let mut known = AppliedVersions::default();
        known.note("1", "a", true);
        known.note("2", "b", true);
        assert!(!known.is_return_to("3", "a", &["1".into(), "2".into()]));
        assert!(known.is_return_to("3", "a", &["1".into()]));
        assert!(!known.is_return_to("3", "b", &["2".into()]));
    }

    #[test]
    fn a_refused_version_is_tried_until_a_later_one_is_applied() {
        let mut known = AppliedVersions::default();
        known.note("1", "a", true);
        known.note_pending("b");
        known.note_pending("c");
        assert!(known.is_due("1", "b") && !known.is_due("1", "a"));
        known.note("2", "d", true);
        assert!(!known.is_due("1", "b"));
        assert!(known.is_due("2", "b"), "a rollback");
    }
}
