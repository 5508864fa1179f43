//! `thetis cluster move`, `balance` and `decommission`: asks a node to move partitions and replicas, and shows the progress.
//! The cluster does the work, so it goes on when a command is interrupted.

use std::fmt::Write as _;

use clap::Args;
use thetis_admin::Purpose;
use thetis_admin::api::NoParams;
use thetis_admin::operations::cluster::{self, Cluster, ClusterShard, NodeNumber};
use thetis_admin::operations::moves::{self, ClusterPlan, MovePartitions, PartitionMove};

use super::{LOOK_EVERY, NodeArgs, balance_shards, cluster_of, finish};
use crate::admin::Node;
use crate::exit::Failure;
use crate::output::{self, Table, counted};
use crate::request::{AdminRequest, json_help};

/// Looks between two lines of progress: two seconds.
const LOOKS_BETWEEN_LINES: u32 = 10;

/// Looks for which `balance` waits for closed shards: half a minute. Copying a large one takes hours.
const LOOKS_FOR_CLOSED: u32 = 150;

/// Looks in a row that may fail, as while the metadata chooses a leader: ten seconds.
const FAILED_LOOKS_MAX: u32 = 50;

/// Pending moves that `status` lists.
const MOVES_SHOWN_MAX: usize = 10;

#[derive(Args, Debug)]
#[command(mut_args(json_help("Print JSON")))]
pub(crate) struct MoveArgs {
    /// The partition, such as orders/3; without a number, all of the topic.
    #[arg(value_name = "TOPIC[/PARTITION]")]
    #[arg(value_parser = crate::values::topic)]
    partition: String,
    /// Number of the node that should lead it.
    #[arg(long, value_name = "NODE")]
    to: u32,
    /// Copy its old records to that node's shard, too, and wait for that.
    #[arg(long)]
    drain: bool,
    #[command(flatten)]
    request: AdminRequest,
}

#[derive(Args, Debug)]
#[command(mut_args(json_help("Print JSON")))]
pub(crate) struct BalanceArgs {
    /// Show what would move and why, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Only move shards to the nodes that should lead them; move no partition and no replica.
    #[arg(long, conflicts_with = "dry_run")]
    leaders_only: bool,
    #[command(flatten)]
    request: AdminRequest,
}

#[derive(Args, Debug)]
pub(crate) struct DecommissionArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Keep the node after all. It gets a new shard, and load by balancing.
    #[arg(long, conflicts_with = "dry_run")]
    cancel: bool,
    /// Show what the node would give up, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Splits `TOPIC/PARTITION`. What follows the last slash is a partition if it is a number.
fn split_partition(name: &str) -> Result<(String, Option<u32>), Failure> {
    let split =
        name.rsplit_once('/').and_then(|(topic, it)| Some((topic, it.parse::<i128>().ok()?)));
    let Some((topic, partition)) = split else { return Ok((name.to_owned(), None)) };
    let partition = u32::try_from(partition).map_err(|_| {
        Failure::usage(format!("{partition} is not the number of a partition"))
            .hint(format!("they count from 0; `thetis topic describe {topic}` shows them"))
    })?;
    Ok((topic.to_owned(), Some(partition)))
}

pub(super) fn move_partitions(args: &MoveArgs) -> Result<(), Failure> {
    let MoveArgs { partition, to, drain, request } = args;
    let node = request.node()?;
    let (topic, index) = split_partition(partition)?;
    let asked = MovePartitions { topic, partition: index, node: *to, drain: *drain };
    loop {
        // The node waits for some seconds.
        let moved = node.call(moves::MOVE_PARTITIONS, &asked)?;
        if moved.pending == 0 {
            return finish(request.json, &moved, &format!("node {to} leads {partition}"));
        }
        let what = if *drain { "to move and copy" } else { "to move" };
        let all = counted(moved.partitions, "partition");
        output::note(&format!("waiting: {} of {all} {what}", moved.pending));
    }
}

