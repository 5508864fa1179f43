//! `thetis load`: a load test over the Kafka protocol. Owns its topic, its two phases and the report.

mod latencies;
mod write;

use std::fmt;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use thetis::{SystemClock, SystemEntropy};
use thetis_kafka::records::Codec;
use thetis_node::config::value::wait;
use thetis_types::clock::{Clock as _, Entropy as _};
use thetis_types::quantity;

use crate::exit::Failure;
use crate::request::{KafkaRequest, json_help};
use crate::stop::Stop;
use crate::values::positive;
use crate::{output, produce, topic};
use thetis_link::client::{
    Client, Consumer, ConsumerOptions, NewTopic, Producer, ProducerOptions, Start,
};

/// A test without `--duration` and `--records` ends after this time or these bytes, so that it fills no disk.
const DEFAULT_TIME_MAX: Duration = Duration::from_secs(10);
const DEFAULT_BYTES_MAX: u64 = 1 << 30;
/// Bytes of a record or a batch.
const SIZE_BYTES_MAX: usize = 64 << 20;

/// Arguments of `thetis load`.
#[derive(Args, Debug)]
#[command(after_help = "\
Writes to a new topic, reads the records back with one consumer, and deletes the topic, also after Ctrl-C. Without --duration and \
--records it writes for 10 s, and at most 1 GiB. It works with any Kafka server.
Each producer has one batch in flight, and waits for all replicas. Latency is the time until a record is acknowledged; with --rate it \
counts from when the record was due.

Examples:
  thetis load
  thetis load --rate 20000 --duration 1m --size 200
  thetis load --records 1000000 --producers 16 --set thetis.durability=os")]
#[command(mut_args(json_help("Print the report as one line of JSON")))]
pub(crate) struct LoadArgs {
    /// Write for this long.
    #[arg(long, short, value_name = "DURATION", value_parser = wait)]
    duration: Option<Duration>,
    /// Write this many records.
    #[arg(long, short = 'n', alias = "num-records", value_name = "COUNT", value_parser = positive::<u64>)]
    records: Option<u64>,
    /// Records per second, of all producers together [default: as many as possible].
    #[arg(long, short, alias = "throughput", value_name = "COUNT", value_parser = positive::<u64>)]
    rate: Option<u64>,
    /// Size of each record's value.
    #[arg(long, alias = "record-size", value_name = "SIZE", default_value = "1KiB", value_parser = size)]
    size: usize,
    /// Number of producers, each with its own connections.
    #[arg(long, value_name = "COUNT", default_value = "4")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1_000))]
    producers: u16,
    /// Largest batch, before compression.
    #[arg(long, value_name = "SIZE", default_value = "256KiB", value_parser = size)]
    batch_bytes: usize,
    /// Compress batches: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', value_name = "CODEC", default_value = "none", value_parser = produce::codec)]
    compression: Codec,
    /// Write to this existing topic instead of a new one. The records stay in it.
    #[arg(long, short, value_name = "TOPIC", conflicts_with_all = ["partitions", "set"])]
    #[arg(value_parser = crate::values::topic)]
    topic: Option<String>,
    /// Partitions of the new topic [default: the server's topic.partitions].
    #[arg(long, short, value_name = "COUNT", value_parser = positive::<i32>)]
    partitions: Option<i32>,
    /// A setting of the new topic, such as thetis.durability=os; repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = topic::name_and_value)]
    set: Vec<(String, String)>,
    /// Do not read the records back.
    #[arg(long)]
    no_read: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

impl LoadArgs {
    fn time_max(&self) -> Duration {
        let default = if self.records.is_some() { Duration::MAX } else { DEFAULT_TIME_MAX };
        self.duration.unwrap_or(default)
    }

    fn records_max(&self) -> u64 {
        let bytes_max = if self.duration.is_some() { u64::MAX } else { DEFAULT_BYTES_MAX };
        self.records.unwrap_or(bytes_max / self.size as u64)
    }
}

/// The line of `--json`. Fields are only added.
#[derive(Serialize)]
struct Report<'a> {
    topic: &'a str,
    written: Rate,
    latency_ms: Percentiles,
    read: Option<&'a Rate>,
}

#[derive(Serialize)]
struct Percentiles {
    p50: f64,
    p95: f64,
    p99: f64,
    p999: f64,
    max: f64,
}

/// What one phase has done. Bytes are those of the values.
#[derive(Serialize)]
struct Rate {
    records: u64,
    bytes: u64,
    seconds: f64,
    records_per_second: u64,
    bytes_per_second: u64,
}

impl Rate {
    fn of(records: u64, bytes: u64, time: Duration) -> Rate {
        let micros = time.as_micros().max(1);
        let [records_per_second, bytes_per_second] = [records, bytes].map(|count| {
            u64::try_from((u128::from(count) * 1_000_000 + micros / 2) / micros).unwrap_or(u64::MAX)
        });
        Rate { records, bytes, seconds: time.as_secs_f64(), records_per_second, bytes_per_second }
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rate { seconds, records_per_second, .. } = self;
        let (records, bytes) =
            (output::counted(self.records, "record"), output::bytes(self.bytes_per_second));
        write!(f, "{records_per_second} records/s, {bytes}/s ({records} in {seconds:.1} s)")
    }
}

