//! Tells a source that is a Thetis how far its topics are copied, so that it keeps the rest (docs/formats/links.md).

use std::time::Duration;

use thetis_kafka::wire::{ErrorCode, FetchRequest};
use thetis_kafka::{AS_STORED, SITE};

use super::Round;
use crate::client::requests;
use crate::fault::Fault;
use crate::here::Cluster as _;
use crate::remarks::Outcome;
use crate::source::{self, Source};

/// How often the source is told although nothing was copied. It ends a hold after a week of silence.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Topics in one request.
const TOPICS_MAX: usize = 100;
/// A version of Fetch that names topics, and has a rack.
const VERSION: i16 = 12;
/// No broker has this id, so any is asked.
const ANY_BROKER: i32 = -1;

pub(crate) fn renew(round: &Round<'_>, source: &mut Source) -> Result<Outcome, Fault> {
    let (here, mut outcome) = (round.here(), Outcome::default());
    let mut told = round.link.holds.lock();
    let mut topics = round.link.followed(false);
    topics
        .retain(|it| round.writes() && it.origin().is_some_and(|it| source::is_site(it.source_id)));
    // A failover aborts open transactions, and a rescue then needs their records.
    let (ends, now) = (here.stable_ends(&topics), here.now());
    // A topic that has failed over stays held, for a rescue.
    let gone = told.keys().filter(|it| here.catalog.get(it).is_none());
    let mut due = Vec::from_iter(gone.map(|it| (it.clone(), Vec::new())));
    for topic in &topics {
        let end = |index| ends.get(&(topic.name.clone(), index)).copied();
        let ends: Option<Vec<i64>> = (0..topic.partition_count().cast_signed()).map(end).collect();
        let last = told.get(&topic.name).filter(|(_, at)| now < *at + RENEWAL_INTERVAL);
        let ends = ends.filter(|ends| last.is_none_or(|it| it.0 != *ends));
        due.extend(ends.map(|ends| (topic.name.clone(), ends)));
    }
    // Another node or link may have come first.
    if send(round, source, &due)? || send(round, source, &due)? {
        told.extend(due.into_iter().map(|(topic, ends)| (topic, (ends, now))));
        told.retain(|_, (ends, _)| !ends.is_empty());
    } else {
        outcome
            .notes
            .push("the source does not hold all records for this link; its log says why".into());
    }
    Ok(outcome)
}

/// Ends the holds of the topics that a round is about. One that this misses ends by itself.
pub(crate) fn release(round: &Round<'_>) {
    if let Err(why) = try_release(round, &mut round.remote.source()) {
        tracing::info!(link = round.link.name, %why, "the source was not told that it need not hold records");
    }
}

fn try_release(round: &Round<'_>, source: &mut Source) -> Result<(), Fault> {
    let mut names = Vec::from_iter(source.list(None)?.topics.into_keys());
    names.retain(|it| round.is_about(it));
    let any =
        Vec::from_iter(names.iter().map(String::as_str).max_by_key(|it| round.remote.chooses(it)));
    let mut is_site = false;
    source.describe(None, &any, Some(&[SITE]), |result| {
        is_site = result.configs.iter().any(|it| it.name == SITE);
        Ok(())
    })?;
    // A renewal must not come afterwards.
    let _told = round.link.holds.lock();
    let topics = names.into_iter().filter(|_| is_site).map(|it| (it, Vec::new()));
    send(round, source, &Vec::from_iter(topics)).map(drop)
}

/// False if the source has refused some.
fn send(
    round: &Round<'_>,
    source: &mut Source,
    topics: &[(String, Vec<i64>)],
) -> Result<bool, Fault> {
    let mut is_held = true;
    for topics in topics.chunks(TOPICS_MAX) {
        let topics = topics.iter().map(|(name, ends)| {
            let offsets = Vec::from_iter((0..).zip(ends.iter().copied()));
            requests::fetch_topic(name, &offsets, 0)
        });
        let request = FetchRequest {
            isolation_level: AS_STORED,
            rack_id: format!("{}@{}", round.link.name, round.here().broker.cluster_id()),
            // Release 0.4.0 takes it for an ordinary fetch.
            max_bytes: 1,
            topics: topics.collect(),
            ..FetchRequest::default()
        };
        is_held &= source.ask(ANY_BROKER, VERSION, request)?.error_code == ErrorCode::None;
    }
    Ok(is_held)
}
