//! `thetis group`: consumer groups and how far they are behind. Owns arguments, which offsets a reset
//! means, and printing; the talking is the client's.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde::Serialize;
use thetis_admin::api::readers::ResetTarget;
use thetis_kafka::wire::LATEST_TIMESTAMP;
use thetis_types::map_of;

use crate::exit::Failure;
use crate::output;
use crate::request::{KafkaRequest, json_help};
use crate::reset::{PositionArgs, print_changes};
use thetis_link::client::{Client, ClientError, Group, Member, Offsets, Position, Start};

/// Subcommands of `thetis group`.
#[derive(Subcommand, Debug)]
pub(crate) enum GroupCommand {
    /// List the groups with their state, members and lag.
    #[command(after_help = "\
LAG is the number of records between what the group has committed and the end, in all partitions.")]
    #[command(mut_args(json_help("Print one line of JSON for each group")))]
    List(KafkaRequest),
    /// Show how far a group has read in each partition, and its members.
    Describe(DescribeArgs),
    /// Change where a group without members continues reading.
    Reset(ResetArgs),
    /// Delete a group without members, or only its offsets in some topics.
    Delete(DeleteArgs),
}

/// Arguments of `thetis group describe`.
#[derive(Args, Debug)]
#[command(after_help = "`thetis reader describe GROUP` also says why a group is stuck.")]
pub(crate) struct DescribeArgs {
    /// Name of the group.
    group: String,
    #[command(flatten)]
    request: KafkaRequest,
}

/// Arguments of `thetis group reset`.
#[derive(Args, Debug)]
#[command(after_help = "\
Refused while the group has members: stop them first. A group that does not exist yet is created, so \
that its first member begins there; name its topics with --topic.

Examples:
  thetis group reset billing --to beginning --dry-run
  thetis group reset billing --to @-2h
  thetis group reset billing --to @2026-01-31T12:00:00Z --topic orders
  thetis group reset billing --to 42 --topic orders/3
  thetis group reset billing --shift -100")]
#[command(mut_args(json_help("Print one line of JSON for each partition")))]
pub(crate) struct ResetArgs {
    /// Name of the group.
    group: String,
    #[command(flatten)]
    position: PositionArgs,
    /// Only in this topic or partition; repeatable [default: wherever the group has an offset].
    #[arg(long, value_name = "TOPIC[/PARTITION]")]
    topic: Vec<Part>,
    /// Show what would be changed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

/// Arguments of `thetis group delete`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  thetis group delete billing
  thetis group delete billing --topic orders")]
pub(crate) struct DeleteArgs {
    /// Name of the group.
    group: String,
    /// Delete only the offsets in this topic or partition; repeatable. The group may have members, as
    /// long as none of them reads the topic.
    #[arg(long, value_name = "TOPIC[/PARTITION]")]
    topic: Vec<Part>,
    /// Show what would be deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

/// A topic, or one partition of it.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Part {
    topic: String,
    partition: Option<i32>,
}

impl std::str::FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Part, String> {
        let text = thetis_admin::api::topics::stored_name(text);
        // A name in a namespace has two slashes of its own.
        let (topic, partition) =
            match text.rsplit_once('/').filter(|_| text.matches('/').count() != 2) {
                None => (text, Some(None)),
                Some((topic, number)) => {
                    (topic, number.parse().ok().filter(|number| *number >= 0).map(Some))
                }
            };
        let partition = partition.filter(|_| !topic.is_empty());
        let partition =
            partition.ok_or("write TOPIC or TOPIC/PARTITION, such as orders or orders/3")?;
        Ok(Part { topic: topic.to_owned(), partition })
    }
}

/// A line of `list --json`. Fields are only added.
#[derive(Serialize)]
struct Listed<'a> {
    group: &'a str,
    state: &'a str,
    members: usize,
    lag: i64,
}

/// What `describe --json` prints. Fields are only added.
#[derive(Serialize)]
struct Described<'a> {
    group: &'a str,
    state: &'a str,
    assignor: &'a str,
    lag: i64,
    partitions: Vec<DescribedPartition>,
    members: Vec<DescribedMember<'a>>,
}

#[derive(Serialize)]
struct DescribedPartition {
    topic: String,
    partition: i32,
    /// Null when nothing was committed; so is the lag then.
    committed: Option<i64>,
    end: i64,
    lag: Option<i64>,
    /// Id of the member that reads it.
    member: Option<String>,
}

#[derive(Serialize)]
struct DescribedMember<'a> {
    member: &'a str,
    instance: Option<&'a str>,
    client: &'a str,
    host: &'a str,
    partitions: usize,
}

