//! Shows a node as several brokers to an idempotent producer of librdkafka that writes to a bucket
//! (docs/clients/high-rates.md#aliases). Owns which connections get such *aliases*, and which partition belongs to which.
//!
//! The client has five requests in flight to a broker, each for one partition, and each waits for an upload.
//!
//! 1. Its first Metadata request looks like that of an admin tool, and gets the true nodes.
//! 2. When one connection carries the batches of two aliases, a batch gets NOT_LEADER_OR_FOLLOWER. A transactional producer is left to
//!    its periodic refresh.
//! 3. The client asks again, on a connection that it has just used. One that has carried such a batch gets the aliases.
//!
//! A client that asks on another connection is back at step 1. When it changes a partition's broker, a batch may overtake a refused one;
//! `session/gaps.rs` has it send both again.

use std::time::Duration;

use thetis_catalog::Topic;

use super::Consumer;
use super::produce::{known_topic, refuse};
use crate::broker::Broker;
use crate::records::BatchHeader;
use crate::settings::Settings;
use crate::wire::{ErrorCode, MetadataBroker, MetadataResponse, ProduceRequest, ProduceResponse};

/// The first version of librdkafka that tells brokers at one address apart.
const VERSION_MIN: (u32, u32) = (2, 10);
/// Aliases of all nodes together. Each is a thread in the client.
const TOTAL_MAX: usize = 96;
/// Partitions that one alias can serve without delay.
const PARTITIONS_PER_ALIAS: usize = 4;
/// Alias `n` of a node has its id plus `n` times this. Alias 0 is the node itself.
const ID_STEP: i32 = 1_000_000;
/// The share of a node's connections up to which a producer is sent to aliases, and up to which it keeps them.
const OFFERED_UP_TO_PERCENT: usize = 50;
const KEPT_UP_TO_PERCENT: usize = 75;
/// The pause between two refusals doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Whether a client that names itself so in ApiVersions can use aliases. Python's gives the library's version last; the other
/// bindings of Confluent have the library's version as their own.
pub(super) fn are_understood(name: &str, version: &str) -> bool {
    let version = match version.split_once("rdkafka-") {
        Some((_, of_library)) => of_library,
        None if name == "librdkafka" || name.starts_with("confluent-kafka-") => version,
        None => return false,
    };
    let mut numbers = version.trim_start_matches('v').split('.').map(|it| it.parse().ok());
    numbers.next().flatten().zip(numbers.next().flatten()).is_some_and(|it| it >= VERSION_MIN)
}

/// How the partitions of a topic are spread over the aliases of their leaders. All nodes compute the same, also while one is down.
#[derive(Clone, Copy)]
struct AliasLayout {
    shards: usize,
    aliases: usize,
}

impl AliasLayout {
    /// None if the topic needs no alias.
    fn of(broker: &Broker, topic: &Topic) -> Option<AliasLayout> {
        if !topic.config().profile.awaits_objects() {
            return None;
        }
        let shards =
            broker.catalog.view().shards.values().filter(|it| !it.is_closed).count().max(1);
        let wanted = topic.partitions.len().div_ceil(shards * PARTITIONS_PER_ALIAS);
        let aliases = wanted.min(TOTAL_MAX / shards).min(broker.settings.aliases_max);
        (aliases > 1).then_some(AliasLayout { shards, aliases })
    }

    fn alias_of(self, partition: i32) -> usize {
        // New partitions go to the shards in turn.
        usize::try_from(partition).unwrap_or(0) / self.shards % self.aliases
    }
}

/// What the batches on one connection have shown.
#[derive(Debug, Default)]
pub(crate) struct Aliases {
    /// The most aliases that one of their topics has.
    count: usize,
    last_alias: Option<usize>,
    pause: Duration,
    pause_ends: Duration,
    /// Its client has needed aliases when the node had no room for them.
    is_denied: bool,
}

impl Aliases {
    /// Notes the alias of a batch. Returns whether its client should ask for the leaders.
    fn note(&mut self, alias: usize, now: Duration) -> bool {
        let is_shared = self.last_alias.replace(alias).is_some_and(|it| it != alias);
        if !is_shared || now < self.pause_ends {
            return false;
        }
        self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        (self.pause_ends, self.last_alias) = (now + self.pause, None);
        true
    }

    /// How many aliases Metadata must list on this connection; 0 if it gets none.
    pub(super) fn count(&self, broker: &Broker) -> usize {
        let has_room = self.count <= room(broker, KEPT_UP_TO_PERCENT);
        if has_room && !self.is_denied { self.count } else { 0 }
    }
}

