//! What a link promises of a partition: it is one history of the source, at the same offsets and with the same transactions,
//! and it stops only for a reason.

use std::collections::{BTreeMap, BTreeSet};

use thetis_isolation::kafka::walk;
use thetis_kafka::partition::Partition;
use thetis_report::links::LinkStop;
use thetis_stream::Stream;
use thetis_types::Offset;

use super::source::Source;

pub(super) fn stop(source: &Source, stream: &Stream, stop: LinkStop, message: &str) {
    let has_reason = match stop {
        LinkStop::Trimmed => source.start > stream.committed_end().0.cast_signed(),
        LinkStop::Diverged => source.was_truncated,
        _ => false,
    };
    assert!(has_reason, "it has stopped without a reason: {message}");
}

/// With `is_current`, the link claims to have caught up.
pub(super) fn copy(source: &Source, partition: &Partition, is_current: bool) {
    let mut copied = Vec::new();
    walk(partition.stream(), Offset(0), |batch, entry| {
        let offset = entry.base_offset.0.cast_signed();
        if batch.header.record_count > 0 && entry.range().end.0.cast_signed() > source.skipped_until
        {
            let id = usize::try_from(batch.header.max_timestamp).expect("it counts the batches");
            let header = source.written[id].header;
            assert_eq!(
                entry.range().end.0.cast_signed(),
                header.last_offset() + 1,
                "batch {id} differs"
            );
            // A marker may have taken the skipped offsets at the beginning of a batch.
            if header.base_offset >= source.skipped_until {
                assert_eq!(
                    (offset, batch.header.crc),
                    (header.base_offset, header.crc),
                    "batch {id} differs"
                );
            }
            copied.push(id);
        }
    })
    .expect("nothing fails");
    let end = partition.stream().committed_end().0.cast_signed();
    if is_current {
        assert_eq!(end, source.end(), "it has neither caught up nor stopped");
        assert_eq!(
            copied.last(),
            source.log.last(),
            "it ends with a batch that the source has lost"
        );
    }
    let Some(first) = copied.first() else { return };
    let mut history = Vec::from_iter(std::iter::successors(copied.last().copied(), |id| {
        source.written[*id].parent
    }));
    history.retain(|id| {
        id >= first && (copied.contains(id) || !source.written[*id].is_compacted_away)
    });
    history.reverse();
    assert_eq!(copied, history, "it lacks a batch, or mixes two histories of the source");
    if source.skipped_until == 0 {
        transactions(source, partition, &copied);
    }
}

fn transactions(source: &Source, partition: &Partition, copied: &[usize]) {
    let (mut open, mut aborted) = (BTreeMap::new(), BTreeSet::new());
    for batch in
        copied.iter().map(|id| &source.written[*id]).filter(|it| it.header.producer_id >= 0)
    {
        let (producer, offset) =
            (batch.header.producer_id, Offset(batch.header.base_offset.cast_unsigned()));
        match batch.commits {
            None => drop(open.entry(producer).or_insert(offset)),
            Some(commits) => {
                aborted.extend(open.remove(&producer).filter(|_| !commits).map(|it| (it, offset)))
            }
        }
    }
    let end = partition.stream().committed_end();
    let stable_end = open.into_values().min().unwrap_or(end);
    assert_eq!(partition.stable_end().ok(), Some(stable_end), "other transactions are open");
    let known = partition.aborted_in(Offset(0), end).expect("nothing fails");
    assert_eq!(
        BTreeSet::from_iter(known.iter().map(|it| (it.first, it.marker))),
        aborted,
        "others are aborted"
    );
}
