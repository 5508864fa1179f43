//! What the node that an operator has asked wants of all nodes, and their replies (docs/design/links.md). The values travel as
//! JSON, so fields are only added.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};
use thetis_report::links::{AllNodes, LinkComparison, LinkPartition, NoReply};
use thetis_types::set_of;

use crate::fault::Fault;
use crate::fingerprint::Fingerprint;
use crate::here::PartitionName;
use crate::link::Run;
use crate::partition::{CopiedPartition, millis};
use crate::remarks::Outcome;
use crate::rescue;
use crate::source;
use crate::state::{Purpose, Round, subscriptions};
use crate::sync::{self, ACLS, GROUPS, Part, TOPICS};
use crate::verify;

#[derive(Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) link: String,
    pub(crate) what: What,
}

/// Each node first takes over the link's records as they are now.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum What {
    /// Nothing else.
    Refresh,
    /// Replies with a [`Report`].
    Report,
    /// Tries again what has stopped.
    Resume { skips_trimmed: bool },
    /// Replies with the partitions of these topics as [`Halted`], once nothing more is appended to them.
    Halt { topics: BTreeSet<String> },
    /// The same, after it has aborted their open transactions and made them ready for writing.
    Abort { topics: BTreeSet<String> },
    /// Copies the subscriptions now, perhaps of some topics only. Replies with what it has [`Copied`].
    Subscriptions {
        is_switching: bool,
        #[serde(default)]
        only_compares: bool,
        only: Option<BTreeSet<String>>,
    },
    /// Gives out only producer ids above this one.
    PassProducer { id: i64 },
    /// Replies with those that it has gone on with.
    Verify { partitions: Vec<LinkComparison> },
}

/// What a node knows of a link.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// By topic.
    pub(crate) partitions: BTreeMap<String, Vec<LinkPartition>>,
    pub(crate) faults: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) groups_lag_ms: Option<u64>,
    /// The same for the oldest of positions, ACLs and settings.
    #[serde(default)]
    pub(crate) state_lag_ms: Option<u64>,
    pub(crate) source_ends: Vec<(PartitionName, i64)>,
}

/// A partition that its leader copies no more.
#[derive(Serialize, Deserialize)]
pub(crate) struct Halted {
    pub(crate) topic: String,
    pub(crate) state: LinkPartition,
    /// The producers with an open transaction, and its first offset.
    pub(crate) open: Vec<(i64, i64)>,
    pub(crate) producer_id_max: Option<i64>,
    pub(crate) last: Option<Fingerprint>,
    /// The first offset that may have a record.
    #[serde(default)]
    pub(crate) start: Option<i64>,
}

/// The subscriptions of the streams that a node has led all the while.
#[derive(Serialize, Deserialize)]
struct Copied {
    outcome: Outcome,
    streams: Vec<u64>,
}

/// The replies of the nodes, and why the others have given none.
pub(crate) struct Replies<T> {
    pub(crate) all: Vec<T>,
    pub(crate) missing: Vec<String>,
    /// Those of them that are about a node that is up.
    pub(crate) failures: Vec<String>,
}

/// Calls all nodes. Blocks.
pub(crate) fn call<T: DeserializeOwned>(nodes: AllNodes<'_>, link: &str, what: What) -> Replies<T> {
    let call =
        to_value(Call { link: link.to_owned(), what }).expect("text and numbers are always JSON");
    let mut replies = Replies { all: Vec::new(), missing: Vec::new(), failures: Vec::new() };
    for (node, reply) in nodes(&call) {
        let decode = |it| {
            serde_json::from_value(it)
                .map_err(|error| NoReply { why: format!("node {node}: {error}"), is_down: false })
        };
        match reply.and_then(decode) {
            Ok(reply) => replies.all.push(reply),
            Err(NoReply { why, is_down }) => {
                replies.failures.extend((!is_down).then(|| why.clone()));
                replies.missing.push(why);
            }
        }
    }
    replies
}

/// Has each node copy the subscriptions of its partitions. Blocks.
pub(crate) fn copy_subscriptions(nodes: AllNodes<'_>, round: &Round<'_>) -> Result<Outcome, Fault> {
    let mut topics = round.followed();
    topics.retain(|it| it.origin().is_some_and(|it| source::is_site(it.source_id)));
    let what = || What::Subscriptions {
        is_switching: round.purpose == Purpose::Switch,
        only_compares: !round.writes(),
        only: round.only.cloned(),
    };
    let ask = || call::<Option<Copied>>(nodes, &round.link.name, what());
    let mut replies = ask();
    // A deletion waits until all leaders have seen it.
    if replies.all.len() > 1 && replies.failures.is_empty() && !topics.is_empty() {
        replies = ask();
    }
    replies.failures.into_iter().next().map_or(Ok(()), Err)?;
    // A node of 0.4.0 replies with nothing.
    let is_told = replies.all.iter().all(Option::is_some);
    let (mut all, mut covered) = (Outcome::default(), BTreeSet::new());
    for Copied { outcome, streams } in replies.all.into_iter().flatten() {
        all.add(outcome);
        covered.extend(streams);
    }
    match topics
        .iter()
        .find(|it| is_told && it.partitions.iter().any(|it| !covered.contains(&it.id().0)))
    {
        Some(topic) => Err(format!(
            "subscriptions cannot be copied: a partition of {} has no leader here; try again",
            topic.name
        )
        .into()),
        None => Ok(all),
    }
}

