//! `thetis consume`: records of topics to stdout. Owns when to stop; `thetis_stdio` writes the records.

mod decode;

use bytes::Bytes;
use clap::Args;
use thetis_stdio::format::RecordFormat;
use thetis_stdio::input;
use thetis_types::quantity;

use crate::admin::{Addresses, Node};
use crate::exit::Failure;
use crate::place::Place;
use crate::server::ServerArgs;
use crate::stop::Stop;
use thetis_link::client::{Consumer, ConsumerOptions, Membership};

/// Arguments of `thetis consume`.
#[derive(Args, Debug)]
#[command(after_help = "\
Without --follow, reading ends at the end that each partition had when it began.
With --group it joins that consumer group, shares the partitions with its other members, and commits what it has printed: \
every second and at its end, also after Ctrl-C. --from then applies to partitions without a committed offset.
On a terminal, control characters in keys and values are shown as escapes; a pipe gets every byte.

Formats:
  %v value   %k key   %h headers   %o offset   %p partition   %t topic
  %T timestamp in milliseconds   %d timestamp in RFC 3339   %% percent
  \\n newline   \\t tab   \\0 zero byte   \\\\ backslash

Examples:
  thetis consume greetings
  thetis consume greetings --from end --follow
  thetis consume greetings -o -10
  thetis consume greetings --from @2026-01-31T12:00:00Z --json | jq .value
  thetis consume orders payments --from @-2h --until @-1h
  thetis consume orders --decode
  thetis consume orders --group billing --follow
  thetis consume greetings --format '%p/%o %k=%v\\n'")]
pub(crate) struct ConsumeArgs {
    /// Names of the topics.
    #[arg(value_name = "TOPIC", required_unless_present = "topic")]
    #[arg(value_parser = crate::values::topic)]
    topics: Vec<String>,
    /// The same as TOPIC.
    #[arg(long, short, hide = true)]
    #[arg(value_parser = crate::values::topic)]
    topic: Vec<String>,
    /// Where to start: beginning, end, an offset, -COUNT or end-COUNT for the last records of each partition, or @TIME
    /// (RFC 3339, milliseconds since 1970, or -2h for two hours ago).
    #[arg(long, short = 'o', alias = "offset", value_name = "PLACE", default_value = "beginning")]
    #[arg(allow_negative_numbers = true, value_parser = Place::for_reading)]
    from: Place,
    /// The default, as Apache Kafka's consumer asks for it.
    #[arg(long, hide = true, conflicts_with = "from")]
    from_beginning: bool,
    /// The default, as kcat asks for it.
    #[arg(long, short, hide = true, conflicts_with = "follow")]
    exit: bool,
    /// Stop before this place in each partition; written as for --from.
    #[arg(long, value_name = "PLACE", conflicts_with = "follow")]
    until: Option<Place>,
    /// Read as a member of this consumer group, and commit offsets.
    #[arg(long, short, short_alias = 'G', value_name = "GROUP", conflicts_with = "partition")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Read this partition alone.
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Stop after this many records.
    #[arg(long, short, value_name = "COUNT", value_parser = quantity::count::<u64>)]
    #[arg(short_alias = 'n', aliases = ["num", "max-messages"])]
    count: Option<u64>,
    /// At the end, keep waiting for new records.
    #[arg(long, short)]
    follow: bool,
    /// Leave out aborted transactions, and read no further than to the first open one.
    #[arg(long, alias = "read-committed")]
    committed: bool,
    /// Write records in this form instead of the value and a newline.
    #[arg(long, value_name = "FORMAT", conflicts_with_all = ["length_prefixed", "json"])]
    format: Option<RecordFormat>,
    /// Write the key and this separator before each value; \t is a tab.
    #[arg(long, short = 'K', value_name = "SEPARATOR", value_parser = input::separator)]
    #[arg(conflicts_with_all = ["format", "length_prefixed", "json"])]
    key_separator: Option<Bytes>,
    /// Write each value as its length (four bytes, big-endian) and its bytes.
    #[arg(long, conflicts_with = "json")]
    length_prefixed: bool,
    /// Write each record as one line of JSON; bytes that are not UTF-8 go to `key_base64` and
    /// `value_base64`. `thetis produce --from-json` reads these lines.
    #[arg(long, short = 'J')]
    json: bool,
    /// Write keys and values that have a schema as JSON. Implies --committed.
    #[arg(long)]
    decode: bool,
    /// With --decode: the admin address of a node [env: THETIS_ADMIN] [default: admin.listen, or 127.0.0.1:9600].
    #[arg(long, value_name = "HOST:PORT", requires = "decode", value_parser = Addresses::parse)]
    admin: Option<Addresses>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Prints records until the end or the count is reached, or the output is closed.
pub(crate) fn run(args: &ConsumeArgs) -> Result<(), Failure> {
    let topics = [&args.topics[..], &args.topic[..]].concat();
    // In kcat and rpk, -f takes a format.
    if let Some(word) = topics.iter().find(|word| args.follow && word.starts_with('%')) {
        return Err(Failure::usage(format!("{word:?} is no topic"))
            .hint("-f is --follow; write a format after --format"));
    }
    args.until.map(|until| args.from.precedes(until)).transpose()?;
    let options = ConsumerOptions {
        partition: args.partition,
        start: args.from.0,
        until: args.until.map(|place| place.0),
        follow: args.follow,
        committed: args.committed || args.decode,
    };
    let mut consumer = Consumer::new(args.server.connect()?, &topics, options)?;
    args.from.confirm(consumer.positions())?;
    let mut member = args
        .group
        .as_deref()
        .map(|group| Membership::new(group, std::sync::Arc::new(thetis::SystemClock::default())));
    let admin = args.decode.then(|| args.server.admin(args.admin.as_ref()).node());
    let printed = print(args, admin.transpose()?.as_ref(), &mut consumer, member.as_mut());
    let left = member.map(|member| member.leave(&mut consumer)).transpose();
    printed?;
    left?;
    Ok(())
}

fn print(
    args: &ConsumeArgs,
    decoder: Option<&Node>,
    consumer: &mut Consumer,
    mut member: Option<&mut Membership>,
) -> Result<(), Failure> {
    // Without a group there is nothing to finish, so a signal ends the process at once.
    let stop = if member.is_some() { Stop::at_signal()? } else { Stop::default() };
    let format = match (&args.format, &args.key_separator) {
        (Some(format), _) => format.clone(),
        (_, Some(separator)) => RecordFormat::pairs(separator),
        _ if args.length_prefixed => RecordFormat::LengthPrefixed,
        _ if args.json => RecordFormat::Json,
        _ => RecordFormat::values(),
    };
    let mut left = args.count.and_then(|count| count.try_into().ok()).unwrap_or(usize::MAX);
    while left > 0 && !stop.is_set() {
        let records = match &mut member {
            Some(member) => member.next(consumer, left)?,
            None => consumer.next(left)?,
        };
        let Some(mut records) = records else { break };
        if let Some(node) = decoder {
            records = decode::decoded(node, records)?;
        }
        left -= records.len();
        format.print(records)?;
        if let Some(member) = &mut member {
            member.finish(consumer);
        }
    }
    Ok(())
}
