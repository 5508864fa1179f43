//! `thetis events`: the recent lines of all nodes' logs, in the order of time.

use std::path::Path;

use clap::Args;
use thetis_admin::api::events::Event;

use crate::admin::AdminArgs;
use crate::exit::{Exit, Failure};
use crate::output::{self, word};

/// Arguments of `thetis events`.
#[derive(Args, Debug)]
pub(crate) struct EventsArgs {
    /// Only events whose message contains this.
    text: Option<String>,
    /// Only events of this level, and more urgent ones.
    #[arg(long, value_parser = ["audit", "info", "warning", "error"])]
    level: Option<String>,
    /// Only events of this node.
    #[arg(long, value_name = "NUMBER")]
    node: Option<u32>,
    /// How many of the newest, up to 1000.
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 50)]
    limit: u32,
    /// Print one line of JSON for each event.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs it.
pub(crate) fn run(config: Option<&Path>, args: &EventsArgs) -> Result<Exit, Failure> {
    let mut query = vec![("limit", args.limit.to_string())];
    query.extend(args.text.clone().map(|it| ("search", it)));
    query.extend(args.level.clone().map(|it| ("level", it)));
    query.extend(args.node.map(|it| ("node", it.to_string())));
    let events = args.admin.node(config)?.api_list::<Event>("/events", &query)?.into_iter().rev();
    if args.json {
        output::json(events)?;
    } else {
        for Event { time_ms, node, level, message } in events {
            output::line(&format!(
                "{}  node {node}  {:7}  {message}",
                output::time(time_ms),
                word(level)
            ))?;
        }
    }
    Ok(Exit::Done)
}
