//! `thetis transaction` and `thetis producer`, for Kafka and Pulsar. Owns arguments and printing; the node's API does the work.

use std::path::Path;

use clap::{Args, Subcommand};
use thetis_admin::api::readers::{Producer, TransactionAborted, TransactionSummary};
use thetis_types::set_of;

use crate::admin::{AdminArgs, Method, Node, segment};
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};
use crate::reader::{StuckAfter, known, some, some_and_more};

/// Subcommands of `thetis transaction`.
#[derive(Subcommand, Debug)]
pub(crate) enum TransactionCommand {
    /// List the open transactions and what they hold back, the oldest first.
    List(ListArgs),
    /// Show the partitions of an open transaction, and the readers that wait for it.
    Describe(NamedArgs),
    /// Abort an open transaction: readers skip its records, and its producer cannot commit it.
    Abort(AbortArgs),
}

/// Subcommands of `thetis producer`.
#[derive(Subcommand, Debug)]
pub(crate) enum ProducerCommand {
    /// List Kafka's idempotent producers and Pulsar's connected ones, for each partition.
    List(TopicArgs),
}

/// Arguments of both lists.
#[derive(Args, Debug)]
pub(crate) struct TopicArgs {
    /// Only those of this topic.
    #[arg(long)]
    #[arg(value_parser = crate::values::topic)]
    topic: Option<String>,
    /// Print one line of JSON for each.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Arguments of `thetis transaction list`.
#[derive(Args, Debug)]
#[command(after_help = "\
HELD is the number of records from the transaction's first one to the end. Readers of committed records get none of them.")]
pub(crate) struct ListArgs {
    /// Only those that are older than --stuck-after.
    #[arg(long)]
    hanging: bool,
    #[command(flatten)]
    after: StuckAfter,
    #[command(flatten)]
    selection: TopicArgs,
}

/// Arguments that name one transaction.
#[derive(Args, Debug)]
pub(crate) struct NamedArgs {
    /// Its id, as `thetis transaction list` shows it.
    id: String,
    /// Its protocol, if both have a transaction of this id.
    #[arg(long, value_parser = ["kafka", "pulsar"])]
    protocol: Option<String>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Arguments of `thetis transaction abort`.
#[derive(Args, Debug)]
pub(crate) struct AbortArgs {
    /// Show what would be aborted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    named: NamedArgs,
}

/// Runs a subcommand of `thetis transaction`.
pub(crate) fn run(config: Option<&Path>, command: &TransactionCommand) -> Result<Exit, Failure> {
    match command {
        TransactionCommand::List(args) => list(config, args),
        TransactionCommand::Describe(args) => describe(config, args),
        TransactionCommand::Abort(args) => abort(config, args),
    }?;
    Ok(Exit::Done)
}

/// Runs `thetis producer list`.
pub(crate) fn producers(config: Option<&Path>, command: &ProducerCommand) -> Result<Exit, Failure> {
    let ProducerCommand::List(args) = command;
    let query = Vec::from_iter(args.topic.clone().map(|it| ("topic", it)));
    let all: Vec<Producer> = args.admin.node(config)?.api_list("/producers", &query)?;
    if args.json {
        output::json(all)?;
    } else if all.is_empty() {
        output::note("there are no producers; of Kafka's, only idempotent ones are known");
    } else {
        let headings =
            ["TOPIC", "PARTITION", "PROTOCOL", "PRODUCER", "LAST-WRITE", "OPEN-FROM", "HOST"];
        let mut table = Table::new(&headings);
        for it in all {
            let (partition, protocol) = (it.partition.to_string(), it.protocol.name().to_owned());
            let (time, open) =
                (known(it.last_write_ms.map(output::time)), known(it.transaction_offset));
            table.row([it.topic, partition, protocol, it.id, time, open, known(it.host)]);
        }
        output::text(&table.text())?;
    }
    Ok(Exit::Done)
}

fn list(config: Option<&Path>, args: &ListArgs) -> Result<(), Failure> {
    let ListArgs { hanging, after, selection } = args;
    let mut query = Vec::from_iter(selection.topic.clone().map(|it| ("topic", it)));
    query.extend(hanging.then(|| ("hanging", "true".to_owned())));
    query.extend(after.query());
    let all: Vec<TransactionSummary> =
        selection.admin.node(config)?.api_list("/transactions", &query)?;
    if selection.json {
        return Ok(output::json(all)?);
    }
    if all.is_empty() {
        output::note(if *hanging { "no transaction hangs" } else { "no transaction is open" });
        return Ok(());
    }
    let headings = ["ID", "PROTOCOL", "STATE", "AGE", "TIMEOUT", "TOPICS", "HELD", "WAITING"];
    let mut table = Table::new(&headings);
    for summary in &all {
        let transaction = &summary.transaction;
        table.row([
            transaction.id.clone(),
            transaction.protocol.name().to_owned(),
            state(summary),
            seconds(summary.age_ms),
            known(transaction.timeout_ms.map(output::duration)),
            some(set_of(transaction.partitions.iter().map(|it| &it.topic))),
            summary.held_records.to_string(),
            some_and_more(&summary.held_readers, summary.held_readers_omitted),
        ]);
    }
    Ok(output::text(&table.text())?)
}

fn describe(config: Option<&Path>, args: &NamedArgs) -> Result<(), Failure> {
    let summary = args.find(&args.admin.node(config)?)?;
    if args.json {
        return Ok(output::json([summary])?);
    }
    let (state, age) = (state(&summary), seconds(summary.age_ms));
    let TransactionSummary {
        transaction, held_records, held_readers, held_readers_omitted, ..
    } = summary;
    let (timeout, owner) =
        (known(transaction.timeout_ms.map(output::duration)), known(transaction.owner));
    let (protocol, id) = (transaction.protocol.name(), transaction.id);
    output::line(&format!(
        "{protocol} transaction {id}: {state}, age {age}, timeout {timeout}, producer {owner}"
    ))?;
    output::line(&format!("holds back {}", output::counted(held_records, "record")))?;
    held_readers.iter().try_for_each(|it| output::line(&format!("waiting: {it}")))?;
    if held_readers_omitted > 0 {
        output::line(&format!("waiting: {held_readers_omitted} more, with less lag"))?;
    }
    let mut table = Table::new(&["TOPIC", "PARTITION", "FIRST-OFFSET", "SUBSCRIPTION"]);
    for it in transaction.partitions {
        table.row([
            it.topic,
            it.partition.to_string(),
            known(it.first_offset),
            known(it.subscription),
        ]);
    }
    Ok(output::text(&format!("\n{}", table.text()))?)
}

fn abort(config: Option<&Path>, AbortArgs { dry_run, named }: &AbortArgs) -> Result<(), Failure> {
    let node = named.admin.node(config)?;
    let protocol = match &named.protocol {
        Some(protocol) => protocol.as_str(),
        None => named.find(&node)?.transaction.protocol.name(),
    };
    let path = format!("/transactions/{protocol}/{}/abort", segment(&named.id));
    let query = [("dry_run", dry_run.to_string())];
    let aborted: TransactionAborted = node.api_send(Method::POST, &path, &query, None)?;
    if named.json {
        return Ok(output::json([aborted])?);
    }
    let verb = if *dry_run { "would abort" } else { "aborted" };
    let began = output::time(aborted.transaction.started_ms);
    output::line(&format!("{verb} {protocol} transaction {}, which began at {began}", named.id))?;
    output::end_dry_run(*dry_run);
    Ok(())
}

impl NamedArgs {
    fn find(&self, node: &Node) -> Result<TransactionSummary, Failure> {
        let NamedArgs { id, protocol, .. } = self;
        let mut all: Vec<TransactionSummary> =
            node.api_list("/transactions", &[("search", id.clone())])?;
        all.retain(|it| it.transaction.id == *id);
        all.retain(|it| protocol.iter().all(|name| name == it.transaction.protocol.name()));
        if all.len() > 1 {
            let why = format!("both protocols have a transaction {id:?}");
            return Err(Failure::new(Exit::Usage, why).hint("add --protocol"));
        }
        all.pop().ok_or_else(|| {
            Failure::new(Exit::Failed, format!("no open transaction {id:?} was found"))
                .hint("`thetis transaction list` shows all that you may see")
        })
    }
}

fn state(summary: &TransactionSummary) -> String {
    format!(
        "{}{}",
        summary.transaction.state.name(),
        if summary.hanging { ", hanging" } else { "" }
    )
}

fn seconds(ms: u64) -> String {
    output::duration(ms / 1_000 * 1_000)
}
