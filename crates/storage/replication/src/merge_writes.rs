//! Group commit on a follower: durable writes that have arrived together become one write. Owns which writes can be merged.

use std::ops::RangeInclusive;

use thetis_journal::disk::{Promise, ReadBuffer};

use crate::wire::{Change, Request};

/// Writes that were received and are not applied yet.
#[derive(Default)]
pub(crate) struct MergedWrites {
    span: Option<Span>,
    /// Allocated on first use, because most followers never fall behind.
    buffer: Option<ReadBuffer>,
}

struct Span {
    numbers: RangeInclusive<u64>,
    file: u64,
    at: u64,
    bytes: usize,
}

impl MergedWrites {
    pub(crate) fn is_empty(&self) -> bool {
        self.span.is_none()
    }

    /// Adds `request` if it is a durable write that continues the earlier ones. It may overlap their last block.
    pub(crate) fn add(&mut self, request: &Request, data: &[u8]) -> bool {
        let Request::Change { number, ref change } = *request else { return false };
        let Change::Write { file, at, zeros: 0, level: Promise::Durable } = *change else {
            return false;
        };
        let (first, start) = match &self.span {
            None => (number, 0),
            Some(span) => {
                let is_next =
                    span.file == file && span.numbers.end().checked_add(1) == Some(number);
                let start = at.checked_sub(span.at).and_then(|it| usize::try_from(it).ok());
                let joins =
                    |start: &usize| *start <= span.bytes && span.bytes <= start + data.len();
                let Some(start) = start.filter(|start| is_next && joins(start)) else {
                    return false;
                };
                (*span.numbers.start(), start)
            }
        };
        let bytes = start + data.len();
        if bytes > ReadBuffer::BYTES {
            return false;
        }
        self.buffer.get_or_insert_default()[start..bytes].copy_from_slice(data);
        self.span = Some(Span { numbers: first..=number, file, at: at - start as u64, bytes });
        true
    }

    /// Takes the merged write, with the numbers of the changes that it replaces.
    pub(crate) fn take(&mut self) -> Option<(RangeInclusive<u64>, Change, &[u8])> {
        let Span { numbers, file, at, bytes } = self.span.take()?;
        let change = Change::Write { file, at, zeros: 0, level: Promise::Durable };
        Some((numbers, change, &self.buffer.as_ref()?[..bytes]))
    }
}

#[cfg(test)]
mod tests;