pub(super) fn balance(args: &BalanceArgs) -> Result<(), Failure> {
    let node = args.request.node()?;
    if args.dry_run {
        let plan = node.call(moves::SHOW_PLAN, &NoParams {})?;
        let shards = cluster_of(&node)?.shards;
        finish(args.request.json, &plan, plan_text(&plan, &shards).trim_end())?;
        output::end_dry_run(true);
        return Ok(());
    }
    balance_shards(&args.request)?;
    let spread = "the shards are spread evenly";
    if args.leaders_only {
        return finish(args.request.json, &ClusterPlan::default(), spread);
    }
    if cluster_of(&node)?.level == 0 {
        output::note("partitions cannot move before `thetis cluster upgrade`");
        return finish(args.request.json, &ClusterPlan::default(), spread);
    }
    let cluster = watch(&node, |cluster, looks| {
        let closed = cluster.shards.iter().filter(|it| is_ending(it, cluster)).count();
        (closed > 0 && looks < LOOKS_FOR_CLOSED)
            .then(|| format!("{} to empty", counted(closed, "closed shard")))
    })?;
    if cluster.shards.iter().any(|it| is_ending(it, &cluster)) {
        output::note("closed shards are still being emptied; `thetis cluster status` shows them");
    }
    let plan = node.call(moves::REBALANCE, &NoParams {})?;
    watch(&node, |cluster, _| {
        let shards = cluster
            .shards
            .iter()
            .filter(|it| plan.replicas.iter().any(|moved| moved.shard == it.shard));
        let replicas: usize = shards.map(|it| it.next_copies.len()).sum();
        let moves = cluster.moves_pending.min(plan.moves_planned);
        (moves + replicas > 0).then(|| {
            format!("{} and {} to move", counted(moves, "partition"), counted(replicas, "replica"))
        })
    })?;
    if plan.replicas.is_empty() && plan.moves_planned == 0 {
        return finish(args.request.json, &plan, spread);
    }
    // A home that has got a replica can lead.
    balance_shards(&args.request)?;
    let (moves, replicas) =
        (counted(plan.moves_planned, "partition"), counted(plan.replicas.len(), "replica"));
    finish(args.request.json, &plan, &format!("moved {moves} and {replicas}\n{spread}"))
}

/// Whether a shard is closed, or about to be because its home is decommissioned or removed.
fn is_ending(shard: &ClusterShard, cluster: &Cluster) -> bool {
    let stays = |home| cluster.nodes.iter().any(|it| it.node == home && !it.decommissioned);
    shard.purpose == Purpose::Closed
        || (shard.purpose != Purpose::Full && !shard.home.is_some_and(stays))
}

pub(super) fn decommission(args: &DecommissionArgs) -> Result<(), Failure> {
    let (leaving, node) = (args.node.node, args.node.request.node()?);
    let which = NodeNumber { node: leaving };
    if args.cancel {
        let before = cluster_of(&node)?.nodes;
        let cluster = node.call(cluster::RESUME_NODE, &which)?;
        let was_out =
            before.iter().any(|it| it.node == leaving && (it.decommissioned || it.draining));
        let state =
            if was_out { "is in service again" } else { "is in service; it was not leaving" };
        return finish(args.node.request.json, &cluster, &format!("node {leaving} {state}"));
    }
    if args.dry_run {
        let cluster = node.call(cluster::CHECK_DECOMMISSION, &which)?;
        let held = holdings(leaving, &cluster).unwrap_or_else(|| "nothing".to_owned());
        finish(
            args.node.request.json,
            &cluster,
            &format!("would decommission node {leaving}, which has {held}"),
        )?;
        output::end_dry_run(true);
        return Ok(());
    }
    node.call(cluster::DECOMMISSION_NODE, &which)?;
    let is_kept =
        |cluster: &Cluster| cluster.nodes.iter().any(|it| it.node == leaving && !it.decommissioned);
    let mut has_begun = false;
    let cluster = watch(&node, |cluster, _| {
        // The node hears of its own change a moment after it has responded.
        has_begun |= !is_kept(cluster);
        let left = holdings(leaving, cluster).filter(|_| !has_begun || !is_kept(cluster));
        left.map(|left| format!("node {leaving} still has {left}"))
    })?;
    if has_begun && is_kept(&cluster) {
        return Err(Failure::failed(format!("node {leaving} stays: that was cancelled")));
    }
    let done = format!("node {leaving} is now empty; stop it, and the cluster removes it");
    finish(args.node.request.json, &cluster, &done)
}

/// What keeps a node from leaving, as text.
fn holdings(node: u32, cluster: &Cluster) -> Option<String> {
    let shards = || cluster.shards.iter();
    let led = shards().filter(|it| it.owner == Some(node)).count();
    let replicas =
        shards().filter(|it| it.copies.iter().any(|replica| replica.node == node)).count();
    let mut held = Vec::new();
    held.extend((led > 0).then(|| format!("the lead of {}", counted(led, "shard"))));
    held.extend((replicas > 0).then(|| counted(replicas, "replica")));
    if cluster.nodes.iter().any(|it| it.node == node && it.votes) {
        held.push(match cluster.nodes.iter().find(|it| it.node != node && it.votes && it.away) {
            Some(away) => {
                format!("a vote (node {} votes too and is away; start or remove it)", away.node)
            }
            None => "a vote".to_owned(),
        });
    }
    (!held.is_empty()).then(|| held.join(", "))
}

