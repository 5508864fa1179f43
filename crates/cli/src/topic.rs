//! `thetis topic`: create, list, describe, alter, trim, delete. Owns arguments and printing; the talking is the
//! client's.

mod alter;
mod delete;
mod undo;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde::Serialize;
use thetis_admin::api::topics::{self, CREATE_TOPIC, DryRun, stored_name};
use thetis_catalog::{Applied, Closed};
use thetis_kafka::wire::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use thetis_types::ErrorKind;
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use thetis_types::quantity::bare;

use crate::admin::Addresses;
use crate::exit::Failure;
use crate::output::{self, Table};
use crate::request::{AdminRequest, KafkaRequest, json_help};
use crate::server::ServerArgs;
use crate::values::positive;
use crate::{consume, produce};
pub(crate) use alter::{doubt, in_kafkas_form};
use thetis_link::client::NewTopic;

/// Subcommands of `thetis topic`.
#[derive(Subcommand, Debug)]
pub(crate) enum TopicCommand {
    /// Create topics.
    Create(CreateArgs),
    /// List the topics and how many partitions each has.
    List(ListArgs),
    /// Show the partitions of a topic, their offsets and state, the topic's own settings, and which retention applies.
    Describe(DescribeArgs),
    /// Change a topic's settings, or add partitions.
    Alter(alter::AlterArgs),
    /// Delete the oldest records of a topic.
    Trim(delete::TrimArgs),
    /// Delete topics and all their records.
    Delete(delete::DeleteArgs),
    /// List the deleted topics and records that can be restored.
    #[command(mut_args(json_help("Print one line of JSON for each topic")))]
    Deleted(AdminRequest),
    /// Bring back a deleted topic with its settings and readers, or the deleted records of a topic.
    #[command(alias = "undelete")]
    Restore(undo::RestoreArgs),
    /// Free the space of a deleted topic or of deleted records, which then cannot be restored.
    Purge(undo::NamedArgs),
    /// The same as `thetis produce`.
    #[command(hide = true)]
    Produce(produce::ProduceArgs),
    /// The same as `thetis consume`.
    #[command(hide = true)]
    Consume(consume::ConsumeArgs),
}

/// Arguments of `thetis topic create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Names: up to 249 letters, digits, dots, underscores and dashes, or persistent://TENANT/NAMESPACE/NAME.
    #[arg(value_name = "NAME", required = true, value_parser = topic_name)]
    #[expect(clippy::doc_markdown, reason = "this is the text of --help")]
    names: Vec<String>,
    /// Number of partitions [default: the server's topic.partitions].
    #[arg(long, short, value_name = "COUNT", value_parser = positive::<i32>)]
    partitions: Option<i32>,
    /// Replicas of each partition [default: as many as the cluster keeps].
    #[arg(long, short, alias = "replicas", value_name = "COUNT", value_parser = positive::<i16>)]
    replication_factor: Option<i16>,
    /// A setting of the topic by its Kafka name, such as retention.ms=7d; repeatable.
    #[arg(long, short = 'c', alias = "topic-config", value_name = "NAME=VALUE", value_parser = name_and_value)]
    set: Vec<(String, String)>,
    /// Succeed without a change if there is a topic of this name.
    #[arg(long)]
    if_not_exists: bool,
    /// Print one line of JSON for each topic.
    #[arg(long)]
    json: bool,
    /// For a topic in a namespace: the admin address of a node [env: THETIS_ADMIN] [default: admin.listen, or 127.0.0.1:9600].
    #[arg(long, value_name = "HOST:PORT", value_parser = Addresses::parse)]
    admin: Option<Addresses>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `thetis topic list`.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each topic")))]
