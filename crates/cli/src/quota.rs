//! `thetis quota`: set, list and delete the quotas of users and client ids.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use thetis_access::Limit;
use thetis_admin::api::quotas::{self, DEFAULT, DeleteQuota, Quota};
use thetis_admin::api::{NoParams, Paging};
use thetis_node::config::value::{ByteSize, Value as _};

use crate::exit::Failure;
use crate::output;
use crate::request::{AdminRequest, json_help};

/// Subcommands of `thetis quota`.
#[derive(Subcommand, Debug)]
pub(crate) enum QuotaCommand {
    /// Limit a user or a client id on each node. Limits that are not named stay.
    #[command(after_help = "\
Examples:
  thetis quota set --user alice --produce-rate 10MiB
  thetis quota set --default-client-id --request-percentage 25")]
    #[command(mut_args(json_help("Print one line of JSON for each quota")))]
    Set {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        request: AdminRequest,
    },
    /// List the quotas.
    #[command(mut_args(json_help("Print one line of JSON for each quota")))]
    List(AdminRequest),
    /// Delete a quota.
    #[command(mut_args(json_help("Print one line of JSON for each quota")))]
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
        request: AdminRequest,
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
    /// The user and the client id.
    fn names(&self) -> [Option<String>; 2] {
        let user = self.user.as_deref().map(|it| it.strip_prefix("User:").unwrap_or(it));
        let user = user.or(self.default_user.then_some(DEFAULT));
        let client_id = self.client_id.as_deref().or(self.default_client_id.then_some(DEFAULT));
        [user, client_id].map(|name| name.map(str::to_owned))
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

/// Runs one of them.
pub(crate) fn run(command: &QuotaCommand) -> Result<(), Failure> {
    match command {
        QuotaCommand::Set { entity, limits, request } => {
            let [user, client_id] = entity.names();
            let wanted = Quota {
                user,
                client_id,
                producer_byte_rate: limits.produce_rate.map(|it| it.0 as f64),
                consumer_byte_rate: limits.consume_rate.map(|it| it.0 as f64),
                request_percentage: limits.request_percentage.as_ref().and_then(|it| it.as_f64()),
            };
            let quota = request.node()?.call_with(quotas::SET_QUOTA, &NoParams {}, &wanted)?;
            print(vec![quota], request.json)?;
        }
        QuotaCommand::List(request) => {
            print(request.node()?.list(quotas::LIST_QUOTAS, &Paging::default())?, request.json)?
        }
        QuotaCommand::Delete { entity, only, dry_run, request } => {
            let [user, client_id] = entity.names();
            let which = DeleteQuota { user, client_id, only: only.clone(), dry_run: *dry_run };
            let quota = request.node()?.call(quotas::DELETE_QUOTA, &which)?;
            if !request.json {
                output::deleted(*dry_run, "these limits:")?;
            }
            print(vec![quota], request.json)?;
            output::end_dry_run(*dry_run);
        }
    }
    Ok(())
}

fn print(quotas: Vec<Quota>, json: bool) -> std::io::Result<()> {
    let name = |name: Option<String>| {
        name.map(|it| if it == DEFAULT { "(default)".to_owned() } else { it })
    };
    #[expect(clippy::cast_possible_truncation, reason = "it is shown with three digits")]
    let rate = |rate: Option<f64>| rate.map(|it| format!("{}/s", output::bytes(it as u64)));
    let table = table! { for it in &quotas;
        "USER" => name(it.user.clone()),
        "CLIENT ID" => name(it.client_id.clone()),
        "PRODUCE" => rate(it.producer_byte_rate),
        "CONSUME" => rate(it.consumer_byte_rate),
        "REQUEST TIME" => it.request_percentage.map(|it| format!("{it} %")),
    };
    output::list(json, &quotas, &table)
}
