//! `thetis recover`: a data directory made again from its object store, for when the machine is lost.
//! Owns the words and the proof; what is made from what is decided in the library.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use thetis::{PerhapsLost, RecoverError, Recovered, SystemClock};
use thetis_node::storage::topic_defaults;
use thetis_types::clock::Clock;
use thetis_types::{Offset, OffsetRange, StreamId};
use thetis_wal::object::verify::Report;

use crate::data::DataArgs;
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};
use crate::verify::{bar, findings, look_at_metadata, verify_objects};

/// Arguments of `thetis recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
Brings back every record that was acknowledged from objects (OBJECT_WAL_*, WAL_SYNC_OBJECT) and what \
had been copied there (WAL_ASYNC_OBJECT), with topics, configurations and consumer offsets where \
these were kept there, too. Changes no object. Then reads all of it, as `thetis verify` does.
Make sure that the lost node does not run any more: both would write to the same objects.
Exits with 3 when something that was acknowledged is missing or damaged; the rest is served.
PERHAPS LOST has offsets that only the journal of the lost machine had, if there were any.")]
pub(crate) struct RecoverArgs {
    /// Object store of the lost node, with credentials as for `serve` [default: objects.url].
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Do not read all records afterwards.
    #[arg(long)]
    quick: bool,
    /// Print a line of JSON for each partition, then a summary.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    data: DataArgs,
}

/// A line under `--json`: partitions first, one summary last. Fields are only added.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line<'a> {
    Partition {
        topic: &'a str,
        partition: usize,
        start: u64,
        end: u64,
        /// Offsets that are lost, as pairs.
        lost: Vec<(u64, u64)>,
        /// The same for those of which nobody knows whether there were any. A missing end is unknown.
        perhaps_lost: Ranges,
    },
    Summary {
        topics: usize,
        objects: usize,
        bytes: u64,
        /// None with `--quick`.
        #[serde(skip_serializing_if = "Option::is_none")]
        entries: Option<u64>,
        unclaimed: Vec<u64>,
        findings: usize,
        seconds: f64,
    },
}

/// Makes a data directory.
pub(crate) fn run(config: Option<&Path>, args: &RecoverArgs) -> Result<Exit, Failure> {
    let settings = args.data.settings(config, &args.from)?;
    let Some(url) = &settings.objects_url.0 else {
        return Err(Failure::new(Exit::Usage, "no object store to recover from")
            .hint("name it with --from URL, as for `thetis serve --objects`"));
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let failed = |error: &dyn std::fmt::Display| Failure::new(Exit::Failed, error.to_string());
    let store = thetis_object::open(url, &thetis_object::Settings::default(), &clock)
        .map_err(|error| failed(&error))?;
    let progress = bar();
    let found = thetis::recover(
        &settings.data_dir,
        &*store,
        topic_defaults(&settings),
        |objects, bytes| {
            progress.set_position(objects.try_into().unwrap_or(u64::MAX));
            progress.set_message(format!("objects, {}", output::bytes(bytes)));
        },
    );
    progress.finish_and_clear();
    let found = found.map_err(|error| match &error {
        RecoverError::Occupied { .. } => failed(&error).hint("name a directory with --data DIR"),
        _ => failed(&error),
    })?;
    let made = clock.monotonic();
    let read =
        if args.quick { None } else { verify_objects(&settings, look_at_metadata(&settings))? };
    let times = (made, clock.monotonic());
    if args.json {
        output::json(lines(&found, read.as_ref(), times.1))?;
    } else {
        output::text(&text(&found, read.as_ref(), times))?;
    }
    let is_whole = found.damaged.is_empty()
        && found.topics.iter().flat_map(|it| &it.partitions).all(|it| it.gaps.is_empty())
        && read.is_none_or(|read| read.findings.is_empty());
    Ok(if is_whole { Exit::Done } else { Exit::Damaged })
}

fn lines<'a>(found: &'a Recovered, read: Option<&Report>, took: Duration) -> Vec<Line<'a>> {
    let pair = |range: &OffsetRange| (range.start.0, range.end.0);
    let mut perhaps = perhaps_lost(found);
    let mut lines = Vec::new();
    for topic in &found.topics {
        let its = topic.partitions.iter().enumerate().map(|(partition, it)| Line::Partition {
            topic: &topic.name,
            partition,
            start: it.range.start.0,
            end: it.range.end.0,
            lost: it.gaps.iter().map(pair).collect(),
            perhaps_lost: perhaps.remove(&(topic.name.as_str(), partition)).unwrap_or_default(),
        });
        lines.extend(its);
    }
    let summary = Line::Summary {
        topics: found.topics.len(),
        objects: found.objects,
        bytes: found.bytes,
        entries: read.map(|read| read.entries),
        unclaimed: found.unclaimed.iter().map(|stream| stream.0).collect(),
        findings: found.damaged.len() + read.map_or(0, |read| read.findings.len()),
        seconds: took.as_secs_f64(),
    };
    lines.push(summary);
    lines
}

