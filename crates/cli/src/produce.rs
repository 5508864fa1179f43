//! `thetis produce`: records from stdin or a file into topics. Owns the producers and the summary.
//! `thetis_stdio` splits the input; batching and certainty are the client's.

mod encode;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::str::FromStr;

use bytes::Bytes;
use clap::Args;
use serde::Serialize;
use thetis_admin::api::records::Encode;
use thetis_kafka::records::{Codec, Header};
use thetis_node::config::value::{ByteSize, Value};
use thetis_node::encoding::Decoded;
use thetis_stdio::input::{self, InputItem, InputSplit, LineEnd, RecordInput};
use thetis_stdio::json_input;
use thetis_stdio::send::{RecordOptions, add_until_waiting};
use thetis_types::clock::Clock;
use thetis_types::quantity::bare;

use crate::admin::Addresses;
use crate::exit::Failure;
use crate::output;
use crate::place;
use crate::server::ServerArgs;
use encode::Encoder;
use thetis::SystemClock;
use thetis_link::client::{Client, ClientError, NewRecord, Producer, ProducerOptions, Written};

/// Bytes read from the input at once. What is read at once is sent before more is waited for.
const READ_BYTES: usize = 256 << 10;

/// Arguments of `thetis produce`.
#[derive(Args, Debug)]
#[command(after_help = "\
Every record is acknowledged before the summary is printed. Batches carry a producer id and a \
sequence, so a batch whose response was lost is never written twice.
Lines in UTF-16, as Windows saves them, are written in UTF-8, and a byte-order mark is not part \
of the first line. --raw keeps every byte but the LF that ends a line; --whole and --length-prefixed keep all.
--encode skips blank lines, and reads text also with --whole.

Examples:
  echo hello | thetis produce greetings
  thetis produce access --file access.log --compression zstd
  printf 'k1\\tv1\\nk2\\tv2\\n' | thetis produce pairs --key-separator '\\t'
  thetis consume a --committed --json | thetis produce b --from-json
  thetis produce orders --file orders.jsonl --encode
  echo paid | thetis produce orders --key 42 --header source=shell --timestamp -1h
  thetis consume a b --json | thetis produce --from-json --keep-topics --server other:9092")]
#[command(group = clap::ArgGroup::new("destination").required(true))]
pub(crate) struct ProduceArgs {
    /// Name of the topic.
    #[arg(group = "destination")]
    #[arg(value_parser = crate::values::topic)]
    topic: Option<String>,
    /// The same as TOPIC.
    #[arg(long = "topic", short = 't', value_name = "TOPIC", hide = true, group = "destination")]
    #[arg(value_parser = crate::values::topic)]
    named_topic: Option<String>,
    /// Read this file instead of stdin.
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Split each line into key and value at the first SEPARATOR; \t is a tab.
    #[arg(long, short = 'K', value_name = "SEPARATOR", value_parser = input::separator)]
    #[arg(conflicts_with_all = ["length_prefixed", "whole", "key"])]
    key_separator: Option<Bytes>,
    /// Give every record this key.
    #[arg(long, short, value_name = "KEY")]
    key: Option<String>,
    /// Give every record this header; repeatable.
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<Header>,
    /// Give every record this time: RFC 3339, milliseconds since 1970, or -2h for two hours ago [default: now].
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = place::timestamp)]
    timestamp: Option<i64>,
    /// Write an empty value as null, which deletes its key in a compacted topic.
    #[arg(long, short = 'Z')]
    tombstone: bool,
    /// Read records as a length (four bytes, big-endian) and that many bytes, instead of lines.
    #[arg(long)]
    length_prefixed: bool,
    /// Make the whole input one record.
    #[arg(long, conflicts_with = "length_prefixed")]
    whole: bool,
    /// Read lines as `thetis consume --json` writes them: with keys, headers, timestamps and partitions.
    #[arg(long, conflicts_with_all = ["length_prefixed", "whole", "key", "key_separator", "raw"])]
    from_json: bool,
    /// With --from-json: choose partitions by key, instead of taking those of the lines.
    #[arg(long, requires = "from_json", conflicts_with = "partition")]
    repartition: bool,
    /// With --from-json: write each record to the topic that its line names.
    #[arg(long, requires = "from_json", group = "destination")]
    #[arg(conflicts_with_all = ["length_prefixed", "whole", "key", "key_separator", "raw"])]
    keep_topics: bool,
    /// Keep the bytes of each line, also those of a byte-order mark, of UTF-16, and a CR at its end.
    #[arg(long)]
    raw: bool,
    /// Write to this partition; otherwise equal keys share one, and keyless batches take turns.
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Compress batches: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', value_name = "CODEC", default_value = "none", value_parser = codec)]
    compression: Codec,
    /// Largest batch, before compression; a larger record is a batch of its own.
    #[arg(long, value_name = "SIZE", default_value = "256KiB", value_parser = ByteSize::parse)]
    batch_bytes: ByteSize,
    /// Print the summary as one line of JSON for each partition.
    #[arg(long)]
    json: bool,
    /// Take each value as JSON, and encode it with the latest schema of the subject TOPIC-value.
    #[arg(long, conflicts_with = "keep_topics")]
    encode: bool,
    /// With --encode: encode keys too, with the subject TOPIC-key.
    #[arg(long, requires = "encode")]
    encode_key: bool,
    /// With --encode: the full name of the values' Protobuf message [default: the first of the schema].
    #[arg(long, value_name = "NAME", requires = "encode")]
    message_type: Option<String>,
    /// With --encode: the admin address of a node [env: THETIS_ADMIN] [default: admin.listen, or 127.0.0.1:9600].
    #[arg(long, value_name = "HOST:PORT", requires = "encode", value_parser = Addresses::parse)]
    admin: Option<Addresses>,
    #[command(flatten)]
    server: ServerArgs,
}