/// Runs the test, and prints its report.
pub(crate) fn run(args: &LoadArgs) -> Result<(), Failure> {
    let mut client = args.request.connect()?;
    let stop = Stop::at_signal()?;
    if let Some(name) = &args.topic {
        client.topic(name, false)?;
        return measure(&client, name, args, &stop);
    }
    let name = format!("thetis-load-{:08x}", SystemEntropy.next_u64() >> 32);
    client.create_topic(&NewTopic {
        name: name.clone(),
        partitions: args.partitions,
        replication_factor: None,
        configs: topic::in_kafkas_form(&args.set)?.into_iter().collect(),
    })?;
    let outcome = measure(&client, &name, args, &stop);
    // New connections: after a long test, the server has closed the idle ones.
    if let Err(error) = client.another().delete_topic(&name) {
        output::warn(format!("{error}; run `thetis topic delete {name}`"));
    }
    outcome
}

fn warn_of_dev_builds(client: &Client, topic: &str) {
    let subject = match (client.another().is_dev_build(topic), thetis_types::IS_DEV_BUILD) {
        (true, _) => "the server",
        (false, true) => "this command",
        (false, false) => return,
    };
    output::warn(format!(
        "{subject} is not an optimised build; measure one from `cargo install` or a package"
    ));
}

fn measure(client: &Client, topic: &str, args: &LoadArgs, stop: &Stop) -> Result<(), Failure> {
    let producer = |_| {
        // The test cuts the batches itself.
        let options = ProducerOptions {
            partition: None,
            batch_bytes: usize::MAX,
            compression: args.compression,
        };
        Producer::new(client.another(), topic, options)
    };
    let producers = (0..args.producers).map(producer).collect::<Result<_, _>>()?;
    let options = ConsumerOptions { start: Start::End, ..ConsumerOptions::default() };
    let consumer = || Consumer::new(client.another(), &[topic.to_owned()], options);
    let consumer = (!args.no_read).then(consumer).transpose()?;

    let (written, latencies, outcome) = write::run(producers, args, stop, &bar("writing"));
    if let (Err(_), 0) = (&outcome, written.records) {
        return Ok(outcome?);
    }
    warn_of_dev_builds(client, topic);
    let consumer = consumer.filter(|_| !stop.is_set());
    let read = consumer.map(|it| read_back(it, written.records, stop)).transpose();
    let [p50, p95, p99, p999, max] = [500, 950, 990, 999, 1_000].map(|it| latencies.ms_at(it));
    let latency_ms = Percentiles { p50, p95, p99, p999, max };
    let report =
        Report { topic, written, latency_ms, read: read.as_ref().ok().and_then(Option::as_ref) };
    if args.request.json {
        output::json([report])?;
    } else {
        output::line(&format!("written  {}", report.written))?;
        output::line(&format!(
            "latency  p50 {p50} ms, p95 {p95} ms, p99 {p99} ms, p99.9 {p999} ms, max {max} ms"
        ))?;
        report.read.map(|rate| output::line(&format!("read     {rate}"))).transpose()?;
    }
    outcome?;
    read.map(drop)
}

/// Reads what was appended since `consumer` was made.
fn read_back(mut consumer: Consumer, expected: u64, stop: &Stop) -> Result<Rate, Failure> {
    consumer.renew_ends()?;
    let (bar, clock) = (bar("reading"), SystemClock::default());
    let mut rate = Rate::of(0, 0, Duration::ZERO);
    while !stop.is_set()
        && let Some(records) = consumer.next(usize::MAX)?
    {
        let values = records.iter().filter_map(|it| it.record.value.as_ref());
        let bytes: u64 = values.map(|value| value.len() as u64).sum();
        rate = Rate::of(rate.records + records.len() as u64, rate.bytes + bytes, clock.monotonic());
        show(&bar, rate.records * 100 / expected.max(1), &rate);
    }
    Ok(rate)
}

/// A bar on stderr, if that is a terminal. It vanishes when it is dropped.
fn bar(phase: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix}  {bar:20} {pos:>3}%  {wide_msg}")
        .expect("the template is a constant");
    ProgressBar::new(100).with_style(style).with_prefix(phase)
}

fn show(bar: &ProgressBar, percent: u64, rate: &Rate) {
    if !bar.is_hidden() {
        bar.set_position(percent.min(100));
        bar.set_message(rate.to_string());
    }
}

fn size(text: &str) -> Result<usize, String> {
    let bytes = quantity::bytes(text).map_err(|error| error.to_string())?;
    let bytes = usize::try_from(bytes).ok().filter(|it| (1..=SIZE_BYTES_MAX).contains(it));
    bytes.ok_or_else(|| format!("write a size from 1 byte to {}MiB", SIZE_BYTES_MAX >> 20))
}
