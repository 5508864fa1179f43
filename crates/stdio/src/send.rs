//! The loop of `thetis produce` for input that is written as it is, and what its flags give each record.

use bytes::Bytes;
use thetis_kafka::records::Header;
use thetis_link::client::{ClientError, NewRecord, Producer};
use thetis_types::clock::Clock;

use crate::input::{InputError, InputItem, RecordInput};
use crate::{json_input, output};

/// What every record gets.
pub struct RecordOptions {
    /// For an item without a key.
    pub key: Option<Bytes>,
    /// Added to those of the record.
    pub headers: Vec<Header>,
    /// Replaces that of the record.
    pub timestamp: Option<i64>,
    /// Whether an empty value becomes null.
    pub is_empty_null: bool,
}

impl RecordOptions {
    /// The record of an item, whose `number` counts from one.
    #[must_use]
    pub fn record_of(&self, item: InputItem, number: u64, now_ms: i64) -> NewRecord {
        if number == 1 && json_input::is_consumed(&item.value) {
            output::note("each line becomes one value; --from-json makes a copy of the records");
        }
        self.apply(NewRecord {
            key: item.key.or_else(|| self.key.clone()),
            value: Some(item.value),
            timestamp: now_ms,
            ..NewRecord::default()
        })
    }

    /// Gives a record all but the key.
    #[must_use]
    pub fn apply(&self, mut record: NewRecord) -> NewRecord {
        record.headers.extend_from_slice(&self.headers);
        record.timestamp = self.timestamp.unwrap_or(record.timestamp);
        record.value.take_if(|value| self.is_empty_null && value.is_empty());
        record
    }
}

/// Why records were not passed on.
#[derive(Debug)]
pub enum SendError {
    /// The input is wrong.
    Input(InputError),
    /// The producer has failed.
    Client(ClientError),
}

/// Gives `producer` the next record, and further ones until a read would wait. Returns false at the end of the input. The
/// caller flushes.
pub fn add_until_waiting(
    input: &mut RecordInput,
    options: &RecordOptions,
    clock: &dyn Clock,
    producer: &mut Producer,
) -> Result<bool, SendError> {
    while let Some(item) = input.read().map_err(SendError::Input)? {
        let record = options.record_of(item, input.count(), clock.wall_ms());
        producer.add(record).map_err(SendError::Client)?;
        if input.would_wait() {
            return Ok(true);
        }
    }
    Ok(false)
}
