//! The tenants and namespaces of a state. The Pulsar server checks and stores their policies.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use thetis_access::Operation;
use thetis_report::{Failure, SpacePolicies};
use thetis_types::{map_of, set_of};

use super::plan::{Plan, Problems, Refusal, Stage, Work};
use super::topics::namespace_of;
use super::{NamespaceEntry, Pruned, State, StateExport, TenantEntry, check_cluster};
use crate::Backend;
use crate::api::Error;
use crate::api::framework::input::make_whole;

/// Every cluster has these.
const BUILT_IN: [&str; 2] = ["public", "public/default"];

/// The policies that remove messages.
const REMOVING: [&str; 3] = ["retention", "messageTTL", "backlogQuotaMap"];

fn tenant_of(space: &str) -> Option<&str> {
    space.split_once('/').map(|(tenant, _)| tenant)
}

/// One spelling for equal values. It has no null, which TOML lacks.
pub(super) fn canonical(mut value: Value) -> Value {
    make_whole(&mut value);
    if let Value::Object(fields) = &mut value {
        fields.retain(|_, it| !it.is_null());
        fields.sort_keys();
    }
    value
}

pub(super) fn export(backend: &Backend, into: &mut StateExport) -> Result<(), Error> {
    for (name, policies) in backend.spaces.all()? {
        if BUILT_IN.contains(&name.as_str()) && policies.is_empty() {
            continue;
        }
        let policies = map_of(policies.into_iter().map(|(name, it)| (name, canonical(it))));
        match tenant_of(&name) {
            Some(_) => into.state.namespace.push(NamespaceEntry { name, policies }),
            None => into.state.tenant.push(TenantEntry { name }),
        }
    }
    into.omitted.extend(backend.spaces.other_policies()?);
    Ok(())
}

pub(super) fn check(state: &State, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    let mut check = |name: &str, form: &str| {
        let parts = || name.split('/');
        if parts().count() != form.split('/').count() || parts().any(str::is_empty) {
            return Err(Refusal::of("name", format!("{name:?} is not valid; write {form}")));
        }
        seen.insert(name.to_owned()).then_some(()).ok_or_else(|| Refusal::twice("name", name))
    };
    problems.each("tenant", &state.tenant, |it| check(&it.name, "TENANT"));
    problems.each("namespace", &state.namespace, |it| check(&it.name, "TENANT/NAMESPACE"));
}

/// `used` has the namespaces that will have topics.
pub(super) fn plan(
    plan: &mut Plan<'_>,
    state: &State,
    mut used: BTreeSet<String>,
) -> Result<(), Error> {
    let tenants = state.tenant.iter().map(|it| it.name.as_str());
    let listed = set_of(tenants.chain(state.namespace.iter().map(|it| &*it.name)));
    // Without the right, each entry is refused before it looks at these.
    let may_see = plan.attempt.caller.may_all(Operation::Describe);
    let present = if may_see { plan.backend.spaces.all()? } else { BTreeMap::new() };
    let entry = |plan: &mut Plan<'_>, name: &str, policies: &SpacePolicies| {
        check_cluster(plan.attempt, Operation::Describe)?;
        match tenant_of(name).filter(|it| !listed.contains(it) && !present.contains_key(*it)) {
            Some(it) => Err(Refusal::of("name", format!("there is no tenant {it}; list it too"))),
            None => plan_space(plan, name, present.get(name), policies),
        }
    };
    plan.each("tenant", &state.tenant, |plan, it| entry(plan, &it.name, &BTreeMap::new()));
    plan.each("namespace", &state.namespace, |plan, it| entry(plan, &it.name, &it.policies));

    let is_wanted = |name: &str| listed.contains(name) || BUILT_IN.contains(&name);
    let staying = present.keys().map(String::as_str).chain(listed.iter().copied());
    let staying = staying
        .filter(|it| is_wanted(it) || used.contains(*it) || !plan.prunes(Pruned::Namespaces));
    used.extend(Vec::from_iter(staying.filter_map(tenant_of).map(str::to_owned)));
    for (kind, what) in [("namespace", Pruned::Namespaces), ("tenant", Pruned::Tenants)] {
        plan.prune(kind, what, |plan| {
            check_cluster(plan.attempt, Operation::Describe)?;
            let is_of_kind = |name: &str| tenant_of(name).is_none() == (what == Pruned::Tenants);
            for name in present.keys().filter(|it| is_of_kind(it) && !is_wanted(it)) {
                if used.contains(name) {
                    plan.keep(name, "it is not empty");
                    continue;
                }
                check_cluster(plan.attempt, Operation::Alter)?;
                plan.check_no_link(name)?;
                plan.add(Stage::DeleteSpace, "delete", name, Vec::new(), Work::DeleteSpace);
            }
            Ok(())
        });
    }
    Ok(())
}

fn plan_space(
    plan: &mut Plan<'_>,
    name: &str,
    present: Option<&SpacePolicies>,
    policies: &SpacePolicies,
) -> Result<(), Refusal> {
    let spaces = &plan.backend.spaces;
    if present.is_none() {
        spaces.check_name(name).map_err(|why| Refusal("name".into(), why.into()))?;
    }
    let wanted = checked(policies, &|name, value| spaces.check_policy(name, value))?;
    let (edits, details) = plan.compare(name, present.unwrap_or(&BTreeMap::new()), &wanted, shown);
    if edits.iter().any(|(policy, _)| REMOVING.iter().any(|it| policy.starts_with(it))) {
        note_protected(plan, name);
    }
    if present.is_none() || !edits.is_empty() {
        check_cluster(plan.attempt, Operation::Alter)?;
        let action = if present.is_some() { "update" } else { "create" };
        plan.add(Stage::Space, action, name, details, Work::Space(edits));
    }
    Ok(())
}

/// Policies by the names and with the values that are stored.
pub(super) fn checked(
    policies: &SpacePolicies,
    check: &dyn Fn(&str, &Value) -> Result<SpacePolicies, Failure>,
) -> Result<SpacePolicies, Refusal> {
    let mut wanted = SpacePolicies::new();
    for (policy, value) in policies {
        let field = format!("policies.{policy}");
        for (stored, value) in
            check(policy, value).map_err(|why| Refusal(field.clone(), why.into()))?
        {
            if wanted.insert(stored.clone(), value).is_some() {
                return Err(Refusal::twice(&field, stored));
            }
        }
    }
    Ok(wanted)
}

pub(super) fn shown(_policy: &str, value: &Value) -> String {
    canonical(value.clone()).to_string()
}

fn note_protected(plan: &mut Plan<'_>, namespace: &str) {
    let catalog = &plan.backend.catalog;
    let is_in_it = |name: &str| namespace_of(catalog, name).is_some_and(|it| it == namespace);
    let count =
        catalog.list().iter().filter(|it| it.config().is_protected && is_in_it(&it.name)).count();
    if count > 0 {
        plan.keep(
            namespace,
            &format!(
                "the limits of its protected topics ({count}), where the new ones would keep less"
            ),
        );
    }
}
