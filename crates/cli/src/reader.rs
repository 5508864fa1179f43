//! `thetis reader` and `thetis subscription`: groups, subscriptions and cursors, and why one is stuck. Owns arguments and
//! printing; the node's API does the work.

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use thetis_admin::api::readers::{
    ReaderChanged, ReaderDetail, ReaderKind, ReaderSummary, ResetReader, ResetTarget,
};
use thetis_types::quantity;

use crate::admin::{AdminArgs, Method, Node, segment};
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};
use crate::place::Place;
use thetis_link::client::Start;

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
struct Selection<K: Kinds> {
    #[command(flatten)]
    kinds: K,
    /// Only in this topic.
    #[arg(long)]
    #[arg(value_parser = crate::values::topic)]
    topic: Option<String>,
    /// Print lines of JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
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
    pub(crate) fn query(&self) -> Option<(&'static str, String)> {
        self.stuck_after.map(|it| ("stuck_after_ms", it.as_millis().to_string()))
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
    #[arg(long, value_parser = ["name", "lag"], default_value = "name")]
    sort: String,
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
    /// The new position: beginning, end, end-COUNT, an offset, or @TIME (RFC 3339, milliseconds since 1970, or -2h for two
    /// hours ago).
    #[arg(long, value_name = "PLACE", required_unless_present = "shift")]
    to: Option<Place>,
    /// Move forward by this many records, or back if it is negative; not beyond either end.
    #[arg(long, value_name = "COUNT", allow_hyphen_values = true, conflicts_with = "to")]
    #[arg(value_parser = crate::values::signed)]
    shift: Option<i64>,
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
pub(crate) fn run<K: Kinds>(
    config: Option<&Path>,
    command: &ReaderCommand<K>,
) -> Result<Exit, Failure> {
    match command {
        ReaderCommand::List(args) => list(config, args),
        ReaderCommand::Describe(args) => describe(config, args),
        ReaderCommand::Reset(args) => reset(config, args),
        ReaderCommand::Delete(args) => delete(config, args),
    }?;
    Ok(Exit::Done)
}

impl<K: Kinds> Selection<K> {
    fn query(
        &self,
        more: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Vec<(&'static str, String)> {
        self.topic.iter().map(|it| ("topic", it.clone())).chain(more).collect()
    }

    fn list(
        &self,
        node: &Node,
        mut query: Vec<(&'static str, String)>,
    ) -> Result<Vec<ReaderSummary>, Failure> {
        query.extend(self.kinds.kind().map(|it| ("kind", it.name().to_owned())));
        node.api_list("/readers", &self.query(query))
    }

    /// The path of the one reader that `name` means.
    fn path(&self, node: &Node, name: &str) -> Result<String, Failure> {
        let found = self.list(node, vec![("name", name.to_owned())])?;
        let kind = match (&found[..], self.kinds.kind()) {
            ([only], _) => only.id.kind,
            // The node says whether it is missing, hidden or unavailable.
            ([], Some(kind)) => kind,
            ([], None) => {
                let failure = Failure::new(
                    Exit::Failed,
                    format!("no reader {name:?} was found on the nodes that responded"),
                );
                return Err(failure.hint("`thetis reader list` shows all that you may see"));
            }
            (several, kind) => {
                let why = format!("{name:?} may mean {}", some(several.iter().map(|it| &it.id)));
                let hint = if kind.is_some() { "add --topic" } else { "add --kind or --topic" };
                return Err(Failure::new(Exit::Usage, why).hint(hint));
            }
        };
        Ok(format!("/readers/{}/{}", kind.name(), segment(name)))
    }
}

fn list<K: Kinds>(config: Option<&Path>, args: &ListArgs<K>) -> Result<(), Failure> {
    let mut query = vec![("sort", args.sort.clone())];
    query.extend(args.stuck.then(|| ("stuck", "true".to_owned())));
    query.extend(args.losing.then(|| ("losing", "true".to_owned())));
    query.extend(args.after.query());
    let readers = args.selection.list(&args.selection.admin.node(config)?, query)?;
    if args.selection.json {
        return Ok(output::json(readers)?);
    }
    if readers.is_empty() {
        output::note(&format!(
            "there are no {}{}s{}",
            if args.stuck { "stuck " } else { "" },
            K::NOUN,
            if args.losing { " that lose records" } else { "" },
        ));
        return Ok(());
    }
    let mut table = Table::new(&["NAME", "KIND", "TOPICS", "STATE", "MEMBERS", "LAG", "STUCK"]);
    let mut losses = String::new();
    for ReaderSummary { id, topics, state, members, lag, stuck, losing, .. } in readers {
        losses.extend(losing.map(|it| {
            format!("{}\n", thetis_input::escape::line(&format!("{id}: {}", it.message)))
        }));
        let (kind, why) = (id.kind.name().replace('_', "-"), stuck.map(|it| it.message));
        let (members, lag) = (members.to_string(), lag.to_string());
        table.row([id.name, kind, some(&topics), state, members, lag, why.unwrap_or_default()]);
    }
    let gap = if losses.is_empty() { "" } else { "\n" };
    Ok(output::text(&format!("{}{gap}{losses}", table.text()))?)
}

fn describe<K: Kinds>(config: Option<&Path>, args: &DescribeArgs<K>) -> Result<(), Failure> {
    let DescribeArgs { name, after, selection } = args;
    let node = selection.admin.node(config)?;
    let detail: ReaderDetail =
        node.api_get(&selection.path(&node, name)?, &selection.query(after.query()))?;
    if selection.json {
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
    if !detail.partitions.is_empty() {
        let mut table = Table::new(&["TOPIC", "PARTITION", "OFFSET", "END", "LAG", "MEMBER"]);
        for it in detail.partitions {
            let [offset, end, lag] = [it.offset, it.end, it.lag].map(known);
            table.row([it.topic, it.partition.to_string(), offset, end, lag, known(it.member)]);
        }
        output::text(&format!("\n{}", table.text()))?;
    }
    if !detail.consumers.is_empty() {
        let mut table =
            Table::new(&["MEMBER", "CLIENT", "HOST", "PARTITIONS", "UNACKED", "PERMITS"]);
        for it in detail.consumers {
            let partitions = it.partitions.to_string();
            table.row([
                it.id,
                it.client,
                it.host,
                partitions,
                known(it.unacked),
                known(it.permits),
            ]);
        }
        output::text(&format!("\n{}", table.text()))?;
    }
    Ok(())
}

fn reset<K: Kinds>(config: Option<&Path>, args: &ResetArgs<K>) -> Result<(), Failure> {
    let ChangeArgs { name, dry_run, selection } = &args.change;
    let to = match args.to.map(|it| it.0) {
        None => ResetTarget::Shift(args.shift.unwrap_or(0)),
        Some(Start::Beginning) => ResetTarget::Earliest,
        Some(Start::End) => ResetTarget::Latest,
        Some(Start::BeforeEnd(count)) => ResetTarget::BeforeEnd(count.unsigned_abs()),
        Some(Start::Offset(offset)) => ResetTarget::Offset(offset.unsigned_abs()),
        Some(Start::Time(ms)) => {
            output::note(&format!("the time is {}", output::time(ms)));
            ResetTarget::TimeMs(ms.unsigned_abs())
        }
    };
    let node = selection.admin.node(config)?;
    let path = selection.path(&node, name)? + "/reset";
    let query = selection.query([("dry_run", dry_run.to_string())]);
    let body = json!(ResetReader { to, partition: args.partition });
    let changed: ReaderChanged = node.api_send(Method::POST, &path, &query, Some(body))?;
    if selection.json {
        return Ok(output::json([changed])?);
    }
    let mut table = Table::new(&["TOPIC", "PARTITION", "FROM", "TO"]);
    for it in changed.partitions {
        table.row([it.topic, it.partition.to_string(), known(it.from), known(it.to)]);
    }
    output::text(&table.text())?;
    output::end_dry_run(*dry_run);
    Ok(())
}

fn delete<K: Kinds>(config: Option<&Path>, args: &ChangeArgs<K>) -> Result<(), Failure> {
    let ChangeArgs { name, dry_run, selection } = args;
    let node = selection.admin.node(config)?;
    let query = selection.query([("dry_run", dry_run.to_string())]);
    let changed: ReaderChanged =
        node.api_send(Method::DELETE, &selection.path(&node, name)?, &query, None)?;
    if selection.json {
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

/// A cell whose value may be missing.
pub(crate) fn known(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |it| it.to_string())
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
