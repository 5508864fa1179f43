//! `thetis search`: the records of a topic that contain a text or meet conditions. The leaders search; this asks for page
//! after page, and owns the printing and the progress bar.

use std::io;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use thetis_admin::api::PAGE_ITEMS_MAX;
use thetis_admin::api::records::{
    Filter, PREVIEW_BYTES_MAX, Preview, ReadParams, Record, RecordPage, SEARCH_RECORDS,
    SearchField, SearchParams, Selection, SkippedOffsets, TopicEnd,
};

use crate::exit::Failure;
use crate::place::Place;
use crate::request::{AdminRequest, json_help};
use crate::values::one_of;
use crate::{output, values};
use thetis_link::client::Start;

/// Arguments of `thetis search`.
#[derive(Args, Debug)]
#[command(after_help = "\
Prints partition, offset, time, key, value and headers of each committed record that matches, separated by tabs. \
Keys and values are searched whole, and shown up to 64 KiB; those with a schema as JSON. A node that is busy searches slowly, so that its other \
clients are not held up. Ctrl-C ends the search.

Examples:
  thetis search orders 4711
  thetis search orders --where 'value.total > 100 and headers.source = web'
  thetis search orders --regex 'status.:.(failed|lost)' --in value --from @-2h
  thetis search logs timeout --ignore-case --from end --count 10")]
#[command(mut_args(json_help("Print each record as one line of JSON")))]
pub(crate) struct SearchArgs {
    /// Name of the topic.
    #[arg(value_parser = crate::values::topic)]
    topic: String,
    /// The text to find.
    #[arg(required_unless_present = "conditions")]
    text: Option<String>,
    /// Conditions on the fields key, value, value.PATH, key.PATH and headers.NAME, with =, !=, <, <=, >, >= or contains,
    /// joined by `and` and `or`.
    #[arg(long = "where", value_name = "CONDITIONS")]
    conditions: Option<String>,
    /// Take the text as a regular expression.
    #[arg(long, short = 'E', requires = "text")]
    regex: bool,
    /// Ignore the case of letters in the text.
    #[arg(long, short, requires = "text")]
    ignore_case: bool,
    /// Where to look for the text.
    #[arg(long = "in", value_name = "FIELD", default_value = "all")]
    #[arg(value_parser = one_of::<SearchField>(&["all", "key", "value", "headers"]))]
    field: SearchField,
    /// Where to start: beginning, an offset, @TIME (RFC 3339, milliseconds since 1970, or -2h for two hours ago), or
    /// end to search backward.
    #[arg(long, value_name = "PLACE", default_value = "beginning")]
    from: Place,
    /// Search this partition alone.
    #[arg(long, short, value_name = "NUMBER")]
    partition: Option<u32>,
    /// Stop after this many matches.
    #[arg(long, short, value_name = "COUNT", value_parser = values::positive::<usize>)]
    count: Option<usize>,
    #[command(flatten)]
    request: AdminRequest,
}

/// Searches up to the end that the topic had at the start, or until there are enough matches.
pub(crate) fn run(args: &SearchArgs) -> Result<(), Failure> {
    let mut search = search_of(args)?;
    let node = args.request.node()?;
    let style = ProgressStyle::with_template("searching {bar:20} {percent}%  {eta} left  {msg}");
    // It is hidden unless stderr is a terminal.
    let bar = ProgressBar::new(1).with_style(style.expect("the template is valid"));
    let wanted = args.count.unwrap_or(usize::MAX);
    let (mut found, mut scanned_bytes) = (0, 0);
    loop {
        search.read.limit = Some((wanted - found).min(PAGE_ITEMS_MAX));
        let page = node.call(SEARCH_RECORDS, &search)?;
        bar.suspend(|| print(&page, args.request.json))?;
        found += page.items.len();
        scanned_bytes += page.scanned_bytes;
        let summary = format!(
            "found {} in {}",
            output::counted(found, "record"),
            output::bytes(scanned_bytes)
        );
        if page.next_cursor.is_none() || found >= wanted {
            bar.finish_and_clear();
            output::note(&summary);
            return Ok(());
        }
        search.read.selection.cursor = page.next_cursor;
        bar.set_length(page.progress.total);
        bar.set_position(page.progress.done);
        bar.set_message(summary);
    }
}

fn search_of(args: &SearchArgs) -> Result<SearchParams, Failure> {
    let mut selection = Selection {
        topic: args.topic.clone(),
        partition: args.partition,
        preview_bytes: Some(PREVIEW_BYTES_MAX),
        ..Selection::default()
    };
    match args.from.0 {
        Start::Beginning => selection.from = Some(TopicEnd::Earliest),
        Start::End => selection.from = Some(TopicEnd::Latest),
        Start::Offset(offset) => selection.offset = Some(offset.unsigned_abs()),
        Start::Time(ms) => {
            output::note(&format!("the time is {}", output::time(ms)));
            selection.time_ms = Some(ms);
        }
        Start::BeforeEnd(count) => {
            let failure = Failure::usage(format!("a search cannot start at end-{count}"));
            return Err(failure.hint("--from end searches the newest records first"));
        }
    }
    let filter = Filter {
        query: args.text.clone(),
        regex: args.regex,
        ignore_case: args.ignore_case,
        field: args.field,
        conditions: args.conditions.clone(),
    };
    Ok(SearchParams { read: ReadParams { selection, limit: None }, filter })
}

fn print(page: &RecordPage, is_json: bool) -> io::Result<()> {
    for SkippedOffsets { partition, start, end, why } in &page.skipped {
        let last = end - 1;
        output::note(&format!("skipped offsets {start} to {last} of partition {partition}: {why}"));
    }
    match is_json {
        true => output::json(&page.items),
        false => output::text(&page.items.iter().map(line).collect::<String>()),
    }
}

fn line(record: &Record) -> String {
    let mut fields = vec![
        record.partition.to_string(),
        record.offset.to_string(),
        output::time(record.timestamp_ms),
        shown(record.key.as_ref()),
        shown(record.value.as_ref()),
    ];
    for header in &record.headers {
        fields.push(format!(
            "{}={}",
            escaped(header.name.as_bytes()),
            shown(header.value.as_ref())
        ));
    }
    fields.join("\t") + "\n"
}

fn shown(preview: Option<&Preview>) -> String {
    let Some(Preview { data, encoding, bytes, is_cut, decoded, .. }) = preview else {
        return String::new();
    };
    let (text, is_cut) = match decoded {
        Some(decoded) => (escaped(decoded.json.as_bytes()), &decoded.is_cut),
        None => (escaped(&encoding.decode(data).unwrap_or_else(|_| data.clone().into())), is_cut),
    };
    if *is_cut { format!("{text}... ({})", output::bytes(*bytes as u64)) } else { text }
}

fn escaped(bytes: &[u8]) -> String {
    output::record(bytes).replace('\t', "\\t")
}
