//! `thetis reader` and `thetis subscription`: groups, subscriptions and cursors, and why one is stuck. Owns arguments and
//! printing; the node's API does the work.

use std::time::Duration;

use clap::{Args, Subcommand};
use thetis_admin::api::readers::changes::{ChangeReader, DELETE_READER, RESET_READER};
use thetis_admin::api::readers::{
    DESCRIBE_READER, DescribeReader, LIST_READERS, ListReaders, NamedReader, ReaderKind,
    ReaderOrder, ReaderSummary, ResetReader, ResetTarget,
};
use thetis_types::quantity;

use crate::admin::Node;
use crate::exit::Failure;
use crate::output;
use crate::request::{AdminRequest, json_help};
use crate::reset::{PositionArgs, print_changes};
use crate::values::one_of;

/// Topics or readers that one cell or message names.
const NAMED_MAX: usize = 3;

/// Subcommands of `thetis reader` and `thetis subscription`. `K` says which kinds they mean.
#[derive(Subcommand, Debug)]
pub(crate) enum ReaderCommand<K: Kinds> {
    /// List them with their members and lag, and the reason if one is stuck.
    List(ListArgs<K>),
    /// Show the position of one in each partition, its members, and why it is stuck.
    Describe(DescribeArgs<K>),
    /// Change where one continues reading.
    Reset(ResetArgs<K>),
    /// Delete one that has no members.
    Delete(ChangeArgs<K>),
}

/// The kinds of readers that a command means.
pub(crate) trait Kinds: Args {
    /// The name of the command.
    const NOUN: &'static str;
    /// `None` for all.
    fn kind(&self) -> Option<ReaderKind>;
}

/// Those of `thetis reader`.
#[derive(Args, Debug)]
pub(crate) struct AnyKind {
    /// Only this kind: group, share-group, subscription, cursor or queue.
    #[arg(long, value_parser = kind)]
    kind: Option<ReaderKind>,
}

impl Kinds for AnyKind {
    const NOUN: &'static str = "reader";

    fn kind(&self) -> Option<ReaderKind> {
        self.kind
    }
}

/// Those of `thetis subscription`.
#[derive(Args, Debug)]
pub(crate) struct Subscriptions;

impl Kinds for Subscriptions {
    const NOUN: &'static str = "subscription";

    fn kind(&self) -> Option<ReaderKind> {
        Some(ReaderKind::Subscription)
    }
}

fn kind(text: &str) -> Result<ReaderKind, &'static str> {
    let found = ReaderKind::ALL.into_iter().find(|it| it.name() == text.replace('-', "_"));
    found.ok_or("write group, share-group, subscription, cursor or queue")
}

#[derive(Args, Debug)]
#[command(mut_args(json_help("Print lines of JSON")))]
struct Selection<K: Kinds> {
    #[command(flatten)]
    kinds: K,
    /// Only in this topic.
    #[arg(long)]
    #[arg(value_parser = crate::values::topic)]
    topic: Option<String>,
    #[command(flatten)]
    request: AdminRequest,
}

/// When a wait is too long.
#[derive(Args, Debug)]
pub(crate) struct StuckAfter {
    /// How long a wait lasts before it counts as stuck [default: 60s for a consumer's commit, otherwise 10s].
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    stuck_after: Option<Duration>,
}