/// How many more connections stay within `percent` of those that are allowed.
fn room(broker: &Broker, percent: usize) -> usize {
    let Settings { clients, connections_max, .. } = &broker.settings;
    let allowed = clients.max().min(*connections_max).saturating_mul(percent) / 100;
    allowed.saturating_sub(clients.open())
}

/// The refusal of step 2, if `request` is to get it.
pub(crate) fn refusal(
    broker: &Broker,
    request: &ProduceRequest,
    version: i16,
    connection: &Consumer,
) -> Option<ProduceResponse> {
    let aliases = connection.aliases.get().filter(|_| request.acks != 0)?;
    let [asked] = &request.topic_data[..] else { return None };
    let [batch] = &asked.partition_data[..] else { return None };
    let topic = known_topic(broker, asked, version)?;
    let layout = AliasLayout::of(broker, &topic)?;
    let header =
        BatchHeader::read(batch.records.as_ref()?).ok().filter(|it| it.producer_id >= 0)?;
    let stream = topic.partition(batch.index)?;
    let now = broker.catalog.environment().clock.monotonic();
    let mut aliases = aliases.lock();
    aliases.count = aliases.count.max(layout.aliases);
    if !aliases.note(layout.alias_of(batch.index), now) {
        return None;
    }
    let room = room(broker, OFFERED_UP_TO_PERCENT);
    aliases.is_denied = !broker.promised_connections.lock().add(layout.aliases, room, now);
    // If its transaction is being aborted, the client neither retries nor drops a refused batch, and hangs.
    if aliases.is_denied || header.attributes.is_transactional() {
        return None;
    }
    drop(aliases);
    // The batches that are in flight behind it must not be stored first.
    broker.partitions.of(stream).note_refused(&header).ok()?;
    let why = "an alias of this broker leads the partition; refresh the metadata";
    let responses = refuse(request.topic_data.clone(), ErrorCode::NotLeaderOrFollower, why);
    Some(ProduceResponse { responses, ..ProduceResponse::default() })
}

/// Whether `name` is the id of this node or of one of its aliases. An admin client may share the handle of a producer.
pub(super) fn names_this_node(broker: &Broker, name: &str) -> bool {
    let me = broker.settings.node_id;
    let is_mine = |id: i32| id == me || id % ID_STEP == me;
    name.parse().is_ok_and(|id: i32| is_mine(id) && id.to_string() == name)
}

/// Adds at least `count` aliases for each broker, whatever topics the response has: the client drops a broker that is left out.
pub(super) fn show(broker: &Broker, mut count: usize, response: &mut MetadataResponse) {
    if response.brokers.iter().any(|it| it.node_id >= ID_STEP) {
        return;
    }
    let id_of = |node: i32, alias: usize| node + ID_STEP * i32::try_from(alias).unwrap_or(0);
    for topic in &mut response.topics {
        let found = topic.name.as_ref().and_then(|name| broker.catalog.get(name));
        let Some(layout) = found.and_then(|it| AliasLayout::of(broker, &it)) else { continue };
        count = count.max(layout.aliases);
        for partition in topic.partitions.iter_mut().filter(|it| it.leader_id >= 0) {
            let alias = layout.alias_of(partition.partition_index);
            partition.leader_id = id_of(partition.leader_id, alias);
        }
    }
    let nodes = response.brokers.clone();
    for alias in 1..count {
        let of = |it: &MetadataBroker| MetadataBroker {
            node_id: id_of(it.node_id, alias),
            ..it.clone()
        };
        response.brokers.extend(nodes.iter().map(of));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_that_tell_brokers_at_one_address_apart_get_aliases() {
        for (name, version, expected) in [
            ("confluent-kafka-python", "2.16.0-rdkafka-2.16.0", true),
            ("confluent-kafka-python", "2.12.0-rdkafka-2.8.0", false),
            ("confluent-kafka-go", "2.10.1", true),
            ("librdkafka", "v2.9.0", false),
            ("librdkafka", "3.0.0-RC1", true),
            ("apache-kafka-java", "4.1.0", false),
        ] {
            assert_eq!(are_understood(name, version), expected, "{name} {version}");
        }
    }

    #[test]
    fn a_client_is_sent_to_ask_ever_more_rarely() {
        let mut aliases = Aliases::default();
        let mut asks = |alias, ms| aliases.note(alias, Duration::from_millis(ms));
        assert!(!asks(0, 0) && !asks(0, 0) && asks(1, 0));
        assert!(!asks(2, 0) && !asks(3, 499) && asks(4, 500));
        assert!(!asks(5, 600) && !asks(6, 1_499) && asks(7, 1_500));
    }
}
