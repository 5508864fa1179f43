//! What a topic's configuration does to a produced batch: its checks, its timestamps and its compression.

use bytes::{Bytes, BytesMut};
use thetis_catalog::Topic;
use thetis_catalog::config::{Compression, TableMode, TimestampType};
use thetis_records::limits::{
    EXPANDED_BYTES_MAX, NEW_EXPANDED_BYTES_MAX, RECORDS_MAX, USUAL_BYTES_MAX,
};
use thetis_types::{Entry, EntryFormat};

use super::{PRODUCER, Refused};
use crate::records::{self, Batch, BatchError, BatchHeader, Codec, RecordReader};
use crate::settings::Settings;
use crate::wire::{ErrorCode, RecordError};

/// Bytes of expanded records after which other connections get the thread.
const YIELD_BYTES: usize = 256 << 10;

/// Above it, compressing a usual batch takes up to a second.
const QUICK_ZSTD_LEVEL_MAX: i64 = 9;

/// Records of one request that are named as the cause of a refusal.
pub(super) const RECORD_ERRORS_MAX: usize = 10_000;

/// The batch as the topic stores it, and the time of the append if that is the time of its records (else -1).
type Prepared = (BatchHeader, Entry, i64);

/// Checks and prepares a batch: at once if it expands little, otherwise within the node's memory for work. Adds to
/// `expanded_bytes`, which the request has expanded since it last gave up its thread.
pub(super) async fn entry_of(
    topic: &Topic,
    batch: Batch,
    now: Now,
    settings: &Settings,
    expanded_bytes: &mut usize,
) -> Result<Prepared, Refused> {
    PRODUCER.check_size(topic, batch.bytes.len())?;
    let bytes_max = expanded_bytes_max(topic);
    let codec = batch.header.attributes.codec()?;
    let mut expansion = Expansion { batch, bytes_max, records: None };
    let mut attempt = |bytes_max| {
        expansion.bytes_max = bytes_max;
        let prepared = prepare(topic, &mut expansion, now, settings);
        (prepared, expansion.records.take().map_or(0, |it| it.len_bytes()))
    };
    let usual_max = bytes_max.min(USUAL_BYTES_MAX);
    let turns = &settings.clients.turns;
    let (prepared, expanded) = match codec_of(topic).filter(|wanted| *wanted != codec) {
        None => attempt(usual_max),
        Some(Codec::Zstd) if topic.config().zstd_level > QUICK_ZSTD_LEVEL_MAX => {
            turns.long(|| attempt(usual_max)).await
        }
        Some(_) => turns.read(|| attempt(usual_max)).await,
    };
    *expanded_bytes += expanded;
    if *expanded_bytes > YIELD_BYTES {
        *expanded_bytes = 0;
        tokio::task::yield_now().await;
    }
    match prepared {
        Err(refused) if refused.code == ErrorCode::MessageTooLarge && usual_max < bytes_max => {
            // Twice: the codec's window, or the records in another codec.
            settings.clients.work(2 * bytes_max, || attempt(bytes_max).0).await
        }
        prepared => prepared,
    }
}

/// A topic that takes large batches takes them compressed, too.
fn expanded_bytes_max(topic: &Topic) -> usize {
    let bytes = |limit: i64| usize::try_from(limit).unwrap_or(usize::MAX);
    let config = topic.config();
    let of_server =
        bytes(config.max_message_bytes).clamp(NEW_EXPANDED_BYTES_MAX, EXPANDED_BYTES_MAX);
    of_server.min(bytes(config.max_decompressed_bytes))
}

/// A batch that is expanded once, if at all.
struct Expansion {
    batch: Batch,
    bytes_max: usize,
    records: Option<RecordReader>,
}

impl Expansion {
    fn records(&mut self) -> Result<RecordReader, BatchError> {
        if self.batch.header.attributes.codec()? == Codec::None {
            return self.batch.records(self.bytes_max);
        }
        let records = self.records.take().map_or_else(|| self.batch.records(self.bytes_max), Ok)?;
        Ok(self.records.insert(records).clone())
    }
}

fn prepare(
    topic: &Topic,
    expansion: &mut Expansion,
    now: Now,
    settings: &Settings,
) -> Result<Prepared, Refused> {
    let is_stamped = topic.config().timestamp_type == TimestampType::LogAppendTime;
    if !is_stamped {
        correct_timestamp(topic, expansion, now.stamp_ms, settings)?;
    }
    check_topic_rules(topic, expansion, (!is_stamped).then_some(now))?;
    let (header, bytes) = compressed(topic, expansion)?;
    let (payload, max_timestamp, log_append_time_ms) = match is_stamped {
        true => (stamp(&bytes, now.stamp_ms)?, now.stamp_ms, now.stamp_ms),
        false => (bytes, header.max_timestamp, -1),
    };
    let record_count = header.record_count.cast_unsigned();
    let entry = Entry { record_count, max_timestamp, format: EntryFormat::KafkaBatch, payload };
    Ok((header, entry, log_append_time_ms))
}

