//! `thetis link`. Owns its arguments; the node's API does the work.

mod settings;
mod show;

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use thetis_admin::api::links::{LinkComparisons, LinkDeleted, LinkPlan, LinkStatus};
use thetis_node::config::value::wait;
use thetis_types::ColdSort;

use self::settings::SettingArgs;
use crate::admin::{AdminArgs, Method, segment};
use crate::exit::{Exit, Failure};
use crate::output;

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
    List(RequestArgs),
    /// Show the lag of each topic in records and seconds, and what is wrong.
    #[command(visible_alias = "describe")]
    Status(StatusArgs),
    /// Change the settings of a link. Those that are not given stay.
    Alter(DefineArgs),
    /// Stop copying for now.
    Pause(NamedArgs),
    /// Resume copying, including the partitions that have stopped.
    Resume(ResumeArgs),
    /// Copy topics, settings, offsets, subscriptions, ACLs and schemas now, instead of within seconds.
    Sync(NamedArgs),
    /// Compare records, keys, settings, positions, ACLs and schemas with the source.
    Verify(NamedArgs),
    /// Open the copies for writing, once writes to the source have stopped and all its records are here.
    Promote(PromoteArgs),
    /// Open the copies for writing at once, and record what may be lost. For a source that is gone.
    Failover(SwitchArgs),
    /// Copy the records that the source has beyond a switch into topics named TOPIC.rescued.
    Rescue(NamedArgs),
    /// Delete a link whose topics are all switched or deleted.
    Delete(DeleteArgs),
}

/// Arguments of all subcommands.
#[derive(Args, Debug)]
pub(crate) struct RequestArgs {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Arguments that name one link.
#[derive(Args, Debug)]
pub(crate) struct NamedArgs {
    /// The link's name.
    name: String,
    #[command(flatten)]
    request: RequestArgs,
}

/// Arguments that give a link its settings.
#[derive(Args, Debug)]
pub(crate) struct DefineArgs {
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    link: NamedArgs,
}

/// Arguments of `thetis link status`.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// The link's name; without one, all are listed.
    name: Option<String>,
    /// Show each partition.
    #[arg(long)]
    partitions: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Arguments of `thetis link resume`.
#[derive(Args, Debug)]
pub(crate) struct ResumeArgs {
    /// Give up the records that the source deleted before they were copied.
    #[arg(long)]
    skip_trimmed: bool,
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

/// Arguments of `thetis link promote`.
#[derive(Args, Debug)]
pub(crate) struct PromoteArgs {
    /// Longest wait for writes to the source to stop and for the copies to catch up.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = wait)]
    wait: Duration,
    #[command(flatten)]
    switch: SwitchArgs,
}

/// Arguments of `thetis link delete`.
#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// Check that it can be deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Delete it although its source has records that are not here.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    link: NamedArgs,
}

impl NamedArgs {
    /// Sends a request to `/links/NAME` and then `action`.
    fn send<T: DeserializeOwned>(
        &self,
        config: Option<&Path>,
        (method, action): (Method, &str),
        query: &[(&str, String)],
        body: Option<Value>,
    ) -> Result<T, Failure> {
        let path = format!("/links/{}{action}", segment(&self.name));
        self.request.admin.node(config)?.api_send(method, &path, query, body)
    }

    /// Posts to `action`, and shows the link.
    fn act(&self, config: Option<&Path>, action: &str, body: Option<Value>) -> Result<(), Failure> {
        self.show(&self.send(config, (Method::POST, action), &[], body)?)
    }

    fn show(&self, status: &LinkStatus) -> Result<(), Failure> {
        Ok(if self.request.json { output::json([status]) } else { show::status(status, false) }?)
    }
}

/// Runs a subcommand.
pub(crate) fn run(config: Option<&Path>, command: &LinkCommand) -> Result<Exit, Failure> {
    match command {
        LinkCommand::Plan(args) => return create(config, args, true),
        LinkCommand::Create(args) => return create(config, args, false),
        LinkCommand::Verify(link) => return verify(config, link),
        LinkCommand::List(request)
        | LinkCommand::Status(StatusArgs { name: None, request, .. }) => {
            let all: Vec<LinkStatus> = request.admin.node(config)?.api_list("/links", &[])?;
            Ok(if request.json { output::json(all) } else { show::list(&all) }?)
        }
        LinkCommand::Status(StatusArgs { name: Some(name), partitions, request }) => {
            let path = format!("/links/{}", segment(name));
            let status: LinkStatus = request.admin.node(config)?.api_get(&path, &[])?;
            Ok(if request.json {
                output::json([status])
            } else {
                show::status(&status, *partitions)
            }?)
        }
        LinkCommand::Alter(DefineArgs { settings, link }) => {
            link.show(&link.send(config, (Method::PATCH, ""), &[], Some(settings.body()?))?)
        }
        LinkCommand::Pause(link) => link.act(config, "/pause", None),
        LinkCommand::Resume(ResumeArgs { skip_trimmed, link }) => {
            let query = [("skip_trimmed", skip_trimmed.to_string())];
            link.show(&link.send(config, (Method::POST, "/resume"), &query, None)?)
        }
        LinkCommand::Sync(link) => link.act(config, "/sync", None),
        LinkCommand::Rescue(link) => link.act(config, "/rescue", None),
        LinkCommand::Promote(PromoteArgs {
            wait,
            switch: SwitchArgs { topics, dry_run, link },
        }) => {
            let body = json!({ "topics": topics, "dry_run": dry_run, "wait_ms": wait.as_millis() });
            link.act(config, "/promote", Some(body)).map(|()| output::end_dry_run(*dry_run))
        }
        LinkCommand::Failover(SwitchArgs { topics, dry_run, link }) => {
            let body = json!({ "topics": topics, "dry_run": dry_run });
            link.act(config, "/failover", Some(body)).map(|()| output::end_dry_run(*dry_run))
        }
        LinkCommand::Delete(args) => delete(config, args),
    }?;
    Ok(Exit::Done)
}

fn create(config: Option<&Path>, args: &DefineArgs, is_dry_run: bool) -> Result<Exit, Failure> {
    let NamedArgs { name, request } = &args.link;
    let mut body = args.settings.body()?;
    if body.get("source").is_none() {
        let failure = Failure::new(Exit::Usage, "a new link needs a source");
        return Err(failure.hint("name some of its brokers with --source HOST:PORT"));
    }
    (body["name"], body["dry_run"]) = (json!(name), json!(is_dry_run));
    let plan: LinkPlan =
        request.admin.node(config)?.api_send(Method::POST, "/links", &[], Some(body))?;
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

fn verify(config: Option<&Path>, link: &NamedArgs) -> Result<Exit, Failure> {
    let (mut done, mut left) = (Vec::new(), Vec::new());
    loop {
        let partitions = left.split_off(left.len().saturating_sub(COMPARED_MAX));
        let body = json!(LinkComparisons { partitions });
        let compared: LinkComparisons =
            link.send(config, (Method::POST, "/verify"), &[], Some(body))?;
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

fn delete(
    config: Option<&Path>,
    DeleteArgs { dry_run, force, link }: &DeleteArgs,
) -> Result<(), Failure> {
    let query = [("dry_run", dry_run.to_string()), ("force", force.to_string())];
    let deleted: LinkDeleted = link.send(config, (Method::DELETE, ""), &query, None)?;
    if link.request.json {
        return Ok(output::json([deleted])?);
    }
    output::deleted(*dry_run, &format!("link {}", link.name))?;
    output::end_dry_run(*dry_run);
    Ok(())
}
