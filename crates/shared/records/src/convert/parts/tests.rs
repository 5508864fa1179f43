//! Where entries are cut, and what their parts contain.

use super::*;
use crate::convert::tests::{large_batch, records_of, stored};
use crate::convert::to_kafka;
use crate::kafka::{Attributes, BatchBuilder, Codec};

const BYTES_MAX: usize = 4_096;

/// A Kafka batch at offset 7 with a record for each index, key and size.
fn kafka(count: i32, records: &[(i32, &str, usize)]) -> Parts {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::Zstd)).until(count - 1);
    for (index, key, bytes) in records {
        batch.push_at(*index, 5, Some(key.as_bytes()), Some(&vec![b'v'; *bytes]), &[]).unwrap();
    }
    let entry = stored(EntryFormat::KafkaBatch, count.unsigned_abs(), batch.build().unwrap());
    Parts::of(&entry, BYTES_MAX).unwrap()
}

fn range(start: u64, count: u64) -> OffsetRange {
    OffsetRange::at(Offset(start), count)
}

fn parsed(parts: &Parts, part: OffsetRange) -> Vec<pulsar::Parsed> {
    let messages = parts.messages(part);
    assert_eq!(messages.len(), 1 + parts.further_chunks(part));
    assert!(messages.iter().all(|it| it.len() <= BYTES_MAX));
    messages.iter().map(|it| pulsar::parse(it).unwrap()).collect()
}

#[test]
fn parts_end_at_removed_records_and_at_the_size_limit() {
    let parts = kafka(7, &[(1, "a", 1), (3, "b", 1_500), (4, "c", 1_500), (5, "d", 1_500)]);
    assert_eq!(parts.ranges(), [range(8, 1), range(10, 2), range(12, 1)]);
    let lone = &parsed(&parts, range(8, 1))[0].metadata;
    assert_eq!((lone.num_messages_in_batch, lone.event_time()), (None, 5));
    assert_eq!(lone.key_bytes().unwrap(), "a");
    let singles = pulsar::singles(&parsed(&parts, range(10, 2))[0]).unwrap();
    assert_eq!(Vec::from_iter(singles.into_iter().map(|it| it.key.unwrap())), ["b", "c"]);
    assert_eq!(parsed(&parts, range(11, 1))[0].metadata.num_messages_in_batch, Some(1));
    assert!(kafka(i32::MAX, &[]).ranges().is_empty());
}

#[test]
fn neighbours_with_one_key_stay_together() {
    let parts = kafka(4, &[(0, "a", 1), (1, "b", 1), (2, "b", 1), (3, "a", 1)]);
    let runs = [7, 8, 9, 10].map(|at| parts.same_key(range(7, 4), Offset(at)));
    let expected = [(7, 1, "a"), (8, 2, "b"), (8, 2, "b"), (10, 1, "a")];
    assert_eq!(runs, expected.map(|(start, count, key)| (range(start, count), Some(key.into()))));
}

#[test]
fn a_large_record_is_sent_in_chunks_unless_its_key_is_too_large() {
    let parts = kafka(3, &[(0, "a", 1), (1, "b", 10_000), (2, &"k".repeat(BYTES_MAX), 1)]);
    assert_eq!(parts.ranges(), [range(7, 1), range(8, 1)]);
    assert_eq!(parts.oversized(), [Offset(9)]);
    let chunks = parsed(&parts, range(8, 1));
    let numbers =
        chunks.iter().map(|it| (it.metadata.chunk_id(), it.metadata.num_chunks_from_msg()));
    assert_eq!(Vec::from_iter(numbers), [(0, 3), (1, 3), (2, 3)]);
    assert_eq!(chunks.iter().map(|it| it.payload.len()).sum::<usize>(), 10_000);
}

#[test]
fn a_compacted_batch_of_pulsar_keeps_its_schema_and_shows_no_removed_message() {
    const SCHEMA_FIELD: u32 = 16;
    let gone = SingleMetadata { compacted_out: Some(true), ..SingleMetadata::default() };
    let kept = SingleMetadata { payload_size: 1, ..SingleMetadata::default() };
    let payload = pulsar::batched([(&gone, &Bytes::new()), (&kept, &"v".into())].into_iter());
    let mut metadata =
        Metadata { num_messages_in_batch: Some(2), ..Metadata::default() }.encode_to_vec();
    encoding::bytes::encode(SCHEMA_FIELD, &vec![3], &mut metadata);
    assert!(!is_compacted(&pulsar::join(&metadata, &payload)));
    encoding::int32::encode(COMPACTED_INDEXES_FIELD, &1, &mut metadata);
    let entry = stored(EntryFormat::PulsarMessage, 2, pulsar::join(&metadata, &payload));
    assert!(is_compacted(&entry.payload));

    let parts = Parts::of(&entry, BYTES_MAX).unwrap();
    assert_eq!(parts.ranges(), [range(8, 1)]);
    let message = &parts.messages(range(8, 1))[0];
    let mut numbers = Vec::new();
    each_field(message, |number, _| numbers.push(number)).unwrap();
    assert!(numbers.contains(&SCHEMA_FIELD));
    assert!(!is_compacted(message));
    assert_eq!(pulsar::parse(message).unwrap().payload, "v");
    let records = records_of(&to_kafka(&entry).unwrap());
    assert_eq!(Vec::from_iter(records.iter().map(|it| it.offset)), [1]);
}

#[test]
fn only_some_parts_of_a_large_entry_are_in_memory_and_all_can_be_sent() {
    let parts = Parts::of(&large_batch(12), 3 << 20).unwrap();
    assert_eq!(parts.ranges(), [7, 9, 11, 13, 15, 17].map(|start| range(start, 2)));
    for index in [0_u8, 5, 2, 3, 4, 1] {
        let message = parts.messages(parts.ranges()[usize::from(index)]).remove(0);
        let singles = pulsar::singles(&pulsar::parse(&message).unwrap()).unwrap();
        let firsts = singles.into_iter().map(|it| it.value.unwrap()[0]);
        assert_eq!(Vec::from_iter(firsts), [2 * index, 2 * index + 1]);
        assert!(parts.window.lock().offsets.count() <= 4);
    }
}

#[test]
fn a_huge_record_is_not_kept() {
    let parts = kafka(2, &[(0, "a", 1), (1, "b", KEPT_BYTES_MAX)]);
    let chunks = parsed(&parts, range(8, 1));
    assert_eq!(chunks.iter().map(|it| it.payload.len()).sum::<usize>(), KEPT_BYTES_MAX);
    assert_eq!(parts.window.lock().offsets, range(7, 1));
}
