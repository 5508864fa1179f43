//! The ids of new files (docs/formats/journal.md#fields). All files of a journal share their first bits, by which
//! the list of files recognises those of another journal.

use super::file::FileHeader;

const RANDOM_BITS: u32 = 48;

/// What the files that an opening creates have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileFamily {
    /// The bits of their ids above [`RANDOM_BITS`].
    pub(crate) prefix: u64,
    /// The sequence number of the first. Earlier files may be from a release that chose all bits at random.
    pub(crate) since: u64,
}

impl FileFamily {
    /// That of the file with this id.
    pub(crate) fn of(id: u64, since: u64) -> FileFamily {
        FileFamily { prefix: id >> RANDOM_BITS, since }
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
