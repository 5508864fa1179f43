//! Copies the policies of Pulsar's tenants and namespaces, called *spaces* here. A namespace that has other topics than this
//! link's copies keeps its own policies, and never gets one that decides what those topics keep.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use thetis_catalog::SiteState;
use thetis_kafka::SITE_SPACES;
use thetis_kafka::wire::ErrorCode;
use thetis_types::set_of;

use super::{Purpose, Round};
use crate::baseline::{Baseline, Named, Written};
use crate::choice;
use crate::client::requests;
use crate::fault::Fault;
use crate::reconcile::{Item, Verdict};
use crate::remarks::{Outcome, Remarks};
use crate::source::{Source, told};

pub(super) const KIND: &str = "policies";

/// A broker among the resources that have a configuration.
const RESOURCE_BROKER: i8 = 4;

pub(super) type Spaces = BTreeMap<String, Map<String, Value>>;

/// The source's spaces in which the link may choose topics, also those that have none yet. `None` without the right.
pub(super) fn read(round: &Round<'_>, source: &mut Source) -> Result<Option<Spaces>, Fault> {
    let request = requests::configs(RESOURCE_BROKER, &[""], Some(&[SITE_SPACES]));
    let results = source.client.ask(&request)?.results;
    let Some(result) = results.first().filter(|it| it.error_code == ErrorCode::None) else {
        return Ok(None);
    };
    let (mut spaces, link) = (told::<Spaces>(result, SITE_SPACES)?, &round.remote.definition);
    if let Some(spaces) = &mut spaces {
        spaces
            .retain(|name, _| choice::may_choose(&link.topics, &link.exclude, &format!("{name}/")));
    }
    Ok(spaces)
}

pub(super) fn copy(
    round: &Round<'_>,
    site: &dyn SiteState,
    mut baseline: Baseline<'_>,
    theirs: &Spaces,
) -> Result<Outcome, Fault> {
    let mut others = round.here().catalog.list();
    others
        .retain(|it| !it.is_internal() && it.origin().is_none_or(|it| it.link != round.link.name));
    let shared = set_of(others.iter().filter_map(|it| site.namespace_of(&it.name)));
    let (ours, none) = (site.spaces()?, Map::new());
    let (mut items, mut differences) = (Vec::new(), Remarks::default());
    for (space, theirs) in theirs {
        let is_shared = shared.contains(space);
        if !ours.contains_key(space) && round.writes() {
            site.set_policies(space, &[])?;
        }
        let ours = ours.get(space).unwrap_or(&none);
        for name in set_of(theirs.keys().chain(ours.keys())) {
            let (wanted, decides) = (theirs.get(name), site.decides_what_is_kept(name));
            let yields = !is_shared && (wanted.is_some() || !decides);
            let item =
                Item { yields, is_adoptable: !is_shared, ..Item::of(wanted, ours.get(name)) };
            if !(is_shared && decides) {
                items.push(Named {
                    scope: space.clone(),
                    name: name.clone(),
                    item,
                    value: (space, name, wanted),
                });
            } else if item.ours != item.theirs {
                let why = format_args!(
                    "it has other topics here, so only the copies get the source's policy {name}"
                );
                differences.add(space, why);
            }
        }
    }
    let names = set_of(items.iter().map(|it| (&it.value.0[..], &it.value.1[..])));
    baseline.retain(|space, name| names.contains(&(space, name)));
    let different = baseline.reconcile(items, |due| {
        for its in due.chunk_by(|a, b| a.0 == b.0) {
            site.set_policies(its[0].0, &Vec::from_iter(its.iter().map(|it| (&it.1[..], it.2))))?;
        }
        Ok(vec![Written::Yes; due.len()])
    })?;
    for ((space, name, _), verdict) in different {
        let how = match (verdict, round.purpose) {
            (Verdict::Keep, _) => "was set here, and stays",
            (_, Purpose::Plan) if !ours.get(space).is_some_and(|it| it.contains_key(name)) => {
                continue;
            }
            _ => "differs, and the source's will replace it",
        };
        differences.add(space, format_args!("its policy {name} {how}"));
    }
    Ok(Outcome { notes: Vec::new(), differences: differences.sentences("namespace") })
}
