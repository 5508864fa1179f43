//! Recent rates, for charts. The samples of the nodes are added by their age, so their clocks need not agree.

use serde::{Deserialize, Serialize};
use thetis_catalog::TopicId;

use super::{NamedTopic, RateHistory, RatePoint, RecordRates, current};
use crate::Backend;
use crate::api::{Call, Error, NoParams, Request, Routes};
use crate::traffic::milliseconds;
use crate::traffic::rates::INTERVAL_MS;

operations! {
    /// Show a topic's recent rates
    SHOW_TOPIC_HISTORY: "GET /api/v1/topics/{topic}/history", [Describe on Topic],
        of_topic(NamedTopic) -> RateHistory, calls [SAMPLES];
    /// Show the recent rates of all topics together
    SHOW_HISTORY: "GET /api/v1/history", [Describe on Cluster],
        of_all(NoParams) -> RateHistory;
}

#[derive(Serialize, Deserialize)]
struct Samples {
    /// The newest first.
    rates: Vec<RecordRates>,
    /// Whether the node has dropped older ones to save memory.
    is_cut: bool,
}

const SAMPLES: Call<Option<TopicId>, Samples> = Call::new("rate-history", samples_here);

fn samples_here(backend: &Backend, topic: Option<TopicId>) -> Result<Samples, Error> {
    let rates = backend.traffic.rates.lock();
    Ok(Samples { rates: rates.history(topic).collect(), is_cut: topic.is_some() && rates.is_cut() })
}

fn of_topic(request: &Request, NamedTopic { topic }: NamedTopic) -> Result<RateHistory, Error> {
    let topic = current(&request.backend, &topic)?;
    Ok(history(&request.backend, Some(topic.id)))
}

fn of_all(request: &Request, _: NoParams) -> Result<RateHistory, Error> {
    Ok(history(&request.backend, None))
}

fn history(backend: &Backend, topic: Option<TopicId>) -> RateHistory {
    let age = backend.traffic.now().saturating_sub(backend.traffic.rates.lock().sampled);
    let mut time_ms = backend.now_ms().saturating_sub_unsigned(milliseconds(age));
    let replies = SAMPLES.on_all(backend, &topic);
    let nodes = || replies.answered.iter().map(|(_, samples)| samples);
    let longest = nodes().map(|it| it.rates.len()).max().unwrap_or(0);
    let count = nodes().filter(|it| it.is_cut).map(|it| it.rates.len()).min().unwrap_or(longest);
    let mut points = Vec::new();
    for index in 0..count {
        let mut rates = RecordRates::default();
        nodes().filter_map(|it| it.rates.get(index)).for_each(|of_node| rates += *of_node);
        points.push(RatePoint { time_ms, rates });
        time_ms -= i64::from(INTERVAL_MS);
    }
    points.reverse();
    RateHistory { interval_ms: INTERVAL_MS, points, unanswered: replies.unanswered }
}
