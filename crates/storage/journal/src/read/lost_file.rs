//! Reads that find their file missing: the journal has moved its entries, or someone has deleted it.

use std::io::ErrorKind;

use thetis_types::Offset;

use crate::error::ReadError;
use crate::format::file::spare_name;
use crate::journal::Log;

/// Runs `read`, and runs it again if its file is missing. A reclaim or a regrouping may remove a file after the read has
/// found it in the index. The index has the copies by then.
pub(crate) fn retry_if_moved<T>(read: impl Fn() -> Result<T, ReadError>) -> Result<T, ReadError> {
    match read() {
        Err(ReadError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => read(),
        outcome => outcome,
    }
}

impl Log {
    /// The damage that `error` stands for, if a read at `from` has met a file that is gone and has no replica.
    pub(crate) fn in_lost_file(&self, from: Offset, error: &ReadError) -> Option<ReadError> {
        let ReadError::Io { stream, file, source } = error else { return None };
        let (sequence, run) = {
            let index = self.stream.index.lock();
            let run = index.runs[index.seek(from)..].iter().find(|it| it.file.name() == *file)?;
            (run.file.header.sequence, run.record)
        };
        let disk = &self.journal.shared.disk;
        // The spare shows that the directory is there, and that the file was not reclaimed.
        let is_lost = source.kind() == ErrorKind::NotFound
            && disk.report_damage(file).is_empty()
            && disk.open(&spare_name(sequence)).is_ok();
        is_lost.then(|| ReadError::Damaged {
            stream: *stream,
            offset: run.first.max(from),
            end: run.end,
            file: file.clone(),
            at: 0,
            why: "the file is missing".to_owned(),
        })
    }
}
