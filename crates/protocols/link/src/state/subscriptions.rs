//! Copies Pulsar's subscriptions from another Thetis. Each leader does that for its own partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use thetis_catalog::{Passed, SitePart, SiteState, Topic};
use thetis_cursor::SiteSubscription;
use thetis_types::{Offset, OffsetRange, map_of, set_of};

use super::positions::{BEHIND, topic_scope};
use super::{Round, site};
use crate::baseline::{Baseline, Named, Written};
use crate::fault::Fault;
use crate::reconcile::{self, ABSENT, Item, Mark, Memo, Verdict};
use crate::remarks::{Outcome, Remarks};
use crate::source::Source;

const KIND: &str = "subscriptions";

/// Those of a topic, by partition and name.
type Subscriptions = BTreeMap<u32, BTreeMap<String, SiteSubscription>>;

/// A subscription of one partition, as it is to be.
struct Position<'a> {
    topic: &'a Topic,
    index: u32,
    name: String,
    wanted: Option<SiteSubscription>,
    /// Its mark here.
    mark: Option<u64>,
    is_ahead: bool,
}

fn scope(topic: &Topic, index: u32) -> String {
    format!("{}/{index}", topic_scope(topic))
}

fn mark(subscription: Option<&SiteSubscription>) -> Mark {
    reconcile::mark(subscription.map(|it| (it.mark, &it.finished, &it.properties)))
}

fn own(site: &dyn SiteState, topic: &Topic) -> Result<Subscriptions, Fault> {
    let exported = site.export(topic, SitePart::Subscriptions)?;
    Ok(serde_json::from_value::<Option<_>>(exported)?.unwrap_or_default())
}

fn end_of(topic: &Topic, index: u32) -> Option<Offset> {
    Some(topic.partition(index.cast_signed())?.committed_end())
}

/// The copies, each with the source's subscriptions.
fn read(round: &Round<'_>, source: &mut Source) -> Result<Vec<(Arc<Topic>, Subscriptions)>, Fault> {
    let (topics, listing) = site::of_site(source, round.followed())?;
    let mut all =
        map_of(topics.into_iter().map(|it| (it.name.clone(), (it, Subscriptions::new()))));
    let is_led = |name: &str| all.get(name).is_some_and(|it| it.0.here().next().is_some());
    for (name, told) in site::ask_leaders::<Option<Subscriptions>>(
        source,
        &listing,
        SitePart::Subscriptions,
        is_led,
    )? {
        match (told, all.get_mut(&name)) {
            (Some(told), Some((_, its))) => its.extend(told),
            // Pulsar does not see the topic there.
            _ => drop(all.remove(&name)),
        }
    }
    Ok(all.into_values().collect())
}

/// Names the subscriptions that have acknowledged messages which are not copied yet.
fn behind(all: &[(Arc<Topic>, Subscriptions)]) -> Option<String> {
    let mut behind = Remarks::default();
    for (topic, partitions) in all {
        for (index, its) in partitions {
            let Some(end) = end_of(topic, *index) else { continue };
            let until = |it: &SiteSubscription| {
                it.finished.last().map_or(it.mark, |it| it.0.saturating_add(it.1))
            };
            let ahead = its.iter().filter(|(_, it)| until(it) > end.0);
            ahead.for_each(|(name, _)| behind.add(&format!("{name} of {}", topic.name), BEHIND));
        }
    }
    behind.sentences("subscription").pop()
}