/// A line of `reset --json`. Fields are only added.
#[derive(Serialize)]
struct Reset<'a> {
    group: &'a str,
    topic: &'a str,
    partition: i32,
    /// Null when nothing was committed.
    from: Option<i64>,
    to: i64,
    dry_run: bool,
}

/// What `delete --json` prints. Fields are only added.
#[derive(Serialize)]
struct Deleted<'a> {
    group: &'a str,
    change: &'a str,
    /// Partitions whose offsets were deleted, by topic; absent when the whole group was.
    #[serde(skip_serializing_if = "Option::is_none")]
    offsets: Option<&'a BTreeMap<String, Vec<i32>>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

/// Runs one of the subcommands.
pub(crate) fn run(command: &GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List(args) => list(args),
        GroupCommand::Describe(args) => describe(args),
        GroupCommand::Reset(args) => reset(args),
        GroupCommand::Delete(args) => delete(args),
    }
}

fn list(request: &KafkaRequest) -> Result<(), Failure> {
    let mut client = request.connect()?;
    let groups = client.groups()?;
    let mut ends = Ends::default();
    let mut rows = Vec::new();
    for group in &groups {
        let committed = client.committed(group)?;
        let partitions = ends.of(&mut client, group, &committed)?;
        rows.push(Listed {
            group: &group.name,
            state: &group.state,
            members: group.members.len(),
            lag: lag(&partitions),
        });
    }
    let table = table! { for it in &rows;
        "GROUP" => it.group,
        "STATE" => it.state,
        "MEMBERS" => it.members,
        "LAG" => it.lag,
    };
    let none = "there are no groups; a consumer with a group.id creates one";
    Ok(output::list(request.json, &rows, &table.or_note(none))?)
}

fn describe(args: &DescribeArgs) -> Result<(), Failure> {
    let mut client = args.request.connect()?;
    let group = client.group(&args.group)?;
    let committed = client.committed(&group)?;
    let partitions = Ends::default().of(&mut client, &group, &committed)?;
    let members = group.members.iter().map(|member| DescribedMember {
        member: &member.id,
        instance: member.instance.as_deref(),
        client: &member.client,
        host: &member.host,
        partitions: member.assigned.iter().map(|(_, partitions)| partitions.len()).sum(),
    });
    let described = Described {
        group: &group.name,
        state: &group.state,
        assignor: &group.assignor,
        lag: lag(&partitions),
        partitions,
        members: members.collect(),
    };
    if args.request.json {
        return Ok(output::json([described])?);
    }
    output::line(&format!("{}: {}, lag {}", described.group, described.state, described.lag))?;
    let partitions = table! { for it in &described.partitions;
        "TOPIC" => it.topic,
        "PARTITION" => it.partition,
        "COMMITTED" => it.committed,
        "END" => it.end,
        "LAG" => it.lag,
        "MEMBER" => it.member,
    };
    let members = table! { for it in &described.members;
        "MEMBER" => it.member,
        "CLIENT" => it.client,
        "HOST" => it.host,
        "PARTITIONS" => it.partitions,
    };
    output::text(&(partitions.section() + &members.section()))?;
    let is_behind = described.lag > 0 || !matches!(described.state, "Stable" | "Empty");
    if is_behind && output::is_terminal() {
        output::note(&format!("if it is stuck, `thetis reader describe {}` says why", args.group));
    }
    Ok(())
}

/// Ends of topics that several groups read, asked for once.
#[derive(Default)]
struct Ends(BTreeMap<String, BTreeMap<i32, i64>>);

impl Ends {
    /// The partitions that the group reads or has an offset for.
    fn of(
        &mut self,
        client: &mut Client,
        group: &Group,
        committed: &Offsets,
    ) -> Result<Vec<DescribedPartition>, ClientError> {
        // The committed offset, and the member that reads the partition.
        type Row<'a> = (Option<i64>, Option<&'a str>);
        let mut rows: BTreeMap<(&str, i32), Row<'_>> = BTreeMap::new();
        for (topic, offsets) in committed {
            rows.extend(offsets.iter().map(|(p, offset)| ((&**topic, *p), (Some(*offset), None))));
        }
        for member in &group.members {
            for (topic, partitions) in &member.assigned {
                for partition in partitions {
                    rows.entry((topic, *partition)).or_default().1 = Some(&member.id);
                }
            }
        }
        let mut partitions = Vec::new();
        for ((topic, partition), (committed, member)) in rows {
            let ends = match self.0.get(topic) {
                Some(ends) => ends,
                None => {
                    let found = ends_of(client, topic)?;
                    self.0.entry(topic.to_owned()).or_insert(found)
                }
            };
            // A partition without an end was deleted with its topic a moment ago.
            let Some(end) = ends.get(&partition).copied() else { continue };
            partitions.push(DescribedPartition {
                topic: topic.to_owned(),
                partition,
                committed,
                end,
                lag: committed.map(|committed| end.saturating_sub(committed).max(0)),
                member: member.map(str::to_owned),
            });
        }
        Ok(partitions)
    }
}