pub(crate) struct ListArgs {
    /// Also list the topics in which the cluster keeps its own state.
    #[arg(long)]
    internal: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

/// Arguments of `thetis topic describe`.
#[derive(Args, Debug)]
pub(crate) struct DescribeArgs {
    /// Name of the topic.
    #[arg(value_parser = crate::values::topic)]
    name: String,
    /// Show all settings, also those that follow the server's defaults.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

/// What `create`, `alter` and `delete` print under `--json`. Fields are only added.
#[derive(Default, Serialize)]
struct Changed<'a> {
    topic: &'a str,
    change: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<i32>,
    /// The settings that were named, in Kafka's form; null for the server's default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<&'a str, Option<&'a str>>,
    /// The records that a deleted topic had.
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<i64>,
    /// Until when it can be restored, if it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    restorable_until_ms: Option<i64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

/// A line of `list --json`. Fields are only added.
#[derive(Serialize)]
struct Listed<'a> {
    topic: &'a str,
    partitions: usize,
    internal: bool,
}

/// What `describe --json` prints. Fields are only added.
#[derive(Serialize)]
struct Described<'a> {
    topic: &'a str,
    internal: bool,
    partitions: Vec<DescribedPartition<'a>>,
    settings: BTreeMap<String, String>,
    applied: Vec<Applied>,
    /// What keeps records beyond their retention, the largest first.
    held: Vec<thetis_catalog::Held>,
    held_omitted: usize,
}

#[derive(Serialize)]
struct DescribedPartition<'a> {
    partition: i32,
    leader: i32,
    replicas: &'a [i32],
    /// First offset there.
    start: i64,
    /// First offset not there yet.
    end: i64,
    /// Why it takes no records, if it takes none.
    closed: Option<String>,
}

/// Runs one of the subcommands.
pub(crate) fn run(command: &TopicCommand) -> Result<(), Failure> {
    match command {
        TopicCommand::Create(args) => create(args),
        TopicCommand::List(args) => list(args),
        TopicCommand::Describe(args) => describe(args),
        TopicCommand::Alter(args) => alter::run(args),
        TopicCommand::Trim(args) => delete::trim(args),
        TopicCommand::Delete(args) => delete::delete(args),
        TopicCommand::Deleted(args) => undo::list(args),
        TopicCommand::Restore(args) => undo::restore(args),
        TopicCommand::Purge(args) => undo::purge(args),
        TopicCommand::Produce(args) => produce::run(args),
        TopicCommand::Consume(args) => consume::run(args),
    }
}

fn create(args: &CreateArgs) -> Result<(), Failure> {
    let settings = alter::in_kafkas_form(&args.set)?;
    if args.replication_factor.is_some() && args.names.iter().any(|name| name.contains('/')) {
        let why = "--replication-factor does not apply to a topic in a namespace";
        return Err(Failure::usage(why).hint("leave it out"));
    }
    args.names.iter().try_for_each(|name| create_one(args, name, &settings))
}

/// Returns its partitions; `None` if it exists and may.
fn request_creation(
    args: &CreateArgs,
    name: &str,
    settings: &BTreeMap<String, String>,
) -> Result<Option<i32>, Failure> {
    // Kafka's protocol cannot create a name with a slash.
    if name.contains('/') {
        if args.if_not_exists && args.server.connect()?.topic(name, false).is_ok() {
            return Ok(None);
        }
        let node = args.server.admin(args.admin.as_ref()).node()?;
        let partitions = args.partitions.map(i32::unsigned_abs);
        let new =
            topics::NewTopic { name: name.to_owned(), partitions, settings: settings.clone() };
        let created = node.call_with(CREATE_TOPIC, &DryRun { dry_run: false }, &new)?;
        return Ok(Some(created.partitions.cast_signed()));
    }
    let created = args.server.connect()?.create_topic(&NewTopic {
        name: name.to_owned(),
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: settings.clone().into_iter().collect(),
    });
    match created {
        Err(error) if args.if_not_exists && error.kind() == ErrorKind::Exists => Ok(None),
        created => Ok(Some(created?)),
    }
}

fn create_one(
    args: &CreateArgs,
    name: &str,
    settings: &BTreeMap<String, String>,
) -> Result<(), Failure> {
    let Some(partitions) = request_creation(args, name, settings)? else {
        return unchanged(name, "exists already", args.json);
    };
    let partitions = Some(partitions).filter(|count| *count > 0).or(args.partitions);
    let changed = Changed { topic: name, change: "created", partitions, ..Changed::default() };
    let with = partitions.map(|count| format!(" with {}", output::counted(count, "partition")));
    output::result_line(
        args.json,
        &changed,
        &format!("created {name}{}", with.unwrap_or_default()),
    )?;
    if !args.json {
        for (name, value) in settings {
            output::note(&format!("{name}: {}", alter::shown(name, value)));
        }
    }
    Ok(())
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let topics = args.request.connect()?.topics()?;
    let shown = topics.iter().filter(|topic| args.internal || !topic.internal);
    let rows: Vec<Listed<'_>> = shown
        .map(|topic| Listed {
            topic: &topic.name,
            partitions: topic.partitions.len(),
            internal: topic.internal,
        })
        .collect();
    let table = table! { for it in &rows;
        "TOPIC" => it.topic,
        "PARTITIONS" => it.partitions,
    };
    let none = "there are no topics; create one with `thetis topic create NAME`";
    Ok(output::list(args.request.json, &rows, &table.or_note(none))?)
}

