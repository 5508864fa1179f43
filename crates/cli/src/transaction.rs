//! `thetis transaction` and `thetis producer`, for Kafka and Pulsar. Owns arguments and printing; the node's API does the work.

use clap::{Args, Subcommand};
use thetis_admin::api::readers::writers::{
    self, AbortTransaction, ListProducers, ListTransactions,
};
use thetis_admin::api::readers::{TransactionSummary, WriterProtocol};
use thetis_types::set_of;

use crate::admin::Node;
use crate::exit::Failure;
use crate::output::{self, Table, TableCell as _};
use crate::reader::{StuckAfter, some, some_and_more};
use crate::request::{AdminRequest, json_help};
use crate::values::one_of;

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
#[command(mut_args(json_help("Print one line of JSON for each")))]
pub(crate) struct TopicArgs {
    /// Only those of this topic.
    #[arg(long)]
    #[arg(value_parser = crate::values::topic)]
    topic: Option<String>,
    #[command(flatten)]
    request: AdminRequest,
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
    #[arg(long, value_parser = one_of::<WriterProtocol>(&["kafka", "pulsar"]))]
    protocol: Option<WriterProtocol>,
    #[command(flatten)]
    request: AdminRequest,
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
pub(crate) fn run(command: &TransactionCommand) -> Result<(), Failure> {
    match command {
        TransactionCommand::List(args) => list(args),
        TransactionCommand::Describe(args) => describe(args),
        TransactionCommand::Abort(args) => abort(args),
    }
}

/// Runs `thetis producer list`.
pub(crate) fn producers(command: &ProducerCommand) -> Result<(), Failure> {
    let ProducerCommand::List(args) = command;
    let filter = ListProducers { topic: args.topic.clone(), ..ListProducers::default() };
    let all = args.request.node()?.list(writers::LIST_PRODUCERS, &filter)?;
    let table = table! { for it in &all;
        "TOPIC" => it.topic,
        "PARTITION" => it.partition,
        "PROTOCOL" => it.protocol.name(),
        "PRODUCER" => it.id,
        "LAST-WRITE" => it.last_write_ms.map(output::time),
        "OPEN-FROM" => it.transaction_offset,
        "HOST" => it.host,
    };
    let none = "there are no producers; of Kafka's, only idempotent ones are known";
    Ok(output::list(args.request.json, &all, &table.or_note(none))?)
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let ListArgs { hanging, after, selection } = args;
    let filter = ListTransactions {
        topic: selection.topic.clone(),
        hanging: hanging.then_some(true),
        stuck_after_ms: after.ms(),
        ..ListTransactions::default()
    };
    let all = selection.request.node()?.list(writers::LIST_TRANSACTIONS, &filter)?;
    let table = table! { for it in &all;
        "ID" => it.transaction.id,
        "PROTOCOL" => it.transaction.protocol.name(),
        "STATE" => state(it),
        "AGE" => seconds(it.age_ms),
        "TIMEOUT" => it.transaction.timeout_ms.map(output::duration),
        "TOPICS" => some(set_of(it.transaction.partitions.iter().map(|it| &it.topic))),
        "HELD" => it.held_records,
        "WAITING" => some_and_more(&it.held_readers, it.held_readers_omitted),
    };
    let none = if *hanging { "no transaction hangs" } else { "no transaction is open" };
    Ok(output::list(selection.request.json, &all, &table.or_note(none))?)
}

fn describe(args: &NamedArgs) -> Result<(), Failure> {
    let summary = args.find(&args.request.node()?)?;
    if args.request.json {
        return Ok(output::json([summary])?);
    }
    let (state, age) = (state(&summary), seconds(summary.age_ms));
    let TransactionSummary {
        transaction, held_records, held_readers, held_readers_omitted, ..
    } = summary;
    let timeout = transaction.timeout_ms.map(output::duration).cell();
    let owner = transaction.owner.cell();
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
        table.row(cells![it.topic, it.partition, it.first_offset, it.subscription]);
    }
    Ok(output::text(&format!("\n{}", table.text()))?)
}

fn abort(AbortArgs { dry_run, named }: &AbortArgs) -> Result<(), Failure> {
    let node = named.request.node()?;
    let protocol = match named.protocol {
        Some(protocol) => protocol,
        None => named.find(&node)?.transaction.protocol,
    };
    let which =
        AbortTransaction { protocol, id: named.id.clone(), started_ms: None, dry_run: *dry_run };
    let aborted = node.call(writers::ABORT_TRANSACTION, &which)?;
    if named.request.json {
        return Ok(output::json([aborted])?);
    }
    let verb = if *dry_run { "would abort" } else { "aborted" };
    let protocol = protocol.name();
    let began = output::time(aborted.transaction.started_ms);
    output::line(&format!("{verb} {protocol} transaction {}, which began at {began}", named.id))?;
    output::end_dry_run(*dry_run);
    Ok(())
}

impl NamedArgs {
    fn find(&self, node: &Node) -> Result<TransactionSummary, Failure> {
        let NamedArgs { id, protocol, .. } = self;
        let filter = ListTransactions { search: id.clone(), ..ListTransactions::default() };
        let mut all = node.list(writers::LIST_TRANSACTIONS, &filter)?;
        all.retain(|it| it.transaction.id == *id);
        all.retain(|it| protocol.is_none_or(|only| only == it.transaction.protocol));
        if all.len() > 1 {
            let why = format!("both protocols have a transaction {id:?}");
            return Err(Failure::usage(why).hint("add --protocol"));
        }
        all.pop().ok_or_else(|| {
            Failure::failed(format!("no open transaction {id:?} was found"))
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
