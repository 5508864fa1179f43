//! Pulsar's policies on the topics of a state. A topic whose entry lists none keeps its own, even if settings are pruned.

use serde_json::Value;
use thetis_access::Operation;
use thetis_catalog::HeldLimits;
use thetis_types::map_of;

use super::plan::{Edits, Plan, Stage, Work};
use super::spaces::{canonical, checked, shown};
use super::topics::allow;
use super::{State, StateExport};
use crate::Backend;
use crate::api::Error;
use crate::api::topics::stored_name;

/// `into` has the topics already.
pub(super) fn export(backend: &Backend, into: &mut StateExport) -> Result<(), Error> {
    let mut all = backend.spaces.topic_policies()?;
    for topic in &mut into.state.topic {
        let policies = all.remove(&topic.name).unwrap_or_default();
        topic.policies = map_of(policies.into_iter().map(|(name, it)| (name, canonical(it))));
    }
    Ok(())
}

pub(super) fn plan(plan: &mut Plan<'_>, state: &State) -> Result<(), Error> {
    if state.topic.iter().all(|it| it.policies.is_empty()) {
        return Ok(());
    }
    let Backend { catalog, spaces, .. } = plan.backend;
    let mut present = spaces.topic_policies()?;
    plan.each("topic", &state.topic, |plan, entry| {
        let name = stored_name(&entry.name);
        let topic = catalog.get(name);
        let may_read = allow(plan, Operation::DescribeConfigs, name).is_ok();
        // The topic's own step reports a missing right, and a copy.
        if entry.policies.is_empty()
            || !may_read
            || topic.as_ref().is_some_and(|it| it.origin().is_some())
        {
            return Ok(());
        }
        let wanted = checked(&entry.policies, &|policy, value| {
            spaces.check_topic_policy(name, policy, value)
        })?;
        let (edits, details) =
            plan.compare(name, &present.remove(name).unwrap_or_default(), &wanted, shown);
        if !edits.is_empty() {
            allow(plan, Operation::Alter, name)?;
            let stage = if topic.is_some() { Stage::Configure } else { Stage::ConfigureNew };
            let limits = topic.is_none().then(|| entry.protected_limits.clone());
            plan.add(stage, "update", name, details, Work::TopicPolicies(edits, limits));
        }
        Ok(())
    });
    Ok(())
}

/// `limits` are the protected ones of a topic that this run has created.
pub(super) fn change(
    Backend { catalog, spaces, .. }: &Backend,
    topic: &str,
    edits: &Edits<Value>,
    limits: Option<&HeldLimits>,
) -> Result<(), Error> {
    spaces.change_topic(topic, edits)?;
    let settled = limits.map(|it| catalog.trimmer.settle_limits_of_new(topic, it));
    settled.unwrap_or(Ok(())).map_err(Error::unavailable)
}
