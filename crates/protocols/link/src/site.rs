//! Carries the schemas and the subscriptions of Pulsar from another Thetis. It does not look inside them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value};
use thetis_catalog::{SitePart, Topic};

use crate::fault::Fault;
use crate::here::Here;
use crate::link::Link;
use crate::source::{self, Listing, Source, told};

/// Copies the schemas of the source's topics. `copies` has the name of the copy of each. Any node is asked, unless one is named.
pub(crate) fn copy_schemas(
    here: &Here,
    source: &mut Source,
    node: Option<i32>,
    copies: &BTreeMap<&str, &str>,
) -> Result<(), Fault> {
    let (Some(site), part) = (here.catalog.site_state(), SitePart::Schemas) else { return Ok(()) };
    let names = Vec::from_iter(copies.keys().copied());
    source.describe(node, &names, Some(&[part.key()]), |result| {
        let schemas = told(&result, part.key())?.ok_or("the source reports no schemas")?;
        copies
            .get(&result.resource_name[..])
            .map_or(Ok(()), |it| site.import(it, part, &schemas, None))
    })
}

/// Those of `topics` that come from a second site, which still has them.
fn of_site(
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
pub(crate) fn copy_all_schemas(link: &Link, source: &mut Source) -> Result<(), Fault> {
    let (topics, _) = of_site(source, link.followed(false))?;
    copy_schemas(
        &link.here,
        source,
        None,
        &topics.iter().map(|it| (&it.name[..], &it.name[..])).collect(),
    )
}

/// Copies the subscriptions of the partitions that this node leads. With `is_switching`, also in topics that are being
/// promoted; then each partition must have its leader at the source.
pub(crate) fn copy_subscriptions(
    link: &Link,
    source: &mut Source,
    is_switching: bool,
) -> Result<(), Fault> {
    let (Some(site), part) = (link.here.catalog.site_state(), SitePart::Subscriptions) else {
        return Ok(());
    };
    let (topics, listing) = of_site(source, link.followed(is_switching))?;
    let mut by_leader = BTreeMap::<i32, BTreeSet<&str>>::new();
    for topic in &topics {
        let partitions = listing.source_of(topic).into_iter().flat_map(|it| &it.partitions);
        for it in partitions
            .filter(|it| topic.partition(it.partition_index).is_some() && it.leader_id >= 0)
        {
            by_leader.entry(it.leader_id).or_default().insert(&topic.name);
        }
    }
    let mut all = BTreeMap::<String, Map<String, Value>>::new();
    for (leader, names) in by_leader {
        source.describe(Some(leader), &Vec::from_iter(names), Some(&[part.key()]), |result| {
            let partitions = told::<Option<Map<_, _>>>(&result, part.key())?.flatten();
            all.entry(result.resource_name).or_default().extend(partitions.unwrap_or_default());
            Ok(())
        })?;
    }
    // A switch may have begun while the source was asked.
    let mut written = link.written.lock();
    let mut before = std::mem::take(&mut written.subscriptions);
    for topic in link.followed(is_switching) {
        let Some(partitions) = all.remove(&topic.name) else { continue };
        let lacks = |index: i32| {
            topic.partition(index).is_some() && !partitions.contains_key(&index.to_string())
        };
        if is_switching
            && !partitions.is_empty()
            && (0..topic.partition_count().cast_signed()).any(lacks)
        {
            return Err(format!(
                "a partition of {} is changing its leader at the source",
                topic.name
            )
            .into());
        }
        let now = Value::Object(partitions);
        site.import(&topic.name, part, &now, before.remove(&topic.name).as_ref())?;
        written.subscriptions.insert(topic.name.clone(), now);
    }
    Ok(())
}
