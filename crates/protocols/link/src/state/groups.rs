//! Copies the offsets of consumer groups and share groups. An offset never lies beyond what is copied, and one that a group has
//! committed here stays until the switch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_access::Operation;
use thetis_catalog::Topic;
use thetis_kafka::wire::{DescribeClusterRequest, ErrorCode, LATEST_TIMESTAMP};
use thetis_types::{ColdSort, map_of, set_of};

use super::group_requests::{self as requests, Group};
use super::positions::{BEHIND, topic_scope};
use super::{Purpose, Round, outputs};
use crate::baseline::{Baseline, Named, Written};
use crate::client::ClientError;
use crate::fault::Fault;
use crate::here::{Here, Offsets, PartitionName};
use crate::reconcile::{self, ABSENT, Item, Mark, Memo, is_links};
use crate::remarks::{Outcome, Remarks, some_of};
use crate::source::{Source, lacks};

const KIND: &str = "groups";
const HIDDEN: &str = "the link's user may no longer describe it; grant that, or delete it here";

/// By the name of the group, and whether it is a share group.
type Remembered = BTreeMap<(String, bool), BTreeMap<PartitionName, Memo>>;

/// The offset of a group in one partition, as it is to be.
struct Position<'a> {
    group: &'a Group,
    /// The group's coordinator here.
    node: i32,
    topic: &'a Topic,
    index: i32,
    wanted: Option<(i64, Option<String>)>,
    is_ahead: bool,
}

fn scope(topic: &Topic, group: &Group) -> String {
    format!(
        "{}/{}/{}",
        topic_scope(topic),
        if group.is_share { "share" } else { "group" },
        group.name
    )
}

fn mark(committed: Option<&(i64, Option<String>)>) -> Mark {
    match committed {
        Some((_, Some(text))) if !text.is_empty() => reconcile::mark(committed),
        _ => committed.map_or(ABSENT, |(offset, _)| offset.unsigned_abs() + 1),
    }
}

fn remembered(baseline: &Baseline<'_>, topics: &[Arc<Topic>]) -> Remembered {
    let names = map_of(topics.iter().map(|it| (topic_scope(it), &it.name)));
    let mut all = Remembered::new();
    for scope in baseline.scopes() {
        if let [topic, kind, group] = Vec::from_iter(scope.splitn(3, '/'))[..]
            && let Some(&topic) = names.get(topic)
        {
            let memos = baseline.memos(scope);
            let memos =
                memos.filter_map(|(index, it)| Some(((topic.clone(), index.parse().ok()?), *it)));
            all.entry((group.to_owned(), kind == "share")).or_default().extend(memos);
        }
    }
    all
}

/// How many groups have offsets in these topics, and what is not copied of them.
pub(crate) fn plan(
    source: &mut Source,
    topics: &BTreeSet<String>,
) -> Result<(usize, Vec<String>), Fault> {
    let groups = requests::read(source, &|topic| topics.contains(topic), false)?;
    Ok((groups.len(), notes(source, &groups)))
}

fn notes(source: &mut Source, groups: &[Group]) -> Vec<String> {
    let mut notes = Remarks::default();
    for group in groups.iter().filter(|it| it.is_share) {
        let note = "only start offsets are copied, and neither later acknowledgements nor settings such as share.auto.offset.reset";
        notes.add(&group.name, note);
    }
    let mut notes = notes.sentences("share group");
    let request = DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        ..Default::default()
    };
    if source
        .client
        .ask(&request)
        .is_ok_and(|it| lacks(it.cluster_authorized_operations, Operation::Describe))
    {
        let note = "only the groups that the link's user may describe are copied; grant it Describe on all groups";
        notes.push(note.to_owned());
    }
    notes
}

