//! `thetis link`. Owns its arguments; the node's API does the work.

mod settings;
mod show;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use thetis_admin::AdminOperation;
use thetis_admin::api::links::{
    self, DeleteLink, LinkComparisons, LinkName, LinkStatus, NewLink, PromoteTopics, ResumeLink,
    SwitchTopics,
};
use thetis_admin::api::{NoParams, Paging};
use thetis_node::config::value::wait;
use thetis_types::ColdSort;

use self::settings::SettingArgs;
use crate::exit::{Exit, Failure};
use crate::output;
use crate::request::{AdminRequest, json_help};

/// Partitions in one request to compare them.
const COMPARED_MAX: usize = 2_000;

/// Subcommands of `thetis link`.
#[derive(Subcommand, Debug)]
pub(crate) enum LinkCommand {
    /// Show what a link would copy, which rights it lacks, and what has no counterpart here. Changes nothing.
    Plan(DefineArgs),
    /// Begin to copy topics, with their settings, groups, ACLs and schemas. The copies are read-only.
    Create(DefineArgs),
    /// List the links, with their lag and faults.
    #[command(mut_args(json_help("Print JSON")))]
    List(AdminRequest),
    /// Show the lag of each topic in records and seconds, and what is wrong.
    #[command(visible_alias = "describe", mut_args(json_help("Print JSON")))]
    Status {
        /// The link's name; without one, all are listed.
        name: Option<String>,
        /// Show each partition.
        #[arg(long)]
        partitions: bool,
        #[command(flatten)]
        request: AdminRequest,
    },
    /// Change the settings of a link. Those that are not given stay.
    Alter(DefineArgs),
    /// Stop copying for now.
    Pause(NamedArgs),
    /// Resume copying, including the partitions that have stopped.
    Resume {
        /// Give up the records that the source deleted before they were copied.
        #[arg(long)]
        skip_trimmed: bool,
        #[command(flatten)]
        link: NamedArgs,
    },
    /// Copy topics, settings, offsets, subscriptions, ACLs and schemas now, instead of within seconds.
    Sync(NamedArgs),
    /// Compare records, keys, settings, positions, ACLs and schemas with the source.
    Verify(NamedArgs),
    /// Open the copies for writing, once writes to the source have stopped and all its records are here.
    Promote {
        /// Longest wait for writes to the source to stop and for the copies to catch up.
        #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = wait)]
        wait: Duration,
        #[command(flatten)]
        switch: SwitchArgs,
    },
    /// Open the copies for writing at once, and record what may be lost. For a source that is gone.
    Failover(SwitchArgs),
    /// Copy the records that the source has beyond a switch into topics named TOPIC.rescued.
    Rescue(NamedArgs),
    /// Delete a link whose topics are all switched or deleted.
    Delete {
        /// Check that it can be deleted, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Delete it although its source has records that are not here.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        link: NamedArgs,
    },
}

/// Arguments that name one link.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print JSON")))]
pub(crate) struct NamedArgs {
    /// The link's name.
    name: String,
    #[command(flatten)]
    request: AdminRequest,
}

/// Arguments that give a link its settings.
#[derive(Args, Debug)]
pub(crate) struct DefineArgs {
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    link: NamedArgs,
}

/// Arguments of a promotion or a failover.
#[derive(Args, Debug)]
pub(crate) struct SwitchArgs {
    /// Only these topics, separated by commas; * stands for any text. Without this flag the link finishes.
    #[arg(long, alias = "topic", value_name = "NAMES", value_delimiter = ',')]
    #[arg(value_parser = crate::values::topic)]
    topics: Vec<String>,
    /// Check, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    link: NamedArgs,
}

impl NamedArgs {
    /// Changes the link, and shows it.
    fn change<B: Serialize>(
        &self,
        operation: AdminOperation<LinkName, LinkStatus, B>,
        body: &B,
    ) -> Result<(), Failure> {
        let name = LinkName { link: self.name.clone() };
        let status = self.request.node()?.call_with(operation, &name, body)?;
        Ok(show::status(&status, false, self.request.json)?)
    }
}

