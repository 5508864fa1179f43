//! A storm of producers that write one batch each, between an idempotent producer's batch and its retry.

use std::time::{Duration, Instant};

use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use kafka_protocol::protocol::Request as _;
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::Producer;
use thetis_e2e::wire::codec::Writer;
use thetis_e2e::wire::requests::{PRODUCE_VERSION, produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};

use super::{POLL_EVERY, raw};

pub(super) const TOPIC: &str = "storm";
pub(super) const PRODUCERS: u64 = 6_000;
/// So many requests are sent before their responses are read.
const PIPELINED: usize = 200;
/// A node may refuse new producers, so the storm also ends after this time.
const DURATION_MAX: Duration = Duration::from_secs(60);
const INIT_VERSION: i16 = 1;

/// A batch that was acknowledged before the storm.
pub(super) struct Acknowledged {
    batch: Vec<u8>,
    offset: i64,
}

impl Acknowledged {
    pub(super) fn write(bootstrap: &str) -> Acknowledged {
        let producer = eventually("a producer gets an id", || {
            raw::ask_any(bootstrap, |connection| new_producers(connection, 1)?.pop())
        });
        let batch = raw::batch_of(b"once", producer);
        Acknowledged { offset: raw::append(bootstrap, TOPIC, 0, &batch), batch }
    }

    pub(super) fn check_retry(&self, bootstrap: &str) {
        let offset = raw::append(bootstrap, TOPIC, 0, &self.batch);
        assert_eq!(offset, self.offset, "a retry after the storm was stored a second time");
    }
}

/// Returns how many producers have written.
pub(super) fn run(bootstrap: &str) -> u64 {
    let began = Instant::now();
    let goes_on = |written| written < PRODUCERS && began.elapsed() < DURATION_MAX;
    let mut written = 0;
    while goes_on(written) {
        raw::ask_any(bootstrap, |connection| {
            // The first one finds out whether this node leads.
            written += write_once_each(connection, 1)?;
            while goes_on(written) {
                written += write_once_each(connection, PIPELINED)?;
            }
            Some(())
        });
        std::thread::sleep(POLL_EVERY);
    }
    written
}

fn new_producers(connection: &mut Connection, count: usize) -> Option<Vec<Producer>> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let body = Writer::of(&request, INIT_VERSION);
    for _ in 0..count {
        connection.send(InitProducerIdRequest::KEY, INIT_VERSION, &body).ok()?;
    }
    let receive = |_| {
        let given: InitProducerIdResponse = connection.receive().ok()?.1.message(INIT_VERSION);
        let producer =
            Producer { id: given.producer_id.0, epoch: given.producer_epoch, sequence: 0 };
        (given.error_code == code::NONE).then_some(producer)
    };
    (0..count).map(receive).collect()
}

/// How many of `count` new producers have written, if any.
fn write_once_each(connection: &mut Connection, count: usize) -> Option<u64> {
    for producer in new_producers(connection, count)? {
        let body = produce_body(TOPIC, 0, -1, &raw::batch_of(b"storm", producer));
        connection.send(api::PRODUCE, PRODUCE_VERSION, &body).ok()?;
    }
    let responses = (0..count).map_while(|_| connection.receive().ok());
    let written = responses.map(|(_, it)| u64::from(read_produced(it).code == code::NONE)).sum();
    (written > 0).then_some(written)
}
