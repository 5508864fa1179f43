//! Single Kafka requests to a cluster under faults. They go to each node in turn, and never wait long.

use std::time::Duration;

use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{PRODUCE_VERSION, Produced, produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The first result that `ask` gets from one of the addresses, which are separated by commas.
pub(super) fn ask_any<T>(
    bootstrap: &str,
    mut ask: impl FnMut(&mut Connection) -> Option<T>,
) -> Option<T> {
    bootstrap.split(',').find_map(|it| ask(&mut Connection::open_within(it, TIMEOUT).ok()?))
}

pub(super) fn batch_of(value: &[u8], producer: Producer) -> Vec<u8> {
    batch::encode(&[Record::new(batch::now_ms(), value)], Codec::None, producer)
}

/// The response of the partition's leader.
pub(super) fn produce(
    bootstrap: &str,
    topic: &str,
    partition: i32,
    batch: &[u8],
) -> Option<Produced> {
    let body = produce_body(topic, partition, -1, batch);
    ask_any(bootstrap, |connection| {
        let produced = read_produced(connection.call(api::PRODUCE, PRODUCE_VERSION, &body).ok()?);
        (produced.code != code::NOT_LEADER_OR_FOLLOWER).then_some(produced)
    })
}

/// Sends a batch until it is acknowledged, and returns its offset.
pub(super) fn append(bootstrap: &str, topic: &str, partition: i32, batch: &[u8]) -> i64 {
    thetis_e2e::wait::eventually(&format!("{topic} takes a batch"), || {
        match produce(bootstrap, topic, partition, batch) {
            Some(Produced { code: code::NONE, base_offset }) => Ok(base_offset),
            refused => Err(refused),
        }
    })
}
