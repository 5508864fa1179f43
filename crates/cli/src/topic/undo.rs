//! `thetis topic deleted`, `restore` and `purge`, through the HTTP API.

use clap::Args;
use thetis_admin::api::Paging;
use thetis_admin::api::topics::ChangeTopic;
use thetis_admin::api::topics::deleted::{
    self, Deleted, DeletedChanged, PurgeDeleted, RestoreOptions,
};

use crate::exit::Failure;
use crate::output::{self, counted};
use crate::request::{AdminRequest, json_help};

/// Arguments of `thetis topic purge`.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each topic")))]
pub(crate) struct NamedArgs {
    /// Names of the topics.
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// The topic's id, if `thetis topic deleted` lists its name more than once.
    #[arg(long)]
    id: Option<String>,
    /// Only show what would be done.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: AdminRequest,
}

/// Arguments of `thetis topic restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Delete a new topic that has the name. It can be restored in turn.
    #[arg(long)]
    replace: bool,
    /// Restore the topic although the ACLs of its name allow more than at its deletion.
    #[arg(long)]
    accept_acls: bool,
    /// Restore only the records of this partition.
    #[arg(long, short, value_name = "INDEX", conflicts_with = "replace")]
    partition: Option<u32>,
    /// Restore only the records from this offset on.
    #[arg(long, value_name = "OFFSET", conflicts_with = "replace")]
    from: Option<u64>,
    #[command(flatten)]
    named: NamedArgs,
}

pub(super) fn list(request: &AdminRequest) -> Result<(), Failure> {
    let all = request.node()?.list(deleted::LIST_DELETED, &Paging::default())?;
    let table = table! { for it in &all;
        "TOPIC" => it.topic,
        "DELETED" => it.deleted_ms.map_or("only records".to_owned(), output::time),
        "RECORDS" => it.records,
        "SIZE" => output::bytes(it.bytes),
        "KEPT UNTIL" => output::time(it.until_ms),
        "ID" => it.id,
    };
    let none = "nothing can be restored; the setting topic.undo keeps what is deleted for a time";
    Ok(output::list(request.json, &all, &table.or_note(none))?)
}

pub(super) fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let RestoreArgs { replace, accept_acls, partition, from, ref named } = *args;
    let options = RestoreOptions { id: named.id.clone(), replace, accept_acls, partition, from };
    let node = named.request.node()?;
    for_each("restore", named, &|topic, dry_run| {
        node.call_with(deleted::RESTORE_DELETED, &ChangeTopic { topic, dry_run }, &options)
    })
}

pub(super) fn purge(args: &NamedArgs) -> Result<(), Failure> {
    let node = args.request.node()?;
    for_each("purge", args, &|topic, dry_run| {
        node.call(deleted::PURGE_DELETED, &PurgeDeleted { topic, id: args.id.clone(), dry_run })
    })
}

fn for_each(
    verb: &str,
    args: &NamedArgs,
    change: &dyn Fn(String, bool) -> Result<DeletedChanged, Failure>,
) -> Result<(), Failure> {
    // All are checked first, so that a mistyped name changes nothing.
    if args.names.len() > 1 && !args.dry_run {
        args.names.iter().try_for_each(|name| change(name.clone(), true).map(drop))?;
    }
    args.names.iter().try_for_each(|name| show(verb, args, change(name.clone(), args.dry_run)?))?;
    output::end_dry_run(args.dry_run && !args.request.json);
    Ok(())
}

fn show(
    verb: &str,
    args: &NamedArgs,
    DeletedChanged { items, dry_run, unanswered }: DeletedChanged,
) -> Result<(), Failure> {
    for it in unanswered {
        output::warn(format!("node {} did not respond, so the count may be too low", it.node));
    }
    if args.request.json {
        return Ok(output::json(items)?);
    }
    let verb = if dry_run { format!("would {verb}") } else { format!("{verb}d") };
    for Deleted { topic, deleted_ms, records, bytes, .. } in items {
        let records = format!("{} ({})", counted(records, "record"), output::bytes(bytes));
        output::line(&match deleted_ms {
            Some(_) => format!("{verb} the topic {topic} with {records}"),
            None => format!("{verb} {records} of {topic}"),
        })?;
    }
    Ok(())
}
