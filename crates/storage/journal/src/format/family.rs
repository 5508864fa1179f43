//! The ids of new files (docs/formats/journal.md#fields). All files of a journal share their first bits, by which
//! the list of files recognises those of another journal.

use super::file::FileHeader;

const RANDOM_BITS: u32 = 48;

/// What the files of one journal have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileFamily {
    /// The bits of their ids above [`RANDOM_BITS`].
    pub(crate) prefix: u64,
    /// Files with lower sequence numbers are from a release that chose all bits at random.
    pub(crate) since: u64,
}

impl FileFamily {
    /// That of the newest of these files, which are in order. A journal without files takes its own from `random`.
    pub(crate) fn of(files: &[FileHeader], random: u64) -> FileFamily {
        let prefix = files.last().map_or(random, |it| it.id) >> RANDOM_BITS;
        let last_other = files.iter().rfind(|it| it.id >> RANDOM_BITS != prefix);
        FileFamily { prefix, since: last_other.map_or(0, |it| it.sequence + 1) }
    }

    /// Leaves one bit free, so that regrouping can count up from the id.
    pub(crate) fn new_id(self, random: u64) -> u64 {
        self.prefix << RANDOM_BITS | random & ((1 << (RANDOM_BITS - 1)) - 1)
    }

    /// Whether another journal has created this file.
    pub(crate) fn excludes(self, header: &FileHeader) -> bool {
        header.sequence >= self.since && header.id >> RANDOM_BITS != self.prefix
    }
}
