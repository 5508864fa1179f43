//! `thetis topic trim` and `thetis topic delete`. Owns what the user is told about the records that go.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use thetis::SystemClock;
use thetis_catalog::CatalogError;
use thetis_catalog::config::{PROTECTED, UNDO_MS};
use thetis_types::clock::Clock as _;
use thetis_types::map_of;

use super::{Changed, unchanged};
use crate::exit::Failure;
use crate::output::{self, Table};
use crate::place::Place;
use crate::request::{KafkaRequest, json_help};
use thetis_link::client::{Client, ClientError, Start, Topic};

/// Arguments of `thetis topic trim`.
#[derive(Args, Debug)]
#[command(after_help = "\
Deleted records are gone for all readers at once. Their disk space is reclaimed a little later.

Examples:
  thetis topic trim orders --before @2026-01-31 --dry-run
  thetis topic trim orders --before 42 -p 3
  thetis topic trim orders --before end")]
#[command(mut_args(json_help("Print one line of JSON for each partition")))]
pub(crate) struct TrimArgs {
    /// Name of the topic.
    #[arg(value_parser = crate::values::topic)]
    name: String,
    /// The first record to keep: end, end-COUNT, an offset, or @TIME (RFC 3339, milliseconds since
    /// 1970, or -2h for two hours ago).
    #[arg(long, value_name = "PLACE")]
    before: Place,
    /// Only in this partition.
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Show what would be deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

/// Arguments of `thetis topic delete`.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each topic")))]
pub(crate) struct DeleteArgs {
    /// Names of the topics.
    #[arg(value_name = "NAME", required = true, value_parser = crate::values::topic)]
    names: Vec<String>,
    /// Succeed without a change if there is no such topic.
    #[arg(long)]
    if_exists: bool,
    /// Show what would be deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

/// A line of `trim --json`. Fields are only added.
#[derive(Serialize)]
struct Trimmed<'a> {
    topic: &'a str,
    partition: i32,
    /// First offset there before and after.
    from: i64,
    to: i64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

pub(super) fn trim(args: &TrimArgs) -> Result<(), Failure> {
    let mut client = args.request.connect()?;
    let topic = client.topic(&args.name, false)?;
    check_unprotected(&mut client, &topic.name, "trimmed")?;
    let wanted = match args.partition {
        Some(partition) => vec![topic.partition(partition)?.index],
        None => topic.indexes(),
    };
    let positions = client.positions(&topic, &wanted, args.before.0)?;
    args.before.confirm([&positions])?;
    let offsets = map_of(positions.iter().map(|(partition, place)| (*partition, place.next)));
    let starts =
        if args.dry_run { BTreeMap::new() } else { client.trim_topic(&topic, &offsets)? };
    let rows = positions.iter().map(|(partition, place)| Trimmed {
        topic: &topic.name,
        partition: *partition,
        from: place.start,
        to: starts.get(partition).copied().unwrap_or(place.next),
        dry_run: args.dry_run,
    });
    if args.request.json {
        return Ok(output::json(rows)?);
    }
    let deleted = if args.dry_run { "TO DELETE" } else { "DELETED" };
    let mut table = Table::new(&["PARTITION", deleted, "START", "KEPT"]);
    for (row, place) in rows.zip(positions.values()) {
        let cells = [row.partition.into(), row.to - row.from, row.to, (place.end - row.to).max(0)];
        table.row(cells.map(|cell| cell.to_string()));
    }
    output::text(&table.text())?;
    note_undo(&topic.name, undo_ms(&mut client, &topic.name));
    output::end_dry_run(args.dry_run);
    Ok(())
}

pub(super) fn delete(args: &DeleteArgs) -> Result<(), Failure> {
    let mut client = args.request.connect()?;
    // All are looked up first, so that a mistyped name deletes nothing.
    let mut found = Vec::<(&str, Option<Topic>)>::new();
    for name in &args.names {
        let topic = match client.topic_as_it_is(name) {
            Err(ClientError::UnknownTopic { .. }) if args.if_exists => None,
            topic => Some(topic?),
        };
        check_unprotected(&mut client, name, "deleted")?;
        if found.iter().all(|(other, _)| other != name) {
            found.push((name, topic));
        }
    }
    for (name, topic) in &found {
        match topic {
            Some(topic) => delete_one(&mut client, args, name, topic),
            None => unchanged(name, "does not exist", args.request.json),
        }?;
    }
    output::end_dry_run(
        args.dry_run && !args.request.json && found.iter().any(|it| it.1.is_some()),
    );
    Ok(())
}

fn delete_one(
    client: &mut Client,
    args: &DeleteArgs,
    name: &str,
    topic: &Topic,
) -> Result<(), Failure> {
    // A topic that cannot be read can still be deleted.
    let positions = topic.is_led().then(|| client.positions(topic, &topic.indexes(), Start::End));
    let positions = positions.and_then(Result::ok);
    let records = positions.map(|all| all.values().map(|it| it.end - it.start).sum());
    let undo_ms = undo_ms(client, name);
    if !args.dry_run
        && let Some(warning) = client.delete_topic(name)?
    {
        output::warn(warning);
    }
    if args.request.json {
        return Ok(output::json([Changed {
            topic: name,
            change: "deleted",
            records,
            restorable_until_ms: undo_ms.and_then(until_ms),
            dry_run: args.dry_run,
            ..Changed::default()
        }])?);
    }
    let partitions = output::counted(topic.partitions.len(), "partition");
    let records = records.map_or("all records".to_owned(), |it| output::counted(it, "record"));
    output::deleted(args.dry_run, &format!("{name}: {records} in {partitions}"))?;
    note_undo(name, undo_ms);
    Ok(())
}

/// The grace period of a topic; none if the server does not tell it.
fn undo_ms(client: &mut Client, name: &str) -> Option<i64> {
    let ms = client.topic_configs(name, true).ok()?.get(UNDO_MS)?.parse().ok()?;
    Some(if name.starts_with("non-persistent://") { 0 } else { ms })
}

fn until_ms(undo_ms: i64) -> Option<i64> {
    (undo_ms > 0).then(|| SystemClock::default().wall_ms().saturating_add(undo_ms))
}

fn note_undo(name: &str, undo_ms: Option<i64>) {
    match undo_ms.map(until_ms) {
        Some(Some(ms)) => output::note(&format!(
            "until {}, `thetis topic restore {name}` undoes this",
            output::time(ms)
        )),
        Some(None) => output::note(
            "this cannot be undone; the setting topic.undo keeps what is deleted for a time",
        ),
        None => {}
    }
}

/// The server refuses too, but not in a dry run, and not before the other topics of the command are deleted.
fn check_unprotected(client: &mut Client, name: &str, act: &'static str) -> Result<(), Failure> {
    // Reading settings is another right.
    let settings = client.topic_configs(name, false).unwrap_or_default();
    if settings.get(PROTECTED).is_some_and(|it| it == "true") {
        return Err(Failure::failed(CatalogError::Protected { name: name.to_owned(), act }));
    }
    Ok(())
}
