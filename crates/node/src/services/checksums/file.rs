//! The bytes of `changes.sums` (docs/formats/ownership.md#checksums).

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use rustix::fs::OFlags;
use thetis_catalog::{Checksums, HighWaterMarks, KindSet};
use thetis_os::Directory;
use thetis_stream::hash;

const VERSION: u64 = 1;

/// What the file says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ChecksumFile {
    pub(super) node: u64,
    pub(super) generation: u64,
    /// The hash of the last `data.restored`.
    pub(super) restored: u64,
    /// The kinds that may have changed after this node read the checksums.
    pub(super) changing: KindSet,
    pub(super) marks: HighWaterMarks,
    pub(super) sums: Checksums,
}

impl ChecksumFile {
    fn encode(&self) -> Vec<u8> {
        let numbers = [
            VERSION,
            self.node,
            self.generation,
            self.restored,
            self.changing,
            self.marks.missed_changes,
            self.marks.first_schema_id,
        ];
        let mut bytes =
            Vec::from_iter(numbers.iter().chain(&self.sums).flat_map(|it| it.to_le_bytes()));
        bytes.extend(hash(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<ChecksumFile> {
        let numbers = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let (&[VERSION, node, generation, restored, changing], rest) =
            numbers.split_first_chunk()?
        else {
            return None;
        };
        let [missed_changes, first_schema_id, ref sums @ .., _] = *rest else { return None };
        let marks = HighWaterMarks { missed_changes, first_schema_id };
        let seen = ChecksumFile {
            node,
            generation,
            restored,
            changing,
            marks,
            sums: sums.try_into().ok()?,
        };
        (seen.encode() == bytes).then_some(seen)
    }

    /// Generation 0 if the file is missing, damaged or another node's.
    pub(super) fn read(path: &Path, node: u64) -> ChecksumFile {
        let found = fs::read(path).ok().and_then(|it| ChecksumFile::decode(&it));
        found
            .filter(|it| it.node == node)
            .unwrap_or(ChecksumFile { node, ..ChecksumFile::default() })
    }

    /// In place, which needs no free space.
    pub(super) fn write(&self, directory: &Directory) -> io::Result<()> {
        let mut file = directory.open(super::FILE, OFlags::WRONLY | OFlags::CREATE, 0o666)?;
        let bytes = self.encode();
        file.write_all(&bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_documented_bytes_and_damage_is_noticed() {
        let seen = ChecksumFile {
            node: 2,
            generation: 3,
            sums: [0, 4, 0, 0, 0, 0, 0, 0, 0, 0],
            ..ChecksumFile::default()
        };
        let golden = include_bytes!("../../../golden/meta-v1.sums");
        assert_eq!(seen.encode(), golden);
        assert_eq!(ChecksumFile::decode(golden), Some(seen));
        for place in 0..golden.len() {
            let mut damaged = *golden;
            damaged[place] ^= 1;
            assert_eq!(
                (ChecksumFile::decode(&damaged), ChecksumFile::decode(&golden[..place])),
                (None, None)
            );
        }
    }
}
