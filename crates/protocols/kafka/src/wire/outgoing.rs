//! A response on its way to the socket, cut into writes. A fetch response keeps the batches of a partition as one *run*, which
//! encoding only measures. A batch gets its offset just before its write, while it is in the CPU cache anyway.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf as _, Bytes};
use thetis_types::StoredEntry;

use super::writer::{PAYLOAD_COPY_BYTES_MAX, is_run, patched_prefix};
use super::{ApiKey, EncodeError, FetchResponse, Wire as _, response_writer};

/// Each takes two of the 1 024 slices that the system allows for one write.
const WRITE_PAYLOADS_MAX: usize = 500;

/// Copied bytes at which a write takes no further batch.
const WRITE_COPIED_BYTES_MAX: usize = 64 << 10;

/// What is left of a frame.
#[derive(Default)]
pub(crate) struct Outgoing {
    /// All that lies before and between the runs.
    fields: Bytes,
    /// Each with the number of bytes of `fields` that precede it.
    runs: VecDeque<(usize, std::vec::IntoIter<StoredEntry>)>,
    /// These follow the last run.
    segments: VecDeque<Bytes>,
    /// The current write: small pieces side by side, and large ones with their positions among those.
    copied: Vec<u8>,
    payloads: Vec<(usize, Bytes)>,
}

impl From<Vec<Bytes>> for Outgoing {
    fn from(segments: Vec<Bytes>) -> Outgoing {
        Outgoing { segments: segments.into(), ..Outgoing::default() }
    }
}

impl Outgoing {
    pub(crate) fn of_fetch(
        mut response: FetchResponse,
        version: i16,
        correlation_id: i32,
    ) -> Result<Outgoing, EncodeError> {
        let mut writer = response_writer(ApiKey::Fetch, version, correlation_id)?;
        writer.leave_out_runs(response.responses.iter().map(|it| it.partitions.len()).sum());
        response.encode(&mut writer, false);
        let (mut fields, positions) = writer.frame_without_runs()?;
        let (mut runs, mut start) = (VecDeque::with_capacity(positions.len()), 0);
        let partitions = response.responses.iter_mut().flat_map(|it| &mut it.partitions);
        let batches = partitions.map(|it| &mut it.records.batches).filter(|it| is_run(it));
        for (run, position) in batches.zip(positions) {
            runs.push_back((position - start, std::mem::take(run).into_iter()));
            start = position;
        }
        let segments = [fields.split_off(start)].into();
        let payloads = Vec::with_capacity(WRITE_PAYLOADS_MAX.min(runs.len() + 1));
        let copied = Vec::with_capacity(WRITE_COPIED_BYTES_MAX.min(2 * start));
        Ok(Outgoing { fields, runs, segments, copied, payloads })
    }

    /// The bytes that are in no write yet.
    pub(crate) fn len_bytes(&self) -> usize {
        let batches = self.runs.iter().flat_map(|(_, run)| run.as_slice()).map(|it| &it.payload);
        batches.chain(&self.segments).chain([&self.fields]).map(Bytes::len).sum()
    }

    /// The slices of the next write, none of which is empty. Frees the last write.
    pub(crate) fn next_write(&mut self) -> Option<Vec<IoSlice<'_>>> {
        self.copied.clear();
        self.payloads.clear();
        self.fill();
        let count = 2 * self.payloads.len() + usize::from(!self.copied.is_empty());
        let (mut slices, mut start) = (Vec::with_capacity(count), 0);
        for (position, payload) in &self.payloads {
            if start < *position {
                slices.push(IoSlice::new(&self.copied[start..*position]));
            }
            slices.push(IoSlice::new(payload));
            start = *position;
        }
        slices.extend((start < self.copied.len()).then(|| IoSlice::new(&self.copied[start..])));
        (!slices.is_empty()).then_some(slices)
    }

    fn fill(&mut self) {
        let Outgoing { fields, runs, segments, copied, payloads } = self;
        while payloads.len() < WRITE_PAYLOADS_MAX && copied.len() < WRITE_COPIED_BYTES_MAX {
            let Some((preceding, run)) = runs.front_mut() else {
                let Some(segment) = segments.pop_front() else { return };
                payloads.extend((!segment.is_empty()).then_some((copied.len(), segment)));
                continue;
            };
            if *preceding > PAYLOAD_COPY_BYTES_MAX {
                payloads.push((copied.len(), fields.split_to(std::mem::take(preceding))));
            } else if *preceding > 0 {
                copied.extend_from_slice(&fields[..*preceding]);
                fields.advance(std::mem::take(preceding));
            }
            let Some(batch) = run.next() else {
                runs.pop_front();
                continue;
            };
            let (prefix, mut rest) = (patched_prefix(&batch), batch.payload);
            copied.extend_from_slice(&prefix);
            rest.advance(prefix.len());
            match rest.len() <= PAYLOAD_COPY_BYTES_MAX {
                true => copied.extend_from_slice(&rest),
                false => payloads.push((copied.len(), rest)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::{AttemptId, EntryFormat, Epoch, HeadVersion, Offset};

    use super::super::{FetchPartitionResponse, FetchTopicResponse, Records, Response};
    use super::*;

    fn partition(sizes: &[usize]) -> FetchPartitionResponse {
        let batch = |(offset, bytes): (u64, &usize)| StoredEntry {
            base_offset: Offset(offset),
            record_count: 1,
            epoch: Epoch(3),
            version: HeadVersion(offset),
            max_timestamp: 0,
            attempt: AttemptId::NONE,
            format: EntryFormat::KafkaBatch,
            payload: (offset..).take(*bytes).map(|it| it.to_le_bytes()[0]).collect(),
        };
        let records = Records { parts: Vec::new(), batches: (7..).zip(sizes).map(batch).collect() };
        FetchPartitionResponse { records, ..Default::default() }
    }

    #[test]
    fn the_writes_add_up_to_the_frame_for_any_mix_of_batches() {
        let mixed = [[1_000; 99].as_slice(), &[9_000]].concat();
        let sizes: [&[usize]; 7] =
            [&[], &[70], &[2_000], &[1_100; 1_200], &mixed, &[70; 99], &[70, 9_000, 70]];
        let mut all = Vec::from(sizes.map(partition));
        all.push(FetchPartitionResponse {
            records: Bytes::from(vec![1; 5_000]).into(),
            ..Default::default()
        });
        for (first, second) in all.iter().flat_map(|it| all.iter().map(move |other| (it, other))) {
            let partitions = vec![first.clone(), second.clone()];
            let responses = vec![FetchTopicResponse { partitions, ..Default::default() }; 2];
            let response = FetchResponse { responses, ..Default::default() };
            for version in [4, 16] {
                let frame = Response::Fetch(response.clone()).encode(version, 9).unwrap().concat();
                let mut outgoing = Outgoing::of_fetch(response.clone(), version, 9).unwrap();
                assert_eq!(outgoing.len_bytes(), frame.len());
                let mut written = Vec::new();
                while let Some(slices) = outgoing.next_write() {
                    assert!(slices.len() <= 1_024 && slices.iter().all(|it| !it.is_empty()));
                    slices.iter().for_each(|it| written.extend_from_slice(it));
                }
                assert!(written == frame, "version {version}");
            }
        }
    }
}