/// A line of the summary under `--json`. Fields are only added.
#[derive(Serialize)]
struct SummaryLine<'a> {
    topic: &'a str,
    partition: i32,
    records: u64,
    bytes: u64,
    /// Null when the server does not say.
    first_offset: Option<i64>,
    last_offset: Option<i64>,
}

impl ProduceArgs {
    /// `None` with `--keep-topics`.
    fn topic(&self) -> Option<&str> {
        self.topic.as_deref().or(self.named_topic.as_deref())
    }

    fn has_lines(&self) -> bool {
        !self.whole && !self.length_prefixed
    }
}

/// A producer for each topic that is written to.
struct Producers<'a> {
    args: &'a ProduceArgs,
    client: Client,
    by_topic: BTreeMap<String, Producer>,
    encoder: Option<Encoder>,
    /// The number of the last line or record that was read.
    read: u64,
    /// The same at the last flush, and how many records were written by then.
    flushed: u64,
    flushed_records: u64,
}

impl Producers<'_> {
    fn of(&mut self, topic: &str) -> Result<&mut Producer, ClientError> {
        if !self.by_topic.contains_key(topic) {
            let options = ProducerOptions {
                partition: self.args.partition,
                batch_bytes: usize::try_from(self.args.batch_bytes.0).unwrap_or(usize::MAX),
                compression: self.args.compression,
            };
            // The first producer takes the connection that is open already.
            let next = self.client.another();
            let client = std::mem::replace(&mut self.client, next);
            self.by_topic.insert(topic.to_owned(), Producer::new(client, topic, options)?);
        }
        Ok(self.by_topic.get_mut(topic).expect("inserted above when it was missing"))
    }

    fn add(&mut self, topic: &str, record: NewRecord) -> Result<(), Failure> {
        let Some(encoder) = &mut self.encoder else { return self.add_encoded(topic, record) };
        if encoder.add(record, self.read) { self.flush() } else { Ok(()) }
    }

    fn add_encoded(&mut self, topic: &str, record: NewRecord) -> Result<(), Failure> {
        self.of(topic).and_then(|it| it.add(record)).map_err(|error| match error {
            ClientError::UnknownPartition { .. } if self.args.from_json => Failure::from(error)
                .hint("give the topic as many partitions as the original, or add --repartition"),
            _ => error.into(),
        })
    }

    fn flush(&mut self) -> Result<(), Failure> {
        for record in self.encoder.as_mut().map_or(Ok(Vec::new()), Encoder::take)? {
            self.add_encoded(self.args.topic().unwrap_or_default(), record)?;
        }
        self.by_topic.values_mut().try_for_each(Producer::flush)?;
        self.flushed = self.read;
        self.flushed_records = self.written_records();
        Ok(())
    }

    /// Adds which part of the input is stored, so that the rest can be sent without duplicates.
    fn with_progress(&self, failure: Failure) -> Failure {
        let count = self.written_records();
        let records =
            if count == 1 { "1 record was".to_owned() } else { format!("{count} records were") };
        let next = format!(
            "{} {}",
            if self.args.has_lines() { "line" } else { "record" },
            self.flushed + 1
        );
        let progress = match count {
            0 => return failure,
            _ if failure.is_uncertain() => format!("at least {records} written"),
            _ if count == self.flushed_records => format!("{records} written, none from {next} on"),
            _ => format!(
                "{records} written: all before {next}, and {} of the later ones, not necessarily the first",
                count - self.flushed_records
            ),
        };
        failure.reworded(|message| format!("{message}; {progress}"))
    }

    fn written_records(&self) -> u64 {
        self.written().iter().map(|(_, it)| it.records).sum()
    }

    fn written(&self) -> Vec<(&str, Written)> {
        let all = self.by_topic.iter();
        all.flat_map(|(topic, it)| std::iter::repeat(topic.as_str()).zip(it.written())).collect()
    }
}

