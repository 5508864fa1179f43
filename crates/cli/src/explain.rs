//! `thetis explain`: where a record lives now, asked of a running node over its admin address
//! (docs/protocols/admin.md). Owns the request and the printing.

use clap::Args;
use thetis_admin::operations::explain::{EXPLAIN_RECORD, ExplainQuery, RecordLocation};

use crate::admin::AdminArgs;
use crate::exit::{Exit, Failure};
use crate::output;

/// Arguments of `thetis explain`.
#[derive(Args, Debug)]
#[command(after_help = "\
Shows the segment that holds the record, the entry it was committed with, and each physical copy \
of that entry; reads use the first one. A snapshot: data moves to other files and objects later.")]
pub(crate) struct ExplainArgs {
    /// The record, such as orders@42 or orders/3@42; without a partition the only one.
    #[arg(value_name = "TOPIC[/PARTITION]@OFFSET", value_parser = record_name)]
    record: ExplainQuery,
    #[command(flatten)]
    admin: AdminArgs,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Reads `TOPIC/PARTITION@OFFSET`. What follows the last slash is a partition if it is a number.
fn record_name(text: &str) -> Result<ExplainQuery, String> {
    let read = || {
        let (place, offset) = text.rsplit_once('@')?;
        let offset = offset.parse().ok()?;
        let partition = place.rsplit_once('/').and_then(|(topic, partition)| {
            partition.parse().ok().map(|partition: u32| (topic, Some(partition)))
        });
        let (topic, partition) = partition.unwrap_or((place, None));
        let record = ExplainQuery { topic: topic.to_owned(), partition, offset };
        (!topic.is_empty()).then_some(record)
    };
    read().ok_or_else(|| "write TOPIC@OFFSET or TOPIC/PARTITION@OFFSET, such as orders/3@42".into())
}

/// Asks and shows.
pub(crate) fn run(args: &ExplainArgs) -> Result<Exit, Failure> {
    let found = args.admin.node()?.call(EXPLAIN_RECORD, &args.record)?;
    output::result(args.json, &found, &text(&found))?;
    Ok(if found.entry.is_some() { Exit::Done } else { Exit::Damaged })
}

fn text(found: &RecordLocation) -> String {
    let RecordLocation { topic, partition, offset, stream, profile, durability, .. } = found;
    let offsets = |start: u64, end: Option<u64>| match end {
        Some(end) => format!("[{start}, {end})"),
        None => format!("[{start}, ...)"),
    };
    let segment = &found.segment;
    let state = if segment.end.is_some() { "sealed" } else { "open" };
    let mut text = format!(
        "{topic}/{partition}@{offset}\n\
         stream   {stream}, {profile}, durability {durability}\n\
         segment  log {} of the {} engine, {}, {state}\n",
        segment.log,
        segment.home,
        offsets(segment.start, segment.end),
    );
    text.push_str(&match (&found.entry, &found.flaw) {
        (Some(entry), _) => format!(
            "entry    {}, epoch {}, head version {}, {}\n\n",
            offsets(entry.start, Some(entry.end)),
            entry.epoch,
            entry.version,
            output::bytes(entry.bytes.into()),
        ),
        (None, flaw) => format!("entry    UNREADABLE: {}\n\n", flaw.as_deref().unwrap_or("lost")),
    });
    let table = table! { for it in &found.forms;
        "ENGINE" => it.engine,
        "STATE" => it.state,
        "GENERATION" => it.generation,
        "OFFSETS" => offsets(it.start, Some(it.end)),
        "BYTE" => it.at,
        "LENGTH" => it.bytes,
        "CHECKSUM" => it.checksum.map(|sum| format!("{sum:08x}")),
        "READERS" => it.readers,
        "PLACE" => if it.place.is_empty() { "memory" } else { &it.place },
    };
    text + &table.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_named_with_or_without_a_partition() {
        let read = |text: &str| record_name(text).map(|it| (it.topic, it.partition, it.offset));
        assert_eq!(read("orders@42"), Ok(("orders".into(), None, 42)));
        assert_eq!(read("orders/3@42"), Ok(("orders".into(), Some(3), 42)));
        assert_eq!(read("a@b/c@0"), Ok(("a@b/c".into(), None, 0)));
        for wrong in ["orders", "orders@", "@4", "/0@4", "orders@-1", "orders@x"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_topic_of_any_name_reaches_the_node() {
        let record = ExplainQuery { topic: "a b&ü".into(), partition: Some(1), offset: 7 };
        assert_eq!(
            EXPLAIN_RECORD.request(&record, &()).path,
            "/explain?offset=7&topic=a%20b%26%C3%BC&partition=1"
        );
    }
}
