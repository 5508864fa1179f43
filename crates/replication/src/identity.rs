//! The file by which a directory knows which replica it is, whom it obeys and whose contents it has:
//! `docs/formats/shard-copy.md`.

use std::io;

use serde::{Deserialize, Serialize};
use thetis_journal::Disk;

use crate::ids::CopyId;
use crate::state_file::StateFile;

/// Its name.
pub(crate) const NAME: &str = "copy";
const FILE: StateFile = StateFile { name: NAME, magic: *b"THTSCOPY" };

/// What a directory knows of itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The number of the shard.
    pub(crate) shard: u32,
    pub(crate) replica: CopyId,
    /// Changes of earlier epochs are refused.
    pub(crate) fence: u64,
    /// The only leader of that epoch whose changes are taken; zero while there is none.
    pub(crate) session: u64,
    /// The epoch whose leader's contents the directory has.
    pub(crate) contents: u64,
    /// What is left to do of the last switch to new contents.
    pub(crate) moves: Vec<(String, String)>,
    pub(crate) removals: Vec<String>,
}

impl Identity {
    /// Reads what a directory knows of itself; `None` where it knows nothing yet.
    ///
    /// # Errors
    /// Of the disk; `InvalidData` when the file is damaged or of a newer release.
    pub(crate) fn read(disk: &dyn Disk) -> io::Result<Option<Identity>> {
        FILE.read(disk)
    }

    /// Replaces the file, durably: a crash leaves the old one or the new one.
    ///
    /// # Errors
    /// Of the disk. Then either may be there.
    pub(crate) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        FILE.write(disk, self)?;
        disk.sync_dir()
    }
}

#[cfg(test)]
mod tests {
    use thetis_journal::sim::SimDisk;

    use super::*;

    #[test]
    fn the_example_is_read_and_written_byte_for_byte() {
        let example = include_bytes!("../golden/copy-v1");
        let identity = Identity {
            shard: 3,
            replica: CopyId(0x0102_0304_0506_0708),
            fence: 7,
            session: 9,
            contents: 6,
            moves: vec![(
                "0000000000000004.staged.prepare".to_owned(),
                "0000000000000002.journal".to_owned(),
            )],
            removals: vec!["0000000000000001.journal".to_owned()],
        };
        let disk = SimDisk::new(1);
        identity.write(&disk).unwrap();
        assert_eq!(disk.open(NAME).unwrap().read_vec(0, example.len()).unwrap(), example);
        assert_eq!(Identity::read(&disk).unwrap(), Some(identity));
        disk.flip(NAME, 20, 1).unwrap();
        let refused = Identity::read(&disk).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
    }
}
