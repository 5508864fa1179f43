//! Asks a source that is a Thetis for the parts of Pulsar's state, and copies its schemas. A copy has no schemas of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use thetis_catalog::{SitePart, Topic};
use thetis_types::set_of;

use super::Round;
use crate::fault::Fault;
use crate::here::Here;
use crate::remarks::{Outcome, Remarks};
use crate::source::{self, Listing, Source, told};

/// Topics whose schemas are in memory at once.
const TOPICS_MAX: usize = 100;

/// Copies the schemas of the source's topics. `copies` has the name of the copy of each. Any node is asked, unless one is named.
pub(crate) fn copy_schemas(
    here: &Here,
    source: &mut Source,
    node: Option<i32>,
    copies: &BTreeMap<&str, &str>,
) -> Result<(), Fault> {
    let (Some(site), part) = (here.catalog.hooks.site_state(), SitePart::Schemas) else {
        return Ok(());
    };
    let names = Vec::from_iter(copies.keys().copied());
    source.describe(node, &names, Some(&[part.key()]), |result| {
        let schemas = told(&result, part.key())?.ok_or("the source reports no schemas")?;
        let copy = copies.get(&result.resource_name[..]).and_then(|it| here.catalog.get(it));
        copy.filter(|it| it.origin().is_some())
            .map_or(Ok(()), |it| site.import_schemas(&it, &schemas, true))
    })
}

/// Those of `topics` that come from a second site, which still has them.
pub(super) fn of_site(
    source: &mut Source,
    mut topics: Vec<Arc<Topic>>,
) -> Result<(Vec<Arc<Topic>>, Listing), Fault> {
    topics.retain(|topic| topic.origin().is_some_and(|it| source::is_site(it.source_id)));
    let listing = match topics.is_empty() {
        true => Listing { cluster_id: None, topics: BTreeMap::new() },
        false => source.list(Some(topics.iter().map(|it| &it.name[..]).collect()))?,
    };
    topics.retain(|topic| listing.source_of(topic).is_some());
    Ok((topics, listing))
}

/// Copies the schemas of all topics that the link follows, also those that no message has used yet.
pub(crate) fn copy_all_schemas(round: &Round<'_>, source: &mut Source) -> Result<Outcome, Fault> {
    let (Some(site), part) = (round.here().catalog.hooks.site_state(), SitePart::Schemas) else {
        return Ok(Outcome::default());
    };
    let (topics, _) = of_site(source, round.followed())?;
    let mut differences = Remarks::default();
    for topics in topics.chunks(TOPICS_MAX) {
        // First: what a fetcher imports while the source is asked is newer than its response.
        let own = topics.iter().map(|it| Ok((&it.name[..], (it, site.export(it, part)?))));
        let own = own.collect::<Result<BTreeMap<_, _>, Fault>>()?;
        source.describe(
            None,
            &Vec::from_iter(own.keys().copied()),
            Some(&[part.key()]),
            |result| {
                let theirs: Value =
                    told(&result, part.key())?.ok_or("the source reports no schemas")?;
                let Some((topic, ours)) = own
                    .get(&result.resource_name[..])
                    .filter(|it| !theirs.is_null() && it.1 != theirs)
                else {
                    return Ok(());
                };
                let differs = ours["listed"] != theirs["listed"];
                let _writing = round.lock()?;
                if !round.writes() && differs {
                    differences.add(&topic.name, "it has other Pulsar schemas at the source");
                } else if round.writes()
                    && round.here().catalog.get(&topic.name).is_some_and(|it| it.origin().is_some())
                {
                    site.import_schemas(
                        topic,
                        &theirs,
                        !differs || site.export(topic, part)? != *ours,
                    )?;
                }
                Ok(())
            },
        )?;
    }
    Ok(Outcome { notes: Vec::new(), differences: differences.sentences("topic") })
}

/// What the source's leaders tell of a part, with the topic of each. Only those of the topics that `is_wanted` are asked.
pub(super) fn ask_leaders<T: DeserializeOwned>(
    source: &mut Source,
    listing: &Listing,
    part: SitePart,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<(String, T)>, Fault> {
    let mut all = Vec::new();
    for (leader, partitions) in listing.by_leader() {
        let wanted = partitions.iter().filter(|(topic, _)| is_wanted(topic));
        let names = set_of(wanted.map(|(topic, _)| &topic[..]));
        source.describe(Some(leader), &Vec::from_iter(names), Some(&[part.key()]), |result| {
            let told = told::<T>(&result, part.key())?;
            all.extend(told.map(|it| (result.resource_name, it)));
            Ok(())
        })?;
    }
    Ok(all)
}
