//! `thetis config show`: the settings of a running node.

use clap::Args;
use thetis_admin::api::settings::{LIST_SETTINGS, ListSettings};

use crate::exit::Failure;
use crate::output::{self, Table};
use crate::request::{AdminRequest, json_help};

/// Arguments of `thetis config show`.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each setting")))]
pub(crate) struct ShowArgs {
    /// Only settings whose names contain this.
    text: Option<String>,
    /// The node [default: the one at the admin address].
    #[arg(long, value_name = "NUMBER")]
    node: Option<u32>,
    #[command(flatten)]
    request: AdminRequest,
}

/// Runs it.
pub(crate) fn show(args: &ShowArgs) -> Result<(), Failure> {
    let search = args.text.clone().unwrap_or_default();
    let filter = ListSettings { node: args.node, search, ..ListSettings::default() };
    let all = args.request.node()?.list(LIST_SETTINGS, &filter)?;
    let rows = all.iter().map(|it| cells![it.key, it.value, it.origin]);
    Ok(output::list(args.request.json, &all, &Table::of(&["SETTING", "VALUE", "ORIGIN"], rows))?)
}