/// Puts the largest timestamp of the records in the header, which retention and lookups by time go
/// by. Some producers leave it out or set it wrong. If the settings say so, compressed records are expanded only where
/// the header cannot be right.
fn correct_timestamp(
    topic: &Topic,
    expansion: &mut Expansion,
    now_ms: i64,
    settings: &Settings,
) -> Result<(), Refused> {
    let header = expansion.batch.header;
    let after = header.max_timestamp.saturating_sub(now_ms);
    let is_impossible = header.max_timestamp < header.base_timestamp
        || (after > 0 && after > topic.config().timestamp_after_max_ms);
    let is_trusted =
        !settings.checks_compressed_timestamps && header.attributes.codec()? != Codec::None;
    if is_trusted && !is_impossible {
        return Ok(());
    }
    let max_timestamp = match expansion.records().and_then(RecordReader::max_timestamp) {
        Ok(found) => found,
        Err(fault @ (BatchError::TooLarge { .. } | BatchError::Headers(_))) => {
            return Err(fault.into());
        }
        // Consumers are told of records that make no sense.
        Err(_) if !is_impossible => header.max_timestamp,
        Err(fault) => return Err(fault.into()),
    };
    if max_timestamp != header.max_timestamp {
        let mut bytes = BytesMut::from(&expansion.batch.bytes[..]);
        records::set_max_timestamp(&mut bytes, max_timestamp)?;
        expansion.batch = Batch { header: BatchHeader::read(&bytes)?, bytes: bytes.freeze() };
    }
    Ok(())
}

/// The time, in milliseconds since 1970. After a clock was set back, stamps are ahead of it, and a client may have either time.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) stamp_ms: i64,
    pub(super) clock_ms: i64,
}

/// What the topic's configuration demands of a batch. Its timestamps are compared with `now`, if they are kept.
fn check_topic_rules(
    topic: &Topic,
    expansion: &mut Expansion,
    now: Option<Now>,
) -> Result<(), Refused> {
    let header = expansion.batch.header;
    let config = topic.config();
    if let Some(Now { stamp_ms, clock_ms }) = now
        && header.max_timestamp >= 0
    {
        let after = header.max_timestamp.saturating_sub(stamp_ms);
        let before = clock_ms.saturating_sub(header.base_timestamp);
        if after > config.timestamp_after_max_ms
            || before > config.timestamp_before_max_ms
            || after.max(before) > config.timestamp_difference_max_ms
        {
            let why = format!(
                "timestamps up to {} are outside what the topic allows around {clock_ms}",
                header.max_timestamp
            );
            return Err(Refused::new(ErrorCode::InvalidTimestamp, why));
        }
    }
    // A limit that the topic has chosen holds also where nothing else looks at the records.
    let has_limit =
        usize::try_from(config.max_decompressed_bytes).is_ok_and(|it| it < EXPANDED_BYTES_MAX);
    if has_limit && header.attributes.codec()? != Codec::None {
        expansion.records()?;
    }
    if config.cleanup.compacts {
        // Debezium's event for TRUNCATE has no key. Compaction keeps such records.
        check_keys(expansion, config.table != TableMode::Cdc)?;
    }
    Ok(())
}

/// A compacted topic is nothing without keys. The records at fault are named, so that a producer can
/// tell them from the ones that only shared their batch.
fn check_keys(expansion: &mut Expansion, are_required: bool) -> Result<(), Refused> {
    let count = expansion.batch.header.record_count;
    if count.unsigned_abs() > RECORDS_MAX {
        let why = format!(
            "a batch of {count} records is over the limit of {RECORDS_MAX} for a compacted topic"
        );
        return Err(Refused::new(ErrorCode::RecordListTooLarge, why));
    }
    let why = "a record of a compacted topic needs a key".to_owned();
    let mut records = Vec::new();
    for (batch_index, record) in (0..).zip(expansion.records()?.raw()) {
        if record?.key.is_none() && are_required && records.len() < RECORD_ERRORS_MAX {
            let batch_index_error_message = Some(why.clone());
            records.push(RecordError { batch_index, batch_index_error_message });
        }
    }
    match records.is_empty() {
        true => Ok(()),
        false => Err(Refused { code: ErrorCode::InvalidRecord, message: Some(why), records }),
    }
}

/// The codec that the topic asks for (`compression.type`), if any.
fn codec_of(topic: &Topic) -> Option<Codec> {
    Some(match topic.config().compression {
        Compression::Producer => return None,
        Compression::Uncompressed => Codec::None,
        Compression::Gzip => Codec::Gzip,
        Compression::Snappy => Codec::Snappy,
        Compression::Lz4 => Codec::Lz4,
        Compression::Zstd => Codec::Zstd,
    })
}

/// The batch in that codec. After a success, `expansion` may no longer have its bytes.
fn compressed(topic: &Topic, expansion: &mut Expansion) -> Result<(BatchHeader, Bytes), Refused> {
    let config = topic.config();
    let batch = &mut expansion.batch;
    let own = batch.header.attributes.codec()?;
    let Some(codec) = codec_of(topic).filter(|codec| *codec != own) else {
        return Ok((batch.header, std::mem::take(&mut batch.bytes)));
    };
    expansion.records = None;
    let level = match codec {
        Codec::Gzip => i32::try_from(config.gzip_level).ok(),
        Codec::Zstd => i32::try_from(config.zstd_level).ok(),
        _ => None,
    };
    let bytes = records::recompress(batch, codec, level, expansion.bytes_max)?;
    let header = BatchHeader::read(&bytes)?;
    PRODUCER.check_size(topic, bytes.len())?;
    Ok((header, bytes))
}

/// The batch with the time of the append as that of its records.
fn stamp(bytes: &[u8], now_ms: i64) -> Result<Bytes, Refused> {
    let mut stamped = BytesMut::from(bytes);
    records::stamp_append_time(&mut stamped, now_ms)?;
    Ok(stamped.freeze())
}
