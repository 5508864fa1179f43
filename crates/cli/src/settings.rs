//! `thetis config show`: the settings of a running node.

use std::path::Path;

use clap::Args;
use thetis_admin::api::settings::NodeSetting;

use crate::admin::AdminArgs;
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};

/// Arguments of `thetis config show`.
#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    /// Only settings whose names contain this.
    text: Option<String>,
    /// The node [default: the one at the admin address].
    #[arg(long, value_name = "NUMBER")]
    node: Option<u32>,
    /// Print one line of JSON for each setting.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs it.
pub(crate) fn show(config: Option<&Path>, args: &ShowArgs) -> Result<Exit, Failure> {
    let mut query = Vec::from_iter(args.text.clone().map(|it| ("search", it)));
    query.extend(args.node.map(|it| ("node", it.to_string())));
    let settings = args.admin.node(config)?.api_list::<NodeSetting>("/settings", &query)?;
    if args.json {
        output::json(settings)?;
    } else {
        let mut table = Table::new(&["SETTING", "VALUE", "ORIGIN"]);
        settings.into_iter().for_each(|it| table.row([it.key, it.value, it.origin]));
        output::text(&table.text())?;
    }
    Ok(Exit::Done)
}