/// Looks at the cluster until `awaited` says nothing any more, and shows what it says meanwhile. It gets the number of the look.
fn watch(
    node: &Node,
    mut awaited: impl FnMut(&Cluster, u32) -> Option<String>,
) -> Result<Cluster, Failure> {
    let (mut looks, mut failed, mut shown) = (0, 0, String::new());
    loop {
        std::thread::sleep(LOOK_EVERY);
        looks += 1;
        let cluster = match cluster_of(node) {
            Ok(cluster) => cluster,
            Err(failure) if failed >= FAILED_LOOKS_MAX => return Err(failure),
            Err(_) => {
                failed += 1;
                continue;
            }
        };
        failed = 0;
        let Some(what) = awaited(&cluster, looks) else { return Ok(cluster) };
        if looks.is_multiple_of(LOOKS_BETWEEN_LINES) && what != shown {
            output::note(&format!("waiting: {what}"));
            shown = what;
        }
    }
}

fn move_cells(moved: &PartitionMove) -> [String; 3] {
    cells![format!("{}/{}", moved.topic, moved.partition), moved.from, moved.to]
}

fn plan_text(plan: &ClusterPlan, shards: &[ClusterShard]) -> String {
    let mut nodes = Table::new(&["NODE", "LOAD", "PARTITIONS", "DISK"]);
    for it in &plan.nodes {
        let disk = it.disk_percent.map_or("-".to_owned(), |percent| format!("{percent} %"));
        let load = format!("{}/s", output::bytes(it.load));
        nodes.row([it.node.to_string(), load, it.partitions.to_string(), disk]);
    }
    let mut moves = Table::new(&["WOULD MOVE", "FROM", "TO", "BECAUSE"]);
    let handed = shards.iter().filter_map(|it| Some((it.shard, it.owner?, it.moves_to?)));
    for (shard, from, to) in handed.clone() {
        let because = format!("node {to} should lead it");
        moves.row([format!("shard {shard}"), from.to_string(), to.to_string(), because]);
    }
    for moved in &plan.moves {
        moves.row(move_cells(moved).into_iter().chain(moved.reason.clone()));
    }
    for it in &plan.replicas {
        let what = format!("a replica of shard {}", it.shard);
        moves.row([what, it.from.to_string(), it.to.to_string(), it.reason.clone()]);
    }
    if handed.count() + plan.moves_planned + plan.replicas.len() == 0 {
        return nodes.text() + "\nnothing would move\n";
    }
    nodes.text() + "\n" + &moves.text() + &more(plan.moves_planned, plan.moves.len())
}

fn more(all: usize, shown: usize) -> String {
    match all.saturating_sub(shown) {
        0 => String::new(),
        more => format!("and {more} more\n"),
    }
}

/// For `status`: the shards that are not open, and the drains and moves under way. Empty if there are none.
pub(super) fn under_way(cluster: &Cluster) -> String {
    let mut text = String::new();
    for it in &cluster.shards {
        let mut notes = Vec::from_iter(match it.purpose {
            Purpose::Open => None,
            Purpose::Assigned => Some("is kept for reassigned partitions".to_owned()),
            Purpose::Full if it.home.is_none() => {
                Some("keeps old records, and is retired when they have expired".to_owned())
            }
            Purpose::Full => {
                Some("is full, and is retired when its records have expired".to_owned())
            }
            Purpose::Closed => Some("is closed, and is retired when it is empty".to_owned()),
        });
        let copying = format!("copies the old records of {}", counted(it.draining, "partition"));
        notes.extend((it.draining > 0).then_some(copying));
        notes.extend(it.next_copies.iter().map(|node| format!("gets a replica on node {node}")));
        if !notes.is_empty() {
            let _ = writeln!(text, "shard {} {}", it.shard, notes.join("; "));
        }
    }
    if cluster.moves_pending > 0 {
        let mut table = Table::new(&["MOVING", "FROM", "TO"]);
        let shown = &cluster.moves[..cluster.moves.len().min(MOVES_SHOWN_MAX)];
        shown.iter().for_each(|moved| table.row(move_cells(moved)));
        text += &(table.text() + &more(cluster.moves_pending, shown.len()));
    }
    if text.is_empty() { text } else { format!("\n{text}") }
}
