//! Policies that limit backlogs: time to live and backlog quotas. `upkeep` applies them at intervals.

use serde_json::Value;
use thetis_catalog::{Retention, start_of_last};
use thetis_stream::Stream;
use thetis_types::Offset;

use crate::error::Refused;
use crate::policies::{Policies, number};
use crate::wire::ServerError;

pub(crate) const TIME_TO_LIVE: &str = "messageTTL";
pub(crate) const SIZE_QUOTA: &str = "backlogQuotaMap/destination_storage";
pub(crate) const AGE_QUOTA: &str = "backlogQuotaMap/message_age";

/// The first message that is within both limits. Blocks.
pub(crate) fn first_within(stream: &Stream, limits: Retention) -> Result<Offset, Refused> {
    // Before the search, so that a message that arrives meanwhile does not count as old.
    let (start, end) = (stream.trim_offset(), stream.committed_end());
    let young = limits.age_ms.map(|ms| stream.times().first_within_age(ms)).transpose()?;
    let small = limits.bytes.map(|bytes| start_of_last(stream, bytes)).transpose()?;
    Ok(young.map_or(start, |it| it.unwrap_or(end)).max(small.unwrap_or(start)))
}

/// Whether the policies limit what subscriptions have not acknowledged.
pub(crate) fn is_limited(policies: &Policies) -> bool {
    [TIME_TO_LIVE, SIZE_QUOTA, AGE_QUOTA].iter().any(|name| policies.contains_key(*name))
}

/// The limit of each quota, and how it refuses producers; not at all if it drops messages.
fn quotas(policies: &Policies) -> Vec<(Retention, Option<ServerError>)> {
    let refusal = |quota: &Value| match quota["policy"].as_str() {
        Some("consumer_backlog_eviction") => None,
        Some("producer_exception") => Some(ServerError::ProducerBlockedQuotaExceededException),
        _ => Some(ServerError::ProducerBlockedQuotaExceededError),
    };
    let limit = |value: &Value| number(value).filter(|limit| *limit > 0);
    let mut all = Vec::new();
    if let Some(quota) = policies.get(SIZE_QUOTA)
        && let Some(bytes) = limit(&quota["limitSize"]).or(limit(&quota["limit"]))
    {
        all.push((Retention::of(-1, bytes), refusal(quota)));
    }
    if let Some(quota) = policies.get(AGE_QUOTA)
        && let Some(seconds) = limit(&quota["limitTime"])
    {
        all.push((Retention::of(seconds.saturating_mul(1_000), -1), refusal(quota)));
    }
    all
}

/// How producers are refused if a quota does not allow a backlog from `needed` on.
pub(crate) fn refusal(
    stream: &Stream,
    needed: Offset,
    policies: &Policies,
) -> Result<Option<ServerError>, Refused> {
    for (limit, error) in quotas(policies).into_iter().filter(|(_, error)| error.is_some()) {
        if needed < tokio::task::block_in_place(|| first_within(stream, limit))? {
            return Ok(error);
        }
    }
    Ok(None)
}

/// The limits beyond which the time to live or a quota drops messages.
pub(crate) fn expiry(policies: &Policies) -> Retention {
    let seconds = policies.get(TIME_TO_LIVE).and_then(number).filter(|seconds| *seconds > 0);
    let alive = Retention::of(seconds.unwrap_or(-1).saturating_mul(1_000), -1);
    let evicting = quotas(policies).into_iter().filter(|(_, error)| error.is_none());
    let least = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
    evicting.fold(alive, |all, (it, _)| Retention {
        age_ms: least(all.age_ms, it.age_ms),
        bytes: least(all.bytes, it.bytes),
    })
}

/// Which of them may have dropped a message, for operators.
pub(crate) fn cause(policies: &Policies) -> &'static str {
    let evicts = quotas(policies).iter().any(|(_, error)| error.is_none());
    match (policies.contains_key(TIME_TO_LIVE), evicts) {
        (true, true) => "the message TTL or a backlog quota",
        (true, false) => "the message TTL",
        (false, _) => "a backlog quota",
    }
}