/// The source's groups, and those that it no longer has.
fn read(
    round: &Round<'_>,
    source: &mut Source,
    topics: &[Arc<Topic>],
    remembered: &Remembered,
    differences: &mut Remarks,
) -> Result<Vec<Group>, Fault> {
    let names = set_of(topics.iter().map(|it| &it.name[..]));
    let is_stable = round.purpose == Purpose::Switch;
    let before = round.must_finish().then(|| requests::coordinators(source)).transpose()?;
    let mut groups = requests::read(source, &|topic| names.contains(topic), is_stable)?;
    if let Some(before) = before
        && (before.contains(&None) || before != requests::coordinators(source)?)
    {
        return Err("a group coordinator of the source is changing its broker; try again".into());
    }
    let listed = set_of(groups.iter().map(|it| (it.name.clone(), it.is_share)));
    // A group is also missing from the lists if its coordinator is down, or the link has lost a right.
    for (name, is_share) in remembered.keys().filter(|it| !listed.contains(it)).cloned() {
        let node = match source.client.coordinator_of(&name) {
            Err(ClientError::Refused { code: ErrorCode::GroupAuthorizationFailed, .. }) => {
                let hidden = [Group { name, is_share, ..Group::default() }];
                if requests::read_here(round.here(), &hidden)?.iter().all(|it| it.2.is_empty()) {
                    groups.extend(hidden);
                } else if round.must_finish() {
                    return Err(format!("group {}: {HIDDEN}", hidden[0].name).into());
                } else {
                    differences.add(&hidden[0].name, HIDDEN);
                }
                continue;
            }
            node => node?,
        };
        let mut all = requests::offsets_of(source, node, vec![name.clone()], is_share, is_stable)?;
        let mut offsets = all.remove(&name).unwrap_or_default();
        offsets.retain(|(topic, _), _| names.contains(&topic[..]));
        groups.push(Group { name, is_share, has_members: false, offsets });
    }
    Ok(groups)
}

/// Copies the offsets in the topics that the link follows.
pub(crate) fn copy(round: &Round<'_>, source: &mut Source) -> Result<Outcome, Fault> {
    let (here, mut baseline) = (round.here(), round.baseline_of_positions(KIND)?);
    let mut topics = round.followed();
    let listing = source.list(Some(topics.iter().map(|it| &it.name[..]).collect()))?;
    topics.retain(|it| listing.source_of(it).is_some());
    let remembered = remembered(&baseline, &topics);
    let mut differences = Remarks::default();
    let groups = read(round, source, &topics, &remembered, &mut differences)?;
    let mut notes = notes(source, &groups);
    if groups.is_empty() && baseline.scopes().next().is_none() {
        return Ok(Outcome { notes, ..Outcome::default() });
    }
    let source_ends = source.offsets(&listing, LATEST_TIMESTAMP, false)?;
    let behind = |ends: &Offsets| {
        let lacks = |(at, (offset, _)): (&PartitionName, &(i64, _))| {
            ends.get(at) < Some(source_ends.get(at).map_or(offset, |end| end.min(offset)))
        };
        let mut behind = Remarks::default();
        let groups = groups.iter().filter(|it| it.offsets.iter().any(lacks));
        groups.for_each(|it| behind.add(&it.name, BEHIND));
        behind.sentences("group").pop()
    };
    round.await_records(|| behind(&here.ends(&topics)).is_none());

    // A switch may have begun while the source was asked.
    let _writing = round.lock()?;
    let followed = set_of(round.followed().iter().map(|it| it.id));
    topics.retain(|it| followed.contains(&it.id));
    let ends = here.ends(&topics);
    let mut items = items(round, &groups, &topics, &remembered, &ends)?;
    spare_moved_groups(here, &mut baseline, &mut items)?;
    let mut failure = None;
    let different = baseline.reconcile(items, |due| {
        outputs::note(round, due.iter().map(|it| &it.group.name[..]), &source_ends, &ends)?;
        Ok(write(here, due, &mut failure))
    })?;
    let behind = behind(&ends).filter(|_| round.must_finish());
    failure.or(behind.map(Fault::from)).map_or(Ok(()), Err)?;

    for (it, verdict) in different {
        round.check_set_back(&it.group.name, verdict, it.is_ahead)?;
        let memo = baseline.get(&scope(it.topic, it.group), &it.index.to_string());
        differences.add(&it.group.name, round.why_different(verdict, memo));
    }
    let active = groups.iter().filter(|it| it.has_members && round.purpose == Purpose::Switch);
    notes.extend(some_of(set_of(active.map(|it| it.name.clone()))).map(|it| {
        format!("the groups {it} still have members at the source; what those commit from now on is not copied")
    }));
    Ok(Outcome { notes, differences: differences.sentences("group") })
}

