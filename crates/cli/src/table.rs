//! `thetis table`. Owns arguments and printing; the node's API does the work.

use clap::{Args, Subcommand};
use thetis_admin::api::Unanswered;
use thetis_admin::api::tables::{self, DropTable, ListTables, TableDetail, TableFault};
use thetis_admin::api::topics::NamedTopic;

use crate::exit::Failure;
use crate::output::{self, counted, word};
use crate::request::{AdminRequest, json_help};

/// Subcommands of `thetis table`.
#[derive(Subcommand, Debug)]
pub(crate) enum TableCommand {
    /// List the tables of topics, with their lag and faults.
    #[command(mut_args(json_help("Print one line of JSON for each table")))]
    List(AdminRequest),
    /// Show where a table is, how far each partition has come, and a query for DuckDB.
    #[command(visible_alias = "describe")]
    Show(NamedArgs),
    /// Remove a table from the Iceberg catalog. Its files stay, unless you add --purge.
    #[command(visible_alias = "delete")]
    Drop(DropArgs),
}

/// Arguments that name one table.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each table")))]
pub(crate) struct NamedArgs {
    /// The table's topic.
    #[arg(value_parser = crate::values::topic)]
    topic: String,
    #[command(flatten)]
    request: AdminRequest,
}

/// Arguments of `thetis table drop`.
#[derive(Args, Debug)]
#[command(after_help = "\
Unless the topic is deleted or has thetis.table=off, a new table begins with the records that the topic still has.")]
pub(crate) struct DropArgs {
    /// Check that there is such a table, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Also delete its files, and those of the topic's tables that were dropped before.
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    named: NamedArgs,
}

/// Runs a subcommand.
pub(crate) fn run(command: &TableCommand) -> Result<(), Failure> {
    match command {
        TableCommand::List(args) => list(args),
        TableCommand::Show(args) => show(args),
        TableCommand::Drop(args) => remove(args),
    }
}

fn list(request: &AdminRequest) -> Result<(), Failure> {
    let all = request.node()?.list(tables::LIST_TABLES, &ListTables::default())?;
    let table = table! { for it in &all;
        "TOPIC" => it.status.topic,
        "STATE" => word(it.state),
        "ROWS" => it.status.contents.as_ref().map(|it| it.rows),
        "FILES" => it.status.contents.as_ref().map(|it| it.data_files + it.delete_files),
        "SIZE" => it.status.contents.as_ref().map(|it| output::bytes(it.bytes)),
        "LAG" => it.lag_records,
        "WAITING" => waiting(it.lag_ms),
        "BAD" => it.bad_records,
        "LOST" => it.lost_records,
    };
    let none = "no topic that you may see keeps a table; the topic setting thetis.table=schema creates one";
    output::list(request.json, &all, &table.or_note(none))?;
    for TableDetail { status, .. } in all.iter().filter(|_| !request.json) {
        for it in &status.faults {
            output::note(&format!("{}: {}", status.topic, fault(it)));
        }
    }
    Ok(())
}

fn show(NamedArgs { topic, request }: &NamedArgs) -> Result<(), Failure> {
    let detail =
        request.node()?.call(tables::DESCRIBE_TABLE, &NamedTopic { topic: topic.clone() })?;
    for Unanswered { node, why } in &detail.unanswered {
        output::warn(format!("the partitions of node {node} are missing: {why}"));
    }
    if request.json {
        return Ok(output::json([detail])?);
    }
    for (name, value) in facts(&detail) {
        output::line(&format!("{name:9} {value}"))?;
    }
    let table = table! { for it in &detail.status.partitions;
        "PARTITION" => it.partition,
        "NEXT" => it.next_offset,
        "LAG" => it.lag_records,
        "WAITING" => waiting(it.lag_ms),
        "BAD" => it.bad_records,
        "LOST" => it.lost_records,
        "REWOUND" => it.rewound_records,
    };
    output::text(&format!("\n{}", table.text()))?;
    if let Some(query) = &detail.query {
        output::text(&format!("\nIn DuckDB:\n  {query}\n"))?;
    }
    Ok(())
}

fn facts(
    TableDetail { status, state, bad_records, .. }: &TableDetail,
) -> Vec<(&'static str, String)> {
    let mut facts = vec![("topic", status.topic.clone()), ("state", word(state))];
    facts.extend(status.faults.iter().map(|it| ("fault", fault(it))));
    if let Some(it) = &status.contents {
        facts.extend(it.doubts.iter().map(|it| ("to check", it.clone())));
        let rows =
            if status.is_keyed { "the latest row of each key" } else { "a row for each record" };
        let (data, deletes) =
            (counted(it.data_files, "data file"), counted(it.delete_files, "delete file"));
        facts.extend([
            ("table", status.table.clone()),
            ("mode", format!("{}, {rows}", status.mode)),
            ("location", it.location.clone()),
            ("rows", it.rows.to_string()),
            ("size", format!("{} in {data} and {deletes}", output::bytes(it.bytes))),
            ("snapshots", it.snapshots.to_string()),
            ("updated", output::time(it.updated_ms)),
        ]);
    }
    if *bad_records > 0 {
        let records = counted(bad_records, "record");
        facts.push(("bad", format!("{records}; the column _thetis.error says why")));
    }
    facts
}

fn fault(TableFault { node, since_ms, message }: &TableFault) -> String {
    format!("{message} (node {node}, since {})", output::time(*since_ms))
}

fn waiting(lag_ms: u64) -> Option<String> {
    i64::try_from(lag_ms).ok().filter(|it| *it > 0).map(output::span)
}

fn remove(args: &DropArgs) -> Result<(), Failure> {
    let DropArgs { dry_run, purge, named: NamedArgs { topic, request } } = args;
    let which = DropTable { topic: topic.clone(), dry_run: *dry_run, purge: *purge };
    let dropped = request.node()?.call(tables::DROP_TABLE, &which)?;
    if request.json {
        return Ok(output::json([dropped])?);
    }
    if *purge {
        let files = counted(dropped.purged_files, "file");
        output::deleted(*dry_run, &format!("table {topic} and {files}"))?;
    } else {
        output::deleted(*dry_run, &format!("table {topic} from the catalog; its files stay"))?;
        if let Some(location) = &dropped.location {
            output::note(&format!("they are in {location}; to free the space, add --purge"));
        }
    }
    output::end_dry_run(*dry_run);
    Ok(())
}