impl StuckAfter {
    /// Its parameter in the API.
    pub(crate) fn ms(&self) -> Option<u64> {
        self.stuck_after.map(|it| it.as_millis().try_into().unwrap_or(u64::MAX))
    }
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs<K: Kinds> {
    /// Only those that are stuck.
    #[arg(long)]
    stuck: bool,
    /// Only those that have lost unread records in the last week, or are about to.
    #[arg(long)]
    losing: bool,
    /// The order; the largest lag comes first.
    #[arg(long, value_parser = one_of::<ReaderOrder>(&["name", "lag"]), default_value = "name")]
    sort: ReaderOrder,
    #[command(flatten)]
    after: StuckAfter,
    #[command(flatten)]
    selection: Selection<K>,
}

/// Arguments of `describe`.
#[derive(Args, Debug)]
pub(crate) struct DescribeArgs<K: Kinds> {
    /// Its name.
    name: String,
    #[command(flatten)]
    after: StuckAfter,
    #[command(flatten)]
    selection: Selection<K>,
}

/// Arguments of `reset`.
#[derive(Args, Debug)]
#[command(after_help = "\
A group must have no members. The consumers of a subscription reconnect and continue at the new position.

Examples:
  thetis subscription reset audit --topic orders --to @-2h --dry-run
  thetis reader reset billing --partition 3 --shift 1")]
pub(crate) struct ResetArgs<K: Kinds> {
    #[command(flatten)]
    position: PositionArgs,
    /// Only in this partition.
    #[arg(long)]
    partition: Option<u32>,
    #[command(flatten)]
    change: ChangeArgs<K>,
}

/// Arguments of `delete`, and some of `reset`.
#[derive(Args, Debug)]
pub(crate) struct ChangeArgs<K: Kinds> {
    /// Its name.
    name: String,
    /// Show what would be changed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    selection: Selection<K>,
}

/// Runs one of the subcommands.
pub(crate) fn run<K: Kinds>(command: &ReaderCommand<K>) -> Result<(), Failure> {
    match command {
        ReaderCommand::List(args) => list(args),
        ReaderCommand::Describe(args) => describe(args),
        ReaderCommand::Reset(args) => reset(args),
        ReaderCommand::Delete(args) => delete(args),
    }
}

impl<K: Kinds> Selection<K> {
    fn filter(&self) -> ListReaders {
        ListReaders { topic: self.topic.clone(), kind: self.kinds.kind(), ..ListReaders::default() }
    }