/// Offsets from one to another, or on and on.
type Ranges = Vec<(u64, Option<u64>)>;

/// What the lost journal alone can have had, by topic and partition.
fn perhaps_lost(found: &Recovered) -> BTreeMap<(&str, usize), Ranges> {
    let mut ranges: BTreeMap<_, Ranges> = BTreeMap::new();
    for PerhapsLost { topic, partition, start, end } in &found.perhaps_lost {
        let its = ranges.entry((topic.as_str(), *partition)).or_default();
        its.push((start.0, end.map(|end| end.0)));
    }
    ranges
}

fn text(found: &Recovered, read: Option<&Report>, (made, all): (Duration, Duration)) -> String {
    let mut perhaps = perhaps_lost(found);
    let mut table = Table::new(&["TOPIC", "PARTITION", "START", "END", "LOST", "PERHAPS LOST"]);
    for topic in &found.topics {
        for (partition, it) in topic.partitions.iter().enumerate() {
            let lost: Vec<String> = it.gaps.iter().map(ToString::to_string).collect();
            let perhaps = perhaps.remove(&(topic.name.as_str(), partition)).unwrap_or_default();
            let perhaps: Vec<String> = perhaps
                .into_iter()
                .map(|(start, end)| match end {
                    Some(end) => OffsetRange::new(Offset(start), Offset(end)).to_string(),
                    None => format!("from {} on", Offset(start)),
                })
                .collect();
            let or_none = |ranges: Vec<String>| match ranges.is_empty() {
                true => "-".to_owned(),
                false => ranges.join(" "),
            };
            table.row([
                topic.name.clone(),
                partition.to_string(),
                it.range.start.0.to_string(),
                it.range.end.0.to_string(),
                or_none(lost),
                or_none(perhaps),
            ]);
        }
    }
    let mut text = table.text() + "\n";
    if !found.perhaps_lost.is_empty() {
        text += "perhaps lost: what only the journal of the lost machine had, if there was anything: \
                 offsets before the first object, unless they were trimmed, and what was appended after \
                 the last copy to objects\n";
    }
    let read_findings = read.map_or(&[][..], |read| &read.findings);
    text += &findings(&[&found.damaged[..], read_findings].concat());
    text += &format!(
        "recovered {} topics from {} objects, {}, in {:.1} s\n",
        found.topics.len(),
        found.objects,
        output::bytes(found.bytes),
        made.as_secs_f64(),
    );
    if let Some(read) = read {
        let gib = read.bytes as f64 / f64::from(1 << 30);
        let took = all.saturating_sub(made).as_secs_f64();
        text += &format!(
            "read all {} entries, {}, in {took:.1} s ({:.1} s per GiB): {} findings\n",
            read.entries,
            output::bytes(read.bytes),
            took / gib.max(f64::MIN_POSITIVE),
            read.findings.len(),
        );
    }
    if !found.unclaimed.is_empty() {
        let streams: Vec<String> = found.unclaimed.iter().map(StreamId::to_string).collect();
        text += &format!(
            "left alone: objects of {} streams whose topics were deleted: {}\n",
            streams.len(),
            streams.join(" "),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use thetis::{RecoveredPartition, RecoveredTopic};

    #[test]
    fn what_is_lost_stands_beside_what_is_there() {
        let range = |start, end| OffsetRange::new(Offset(start), Offset(end));
        let partitions = vec![RecoveredPartition { range: range(5, 90), gaps: vec![range(7, 9)] }];
        let topics = vec![RecoveredTopic { name: "orders".to_owned(), partitions }];
        let perhaps = |start, end: Option<u64>| {
            let (start, end) = (Offset(start), end.map(Offset));
            PerhapsLost { topic: "orders".to_owned(), partition: 0, start, end }
        };
        let perhaps_lost = vec![perhaps(0, Some(5)), perhaps(90, None)];
        let unclaimed = vec![StreamId(7)];
        let found = Recovered { topics, unclaimed, perhaps_lost, ..Recovered::default() };
        let text = text(&found, None, (Duration::from_secs(2), Duration::from_secs(2)));
        let line = "orders          0      5   90  [o7, o9)  [o0, o5) from o90 on\n";
        assert!(text.contains(line), "{text}");
        assert!(text.contains("1 streams whose topics were deleted: s7\n"), "{text}");
        let lines = serde_json::to_value(lines(&found, None, Duration::from_secs(2))).unwrap();
        assert_eq!(lines[0]["lost"], serde_json::json!([[7, 9]]));
        assert_eq!(lines[0]["perhaps_lost"], serde_json::json!([[0, 5], [90, null]]));
        assert_eq!(lines[1]["topics"], 1);
    }
}