/// The end of each partition; none when the topic is not there any more.
fn ends_of(client: &mut Client, topic: &str) -> Result<BTreeMap<i32, i64>, ClientError> {
    match client.topic(topic, false) {
        Ok(topic) => client.offsets_at(&topic, &topic.indexes(), LATEST_TIMESTAMP),
        Err(ClientError::UnknownTopic { .. }) => Ok(BTreeMap::new()),
        Err(error) => Err(error),
    }
}

fn lag(partitions: &[DescribedPartition]) -> i64 {
    partitions.iter().filter_map(|partition| partition.lag).sum()
}

fn reset(args: &ResetArgs) -> Result<(), Failure> {
    let mut client = args.request.connect()?;
    let group = match client.group(&args.group) {
        Ok(group) => Some(group),
        // Offsets may be set before the first member comes, if it is said where.
        Err(ClientError::UnknownGroup { .. }) if !args.topic.is_empty() => None,
        Err(error) => return Err(error.into()),
    };
    let committed = match &group {
        None => Offsets::new(),
        Some(group) if group.members.is_empty() => client.committed(group)?,
        Some(group) => return Err(in_use(group)),
    };
    let mut targets = Offsets::new();
    let mut found = Vec::new();
    for (name, partitions) in selected(&args.group, &committed, &args.topic)? {
        let topic = client.topic(&name, false)?;
        let has = committed.get(&name);
        let partitions = match (partitions, args.position.shift, has) {
            (Some(partitions), ..) => partitions,
            // Only what is somewhere can be shifted.
            (None, Some(_), Some(has)) => has.keys().copied().collect(),
            (None, ..) => topic.indexes(),
        };
        let place = args.position.to.map_or(Start::Beginning, |to| to.0);
        let positions = client.positions(&topic, &partitions, place)?;
        for (&partition, &position) in &positions {
            let now = has.and_then(|has| has.get(&partition)).copied();
            let target = match args.position.shift {
                None => position.next,
                Some(count) => shifted(now, count, position).ok_or_else(|| {
                    let what = format!("group {} has no offset in {name}/{partition}", args.group);
                    Failure::failed(what).hint("name a place with --to")
                })?,
            };
            targets.entry(name.clone()).or_default().insert(partition, target);
        }
        found.push(positions);
    }
    if let Some(place) = args.position.to {
        place.confirm(&found)?;
    }
    if !args.dry_run {
        let coordinator = match &group {
            Some(group) => group.coordinator,
            None => client.coordinator_of(&args.group)?,
        };
        client.commit(&args.group, coordinator, &targets)?;
    }
    show_reset(args, &committed, &targets)
}

fn in_use(group: &Group) -> Failure {
    let members =
        group.members.iter().map(|member| format!("{} at {}", member.client, member.host));
    ClientError::GroupInUse { group: group.name.clone(), members: members.collect() }.into()
}

/// Partitions by topic that the command line means; `None` for all of a topic.
type Selected = BTreeMap<String, Option<Vec<i32>>>;

/// What is to be reset or deleted: what is named, or else all that the group has an offset for.
fn selected(group: &str, committed: &Offsets, named: &[Part]) -> Result<Selected, Failure> {
    let mut selected = Selected::new();
    if named.is_empty() {
        let all = committed.iter();
        selected
            .extend(all.map(|(topic, has)| (topic.clone(), Some(has.keys().copied().collect()))));
        if selected.is_empty() {
            let failure = Failure::failed(format!("group {group} has no offsets"));
            return Err(failure.hint("say where to set them with --topic TOPIC"));
        }
    }
    for Part { topic, partition } in named {
        let of_topic = selected.entry(topic.clone()).or_insert_with(|| Some(Vec::new()));
        match (partition, of_topic) {
            (Some(partition), Some(partitions)) => partitions.push(*partition),
            // The whole topic covers its partitions.
            (Some(_), None) => {}
            (None, of_topic) => *of_topic = None,
        }
    }
    Ok(selected)
}

/// An offset moved by `count`, not beyond what the partition has; `None` when there is none to move.
fn shifted(now: Option<i64>, count: i64, position: Position) -> Option<i64> {
    let stored = position.start.cast_unsigned()..position.end.cast_unsigned();
    let now = now.map(|offset| offset.max(0).cast_unsigned());
    ResetTarget::Shift(count).offset(now, stored, None).map(u64::cast_signed)
}