pub(crate) fn copy(round: &Round<'_>, source: &mut Source) -> Result<Outcome, Fault> {
    let Some(site) = round.here().catalog.hooks.site_state() else { return Ok(Outcome::default()) };
    let mut baseline = round.baseline_of_positions(KIND)?;
    let partitions = round.link.partitions();
    let starts = Vec::from_iter(partitions.iter().map(|it| it.progress().source_start.max(0)));
    let mut all = read(round, source)?;
    round.await_records(|| behind(&all).is_none());
    let mut failure = behind(&all).filter(|_| round.must_finish()).map(Fault::from);

    // A switch may have begun while the source was asked.
    let _writing = round.lock()?;
    let followed = set_of(round.followed().iter().map(|it| it.id));
    all.retain(|(topic, _)| followed.contains(&topic.id));
    let (mut items, mut needed_from) = (Vec::new(), BTreeMap::new());
    for (topic, theirs) in &all {
        let mut its = items_of(round, &baseline, topic, theirs, &own(&*site, topic)?)?;
        let is_settled = !round.writes() || spare_moved(&mut baseline, (topic, theirs), &mut its);
        let partitions = its.iter().filter(|_| is_settled);
        needed_from.extend(partitions.map(|it| ((&topic.name, it.value.index), u64::MAX)));
        items.extend(its);
    }
    let different = baseline.reconcile(items, |due| {
        let set = |it: &Position<'_>| {
            site.set_subscription(
                it.topic,
                it.index,
                &it.name,
                it.wanted.as_ref().map(|it| json!(it)).as_ref(),
            )
        };
        Ok(due.iter().map(|it| Written::of(set(it), &mut failure)).collect())
    })?;
    failure.map_or(Ok(()), Err)?;

    let mut differences = Remarks::default();
    for (it, verdict) in different {
        round.check_set_back(&it.name, verdict, it.is_ahead)?;
        let needed = needed_from.entry((&it.topic.name, it.index));
        needed.and_modify(|from| *from = it.mark.unwrap_or(u64::MAX).min(*from));
        // Without a memo, only this site has it.
        let memo = baseline.get(&scope(it.topic, it.index), &it.name);
        if memo.is_some() || it.wanted.is_some() {
            differences.add(
                &format!("{} of {}", it.name, it.topic.name),
                round.why_different(verdict, memo),
            );
        }
    }
    let by_name = map_of(all.iter().map(|(topic, theirs)| (&topic.name, theirs)));
    for (partition, start) in partitions.iter().zip(starts) {
        if let Some(needed) = needed_from.get(&(&partition.topic, partition.index.cast_unsigned()))
        {
            let theirs = by_name
                .get(&partition.topic)
                .and_then(|it| it.get(&partition.index.cast_unsigned()));
            partition.progress().passed = passed(theirs, start.cast_unsigned().min(*needed));
        }
    }
    let differences =
        [differences.sentences("subscription"), super::uncopied::restored(&partitions)].concat();
    Ok(Outcome { notes: Vec::new(), differences })
}

fn passed(theirs: Option<&BTreeMap<String, SiteSubscription>>, until: u64) -> Passed {
    let behind = theirs.into_iter().flatten().filter(|(_, it)| it.mark < until);
    Passed { subscriptions: behind.map(|(name, _)| name.clone()).collect(), until: Offset(until) }
}

fn items_of<'a>(
    round: &Round<'_>,
    baseline: &Baseline<'_>,
    topic: &'a Topic,
    theirs: &Subscriptions,
    ours: &Subscriptions,
) -> Result<Vec<Named<Position<'a>>>, Fault> {
    let (mut items, rule) = (Vec::new(), round.position_rule());
    for index in 0..topic.partition_count() {
        let Some(end) = end_of(topic, index) else { continue };
        let Some((theirs, ours)) = theirs.get(&index).zip(ours.get(&index)) else {
            if round.must_finish() {
                return Err(
                    format!("{}/{index} is changing its leader; try again", topic.name).into()
                );
            }
            continue;
        };
        let scope = scope(topic, index);
        let remembered = baseline.memos(&scope).map(|(name, _)| name);
        for name in set_of(theirs.keys().chain(ours.keys()).chain(remembered)) {
            let (theirs, ours, memo) =
                (theirs.get(name), ours.get(name), baseline.get(&scope, name));
            let wanted = theirs.map(|it| {
                SiteSubscription::new(&it.cursor_until(end), it.properties.clone(), it.cutting)
            });
            let item = Item {
                theirs: mark(theirs),
                wanted: mark(wanted.as_ref()),
                ours: mark(ours),
                behind_at: theirs
                    .zip(ours)
                    .and_then(|(theirs, ours)| first_skipped(theirs, ours, end)),
                ..Item::default()
            };
            let value = Position {
                topic,
                index,
                name: name.clone(),
                wanted,
                mark: ours.map(|it| it.mark),
                is_ahead: item.behind_at.is_some(),
            };
            items.push(Named {
                scope: scope.clone(),
                name: name.clone(),
                item: rule(item, memo),
                value,
            });
        }
    }
    Ok(items)
}