/// This node's part of [`copy_subscriptions`].
fn copy_own_subscriptions(round: &Round<'_>) -> Result<Copied, Fault> {
    let catalog = &round.here().catalog;
    catalog.refresh()?;
    let topics = round.followed();
    let outcome = sync::copy_now(round, &mut round.remote.source(), &[sync::SUBSCRIPTIONS])?;
    let led =
        topics.iter().flat_map(|it| it.here()).filter(|it| catalog.serves(it) && !it.is_leaving());
    Ok(Copied { outcome, streams: led.map(|it| it.id().0).collect() })
}

/// Blocks.
pub(crate) fn answer(run: &Run, what: What) -> Result<Value, Fault> {
    Ok(match what {
        What::Refresh => {
            // Waits for the appends of an earlier run.
            run.link.partitions().iter().for_each(|it| drop(it.follower.lock().settle()));
            run.route_by(run.here().now());
            Value::Null
        }
        What::Report => to_value(report(run))?,
        What::Resume { skips_trimmed } => {
            for partition in run.link.partitions() {
                let mut follower = partition.follower.lock();
                let stopped = partition.progress().obstacle.take_if(|(it, _)| it.stop.is_some());
                follower.skips_trimmed = skips_trimmed && stopped.is_some();
            }
            run.route_by(run.here().now());
            Value::Null
        }
        What::Halt { topics } => to_value(halt(run, &topics, false)?)?,
        What::Abort { topics } => to_value(halt(run, &topics, true)?)?,
        What::Subscriptions { is_switching, only_compares, only } => {
            let purpose = match () {
                () if is_switching => Purpose::Switch,
                () if only_compares => Purpose::Comparison,
                () => Purpose::Command,
            };
            let round = Round { only: only.as_ref(), ..Round::of(run, purpose) };
            to_value(copy_own_subscriptions(&round)?)?
        }
        What::PassProducer { id } => to_value(run.here().broker.pass_producer_id(id)?)?,
        What::Verify { partitions } => to_value(verify::compare(run, partitions)?)?,
    })
}

fn part_fault(part: &str, why: &str) -> String {
    format!("{part} cannot be copied: {why}")
}

/// Whether a fault in a [`Report`] is about this part. Nodes send only the text, so its wording must stay.
pub(crate) fn is_fault_of(part: &str, fault: &str) -> bool {
    fault.starts_with(&part_fault(part, ""))
}

fn report(run: &Run) -> Report {
    let (here, mut report) = (run.here(), Report::default());
    for partition in run.link.partitions().iter().filter(|it| here.catalog.serves(&it.stream)) {
        report.partitions.entry(partition.topic.clone()).or_default().push(partition.report(here));
    }
    let stranded = rescue::warning(run).filter(|_| here.is_coordinator());
    let findings = run.link.findings.lock();
    let faults = findings.faults.iter().map(|(part, (why, _))| part_fault(part, why));
    let lag_ms =
        |(part, _): Part| Some(millis(here.now().saturating_sub(*findings.copied_at.get(part)?)));
    Report {
        faults: faults.chain(stranded).collect(),
        notes: findings.notes.values().flatten().cloned().collect(),
        groups_lag_ms: lag_ms(GROUPS),
        state_lag_ms: [ACLS, TOPICS, GROUPS]
            .into_iter()
            .try_fold(0, |max, it| Some(lag_ms(it)?.max(max))),
        source_ends: findings.source_ends.clone().into_iter().collect(),
        ..report
    }
}

fn halt(run: &Run, topics: &BTreeSet<String>, aborts: bool) -> Result<Vec<Halted>, Fault> {
    let here = run.here();
    here.catalog.refresh_topics(&Vec::from_iter(topics.iter().map(String::as_str)))?;
    run.link.find_partitions()?;
    // Waits for positions that are being written. Later writers see the switch.
    drop(run.link.writing.lock());
    let mut partitions = run.link.partitions();
    partitions.retain(|it| topics.contains(&it.topic));
    let halt = |partition: &CopiedPartition| {
        let mut follower = partition.follower.lock();
        if !partition.progress().is_held {
            return Err::<_, Fault>("the switch was cancelled".into());
        }
        let settled = if aborts { follower.abort_open(here.now_ms()) } else { follower.settle() };
        settled.map_err(|it| it.message)?;
        // Clients may not have asked for durability, but what a switch records must stay true.
        partition.stream.flush()?;
        let writers = here.broker.partition(&partition.stream).writers()?;
        let trimmed = partition.stream.trim_offset().0.cast_signed();
        Ok(Halted {
            topic: partition.topic.clone(),
            state: partition.report(here),
            open: writers.open.iter().map(|(id, first)| (*id, first.0.cast_signed())).collect(),
            producer_id_max: writers.producer_id_max,
            last: follower.last_record().map_err(|it| it.message)?,
            start: Some(trimmed.max(follower.began_from().map_err(|it| it.message)?)),
        })
    };
    let halted = partitions.iter().map(|it| halt(it)).collect::<Result<Vec<_>, _>>()?;
    if aborts {
        subscriptions::set_back(&Round::of(run, Purpose::Switch), topics)?;
        // Records that the source has just deleted must not come back. No switch waits for that.
        run.link
            .trim(&partitions)
            .unwrap_or_else(|why| tracing::warn!(%why, "a copy was not trimmed at its switch"));
    }
    // Afterwards: a later leader has then begun after the switch was written.
    let shards = set_of(partitions.iter().map(|it| it.stream.part().shard()));
    shards.into_iter().try_for_each(|shard| here.catalog.leadership.confirm_shard(shard))?;
    let is_served =
        |it: &CopiedPartition| here.catalog.serves(&it.stream) && !it.stream.is_leaving();
    Ok(halted.into_iter().zip(&partitions).filter(|it| is_served(it.1)).map(|it| it.0).collect())
}