/// Writes every record of the input, then prints what went where.
pub(crate) fn run(args: &ProduceArgs) -> Result<(), Failure> {
    let source = open(args)?;
    let client = args.server.connect()?;
    let mut producers = Producers {
        args,
        client,
        by_topic: BTreeMap::new(),
        encoder: None,
        read: 0,
        flushed: 0,
        flushed_records: 0,
    };
    // Before the input is waited for, so that a wrong topic or partition is told at once.
    args.topic().map(|topic| producers.of(topic).map(drop)).transpose()?;
    if let Some(topic) = args.topic().filter(|_| args.encode) {
        let node = args.server.admin(args.admin.as_ref()).node()?;
        let how = Encode { key: args.encode_key, message: args.message_type.clone() };
        producers.encoder = Some(Encoder::new(node, topic, how, args.has_lines())?);
    }
    let sent = send(source, args, &mut producers).map_err(|it| producers.with_progress(it));
    // What was acknowledged is told also when something failed after it.
    let told = summary(args, &producers.written(), sent.as_ref().is_err_and(Failure::is_uncertain));
    sent?;
    told?;
    Ok(())
}

fn open(args: &ProduceArgs) -> Result<Box<dyn BufRead>, Failure> {
    let Some(path) = &args.file else {
        if io::stdin().is_terminal() {
            eprintln!("reading records from the terminal, one a line; end with ctrl-d");
        }
        return Ok(Box::new(BufReader::with_capacity(READ_BYTES, io::stdin())));
    };
    let unreadable = |error: io::Error| Failure::on_path("read", path, &error);
    let file = File::open(path).map_err(unreadable)?;
    if file.metadata().map_err(unreadable)?.is_dir() {
        return Err(unreadable(io::ErrorKind::IsADirectory.into()));
    }
    Ok(Box::new(BufReader::with_capacity(READ_BYTES, file)))
}