/// A subscription that the source has deleted stays in all partitions if it has read in any here. Takes out the items whose
/// deletion waits for other leaders to tell, and returns whether there are none.
fn spare_moved(
    baseline: &mut Baseline<'_>,
    (topic, theirs): (&Topic, &Subscriptions),
    items: &mut Vec<Named<Position<'_>>>,
) -> bool {
    let is_deleted = |it: &Named<_>| it.item.theirs == ABSENT && it.item.ours != ABSENT;
    let mut names = BTreeSet::new();
    for it in items.iter().filter(|it| is_deleted(it)) {
        match reconcile::decide(&it.item, baseline.get(&it.scope, &it.name)) {
            (Verdict::Write, _) => {
                names.insert(it.name.clone());
                baseline.set(&it.scope, &it.name, Some(Memo::Deleted(it.item.ours)));
            }
            (_, memo) => baseline.set(&it.scope, &it.name, memo),
        }
    }
    let count = items.len();
    for name in names {
        let gone = (0..topic.partition_count())
            .filter(|it| theirs.get(it).is_none_or(|it| !it.contains_key(&name)));
        let memos = Vec::from_iter(gone.filter_map(|it| baseline.get(&scope(topic, it), &name)));
        let is_its = |it: &Named<_>| it.name == name && is_deleted(it);
        if memos.iter().any(|it| matches!(it, Memo::Own { .. })) {
            for it in items.iter().filter(|it| is_its(it)) {
                let own = Memo::Own { theirs: ABSENT, ours: it.item.ours, resume_at: None };
                baseline.set(&it.scope, &name, Some(own));
            }
        } else if memos.iter().any(|it| matches!(it, Memo::Written(_))) {
            items.retain(|it| !is_its(it));
        }
    }
    items.len() == count
}

/// The first offset that is acknowledged here, and not at the source.
fn first_skipped(theirs: &SiteSubscription, ours: &SiteSubscription, end: Offset) -> Option<i64> {
    let (theirs, ours) = (theirs.cursor_until(end), ours.cursor_until(end));
    let mut finished = [OffsetRange::new(Offset(0), ours.mark())].into_iter().chain(ours.ranges());
    Some(finished.find_map(|it| theirs.unfinished(it).next())?.start.0.cast_signed())
}

/// Sets back the subscriptions that have read at both sites, and would skip messages after the switch of these topics.
pub(crate) fn set_back(round: &Round<'_>, topics: &BTreeSet<String>) -> Result<(), Fault> {
    let Some(site) = round.here().catalog.hooks.site_state() else { return Ok(()) };
    let baseline = round.baseline(KIND)?;
    for topic in topics.iter().filter_map(|it| round.here().catalog.get(it)) {
        for (index, its) in own(&*site, &topic)? {
            for (name, ours) in its {
                let memo = baseline.get(&scope(&topic, index), &name);
                if let Some(at) = memo.and_then(|it| it.resume_at(mark(Some(&ours)))) {
                    let cursor = ours.cursor_until(Offset(at.cast_unsigned()));
                    let wanted = SiteSubscription::new(&cursor, ours.properties, ours.cutting);
                    site.set_subscription(&topic, index, &name, Some(&json!(wanted)))?;
                }
            }
        }
    }
    Ok(())
}
