//! `thetis recover`: a data directory made again from its object store, for when the machine or the whole
//! cluster is lost.
//! Owns the words and the proof; what is made from what is decided in the library.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use thetis::{PerhapsLost, Recovered, RecoveryPlan, SystemClock};
use thetis_bookkeeper::client::Url;
use thetis_catalog::shard_key;
use thetis_journal::verify::FindingKind;
use thetis_meta::{EmbeddedStore, MetaStore, ScopedStore};
use thetis_node::storage::topic_defaults;
use thetis_object::ObjectStore;
use thetis_object::shard::ShardObjects;
use thetis_types::clock::Clock;
use thetis_types::{Offset, OffsetRange, ShardId, StreamId};
use thetis_wal::object::verify::{Report, verify};

use crate::data::DataArgs;
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};
use crate::verify::ledgers::{ledgers_line, verify_ledgers};
use crate::verify::{bar, findings};

/// Arguments of `thetis recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
Recovers every acknowledged record (OBJECT_WAL_*, WAL_SYNC_OBJECT) or every uploaded record (WAL_ASYNC_OBJECT), with \
topics, settings, users, ACLs, quotas, schemas and policies. Also recovers consumer offsets \
and subscriptions if their profile keeps them in objects. Lists what can be recovered \
before it writes the directory. Changes no object. Then reads all recovered data, as `thetis verify` does.
From the bucket of a cluster it creates the directory of the first node, which the others join.
Make sure that no lost node runs any more: both would write to the same objects. The bucket of a \
cluster is watched for 12 s, and refused if a node writes to it. A temporary object asks idle nodes to do so; without the right to write it, the wait is 30 minutes.
With BookKeeper it also reads the ledgers, after it has written the directory, and lists how far they go.
Exits with 3 when something that was acknowledged is missing or damaged; the rest is served.
PERHAPS LOST lists offsets that only the journal of the lost machine may have held.")]
pub(crate) struct RecoverArgs {
    /// Object store of the lost node or cluster, with credentials as for `serve` [default: objects.url].
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// BookKeeper of the lost node or cluster [default: bookkeeper.url].
    #[arg(long, value_name = "URL")]
    bookkeeper: Option<String>,
    /// Only show what would be recovered and what may be lost; write nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not check that the lost cluster has stopped.
    #[arg(long)]
    force: bool,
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
        /// Of a cluster; 0 for a node that ran alone.
        shards: usize,
        /// How many credentials, ACLs and so on.
        metadata: &'a BTreeMap<&'static str, usize>,
    },
}