fn send(
    source: Box<dyn BufRead>,
    args: &ProduceArgs,
    producers: &mut Producers<'_>,
) -> Result<(), Failure> {
    let split = match (&args.key_separator, args.length_prefixed, args.whole) {
        (Some(separator), ..) => InputSplit::KeyedLines(separator.clone()),
        (None, true, _) => InputSplit::LengthPrefixed,
        (None, false, true) => InputSplit::Whole,
        (None, false, false) => InputSplit::Lines,
    };
    let clock = SystemClock::default();
    let is_text = args.has_lines() || (args.whole && args.encode);
    let source = if is_text && !args.raw { Box::new(Decoded::new(source)) } else { source };
    let options = RecordOptions {
        key: args.key.clone().map(Bytes::from),
        headers: args.header.clone(),
        timestamp: args.timestamp,
        is_empty_null: args.tombstone,
    };
    let mut input =
        RecordInput::new(source, split, if args.raw { LineEnd::Lf } else { LineEnd::LfOrCrLf });
    if args.file.is_none() {
        input = input.of_stdin();
    }
    if let Some(topic) = args.topic().filter(|_| !args.from_json && !args.encode) {
        while add_until_waiting(&mut input, &options, &clock, producers.of(topic)?)? {
            producers.read = input.count();
            producers.flush()?;
        }
        return producers.flush();
    }
    while let Some(item) = input.read()? {
        let line = input.count();
        producers.read = line;
        if is_skipped(args, &item) {
            // The records before it may still need their flush.
        } else if args.from_json {
            let at_line = |failure: Failure| failure.within(&format!("line {line}"));
            let (topic, record) = of_json(args, &item.value, clock.wall_ms()).map_err(at_line)?;
            // The encoder works on earlier lines too, and names the line itself.
            producers
                .add(&topic, options.apply(record))
                .map_err(|it| if args.encode { it } else { at_line(it) })?;
        } else {
            let record = options.record_of(item, line, clock.wall_ms());
            producers.add(args.topic().unwrap_or_default(), record)?;
        }
        // The next read may wait for someone to type: what is here goes first.
        if input.would_wait() {
            producers.flush()?;
        }
    }
    producers.flush()?;
    Ok(())
}

/// Whether it is a blank line where JSON is expected. Under `--tombstone`, an empty line is a record.
fn is_skipped(args: &ProduceArgs, item: &InputItem) -> bool {
    let is_blank = args.has_lines() && item.key.is_none() && item.value.trim_ascii().is_empty();
    let is_tombstone = args.tombstone && item.value.is_empty();
    is_blank && (args.from_json || (args.encode && !is_tombstone))
}

/// The topic and the record of a line under `--from-json`.
fn of_json(args: &ProduceArgs, line: &[u8], now_ms: i64) -> Result<(String, NewRecord), Failure> {
    let mut record = json_input::record(line, now_ms).map_err(|why| {
        Failure::failed(why)
            .hint("write lines as `thetis consume --json` does; without --from-json, each line is one value")
    })?;
    if args.repartition {
        record.partition = None;
    }
    let topic =
        args.topic().map(str::to_owned).or_else(|| json_input::topic(line)).ok_or_else(|| {
            Failure::failed("topic is missing").hint("name one in place of --keep-topics")
        })?;
    Ok((topic, record))
}

fn summary(
    args: &ProduceArgs,
    written: &[(&str, Written)],
    is_uncertain: bool,
) -> Result<(), Failure> {
    let known = |offset: i64| Some(offset).filter(|offset| *offset >= 0);
    let lines = Vec::from_iter(written.iter().map(|(topic, written)| SummaryLine {
        topic,
        partition: written.partition,
        records: written.records,
        bytes: written.bytes,
        first_offset: known(written.first_offset),
        last_offset: known(written.last_offset),
    }));
    let table = table! { for it in &lines;
        "TOPIC" => it.topic,
        "PARTITION" => it.partition,
        "RECORDS" => it.records,
        "BYTES" => output::bytes(it.bytes),
        "FIRST" => it.first_offset,
        "LAST" => it.last_offset,
    };
    let verb = if is_uncertain { "acknowledged for" } else { "written to" };
    let none = format!("nothing was {verb} {}", args.topic().unwrap_or("any topic"));
    Ok(output::list(args.json, &lines, &table.or_note(&none))?)
}

/// `NAME=VALUE` as in kcat, or `NAME:VALUE` as in rpk. The first of the two signs ends the name.
fn header(text: &str) -> Result<Header, &'static str> {
    let pair = text.split_once(['=', ':']).filter(|(name, _)| !name.is_empty());
    let (name, value) = pair.ok_or("write NAME=VALUE, such as source=shell")?;
    Ok(Header { key: name.to_owned().into(), value: Some(value.to_owned().into()) })
}

/// Reads the name of a compression.
pub(crate) fn codec(text: &str) -> Result<Codec, <Codec as FromStr>::Err> {
    bare(text).to_ascii_lowercase().parse()
}
