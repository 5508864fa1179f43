//! Copies which versions are soft-deleted, and the settings of subjects. No id stops resolving by that.

use std::cmp::Reverse;
use std::sync::Arc;

use serde_json::Value;
use thetis_schema::registry::{Config, Error, Subject, Version, View, Which};
use thetis_types::{ColdSort, map_of, set_of};

use super::import;
use super::listing::{Lister, Listing, SourceSchema};
use crate::baseline::{Baseline, Named, Written};
use crate::fault::Fault;
use crate::reconcile::{Item, Verdict};
use crate::remarks::Remarks;

/// Among the numbers of a subject's versions, the name of its settings.
const CONFIG: &str = "config";

/// What makes a subject equal to the source's.
enum Change {
    Delete(Box<Version>),
    Restore(Arc<SourceSchema>),
    Configure(Option<Box<Config>>),
}

/// Returns how subjects differ afterwards. The versions of `listing` must be imported, unless nothing is written.
pub(super) fn copy(
    view: &View<'_>,
    lister: &Lister,
    mut baseline: Baseline<'_>,
    listing: &Listing,
    may_write: &dyn Fn() -> Result<(), Fault>,
) -> Result<Vec<String>, Fault> {
    let names = listing.all.keys().map(|(name, _)| &name[..]);
    // As in `:.context:`.
    let contexts =
        names.clone().filter_map(|it| Some(&it[..it.strip_prefix(":.")?.find(':')? + ":.:".len()]));
    let listed = set_of(names.chain(contexts));
    if listed.is_empty() && baseline.scopes().any(|it| !it.is_empty()) {
        return Ok(vec![
            "the source's registry has no schemas any more; the copied ones stay".to_owned(),
        ]);
    }
    let mut items = Vec::new();
    for name in set_of(listed.iter().copied().chain(baseline.scopes()).chain([""])) {
        let Ok(subject) = Subject::parse(name) else { continue };
        let mut its = versions(view, lister, listing, (name, &subject))?;
        let theirs = (name.is_empty() || listed.contains(name))
            .then(|| config(lister, name))
            .transpose()?
            .flatten();
        let item = Item::of(theirs.as_ref(), view.own_config(&subject).as_ref());
        its.push((CONFIG.to_owned(), item, Change::Configure(theirs.map(Box::new))));
        items.extend(its.into_iter().map(|(number, item, change)| {
            let yields =
                matches!(change, Change::Restore(_) | Change::Configure(Some(_))) || item.yields;
            let item = Item { yields, is_adoptable: true, ..item };
            Named { scope: name.to_owned(), name: number, item, value: (subject.clone(), change) }
        }));
    }
    // Forgets the subjects that both sites have deleted permanently.
    let known = set_of(items.iter().map(|it| (&it.scope[..], &it.name[..])));
    baseline.retain(|scope, name| listed.contains(scope) || known.contains(&(scope, name)));
    // Those that refer to others go first.
    items.cold_sort_by_key(|it| match &it.value.1 {
        Change::Delete(version) => Reverse(version.id),
        _ => Reverse(0),
    });
    let different = baseline.reconcile(items, |due| {
        may_write()?;
        due.iter().map(|(subject, change)| write(view, subject, change)).collect()
    })?;
    let mut differences = Remarks::default();
    for ((subject, change), verdict) in different {
        let what = if matches!(change, Change::Configure(_)) { "settings" } else { "versions" };
        let how = if verdict == Verdict::Keep {
            "that only this cluster has"
        } else {
            "that differ from the source's"
        };
        differences.add(&subject.to_string(), format_args!("it has {what} {how}"));
    }
    Ok(differences.sentences("subject"))
}

/// By number.
fn versions(
    view: &View<'_>,
    lister: &Lister,
    listing: &Listing,
    (name, subject): (&str, &Subject),
) -> Result<Vec<(String, Item, Change)>, Fault> {
    let all = || (name.to_owned(), 0)..=(name.to_owned(), u32::MAX);
    let ours = view.versions(subject, true).unwrap_or_default();
    let ours = map_of(ours.into_iter().map(|it| (it.number, it)));
    let mut live = Vec::from_iter(listing.live.range(all()).map(|(name, _)| name.1));
    // A listing can miss a version that is new, or that has moved to another page.
    let is_untold = listing.live.is_empty() && listing.all.range(all()).next().is_some();
    if is_untold || ours.values().any(|it| !it.is_deleted && !live.contains(&it.number)) {
        live = lister.numbers(name, false)?;
    }
    let theirs = map_of(listing.all.range(all()).map(|(name, it)| (name.1, it)));
    let item = |number: &u32| {
        let (told, here) = (theirs.get(number), ours.get(number));
        let (wanted, change) = match live.contains(number) {
            true => ((told?.id, false), Change::Restore(Arc::clone(told?))),
            false => ((here?.id, true), Change::Delete(Box::new(here?.clone()))),
        };
        let item = Item::of(Some(wanted), here.map(|it| (it.id, it.is_deleted)));
        Some((number.to_string(), Item { yields: told.is_some(), ..item }, change))
    };
    Ok(set_of(theirs.keys().chain(ours.keys())).into_iter().filter_map(item).collect())
}

fn config(lister: &Lister, name: &str) -> Result<Option<Config>, Fault> {
    let path = ["config", name];
    let told = lister.http.get::<Value>(&path[..1 + usize::from(!name.is_empty())], "")?;
    let Some(mut told) = told.filter(Value::is_object) else { return Ok(None) };
    told["compatibility"] = told["compatibilityLevel"].take();
    Ok(Some(serde_json::from_value(told)?))
}

fn write(view: &View<'_>, subject: &Subject, change: &Change) -> Result<Written, Fault> {
    let written = match change {
        Change::Delete(ours) => {
            view.delete(subject, Some(Which::Number(ours.number)), false).map(drop)
        }
        Change::Restore(told) => match told.namesake(view).filter(|it| it.id == told.id) {
            Some(ours) => {
                import::remove(view, &ours, &|_| false).and_then(|()| told.register(view)).map(drop)
            }
            None => return Ok(Written::No),
        },
        // Otherwise the two would be merged.
        Change::Configure(config) => view
            .set_config(subject, None)
            .and_then(|()| view.set_config(subject, config.as_deref())),
    };
    match written {
        Err(Error::Referenced(..)) => Ok(Written::No),
        written => Ok(written.map(|()| Written::Yes)?),
    }
}