/// Makes a data directory.
pub(crate) fn run(args: &RecoverArgs) -> Result<Exit, Failure> {
    let settings = args.data.settings_with(&args.from, &args.bookkeeper)?;
    let Some(url) = &settings.objects_url.0 else {
        return Err(Failure::usage("no object store to recover from")
            .hint("name it with --from URL, as for `thetis serve --objects`"));
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let store = thetis_object::open(url, &thetis_object::Settings::default(), &clock)
        .map_err(Failure::failed)?;
    let dir = &settings.data_dir;
    if !args.dry_run {
        let vacant = thetis::check_vacant(dir);
        vacant.map_err(|error| Failure::failed(error).hint("name a directory with --data DIR"))?;
    }
    let progress = bar();
    let plan = RecoveryPlan::read(&*store, topic_defaults(&settings), |objects, bytes| {
        progress.set_position(objects.try_into().unwrap_or(u64::MAX));
        progress.set_message(format!("objects, {}", output::bytes(bytes)));
    });
    progress.finish_and_clear();
    let plan = plan.map_err(Failure::failed)?;
    if !args.json {
        output::text(&forecast(plan.found()))?;
    }
    if args.dry_run {
        match args.json {
            true => output::json(lines(plan.found(), None, clock.monotonic()))?,
            false => output::text("dry run: nothing was written\n")?,
        }
        return Ok(exit(plan.found(), None));
    }
    if !args.force {
        plan.check_stopped().map_err(Failure::failed)?;
    }
    let mut found = plan.write(dir).map_err(Failure::failed)?;
    let made = clock.monotonic();
    if let Some(url) = settings.bookkeeper_url.as_ref().filter(|_| !args.quick) {
        let text = add_ledgers(url, dir, &mut found, &clock)?;
        if !args.json {
            output::text(&text)?;
        }
    }
    let read = (!args.quick).then(|| read_all(dir, &store, &found, &clock)).transpose()?;
    let times = (made, clock.monotonic());
    if args.json {
        output::json(lines(&found, read.as_ref(), times.1))?;
    } else {
        output::text(&outcome(&found, read.as_ref(), times, dir))?;
    }
    Ok(exit(&found, read.as_ref()))
}

fn exit(found: &Recovered, read: Option<&Report>) -> Exit {
    let is_whole = found.damaged.is_empty()
        && found.topics.iter().flat_map(|it| &it.partitions).all(|it| it.gaps.is_empty())
        && read.is_none_or(|read| read.findings.is_empty());
    if is_whole { Exit::Done } else { Exit::Damaged }
}

/// Reads every record that the new directory names.
fn read_all(
    dir: &Path,
    store: &Arc<dyn ObjectStore>,
    found: &Recovered,
    clock: &Arc<dyn Clock>,
) -> Result<Report, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        let message =
            format!("the directory was recovered, but its records were not read: {error}");
        Failure::failed(message)
    };
    let meta = EmbeddedStore::look(dir, Arc::clone(clock)).map_err(|error| failed(&error))?;
    let meta: Arc<dyn MetaStore> = Arc::new(meta);
    let mut all = Report::default();
    let shards = &found.shards[..];
    for &shard in if shards.is_empty() { &[ShardId(0)] } else { shards } {
        let objects = Arc::new(ShardObjects::new(Arc::clone(store), shard));
        let meta = ScopedStore::new(Arc::clone(&meta), shard_key(shard), None);
        let progress = bar();
        let read = verify(objects, &meta, |read, logs| {
            progress.set_length(logs as u64);
            progress.set_position(read.logs as u64);
            progress.set_message(output::bytes(all.bytes + read.bytes));
        });
        progress.finish_and_clear();
        let read = read.map_err(|error| failed(&error))?;
        all.entries += read.entries;
        all.bytes += read.bytes;
        all.findings.extend(read.findings);
    }
    for finding in &mut all.findings {
        if let Some(name) = finding.stream.and_then(|stream| found.names.get(&stream)) {
            finding.why = format!("{name}: {}", finding.why);
        }
    }
    Ok(all)
}

