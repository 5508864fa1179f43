//! Policies that limit backlogs: time to live and backlog quotas. `upkeep` applies them at intervals.

use serde_json::Value;
use thetis_stream::Stream;
use thetis_types::Offset;

use crate::error::Refused;
use crate::policies::{Policies, number};
use crate::wire::ServerError;

const TIME_TO_LIVE: &str = "messageTTL";
const SIZE_QUOTA: &str = "backlogQuotaMap/destination_storage";
const AGE_QUOTA: &str = "backlogQuotaMap/message_age";

/// The first message that is at most so old; the start if the age is negative.
fn younger_than(stream: &Stream, ms: i64) -> Result<Offset, Refused> {
    if ms < 0 {
        return Ok(stream.trim_offset());
    }
    // Before the search, so that a message that arrives meanwhile does not count as old.
    let end = stream.committed_end();
    Ok(stream.first_at_time(stream.believed_ms().saturating_sub(ms))?.unwrap_or(end))
}

/// The first entry from which the rest has at most so many bytes; the start if they are negative.
pub(crate) fn smaller_than(stream: &Stream, bytes: i64) -> Result<Offset, Refused> {
    let (mut low, end) = (stream.trim_offset(), stream.committed_end());
    let Ok(bytes) = u64::try_from(bytes) else { return Ok(low) };
    let mut high = end;
    while low < high {
        let middle = Offset(low.0.midpoint(high.0));
        match stream.bytes_between(middle, end)? <= bytes {
            true => high = middle,
            false => low = middle.plus(1),
        }
    }
    Ok(low)
}

/// Whether the policies limit what subscriptions have not acknowledged.
pub(crate) fn is_limited(policies: &Policies) -> bool {
    [TIME_TO_LIVE, SIZE_QUOTA, AGE_QUOTA].iter().any(|name| policies.contains_key(*name))
}

/// For each quota, the first message within it, and how producers are refused; not at all if it drops messages. Blocks.
fn quotas(
    stream: &Stream,
    policies: &Policies,
) -> Result<Vec<(Offset, Option<ServerError>)>, Refused> {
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
        all.push((smaller_than(stream, bytes)?, refusal(quota)));
    }
    if let Some(quota) = policies.get(AGE_QUOTA)
        && let Some(seconds) = limit(&quota["limitTime"])
    {
        all.push((younger_than(stream, seconds.saturating_mul(1_000))?, refusal(quota)));
    }
    Ok(all)
}

/// How producers are refused if a quota does not allow a backlog from `needed` on.
pub(crate) fn refusal(
    stream: &Stream,
    needed: Offset,
    policies: &Policies,
) -> Result<Option<ServerError>, Refused> {
    let quotas = tokio::task::block_in_place(|| quotas(stream, policies))?;
    Ok(quotas.into_iter().find_map(|(first, error)| error.filter(|_| needed < first)))
}

/// The first message that neither the time to live nor a quota drops. Blocks.
pub(crate) fn first_kept(stream: &Stream, policies: &Policies) -> Result<Offset, Refused> {
    let seconds = policies.get(TIME_TO_LIVE).and_then(number).filter(|seconds| *seconds > 0);
    let alive = younger_than(stream, seconds.unwrap_or(-1).saturating_mul(1_000))?;
    let evicting = quotas(stream, policies)?.into_iter().filter(|(_, error)| error.is_none());
    Ok(evicting.map(|(first, _)| first).fold(alive, Offset::max))
}
