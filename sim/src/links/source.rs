//! A partition of Apache Kafka as a link meets it, with all that it has ever had.

use std::collections::BTreeSet;

use bytes::Bytes;
use thetis_kafka::records::{Attributes, BatchBuilder, BatchHeader, Codec, end_marker};
use thetis_kafka::wire::{DivergingEpoch, ErrorCode, FetchPartitionResponse};
use thetis_link::follow::Wanted;

use crate::chance::{below, once_in, one_of};

/// A batch. Its time is its place among all that were ever written.
#[derive(Clone)]
pub(super) struct Written {
    pub(super) header: BatchHeader,
    bytes: Bytes,
    /// The batch before it, when it was written.
    pub(super) parent: Option<usize>,
    /// Of a marker.
    pub(super) commits: Option<bool>,
    pub(super) is_compacted_away: bool,
}

#[derive(Clone)]
pub(super) struct Source {
    pub(super) written: Vec<Written>,
    /// Those that were not truncated, in order.
    pub(super) log: Vec<usize>,
    pub(super) start: i64,
    epoch: i32,
    /// Rises when clients have to connect again.
    pub(super) connection: u64,
    pub(super) is_compacted: bool,
    /// Without them, it is like a broker that was restored from an older copy of its disk.
    has_epochs: bool,
    may_truncate: bool,
    pub(super) was_truncated: bool,
    /// An operator has given up the records below this offset.
    pub(super) skipped_until: i64,
}

impl Source {
    pub(super) fn new() -> Source {
        let has_epochs = !once_in(3);
        Source {
            written: Vec::new(),
            log: Vec::new(),
            start: one_of(&[0, 0, 77, 5_000_000_000]),
            epoch: 0,
            connection: 0,
            is_compacted: has_epochs && once_in(2),
            has_epochs,
            may_truncate: once_in(2),
            was_truncated: false,
            skipped_until: 0,
        }
    }

    fn batches(&self) -> impl DoubleEndedIterator<Item = &Written> {
        self.log.iter().map(|id| &self.written[*id])
    }

    pub(super) fn end(&self) -> i64 {
        self.batches().next_back().map_or(self.start, |it| it.header.last_offset() + 1)
    }

    /// Something happens. Returns what.
    pub(super) fn step(&mut self) -> &'static str {
        let span = (self.end() - self.start).cast_unsigned();
        match below(40) {
            0 | 1 => {
                self.connection += 1;
                self.epoch += i32::from(self.has_epochs);
                "source: a new leader"
            }
            // Nothing can tell a truncation once the records that show it are gone, unless there are epochs.
            2 if self.has_epochs || !self.may_truncate => {
                self.start += one_of(&[span, below(span + 1), 1.min(span)]).cast_signed();
                "source: trimmed"
            }
            3 if self.may_truncate && once_in(2) => self.truncate(),
            4..8 if self.is_compacted => {
                // The last batch stays, and so do transactions.
                for id in self.log.iter().rev().skip(1).take(12) {
                    let batch = &mut self.written[*id];
                    batch.is_compacted_away |= batch.header.producer_id < 0 && once_in(2);
                }
                "source: compacted"
            }
            _ => {
                (0..1 + below(4)).for_each(|_| self.write());
                "source: written"
            }
        }
    }

    fn truncate(&mut self) -> &'static str {
        for _ in 0..1 + below(10) {
            let [.., before, last] = self.log[..] else { break };
            if self.written[last].header.base_offset <= self.start
                || self.written[before].is_compacted_away
            {
                break;
            }
            self.log.pop();
        }
        (self.was_truncated, self.connection) = (true, self.connection + 1);
        self.epoch += i32::from(self.has_epochs);
        (0..below(12)).for_each(|_| self.write());
        "source: truncated"
    }

    /// The producers that have an open transaction.
    fn open(&self) -> BTreeSet<i64> {
        let last_of = |id: &i64| self.batches().rfind(|it| it.header.producer_id == *id);
        (0..3).filter(|id| last_of(id).is_some_and(|it| it.commits.is_none())).collect()
    }

    pub(super) fn write(&mut self) {
        let time = i64::try_from(self.written.len()).expect("a history is short");
        let producer = below(6).cast_signed();
        let commits = (self.open().contains(&producer) && once_in(2)).then(|| !once_in(3));
        let bytes = commits.map_or_else(
            || records(producer, time),
            |it| end_marker((producer, 0), 0, it, time).expect("it is small"),
        );
        let header = BatchHeader::read(&bytes).expect("it was just built");
        let prefix =
            header.patched_prefix(self.end(), if self.has_epochs { self.epoch } else { -1 });
        let bytes = Bytes::from([&prefix, &bytes[prefix.len()..]].concat());
        let (header, parent) =
            (BatchHeader::read(&bytes).expect("likewise"), self.log.last().copied());
        self.log.push(self.written.len());
        self.written.push(Written { header, bytes, parent, commits, is_compacted_away: false });
    }

    pub(super) fn fetch(&self, Wanted { offset, last_epoch }: Wanted) -> FetchPartitionResponse {
        let end = self.end();
        let mut response = FetchPartitionResponse {
            high_watermark: end,
            log_start_offset: self.start,
            ..Default::default()
        };
        let epoch_end = self
            .batches()
            .find(|it| it.header.leader_epoch > last_epoch)
            .map_or(end, |it| it.header.base_offset);
        let has_epoch = self.batches().any(|it| it.header.leader_epoch == last_epoch);
        if last_epoch >= 0 && offset >= self.start && (epoch_end < offset || !has_epoch) {
            response.diverging_epoch = DivergingEpoch { epoch: last_epoch, end_offset: epoch_end };
        } else if !(self.start..=end).contains(&offset) {
            response.error_code = ErrorCode::OffsetOutOfRange;
        } else {
            let batches = self
                .batches()
                .filter(|it| it.header.last_offset() >= offset && !it.is_compacted_away);
            let batches = Vec::from_iter(batches.take(one_of(&[1, 3, 20])).map(|it| &it.bytes[..]));
            let mut bytes = batches.concat();
            // It may end inside a batch, but not inside the first.
            bytes
                .truncate(bytes.len() - if batches.len() > 1 { one_of(&[0, 0, 9, 60]) } else { 0 });
            response.records = Bytes::from(bytes).into();
        }
        response
    }
}

/// Producers from 3 on have no transactions.
fn records(producer: i64, time: i64) -> Bytes {
    let attributes = Attributes::new(one_of(&[Codec::None, Codec::Lz4]));
    let mut batch = match producer {
        0..3 => BatchBuilder::new(attributes.transactional()).producer(producer, 0, 0),
        _ => BatchBuilder::new(attributes),
    };
    for _ in 0..1 + below(4) {
        batch.push(time, None, Some(&time.to_be_bytes()), &[]).expect("it is small");
    }
    batch.build().expect("it has a record")
}
