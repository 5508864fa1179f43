//! `thetis cluster`: the nodes of a cluster and what they serve. Asks a running node, except for `force-new`.

mod force_new;
mod moves;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use thetis_admin::AdminOperation;
use thetis_admin::api::NoParams;
use thetis_admin::operations::cluster::{
    self, Cluster, ClusterElection, ClusterShard, ElectLeaders, NodeNumber, RemoveNode,
};

use crate::admin::Node;
use crate::exit::Failure;
use crate::output::{self, Table};
use crate::request::{AdminRequest, json_help};

/// How often a command that waits looks again.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How often it looks before it says what it waits for: five seconds, where handing over takes less than one.
const LOOKS_BEFORE_WORD: u32 = 25;

/// Subcommands of `thetis cluster`.
#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Show the nodes, and for each shard its leader and the state of its replicas
    #[command(mut_args(json_help("Print JSON")))]
    Status(AdminRequest),
    /// Make a node that was started with --join a full member: it gets shards, and a vote unless five other nodes have one
    Add(NodeArgs),
    /// Even out load, partitions and replicas now, and move shards to the nodes that should lead them; waits until it is done
    Balance(moves::BalanceArgs),
    /// Move a partition, or all of a topic, to a node; waits until it is done
    Move(moves::MoveArgs),
    /// Have the other nodes take the partitions, replicas and vote of a node, so that it can leave permanently; waits until it is done
    Decommission(moves::DecommissionArgs),
    /// Have a node hand over what it serves, so that it can be stopped without a pause; waits until it is done
    Drain(NodeArgs),
    /// Have a node that was drained or decommissioned serve again, without a restart
    Resume(NodeArgs),
    /// Remove a node that is permanently lost: it loses its vote, and its replicas are rebuilt elsewhere
    Remove(RemoveArgs),
    /// Give a leader to shards that have lost too many replicas. Without --force, only show what may be lost
    Elect(ElectArgs),
    /// Make a new cluster of one stopped node, after most others were lost. Without --force, only show what may be lost
    ForceNew(force_new::ForceNewArgs),
    /// Let the nodes use what is new in this release, once all run it. Older releases cannot join afterwards
    Upgrade(UpgradeArgs),
    /// Accept metadata that was restored from a backup, also on a node that runs alone. Records then expire again
    #[command(after_help = "\
First read `thetis health`, and repeat what was changed since the backup: a longer retention, a restored \
topic or trim, removed users and ACLs. Afterwards retention, compaction and grace periods delete by the \
settings as they are, and a topic that the backup lacks can be created again, at offset 0.")]
    ConfirmRestore(ConfirmRestoreArgs),
}

#[derive(Args, Debug)]
pub(crate) struct NodeArgs {
    /// Number of the node.
    node: u32,
    #[command(flatten)]
    request: AdminRequest,
}

#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Remove it although a shard cannot get a leader without it.
    #[arg(long)]
    force: bool,
    /// Show what would be given up, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    /// Show the level that the cluster would have, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: AdminRequest,
}

#[derive(Args, Debug)]
pub(crate) struct ConfirmRestoreArgs {
    /// Show whether there is a restore to confirm, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: AdminRequest,
}

#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each shard")))]
pub(crate) struct ElectArgs {
    /// Number of the shard [default: all that cannot get a leader].
    shard: Option<u32>,
    /// Do it, and give up the records that only the missing replicas have.
    #[arg(long)]
    force: bool,
    /// Show what may be lost, and change nothing, also with --force.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: AdminRequest,
}

impl NodeArgs {
    fn call(&self, operation: AdminOperation<NodeNumber, Cluster>) -> Result<Cluster, Failure> {
        self.request.node()?.call(operation, &NodeNumber { node: self.node })
    }

    /// Prints the `change` under `--json`, and otherwise the `state` of the node.
    fn finish(&self, change: &str, state: &str) -> Result<(), Failure> {
        let changed = json!({ "node": self.node, "change": change });
        finish(self.request.json, &changed, &format!("node {} {state}", self.node))
    }
}