fn describe(args: &DescribeArgs) -> Result<(), Failure> {
    let mut client = args.request.connect()?;
    let topic = client.topic(&args.name, false)?;
    let all = topic.indexes();
    let starts = client.offsets_at(&topic, &all, EARLIEST_TIMESTAMP)?;
    let ends = client.offsets_at(&topic, &all, LATEST_TIMESTAMP)?;
    let mut status = client.topic_status(&topic)?;
    let described = Described {
        topic: &topic.name,
        internal: topic.internal,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| DescribedPartition {
                partition: partition.index,
                leader: partition.leader,
                replicas: &partition.replicas,
                start: starts.get(&partition.index).copied().unwrap_or(-1),
                end: ends.get(&partition.index).copied().unwrap_or(-1),
                closed: status.closed.remove(&partition.index),
            })
            .collect(),
        settings: client.topic_configs(&args.name, args.all)?,
        applied: status.applied,
        held: status.held.shown,
        held_omitted: status.held.omitted,
    };
    Ok(output::result(args.request.json, &described, &tables(&described))?)
}

/// What `describe` prints for people.
fn tables(described: &Described<'_>) -> String {
    let mut table = Table::new(&["PARTITION", "LEADER", "START", "END", "RECORDS"]);
    for row in &described.partitions {
        let records = row.end.saturating_sub(row.start);
        table.row(cells![row.partition, row.leader, row.start, row.end, records]);
    }
    let mut text = table.text();
    let rows = described.settings.iter().map(|(name, value)| cells![name, value]);
    text += &Table::of(&["SETTING", "VALUE"], rows).section();
    let states = described.partitions.iter().filter_map(|row| {
        let name = format!("partition {}", row.partition);
        let state = row.closed.clone()?;
        let why = match Closed::is_copy_state(&state) {
            true => "only its link writes to it",
            false => "a Pulsar producer, command or quota has closed it, or restored metadata has",
        };
        Some([name, state, why.to_owned()])
    });
    let rows = states.chain(described.applied.iter().map(|it| cells![it.name, it.value, it.why]));
    text += &Table::of(&["FOR", "APPLIES", "WHY"], rows).section();
    let rows =
        described.held.iter().map(|it| cells![it.partition, output::bytes(it.bytes), it.why]);
    text += &Table::of(&["PARTITION", "HELD", "BY"], rows).section();
    if described.held_omitted > 0 {
        text += &format!("and {} smaller holds\n", described.held_omitted);
    }
    text
}

/// Says that nothing was to be done.
fn unchanged(topic: &str, why: &str, json: bool) -> Result<(), Failure> {
    let changed = Changed { topic, change: "none", ..Changed::default() };
    Ok(output::result_line(json, &changed, &format!("{topic} {why}"))?)
}

/// Refuses a name before the server does, with the rule it breaks.
fn topic_name(name: &str) -> Result<String, String> {
    let name = stored_name(name);
    // The server checks a name in a namespace.
    if name.matches('/').count() >= 2 {
        return Ok(name.to_owned());
    }
    let strange = |c: char| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'));
    if name.is_empty() || name == "." || name == ".." {
        return Err("a topic needs a name other than . and ..".to_owned());
    }
    if let Some(c) = name.chars().find(|c| strange(*c)) {
        return Err(format!("{c:?} is not allowed; use letters, digits, dot, underscore and dash"));
    }
    if name.len() > TOPIC_NAME_BYTES_MAX {
        return Err(format!("{} letters; at most {TOPIC_NAME_BYTES_MAX} are allowed", name.len()));
    }
    Ok(name.to_owned())
}

pub(crate) fn name_and_value(text: &str) -> Result<(String, String), String> {
    match bare(text).split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((bare(name).to_owned(), value.to_owned())),
        _ => Err("write NAME=VALUE, such as retention.ms=7d".to_owned()),
    }
}
