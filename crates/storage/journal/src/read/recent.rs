//! Reads at the end of a stream, whose entries are still in the write buffer. They need no plan and no device.

use bytes::Buf as _;
use thetis_types::{Offset, StoredEntry};

use crate::files::{JournalFile, Trust};
use crate::format::footer::Row;
use crate::format::frame::HEADER;
use crate::format::mem;
use crate::index::{Index, Rows, Run};
use crate::journal::Log;
use crate::memory::chunk::CHUNK;
use crate::read::entries::seek;
use crate::read::fetch::Part;

/// A larger entry may need a long copy.
const PAYLOAD_BYTES_MAX: u32 = 256 << 10;
/// Entries of one [`Log::read_recent`]. Appends to the stream wait while it checks their headers.
const ENTRIES_MAX: usize = 128;

impl Log {
    /// Whether the entry at `from` is small, and the write buffer holds that entry and all later ones.
    #[must_use]
    pub fn is_in_memory(&self, from: Offset) -> bool {
        let index = self.stream.index.lock();
        let Some((file, [row, ..])) = last_rows(&index, from) else { return false };
        // The pages of a mapped file may be on the device.
        file.chunk(mem(row.at / CHUNK as u64)).is_some_and(|chunk| !chunk.is_mapped())
    }

    /// The offset below which the stream's entries survive a loss of power. `None` if the journal has none. Flushes nothing.
    #[must_use]
    pub fn durable_end(&self) -> Option<Offset> {
        let durable = self.journal.shared.marks.durable();
        let index = self.stream.index.lock();
        let mut end = index.head()?.end;
        // A file gets its footer only when it is durable.
        for Run { file, rows, .. } in index.runs.iter().rev() {
            let Rows::Memory(rows) = rows else { break };
            let count =
                rows.partition_point(|it| file.header.base + Part::Whole.end(it) <= durable);
            end = rows.get(count).map_or(end, |first| first.base);
            if count > 0 {
                break;
            }
        }
        Some(end)
    }

    /// The result of [`Log::read`], if that is a few entries which the write buffer can share without a copy. Never
    /// waits for the index or a device. After `None`, call `read`, which also reports errors.
    #[must_use]
    pub fn read_recent(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Option<Vec<StoredEntry>> {
        let index = self.stream.index.try_lock()?;
        let (file, rows) = last_rows(&index, from)?;
        let mut bytes = 0;
        let wanted = rows.iter().take(ENTRIES_MAX + 1).take_while(|row| {
            bytes += u64::from(row.payload_bytes);
            row.end() <= until && (bytes <= bytes_max as u64 || row.base <= from)
        });
        let count = wanted.count();
        if !(1..=ENTRIES_MAX).contains(&count) || rows[0].base > from {
            return None;
        }
        let mut entries = Vec::with_capacity(count);
        for row in &rows[..count] {
            let mut frame = file.buffered(row.at..Part::Whole.end(row))?;
            let header = self.check(file, row, &frame, Trust::Memory).ok()?;
            frame.advance(HEADER);
            entries.push(header.entry(frame)?);
        }
        Some(entries)
    }
}

/// The rows from `from` to the end of the stream, if they are in one run in memory and the first entry is small.
fn last_rows(index: &Index, from: Offset) -> Option<(&JournalFile, &[Row])> {
    let [Run { file, rows: Rows::Memory(rows), .. }] = &index.runs[index.seek(from)..] else {
        return None;
    };
    let rows = &rows[seek(rows, from)..];
    (rows.first()?.payload_bytes <= PAYLOAD_BYTES_MAX).then_some((file, rows))
}