/// Runs it.
pub(crate) fn run(command: &ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status(args) => status(args),
        ClusterCommand::Add(args) => {
            args.call(cluster::ADD_NODE)?;
            balance_shards(&args.request)?;
            args.finish("added", "is a full member of the cluster")
        }
        ClusterCommand::Balance(args) => moves::balance(args),
        ClusterCommand::Move(args) => moves::move_partitions(args),
        ClusterCommand::Decommission(args) => moves::decommission(args),
        ClusterCommand::Drain(args) => {
            args.call(cluster::DRAIN_NODE)?;
            let node = args.request.node()?;
            await_shards(|| cluster_of(&node), |shard| shard.owner != Some(args.node))?;
            args.finish("drained", "serves nothing any more; it can be stopped")
        }
        ClusterCommand::Resume(args) => {
            args.call(cluster::RESUME_NODE)?;
            args.finish("resumed", "is in service again")
        }
        ClusterCommand::Remove(args) => remove(args),
        ClusterCommand::Elect(args) => elect(args),
        ClusterCommand::ForceNew(args) => force_new::run(args),
        ClusterCommand::Upgrade(args) => upgrade(args),
        ClusterCommand::ConfirmRestore(args) => confirm_restore(args),
    }
}

fn remove(args: &RemoveArgs) -> Result<(), Failure> {
    let RemoveArgs { node: NodeArgs { node, request }, force, dry_run } = args;
    let admin = request.node()?;
    let which = RemoveNode { node: *node, force: *force };
    // A path of its own: an older node would pass over a parameter, and remove the node.
    let before: Cluster = match dry_run {
        true => admin.call(cluster::CHECK_REMOVAL, &which)?,
        false => cluster_of(&admin)?,
    };
    if !dry_run {
        admin.call(cluster::REMOVE_NODE, &which)?;
    }
    let shards =
        before.shards.iter().filter(|shard| shard.copies.iter().any(|it| it.node == *node));
    if request.json {
        let shards = Vec::from_iter(shards.map(|it| it.shard));
        return Ok(output::json([
            json!({ "node": node, "change": "removed", "shards": shards, "dry_run": dry_run }),
        ])?);
    }
    say(&format!("{} node {node}", if *dry_run { "would remove" } else { "removed" }))?;
    let replicas = output::counted(shards.count(), "shard");
    if let Some(known) = before.nodes.iter().find(|it| it.node == *node) {
        say(&format!("  it was at {}, and has replicas of {replicas}", known.kafka))?;
    }
    output::end_dry_run(*dry_run);
    Ok(())
}

fn upgrade(args: &UpgradeArgs) -> Result<(), Failure> {
    let node = args.request.node()?;
    if !args.dry_run {
        let Cluster { level, .. } = node.call(cluster::UPGRADE_CLUSTER, &NoParams {})?;
        let text = format!("the cluster is at level {level}; older releases cannot join it");
        return finish(args.request.json, &json!({ "level": level, "dry_run": false }), &text);
    }
    let Cluster { node: asked, level, level_available, .. } = cluster_of(&node)?;
    if asked.is_none() {
        return Err(Failure::failed("the node runs alone, and has no level"));
    }
    if args.request.json {
        return Ok(output::json([
            json!({ "level": level.max(level_available), "dry_run": true }),
        ])?);
    }
    if level_available <= level {
        return say(&format!(
            "the cluster would stay at level {level}: not all nodes know a higher one"
        ));
    }
    say(&format!(
        "would raise level {level} to {level_available}; older releases could not join then"
    ))?;
    output::end_dry_run(true);
    Ok(())
}

fn confirm_restore(args: &ConfirmRestoreArgs) -> Result<(), Failure> {
    let operation = if args.dry_run { cluster::CHECK_RESTORE } else { cluster::CONFIRM_RESTORE };
    let shards = args.request.node()?.call(operation, &NoParams {})?.shards;
    let text = match shards {
        0 => "there is no restore to confirm",
        _ if args.dry_run => {
            "would confirm the restore; `thetis health` shows what the metadata lacks"
        }
        _ => "the restore is confirmed; records expire again",
    };
    finish(args.request.json, &json!({ "shards": shards, "dry_run": args.dry_run }), text)
}

fn elect(args: &ElectArgs) -> Result<(), Failure> {
    let is_done = args.force && !args.dry_run;
    let which = ElectLeaders { force: is_done, shard: args.shard };
    let elections = args.request.node()?.call(cluster::ELECT_LEADERS, &which)?;
    if elections.is_empty() {
        let text = "no election is needed: there is a leader, or enough replicas to choose one";
        return if args.request.json { Ok(()) } else { say(text) };
    }
    let verb = if is_done { "goes" } else { "would go" };
    for election in &elections {
        let ClusterElection { shard, leader, given_up, loss } = election;
        let text = format!(
            "shard {shard} {verb} on from node {leader}, without nodes {given_up:?}: {loss}"
        );
        finish(args.request.json, election, &text)?;
    }
    if args.dry_run {
        output::note("nothing was changed; write --force without --dry-run to do it");
    }
    if args.force || args.dry_run {
        return Ok(());
    }
    Err(Failure::failed("nothing was changed").hint(
        "starting one of those nodes with its disk loses nothing; if they are permanently lost, run this again with --force",
    ))
}