    /// The one reader that `name` means.
    fn find(&self, node: &Node, name: &str) -> Result<NamedReader, Failure> {
        let found =
            node.list(LIST_READERS, &ListReaders { name: Some(name.into()), ..self.filter() })?;
        let kind = match (&found[..], self.kinds.kind()) {
            ([only], _) => only.id.kind,
            // The node says whether it is missing, hidden or unavailable.
            ([], Some(kind)) => kind,
            ([], None) => {
                let failure = Failure::failed(format!(
                    "no reader {name:?} was found on the nodes that responded"
                ));
                return Err(failure.hint("`thetis reader list` shows all that you may see"));
            }
            (several, kind) => {
                let why = format!("{name:?} may mean {}", some(several.iter().map(|it| &it.id)));
                let hint = if kind.is_some() { "add --topic" } else { "add --kind or --topic" };
                return Err(Failure::usage(why).hint(hint));
            }
        };
        Ok(NamedReader { kind, name: name.to_owned(), topic: self.topic.clone() })
    }
}

fn list<K: Kinds>(args: &ListArgs<K>) -> Result<(), Failure> {
    let filter = ListReaders {
        sort: Some(args.sort),
        stuck: args.stuck.then_some(true),
        losing: args.losing.then_some(true),
        stuck_after_ms: args.after.ms(),
        ..args.selection.filter()
    };
    let readers = args.selection.request.node()?.list(LIST_READERS, &filter)?;
    let table = table! { for it in &readers;
        "NAME" => it.id.name,
        "KIND" => it.id.kind.name().replace('_', "-"),
        "TOPICS" => some(&it.topics),
        "STATE" => it.state,
        "MEMBERS" => it.members,
        "LAG" => it.lag,
        "STUCK" => it.stuck.as_ref().map_or("", |stuck| &stuck.message),
    };
    let stuck = if args.stuck { "stuck " } else { "" };
    let losing = if args.losing { " that lose records" } else { "" };
    let none = format!("there are no {stuck}{}s{losing}", K::NOUN);
    output::list(args.selection.request.json, &readers, &table.or_note(&none))?;
    let loss = |it: &ReaderSummary| Some(format!("{}: {}", it.id, it.losing.as_ref()?.message));
    let losses = Vec::from_iter(readers.iter().filter_map(loss));
    if !args.selection.request.json && !losses.is_empty() {
        output::line("")?;
        losses.iter().try_for_each(|it| output::line(it))?;
    }
    Ok(())
}

fn describe<K: Kinds>(args: &DescribeArgs<K>) -> Result<(), Failure> {
    let DescribeArgs { name, after, selection } = args;
    let node = selection.request.node()?;
    let named = selection.find(&node, name)?;
    let detail =
        node.call(DESCRIBE_READER, &DescribeReader { named, stuck_after_ms: after.ms() })?;
    if selection.request.json {
        return Ok(output::json([detail])?);
    }
    let ReaderSummary { id, state, mode, lag, stuck, losing, .. } = detail.summary;
    let mode = mode.map(|it| format!(" ({it})")).unwrap_or_default();
    output::line(&format!("{id}: {state}{mode}, lag {lag}"))?;
    if let Some(stuck) = stuck {
        output::line(&format!("stuck: {}", stuck.message))?;
    }
    if let Some(losing) = losing {
        output::line(&format!("losing: {}", losing.message))?;
    }
    let partitions = table! { for it in detail.partitions;
        "TOPIC" => it.topic,
        "PARTITION" => it.partition,
        "OFFSET" => it.offset,
        "END" => it.end,
        "LAG" => it.lag,
        "MEMBER" => it.member,
    };
    let members = table! { for it in detail.consumers;
        "MEMBER" => it.id,
        "CLIENT" => it.client,
        "HOST" => it.host,
        "PARTITIONS" => it.partitions,
        "UNACKED" => it.unacked,
        "PERMITS" => it.permits,
    };
    Ok(output::text(&(partitions.section() + &members.section()))?)
}

fn reset<K: Kinds>(args: &ResetArgs<K>) -> Result<(), Failure> {
    let ChangeArgs { name, dry_run, selection } = &args.change;
    let to = args.position.target();
    if let ResetTarget::TimeMs(ms) = to {
        output::note(&format!("the time is {}", output::time(ms.cast_signed())));
    }
    let node = selection.request.node()?;
    let reader = ChangeReader { named: selection.find(&node, name)?, dry_run: *dry_run };
    let changed =
        node.call_with(RESET_READER, &reader, &ResetReader { to, partition: args.partition })?;
    if selection.request.json {
        return Ok(output::json([changed])?);
    }
    let rows = changed.partitions.iter().map(|it| cells![it.topic, it.partition, it.from, it.to]);
    print_changes(rows, *dry_run)
}

fn delete<K: Kinds>(args: &ChangeArgs<K>) -> Result<(), Failure> {
    let ChangeArgs { name, dry_run, selection } = args;
    let node = selection.request.node()?;
    let reader = ChangeReader { named: selection.find(&node, name)?, dry_run: *dry_run };
    let changed = node.call(DELETE_READER, &reader)?;
    if selection.request.json {
        return Ok(output::json([changed])?);
    }
    let what = match selection.topic.as_ref().filter(|_| changed.id.kind.is_group()) {
        Some(topic) => format!("the offsets of {} in {topic}", changed.id),
        None => changed.id.to_string(),
    };
    output::deleted(*dry_run, &what)?;
    output::end_dry_run(*dry_run);
    Ok(())
}

/// The first few of `all`.
pub(crate) fn some(all: impl IntoIterator<Item = impl ToString>) -> String {
    some_and_more(all, 0)
}

/// The same for a list that lacks so many items.
pub(crate) fn some_and_more(
    all: impl IntoIterator<Item = impl ToString>,
    omitted: usize,
) -> String {
    let mut all = all.into_iter();
    let first = Vec::from_iter(all.by_ref().take(NAMED_MAX).map(|it| it.to_string())).join(", ");
    match all.count() + omitted {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
