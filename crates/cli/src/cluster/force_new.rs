//! `thetis cluster force-new`: makes a cluster of one from the directory of a stopped node, after the others were lost.
//! Owns what the operator is told beforehand.

use std::io;
use std::sync::Arc;

use clap::Args;
use serde_json::{Value, json};
use thetis_admin::operations::cluster::loss_text;
use thetis_cluster::{Claimant, Loss, Survival};
use thetis_meta::MetaError;
use thetis_raft::Survey;

use super::say;
use crate::data::DataArgs;
use crate::exit::Failure;
use crate::output;

#[derive(Args, Debug)]
pub(crate) struct ForceNewArgs {
    #[command(flatten)]
    data: DataArgs,
    /// Do it. The other nodes must never be started with their old disks afterwards.
    #[arg(long)]
    force: bool,
    /// Show what may be lost, and change nothing, also with --force.
    #[arg(long)]
    dry_run: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ForceNewArgs) -> Result<(), Failure> {
    let directory = args.data.existing(&None)?.data_dir;
    let unchanged = |why: String| {
        Failure::failed(format!("nothing was changed in {}: {why}", directory.display()))
    };
    let survey = thetis_raft::survey(&directory).map_err(|error| {
        unchanged(error.to_string())
            .hint("name the directory of a stopped node of a cluster that keeps its own metadata")
    })?;
    let name = survey.member.0;
    let survival = thetis_cluster::survival(&*survey.metadata, name);
    let survival = survival.map_err(|error| unchanged(error.to_string()))?;
    if args.json {
        output::json([plan(&survey, &survival, args.dry_run || !args.force)])?;
    } else {
        explain(&survey, &survival)?;
    }
    // It holds the directory's files.
    drop(survey);
    if args.dry_run {
        output::note("nothing was changed; write --force without --dry-run to do it");
        return Ok(());
    }
    if !args.force {
        return Err(unchanged("this was only the plan".to_owned()).hint(
            "starting enough of the other nodes with their disks loses nothing; if they are permanently lost, make sure that none \
             runs, and run this again with --force",
        ));
    }
    // With it, a former member that calls could stop the new cluster.
    thetis_node::storage::forget_origin(&directory)?;
    let forced = thetis_raft::force_new_cluster(&directory, &thetis::SystemEntropy, |meta| {
        thetis_cluster::keep_only(meta, name, &Claimant::of_command(&directory))
            .map_err(|error| MetaError::Unknown { cause: Arc::new(io::Error::other(error)) })
    });
    forced.map_err(|error| {
        Failure::failed(format!("the new cluster may not be complete: {error}"))
            .hint("run the same command again")
    })?;
    if args.json {
        return Ok(());
    }
    say(&format!(
        "node {} is a cluster of its own now; start it, and let other nodes join with empty directories. Never start \
         their old directories again: a majority of them would run the old cluster beside this one",
        survival.node
    ))?;
    if survival.shards.iter().any(|(_, loss)| *loss == Loss::Everything) {
        say("shards without a replica here get a leader only from `thetis cluster elect`")?;
    }
    Ok(())
}

/// What `--json` prints. Fields are only added.
fn plan(survey: &Survey, Survival { node, removed, shards }: &Survival, dry_run: bool) -> Value {
    let shards =
        shards.iter().map(|(shard, loss)| json!({ "shard": shard.0, "loss": loss_text(*loss) }));
    json!({
        "node": node,
        "removed": removed,
        "shards": Value::from_iter(shards),
        "metadata_fault": survey.log_fault.as_ref().map(ToString::to_string),
        "dry_run": dry_run,
    })
}

fn explain(survey: &Survey, survival: &Survival) -> Result<(), Failure> {
    let Survival { node, removed, shards } = survival;
    say(&format!("node {node} continues without nodes {removed:?}"))?;
    say("metadata: changes of topics, users and ACLs that had not reached this node are lost")?;
    if let Some(fault) = &survey.log_fault {
        say(&format!("metadata: {fault}"))?;
    }
    for (shard, loss) in shards {
        say(&format!("shard {}: {}", shard.0, loss_text(*loss)))?;
    }
    Ok(())
}
