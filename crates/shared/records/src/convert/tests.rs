//! Conversions in all directions, whole and in pieces.

use thetis_types::{AttemptId, Epoch, HeadVersion};

use super::*;
use crate::kafka::{Batch, Header, Record};
use crate::limits::{HEADERS_MAX, NEW_EXPANDED_BYTES_MAX, RECORDS_MAX};
use crate::pulsar::client::{Compression, pack};
use crate::pulsar::{KeyValue, SingleMetadata};

pub(super) fn stored(format: EntryFormat, record_count: u32, payload: Bytes) -> StoredEntry {
    StoredEntry {
        base_offset: Offset(7),
        record_count,
        epoch: Epoch(1),
        version: HeadVersion(1),
        max_timestamp: 9,
        attempt: AttemptId::NONE,
        format,
        payload,
    }
}

pub(super) fn records_of(bytes: &Bytes) -> Vec<Record> {
    let batch = Batch { header: BatchHeader::read(bytes).unwrap(), bytes: bytes.clone() };
    batch.verify().unwrap();
    Vec::from_iter(batch.records(EXPANDED_BYTES_MAX).unwrap().map(Result::unwrap))
}

#[test]
fn a_message_that_expands_far_is_compressed_for_kafka() {
    let value = vec![0; UNCOMPRESSED_BYTES_MAX];
    let uncompressed_size = value.len().try_into().ok();
    let zstd = Metadata { compression: Some(3), uncompressed_size, ..Metadata::default() };
    let message = pulsar::join(&zstd.encode_to_vec(), &zstd::encode_all(&*value, 1).unwrap());
    let batch = to_kafka(&stored(EntryFormat::PulsarMessage, 1, message)).unwrap();
    assert!(batch.len() < 1 << 20);
    assert!(records_of(&batch)[0].value == Some(value.into()));
}

#[test]
fn what_goes_there_and_back_is_the_same() {
    let header = Header { key: "h".into(), value: Some(vec![0xff].into()) };
    for codec in Codec::ALL {
        let mut batch = BatchBuilder::new(Attributes::new(codec));
        batch.push(5, Some(b"k"), Some(b"v"), std::slice::from_ref(&header)).unwrap();
        batch.push(9, Some(&[0xff]), None, &[]).unwrap();
        batch.push(8, None, Some(b""), &[]).unwrap();
        let bytes = batch.build().unwrap();
        let kafka = stored(EntryFormat::KafkaBatch, 3, bytes.clone());
        let message = to_pulsar(&kafka).unwrap().unwrap();
        let back = to_kafka(&stored(EntryFormat::PulsarMessage, 3, message)).unwrap();
        assert_eq!(records_of(&back), records_of(&bytes), "{codec:?}");
    }
}

#[test]
fn a_record_that_is_gone_keeps_its_place() {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None)).until(2);
    batch.push_at(1, 5, Some(b"a"), Some(b"v"), &[]).unwrap();
    let entry = stored(EntryFormat::KafkaBatch, 3, batch.build().unwrap());
    let message = to_pulsar(&entry).unwrap().unwrap();
    let parsed = pulsar::parse(&message).unwrap();
    assert_eq!(parsed.metadata.count(), 3);
    assert_eq!(pulsar::singles(&parsed).unwrap().len(), 3);
    let nothing = BatchBuilder::new(Attributes::new(Codec::None)).until(i32::MAX - 1).build();
    let entry = stored(EntryFormat::KafkaBatch, i32::MAX.unsigned_abs(), nothing.unwrap());
    assert!(to_pulsar(&entry).unwrap().is_none());
}

/// A compressed batch of Pulsar with `count` values of a MiB, each filled with its index.
pub(super) fn large_batch(count: u8) -> StoredEntry {
    let single = SingleMetadata { payload_size: 1 << 20, ..SingleMetadata::default() };
    let singles = Vec::from_iter((0..count).map(|it| (single.clone(), vec![it; 1 << 20].into())));
    let metadata = Metadata { num_messages_in_batch: Some(count.into()), ..Metadata::default() };
    stored(
        EntryFormat::PulsarMessage,
        count.into(),
        pack(metadata, &singles, Compression::Zstd).unwrap(),
    )
}