/// Moves shards to the nodes that should lead them.
fn balance_shards(request: &AdminRequest) -> Result<(), Failure> {
    let node = request.node()?;
    // Again and again: a replica may have everything only later.
    let balance = || node.call(cluster::BALANCE_SHARDS, &NoParams {});
    await_shards(balance, |it| it.owner.is_some() && it.moves_to.is_none())
}

/// Waits until every shard is in its place.
fn await_shards(
    look: impl Fn() -> Result<Cluster, Failure>,
    is_placed: impl Fn(&ClusterShard) -> bool,
) -> Result<(), Failure> {
    for looks in 1.. {
        // The node hears of its own change a moment after it has responded.
        std::thread::sleep(LOOK_EVERY);
        let cluster = look()?;
        let Some(shard) = cluster.shards.iter().find(|it| !is_placed(it)) else { break };
        if looks != LOOKS_BEFORE_WORD {
            continue;
        }
        if cluster.nodes.iter().all(|it| it.draining || it.away || it.hindrance.is_some()) {
            eprintln!(
                "waiting: all nodes are drained, away or unfit; `thetis cluster resume NUMBER` lets a drained one lead"
            );
        } else {
            eprintln!(
                "waiting: no other node has a complete replica of shard {}; `thetis cluster status` shows the replicas",
                shard.shard
            );
        }
    }
    Ok(())
}

fn cluster_of(node: &Node) -> Result<Cluster, Failure> {
    node.call(cluster::SHOW_CLUSTER, &NoParams {})
}

fn finish(is_json: bool, result: &impl serde::Serialize, text: &str) -> Result<(), Failure> {
    match is_json {
        true => Ok(output::json([result])?),
        false => text.lines().try_for_each(say),
    }
}

fn say(what: &str) -> Result<(), Failure> {
    Ok(output::line(what)?)
}

fn status(request: &AdminRequest) -> Result<(), Failure> {
    let cluster = cluster_of(&request.node()?)?;
    if request.json {
        return Ok(output::json([cluster])?);
    }
    let Some(asked) = cluster.node else {
        output::text(
            "the node runs alone; start it with --cluster HOST:PORT to create a cluster\n",
        )?;
        return Ok(());
    };
    if let Some(seconds) = cluster.outdated_seconds {
        output::text(&format!(
            "OUTDATED: node {asked} has not reached the metadata for {seconds} s; other nodes may be down\n\n"
        ))?;
    }
    if let Some(store) = &cluster.metadata {
        output::text(&format!("metadata in {store}\n\n"))?;
    }
    let mut table = Table::new(&["NODE", "KAFKA", ""]);
    for node in &cluster.nodes {
        let mut notes = Vec::new();
        notes.extend((node.node == asked).then_some("asked"));
        notes.extend(node.away.then_some("away"));
        notes.extend(node.hindrance.as_deref());
        notes.extend(node.draining.then_some("draining"));
        notes.extend(node.decommissioned.then_some("decommissioned"));
        notes.extend((!node.votes && cluster.metadata.is_none()).then_some("no vote"));
        table.row([node.node.to_string(), node.kafka.clone(), notes.join(", ")]);
    }
    output::text(&(table.text() + "\n"))?;
    let mut table =
        Table::new(&["SHARD", "LEADER", "TAKEOVERS", "REPLICAS", "UNDER-REPLICATED FILES"]);
    for shard in &cluster.shards {
        let replica = |replica: &cluster::ClusterReplica| match &replica.state {
            Some(state) => format!("{} ({state})", replica.node),
            None => replica.node.to_string(),
        };
        let replicas: Vec<String> = shard.copies.iter().map(replica).collect();
        let leader = shard.owner.map_or("none yet".to_owned(), |node| node.to_string());
        let files = shard.underreplicated_files;
        table.row(cells![shard.shard, leader, shard.epoch, replicas.join(", "), files]);
    }
    output::text(&table.text())?;
    output::text(&moves::under_way(&cluster))?;
    output::text(&format!("\nlevel {}\n", cluster.level))?;
    if cluster.level_available > cluster.level {
        let level = cluster.level_available;
        output::text(&format!(
            "all nodes know level {level}; `thetis cluster upgrade` raises it, after which you cannot downgrade\n"
        ))?;
    }
    Ok(())
}