/// Runs a subcommand.
pub(crate) fn run(command: &LinkCommand) -> Result<Exit, Failure> {
    match command {
        LinkCommand::Plan(args) => return create(args, true),
        LinkCommand::Create(args) => return create(args, false),
        LinkCommand::Verify(link) => return verify(link),
        LinkCommand::List(request) | LinkCommand::Status { name: None, request, .. } => {
            let all = request.node()?.list(links::LIST_LINKS, &Paging::default())?;
            Ok(show::list(&all, request.json)?)
        }
        LinkCommand::Status { name: Some(name), partitions, request } => {
            let name = LinkName { link: name.clone() };
            let status = request.node()?.call(links::DESCRIBE_LINK, &name)?;
            Ok(show::status(&status, *partitions, request.json)?)
        }
        LinkCommand::Alter(args) => args.link.change(links::ALTER_LINK, &args.settings.body()?),
        LinkCommand::Pause(link) => link.change(links::PAUSE_LINK, &()),
        LinkCommand::Resume { skip_trimmed, link } => {
            let how = ResumeLink { link: link.name.clone(), skip_trimmed: *skip_trimmed };
            let status = link.request.node()?.call(links::RESUME_LINK, &how)?;
            Ok(show::status(&status, false, link.request.json)?)
        }
        LinkCommand::Sync(link) => link.change(links::SYNC_LINK, &()),
        LinkCommand::Rescue(link) => link.change(links::RESCUE_LINK, &()),
        LinkCommand::Promote { wait, switch } => {
            let SwitchArgs { topics, dry_run, link } = switch;
            let which = SwitchTopics { topics: topics.clone(), dry_run: *dry_run };
            let wait_ms = Some(wait.as_millis().try_into().unwrap_or(u64::MAX));
            let how = PromoteTopics { which, wait_ms };
            link.change(links::PROMOTE_LINK, &how).map(|()| output::end_dry_run(*dry_run))
        }
        LinkCommand::Failover(SwitchArgs { topics, dry_run, link }) => {
            let which = SwitchTopics { topics: topics.clone(), dry_run: *dry_run };
            link.change(links::FAIL_OVER_LINK, &which).map(|()| output::end_dry_run(*dry_run))
        }
        LinkCommand::Delete { dry_run, force, link } => delete(link, *dry_run, *force),
    }?;
    Ok(Exit::Done)
}

fn create(args: &DefineArgs, is_dry_run: bool) -> Result<Exit, Failure> {
    let NamedArgs { name, request } = &args.link;
    let settings = args.settings.body()?;
    if settings.source.is_none() {
        let failure = Failure::usage("a new link needs a source");
        return Err(failure.hint("name some of its brokers with --source HOST:PORT"));
    }
    let new = NewLink { name: name.clone(), dry_run: is_dry_run, settings };
    let plan = request.node()?.call_with(links::CREATE_LINK, &NoParams {}, &new)?;
    if request.json {
        output::json([&plan])?;
    } else {
        show::plan(&plan)?;
        match (is_dry_run, plan.problems.is_empty()) {
            (false, _) => output::line(&format!(
                "created link {name}; follow it with `thetis link status {name}`"
            ))?,
            (true, true) => output::line(
                "no problems; `thetis link create` with the same arguments begins the copy",
            )?,
            (true, false) => {}
        }
    }
    Ok(if plan.problems.is_empty() { Exit::Done } else { Exit::Failed })
}

fn verify(link: &NamedArgs) -> Result<Exit, Failure> {
    let node = link.request.node()?;
    let name = LinkName { link: link.name.clone() };
    let (mut done, mut left) = (Vec::new(), Vec::new());
    loop {
        let partitions = left.split_off(left.len().saturating_sub(COMPARED_MAX));
        let compared =
            node.call_with(links::VERIFY_LINK, &name, &LinkComparisons { partitions })?;
        for it in compared.partitions {
            if it.is_done { done.push(it) } else { left.push(it) }
        }
        if left.is_empty() {
            break;
        }
    }
    done.cold_sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    if link.request.json { output::json(&done) } else { show::comparisons(&done) }?;
    Ok(if done.iter().all(|it| it.difference.is_none()) { Exit::Done } else { Exit::Damaged })
}

fn delete(link: &NamedArgs, dry_run: bool, force: bool) -> Result<(), Failure> {
    let which = DeleteLink { link: link.name.clone(), dry_run, force };
    let deleted = link.request.node()?.call(links::DELETE_LINK, &which)?;
    if link.request.json {
        return Ok(output::json([deleted])?);
    }
    output::deleted(dry_run, &format!("link {}", link.name))?;
    output::end_dry_run(dry_run);
    Ok(())
}