#[test]
fn kafka_reads_a_large_entry_in_pieces_that_leave_nothing_out() {
    let entry = large_batch(10);
    let mut from = entry.base_offset;
    let mut pieces = Vec::new();
    while from < entry.range().end {
        let batch = to_kafka_from(&entry, from).unwrap();
        let records = records_of(&batch);
        assert!(records.iter().all(|it| i64::from(it.value.as_ref().unwrap()[0]) == it.offset));
        pieces.push(Vec::from_iter(records.iter().map(|it| it.offset)));
        let last = BatchHeader::read(&batch).unwrap().last_offset_delta;
        from = entry.base_offset.plus(u64::from(last.unsigned_abs()) + 1);
    }
    assert_eq!(pieces, [vec![0, 1, 2, 3], vec![4, 5, 6, 7], vec![8, 9]]);
}

#[test]
fn readers_of_values_get_a_large_entry_in_pieces() {
    let entry = large_batch(10);
    let values = to_values(&entry, Offset(9), 1).unwrap();
    let found = values.entries.iter().map(|it| (it.base_offset.0, it.payload[0]));
    assert_eq!(Vec::from_iter(found), [(9, 2), (10, 3), (11, 4), (12, 5)]);
    assert!(values.entries.iter().all(|it| it.payload.is_unique()), "they keep the whole entry");
}

#[test]
fn new_messages_are_refused_just_past_each_limit() {
    let check = |count: u32, bytes: usize, properties: usize| {
        let metadata = Metadata {
            compression: Some(3),
            num_messages_in_batch: count.try_into().ok(),
            uncompressed_size: bytes.try_into().ok(),
            properties: vec![KeyValue::default(); properties],
            ..Metadata::default()
        };
        let parsed = pulsar::parse(&pulsar::join(&metadata.encode_to_vec(), b"x")).unwrap();
        assert!(parsed.metadata.properties.len() <= HEADERS_MAX + 1, "more were decoded");
        pulsar::check_count(&parsed).map_err(|error| error.to_string())
    };
    check(RECORDS_MAX, NEW_EXPANDED_BYTES_MAX, HEADERS_MAX).unwrap();
    assert!(check(RECORDS_MAX + 1, NEW_EXPANDED_BYTES_MAX, 0).unwrap_err().contains("of 1048576"));
    assert!(check(1, NEW_EXPANDED_BYTES_MAX + 1, 0).unwrap_err().contains("of 67108864"));
    assert!(check(1, 1, 2 * HEADERS_MAX).unwrap_err().contains("of 65536"));
}

#[test]
fn a_stored_record_with_too_many_headers_is_converted_with_the_first_ones() {
    let header = |index: usize| Header { key: index.to_string().into(), value: None };
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    batch.push(5, None, Some(b"v"), &Vec::from_iter((0..=HEADERS_MAX).map(header))).unwrap();
    let bytes = batch.build().unwrap();
    let as_new = Batch { header: BatchHeader::read(&bytes).unwrap(), bytes: bytes.clone() };
    assert!(matches!(as_new.records(0).unwrap().max_timestamp(), Err(BatchError::Headers(_))));
    let message = to_pulsar(&stored(EntryFormat::KafkaBatch, 1, bytes)).unwrap().unwrap();
    let single = pulsar::singles(&pulsar::parse(&message).unwrap()).unwrap().remove(0);
    assert_eq!((single.properties.len(), single.value), (HEADERS_MAX, Some("v".into())));
}

#[test]
fn a_small_batch_that_expands_far_is_known_for_that_in_every_codec() {
    for codec in Codec::ALL {
        let mut batch = BatchBuilder::new(Attributes::new(codec));
        batch.push(5, None, Some(&vec![0; USUAL_BYTES_MAX]), &[]).unwrap();
        let entry = stored(EntryFormat::KafkaBatch, 1, batch.build().unwrap());
        assert_eq!(may_expand_far(&entry), codec != Codec::None, "{codec:?}");
    }
}
