//! The cluster's defaults for topics, in a state. A state that lists none leaves them alone, even if settings are pruned.

use std::collections::{BTreeMap, BTreeSet};

use thetis_access::Operation;
use thetis_catalog::config::UNDO_MS;

use super::plan::{Edits, Plan, Problems, Refusal, Stage, Work};
use super::topics::{shown, stored_value};
use super::{DefaultEntry, State, StateExport, check_cluster};
use crate::Backend;
use crate::api::Error;

type Values = BTreeMap<String, String>;

pub(super) fn export(
    Backend { catalog, .. }: &Backend,
    into: &mut StateExport,
) -> Result<(), Error> {
    catalog.refresh_defaults()?;
    let entry =
        |(name, value): (String, String)| DefaultEntry { value: shown(&name, &value).into(), name };
    into.state.default.extend(catalog.cluster_defaults().into_iter().map(entry));
    Ok(())
}

pub(super) fn check(state: &State, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    problems.each("default", &state.default, |DefaultEntry { name, value }| {
        seen.insert(name).then_some(()).ok_or_else(|| Refusal::twice("name", name))?;
        stored_value(name, value).map(drop)
    });
}

pub(super) fn plan(plan: &mut Plan<'_>, state: &State) -> Result<(), Error> {
    let Some(first) = state.default.get(..1) else { return Ok(()) };
    let catalog = &plan.backend.catalog;
    catalog.refresh_defaults()?;
    // They are checked and stored together.
    plan.each("default", first, |plan, _| {
        check_cluster(plan.attempt, Operation::DescribeConfigs)?;
        let stored = |it: &DefaultEntry| Ok((it.name.clone(), stored_value(&it.name, &it.value)?));
        let wanted = state.default.iter().map(stored).collect::<Result<Values, Refusal>>()?;
        let mut present = catalog.cluster_defaults();
        present.retain(|name, _| name != UNDO_MS || wanted.contains_key(name));
        let (edits, details) =
            plan.compare("cluster", &present, &wanted, |name, it| shown(name, it));
        if !edits.is_empty() {
            check_cluster(plan.attempt, Operation::AlterConfigs)?;
            catalog.check_defaults(&edited(catalog.cluster_defaults(), &edits))?;
            plan.add(Stage::Space, "update", "cluster", details, Work::Defaults(edits));
        }
        Ok(())
    });
    Ok(())
}

pub(super) fn change(backend: &Backend, edits: &Edits<String>) -> Result<(), Error> {
    backend.catalog.update_defaults(&|values| Ok(edited(values, edits)))?
}

fn edited(mut values: Values, edits: &Edits<String>) -> Values {
    for (name, value) in edits {
        match value {
            Some(value) => values.insert(name.clone(), value.clone()),
            None => values.remove(name),
        };
    }
    values
}
