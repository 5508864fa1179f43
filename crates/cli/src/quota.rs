//! `thetis quota`: set, list and delete the quotas of users and client ids.

use std::path::Path;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::json;
use thetis_access::Limit;
use thetis_admin::api::quotas::{DEFAULT, Quota};
use thetis_node::config::value::{ByteSize, Value as _};

use crate::admin::{AdminArgs, Method};
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};

/// Subcommands of `thetis quota`.
#[derive(Subcommand, Debug)]
pub(crate) enum QuotaCommand {
    /// Limit a user or a client id on each node. Limits that are not named stay.
    #[command(after_help = "\
Examples:
  thetis quota set --user alice --produce-rate 10MiB
  thetis quota set --default-client-id --request-percentage 25")]
    Set {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        args: QuotaArgs,
    },
    /// List the quotas.
    List(QuotaArgs),
    /// Delete a quota.
    Delete {
        #[command(flatten)]
        entity: Entity,
        /// Delete only this limit of it.
        #[arg(long, value_name = "LIMIT", value_parser = Limit::ALL.map(Limit::name))]
        only: Option<String>,
        /// Show what would be deleted, and change nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        args: QuotaArgs,
    },
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct Entity {
    /// The user.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Each user that has no quota of its own.
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// The client id.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    client_id: Option<String>,
    /// Each client id that has no quota of its own.
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
}

impl Entity {
    fn values(&self) -> Vec<(&'static str, String)> {
        let user = self.user.as_deref().map(|it| it.strip_prefix("User:").unwrap_or(it));
        let values = [
            ("user", user.or(self.default_user.then_some(DEFAULT))),
            ("client_id", self.client_id.as_deref().or(self.default_client_id.then_some(DEFAULT))),
        ];
        values.into_iter().filter_map(|(key, name)| Some((key, name?.to_owned()))).collect()
    }
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct Limits {
    /// Bytes a second that producers may send, such as 10MiB.
    #[arg(long, alias = "producer-byte-rate", value_name = "SIZE", value_parser = ByteSize::parse)]
    produce_rate: Option<ByteSize>,
    /// Bytes a second that consumers may take.
    #[arg(long, alias = "consumer-byte-rate", value_name = "SIZE", value_parser = ByteSize::parse)]
    consume_rate: Option<ByteSize>,
    /// Percent of one thread's time that requests may use.
    #[arg(long, value_name = "PERCENT")]
    request_percentage: Option<serde_json::Number>,
}

#[derive(Args, Debug)]
pub(crate) struct QuotaArgs {
    /// Print one line of JSON for each quota.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs one of them.
pub(crate) fn run(config: Option<&Path>, command: &QuotaCommand) -> Result<Exit, Failure> {
    match command {
        QuotaCommand::Set { entity, limits, args } => {
            let mut body = json!({
                "producer_byte_rate": limits.produce_rate.map(|it| it.0),
                "consumer_byte_rate": limits.consume_rate.map(|it| it.0),
                "request_percentage": limits.request_percentage,
            });
            for (key, name) in entity.values() {
                body[key] = name.into();
            }
            let quota =
                args.admin.node(config)?.api_send(Method::PUT, "/quotas", &[], Some(body))?;
            print(vec![quota], args.json)?;
        }
        QuotaCommand::List(args) => {
            print(args.admin.node(config)?.api_list("/quotas", &[])?, args.json)?
        }
        QuotaCommand::Delete { entity, only, dry_run, args } => {
            let mut query = entity.values();
            query.extend(only.clone().map(|limit| ("only", limit)));
            query.push(("dry_run", dry_run.to_string()));
            let quota =
                args.admin.node(config)?.api_send(Method::DELETE, "/quotas", &query, None)?;
            if !args.json {
                output::deleted(*dry_run, "these limits:")?;
            }
            print(vec![quota], args.json)?;
            output::end_dry_run(*dry_run);
        }
    }
    Ok(Exit::Done)
}

fn print(quotas: Vec<Quota>, json: bool) -> std::io::Result<()> {
    if json {
        return output::json(quotas);
    }
    let name = |name: Option<String>| {
        name.map(|it| if it == DEFAULT { "(default)".to_owned() } else { it })
    };
    #[expect(clippy::cast_possible_truncation, reason = "it is shown with three digits")]
    let rate = |rate: Option<f64>| rate.map(|it| format!("{}/s", output::bytes(it as u64)));
    let mut table = Table::new(&["USER", "CLIENT ID", "PRODUCE", "CONSUME", "REQUEST TIME"]);
    for quota in quotas {
        let cells = [
            name(quota.user),
            name(quota.client_id),
            rate(quota.producer_byte_rate),
            rate(quota.consumer_byte_rate),
            quota.request_percentage.map(|it| format!("{it} %")),
        ];
        table.row(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
    }
    output::text(&table.text())
}