fn show_reset(args: &ResetArgs, before: &Offsets, targets: &Offsets) -> Result<(), Failure> {
    let rows = targets.iter().flat_map(|(topic, partitions)| {
        partitions.iter().map(move |(partition, to)| Reset {
            group: &args.group,
            topic,
            partition: *partition,
            from: before.get(topic).and_then(|has| has.get(partition)).copied(),
            to: *to,
            dry_run: args.dry_run,
        })
    });
    if args.request.json {
        return Ok(output::json(rows)?);
    }
    print_changes(rows.map(|it| cells![it.topic, it.partition, it.from, it.to]), args.dry_run)
}

fn delete(args: &DeleteArgs) -> Result<(), Failure> {
    let mut client = args.request.connect()?;
    let group = client.group(&args.group)?;
    let committed = client.committed(&group)?;
    // The server decides this itself, if it is asked.
    let is_in_way = |member: &Member| {
        let reads = |part: &Part| member.assigned.iter().any(|(topic, _)| *topic == part.topic);
        args.topic.is_empty() || args.topic.iter().any(reads)
    };
    if args.dry_run && group.members.iter().any(is_in_way) {
        return Err(in_use(&group));
    }
    if args.topic.is_empty() {
        if !args.dry_run {
            client.delete_group(&group)?;
        }
        let all = committed.into_iter().map(|(topic, has)| (topic, has.into_keys().collect()));
        return show_deleted(args, &map_of(all));
    }
    let mut offsets = BTreeMap::new();
    for (topic, named) in selected(&args.group, &committed, &args.topic)? {
        let has = committed.get(&topic).into_iter().flat_map(BTreeMap::keys).copied();
        let is_named = |partition: &i32| named.as_ref().is_none_or(|n| n.contains(partition));
        let partitions: Vec<i32> = has.filter(is_named).collect();
        if partitions.is_empty() {
            let what = format!("group {} has no offset in {topic} to delete", args.group);
            let hint = format!("`thetis group describe {}` shows where it has some", args.group);
            return Err(Failure::failed(what).hint(hint));
        }
        offsets.insert(topic, partitions);
    }
    if !args.dry_run {
        client.delete_offsets(&group, &offsets)?;
    }
    show_deleted(args, &offsets)
}

fn show_deleted(args: &DeleteArgs, offsets: &BTreeMap<String, Vec<i32>>) -> Result<(), Failure> {
    let DeleteArgs { group, dry_run, .. } = args;
    let is_whole = args.topic.is_empty();
    if args.request.json {
        let offsets = (!is_whole).then_some(offsets);
        return Ok(output::json([Deleted {
            group,
            change: "deleted",
            offsets,
            dry_run: *dry_run,
        }])?);
    }
    if is_whole {
        output::deleted(*dry_run, group)?;
    }
    for (topic, partitions) in offsets {
        let partitions = Vec::from_iter(partitions.iter().map(i32::to_string)).join(", ");
        output::deleted(
            *dry_run,
            &format!("offsets of {group} in {topic}, partitions {partitions}"),
        )?;
    }
    output::end_dry_run(*dry_run);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(topic: &str, partition: Option<i32>) -> Part {
        Part { topic: topic.to_owned(), partition }
    }

    #[test]
    fn parts_are_read() {
        assert_eq!("orders".parse(), Ok(part("orders", None)));
        assert_eq!("orders/3".parse(), Ok(part("orders", Some(3))));
        assert_eq!("shop/eu/4".parse(), Ok(part("shop/eu/4", None)));
        assert_eq!("persistent://shop/eu/orders/3".parse(), Ok(part("shop/eu/orders", Some(3))));
        for wrong in ["", "/3", "orders/", "orders/-1", "orders/x", "a/b/c/d"] {
            assert!(wrong.parse::<Part>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_whole_topic_covers_its_partitions_in_either_order() {
        let none = Offsets::new();
        let (whole, one) = (part("t", None), part("t", Some(1)));
        for named in [[whole.clone(), one.clone()], [one.clone(), whole]] {
            let selected = selected("g", &none, &named).unwrap();
            assert_eq!(selected, Selected::from([("t".to_owned(), None)]));
        }
        let both = selected("g", &none, &[one, part("t", Some(2))]).unwrap();
        assert_eq!(both, Selected::from([("t".to_owned(), Some(vec![1, 2]))]));
    }

    #[test]
    fn a_shift_stays_within_the_partition() {
        let position = Position { next: 10, start: 10, end: 50 };
        assert_eq!(shifted(Some(30), -5, position), Some(25));
        assert_eq!(shifted(Some(30), -25, position), Some(10));
        assert_eq!(shifted(Some(30), i64::MAX, position), Some(50));
        assert_eq!(shifted(None, 1, position), None);
    }
}
