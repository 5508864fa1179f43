//! Which groups' offsets may be ahead of their output. An application writes its output before it commits its input, but the
//! offset can reach the copy first. A failover then loses output that no client writes again, and has to say so.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use thetis_meta::{Key, Table, keyspace};
use thetis_report::links::LinkTopic;
use thetis_types::{ColdSort, map_of, set_of};

use super::Round;
use crate::fault::Fault;
use crate::here::Offsets;
use crate::remarks::some_of;

const AHEAD: Table<Ahead> = Table::json(&keyspace::LINK_OUTPUTS);

/// Groups and partitions that the record names, so that it fits a metadata value.
const NAMED_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 255;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Ahead {
    /// Those whose offsets were copied since the copy last had all earlier records.
    groups: BTreeSet<String>,
    /// The ends that the source had when the last of them was read, where the copy was behind.
    ends: Vec<((String, i32), i64)>,
}

fn key(round: &Round<'_>) -> Key {
    let (link, id) = round.remote.id();
    AHEAD.key().text(link).number(id).word("outputs")
}

fn read(round: &Round<'_>) -> Result<Ahead, Fault> {
    Ok(AHEAD.get(round.here().meta(), &key(round))?.unwrap_or_default())
}

/// Call it before the offsets of `groups` are written. `source_ends` were read after them.
pub(super) fn note<'a>(
    round: &Round<'_>,
    groups: impl Iterator<Item = &'a str>,
    source_ends: &Offsets,
    ends: &Offsets,
) -> Result<(), Fault> {
    let before = read(round)?;
    let lag = |(at, end): &(_, i64)| end - ends.get(at).unwrap_or(&0);
    let mut lagging = map_of(before.ends.iter().filter(|it| lag(it) > 0).cloned());
    lagging.retain(|(topic, _), _| round.here().catalog.get(topic).is_some());
    let mut all = if lagging.is_empty() { BTreeSet::new() } else { before.groups.clone() };
    lagging.extend(source_ends.clone().into_iter().filter(|it| lag(it) > 0));
    let groups = groups.filter(|_| !lagging.is_empty());
    all.extend(groups.map(|it| it[..it.floor_char_boundary(NAME_BYTES_MAX)].to_owned()));
    let mut now =
        Ahead { groups: set_of(all.into_iter().take(NAMED_MAX)), ends: Vec::from_iter(lagging) };
    now.ends.cold_sort_by_key(|it| -lag(it));
    now.ends.truncate(NAMED_MAX);
    if now != before {
        AHEAD.store(round.here().meta(), key(round), &now)?;
    }
    Ok(())
}

/// Names the groups that may be ahead of their output in these topics. Blocks.
pub(crate) fn warning(round: &Round<'_>, topics: &[&LinkTopic]) -> Result<Option<String>, Fault> {
    let Ahead { groups, ends } = read(round)?;
    let topics = map_of(topics.iter().map(|it| (&it.topic, &it.partitions)));
    let lacking = ends.into_iter().filter(|((topic, index), end)| {
        topics
            .get(topic)
            .is_some_and(|all| !all.iter().any(|it| it.partition == *index && it.end >= Some(*end)))
    });
    let lacking = some_of(set_of(lacking.map(|((topic, _), _)| topic)));
    Ok(some_of(groups).zip(lacking).map(|(groups, topics)| {
        format!(
            "the offsets of the groups {groups} are ahead of the copied records of {topics}; if one of them writes there, set \
             it back with `thetis group reset`, or rescue its output"
        )
    }))
}
