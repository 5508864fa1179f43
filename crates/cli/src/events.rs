//! `thetis events`: the recent lines of all nodes' logs, in the order of time.

use clap::Args;
use thetis_admin::api::Paging;
use thetis_admin::api::events::{Event, LIST_EVENTS, Level, ListEvents};

use crate::admin::warn_unanswered;
use crate::exit::Failure;
use crate::output::{self, word};
use crate::request::{AdminRequest, json_help};
use crate::values::one_of;

/// Arguments of `thetis events`.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each event")))]
pub(crate) struct EventsArgs {
    /// Only events whose message contains this.
    text: Option<String>,
    /// Only events of this level, and more urgent ones.
    #[arg(long, value_parser = one_of::<Level>(&["audit", "info", "warning", "error"]))]
    level: Option<Level>,
    /// Only events of this node.
    #[arg(long, value_name = "NUMBER")]
    node: Option<u32>,
    /// How many of the newest, up to 1000.
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 50)]
    limit: u32,
    #[command(flatten)]
    request: AdminRequest,
}

/// Runs it.
pub(crate) fn run(args: &EventsArgs) -> Result<(), Failure> {
    let paging = Paging { limit: Some(args.limit as usize), cursor: None };
    let search = args.text.clone().unwrap_or_default();
    let filter = ListEvents { node: args.node, level: args.level, search, paging };
    let page = args.request.node()?.call(LIST_EVENTS, &filter)?;
    page.unanswered.iter().for_each(warn_unanswered);
    let events = page.items.into_iter().rev();
    if args.request.json {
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
    Ok(())
}