/// Reads the ledgers, and extends the partitions by their records. Returns what to print of that.
fn add_ledgers(
    url: &Url,
    dir: &Path,
    found: &mut Recovered,
    clock: &Arc<dyn Clock>,
) -> Result<String, Failure> {
    let meta: Arc<dyn MetaStore> =
        Arc::new(EmbeddedStore::look(dir, Arc::clone(clock)).map_err(Failure::failed)?);
    let shards = if found.shards.is_empty() { &[ShardId(0)] } else { &found.shards[..] };
    let hint = "the directory was recovered, and a node that reaches BookKeeper can start on it";
    let report = verify_ledgers(url, &meta, shards).map_err(|failure| failure.hint(hint))?;
    let mut table = Table::new(&["IN BOOKKEEPER", "PARTITION", "START", "END"]);
    for log in &report.streams {
        let Some((topic, index)) = found.names.get(&log.stream).and_then(|it| it.rsplit_once('/'))
        else {
            continue;
        };
        let Ok(index) = index.parse::<usize>() else { continue };
        let partitions =
            found.topics.iter_mut().find(|it| it.name == topic).map(|it| &mut it.partitions);
        let Some(partition) = partitions.and_then(|it| it.get_mut(index)) else { continue };
        partition.range.end = partition.range.end.max(log.head.end);
        found
            .perhaps_lost
            .retain(|it| it.end.is_some() || (it.topic.as_str(), it.partition) != (topic, index));
        table.row(cells![topic, index, log.start.0, log.head.end.0]);
    }
    let damaged =
        Vec::from_iter(report.findings.iter().filter(|it| it.kind != FindingKind::Torn).cloned());
    let text = format!("{}\n{}{}", table.text(), findings(&damaged), ledgers_line(&report));
    found.damaged.extend(damaged);
    Ok(
        text + "start with the same bookkeeper.url and with data.restored, so that these records are served\n"
    )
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
        shards: found.shards.len(),
        metadata: &found.metadata,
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

/// What comes back and what may be lost.
fn forecast(found: &Recovered) -> String {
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
            let joined = |ranges: Vec<String>| (!ranges.is_empty()).then(|| ranges.join(" "));
            let OffsetRange { start, end } = it.range;
            table.row(cells![topic.name, partition, start.0, end.0, joined(lost), joined(perhaps)]);
        }
    }
    let mut text = table.text() + "\n";
    if !found.perhaps_lost.is_empty() {
        text += "perhaps lost: records that only the lost journal may have held: \
                 untrimmed offsets before the first object, and records appended \
                 after the last upload\n";
    }
    text += &findings(&found.damaged);
    let counts =
        Vec::from_iter(found.metadata.iter().map(|(what, count)| format!("{count} {what}")));
    text += &format!("metadata in the bucket: {}\n", counts.join(", "));
    let offsets = found.topics.iter().filter(|topic| topic.name == "__consumer_offsets");
    let has_offsets = offsets.flat_map(|it| &it.partitions).any(|it| it.range.start < it.range.end);
    for (what, is_there) in
        [("group offsets", has_offsets), ("subscriptions", found.cursor_logs > 0)]
    {
        let fate =
            if is_there { "as far as they reached the bucket" } else { "none in the bucket" };
        text += &format!("{what}: {fate}\n");
    }
    if found.perhaps_lost.iter().any(|lost| lost.topic == "__transaction_state") {
        text += "Kafka transactions that were open may have lost their coordinator's state, and then hold \
                 read_committed consumers back until `kafka-transactions abort` ends them\n";
    }
    if !found.unclaimed.is_empty() {
        let streams: Vec<String> = found.unclaimed.iter().map(StreamId::to_string).collect();
        text += &format!(
            "left alone: objects of {} streams that no topic in the bucket has: {}\n",
            streams.len(),
            streams.join(" "),
        );
    }
    text
}

/// What was done, and what to do next.
fn outcome(
    found: &Recovered,
    read: Option<&Report>,
    (made, all): (Duration, Duration),
    dir: &Path,
) -> String {
    let mut text = findings(read.map_or(&[][..], |read| &read.findings));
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
        // For less, the time is that of opening objects, and says nothing about a larger bucket.
        let rate =
            if gib >= 0.1 { format!(" ({:.1} s per GiB)", took / gib) } else { String::new() };
        text += &format!(
            "read all {} entries, {}, in {took:.1} s{rate}: {} findings\n",
            read.entries,
            output::bytes(read.bytes),
            read.findings.len(),
        );
    }
    if !found.shards.is_empty() {
        text += &format!(
            "the directory has all {} shards of the cluster; start its first node with `thetis serve --data {} \
             --objects URL --cluster HOST:PORT`, then the others with empty directories and `--join HOST:PORT`\n",
            found.shards.len(),
            dir.display(),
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
        let text = forecast(&found);
        let line = "orders          0      5   90  [o7, o9)  [o0, o5) from o90 on\n";
        assert!(text.contains(line), "{text}");
        assert!(text.contains("1 streams that no topic in the bucket has: s7\n"), "{text}");
        let lines = serde_json::to_value(lines(&found, None, Duration::from_secs(2))).unwrap();
        assert_eq!(lines[0]["lost"], serde_json::json!([[7, 9]]));
        assert_eq!(lines[0]["perhaps_lost"], serde_json::json!([[0, 5], [90, null]]));
        assert_eq!(lines[1]["topics"], 1);
    }
}