/// By group, topic and partition.
fn items<'a>(
    round: &Round<'_>,
    groups: &'a [Group],
    topics: &'a [Arc<Topic>],
    remembered: &Remembered,
    ends: &Offsets,
) -> Result<Vec<Named<Position<'a>>>, Fault> {
    let has_shares = groups.iter().any(|it| it.is_share);
    let starts = if has_shares { round.here().starts(topics) } else { Offsets::new() };
    let topics = map_of(topics.iter().map(|it| (&it.name, &**it)));
    let (mut items, rule, none) = (Vec::new(), round.position_rule(), BTreeMap::new());
    for (group, node, own) in requests::read_here(round.here(), groups)? {
        let memos = remembered.get(&(group.name.clone(), group.is_share)).unwrap_or(&none);
        for at in set_of(group.offsets.keys().chain(memos.keys())) {
            let Some((&topic, end)) = topics.get(&at.0).zip(ends.get(at)) else { continue };
            let wanted =
                group.offsets.get(at).map(|(offset, text)| (*offset.min(end), text.clone()));
            let [theirs, ours] = [&group.offsets, &own].map(|all| all.get(at).map(|it| it.0));
            let memo = memos.get(at).copied();
            let item = Item {
                theirs: mark(group.offsets.get(at)),
                wanted: mark(wanted.as_ref()),
                ours: mark(own.get(at)),
                // A trim moves a share group, too.
                yields: group.is_share
                    && matches!(memo, Some(Memo::Written(_)))
                    && ours == starts.get(at).copied(),
                is_adoptable: false,
                behind_at: theirs.filter(|_| theirs < ours),
            };
            let mut item = rule(item, memo);
            item.is_adoptable |= item.yields;
            let value = Position {
                group,
                node,
                topic,
                index: at.1,
                wanted,
                is_ahead: item.behind_at.is_some(),
            };
            items.push(Named { scope: scope(topic, group), name: at.1.to_string(), item, value });
        }
    }
    // Deleted groups first: another may need the name.
    items.cold_sort_by_key(|it| !it.value.group.offsets.is_empty());
    Ok(items)
}

/// The source deletes the offsets of a group that has moved here, once they expire. They stay here, also in partitions in which
/// the group has had nothing to read since.
fn spare_moved_groups(
    here: &Here,
    baseline: &mut Baseline<'_>,
    items: &mut Vec<Named<Position<'_>>>,
) -> Result<(), Fault> {
    let is_own = |it: &&Named<_>| {
        !it.item.yields && !is_links(it.item.ours, baseline.get(&it.scope, &it.name))
    };
    let mut moved = set_of(items.iter().filter(is_own).map(|it| it.value.group.name.clone()));
    let deleted = items.iter().filter(|it| it.item.theirs == ABSENT);
    for node in set_of(deleted.map(|it| it.value.node)) {
        moved.extend(requests::joined(here, node)?);
    }
    for it in
        items.extract_if(.., |it| it.item.theirs == ABSENT && moved.contains(&it.value.group.name))
    {
        baseline.set(&it.scope, &it.name, None);
    }
    Ok(())
}

/// Goes on with the other groups after a failure.
fn write(here: &Here, due: &[&Position<'_>], failure: &mut Option<Fault>) -> Vec<Written> {
    let mut all = Vec::new();
    for its in due.chunk_by(|a, b| std::ptr::eq(a.group, b.group)) {
        let Position { group, node, .. } = *its[0];
        let at = |it: &Position<'_>| (it.topic.name.clone(), it.index);
        let gone = Vec::from_iter(its.iter().filter(|it| it.wanted.is_none()).map(|it| at(it)));
        let offsets = map_of(its.iter().filter_map(|it| Some((at(it), it.wanted.clone()?))));
        let done = [
            requests::delete(here, node, group, &gone),
            requests::commit(here, node, group, offsets),
        ];
        let [deleted, committed] = done.map(|it| Written::of(it, failure));
        all.extend(its.iter().map(|it| if it.wanted.is_some() { committed } else { deleted }));
    }
    all
}

/// Sets back the groups that have read at both sites, and would skip records after the switch of these topics.
pub(crate) fn set_back(round: &Round<'_>, topics: &[Arc<Topic>]) -> Result<(), Fault> {
    for ((name, is_share), mut memos) in remembered(&round.baseline(KIND)?, topics) {
        memos.retain(|_, it| matches!(it, Memo::Own { resume_at: Some(_), .. }));
        if memos.is_empty() {
            continue;
        }
        let groups = [Group { name, is_share, ..Group::default() }];
        for (group, node, own) in requests::read_here(round.here(), &groups)? {
            let offsets = own.into_iter().filter_map(|(at, ours)| {
                let resume_at = memos.get(&at)?.resume_at(mark(Some(&ours)))?;
                Some((at, (resume_at, None)))
            });
            requests::commit(round.here(), node, group, map_of(offsets))?;
        }
    }
    Ok(())
}
