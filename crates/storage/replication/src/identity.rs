//! The identity file of a directory: which replica it is, which leader it accepts, and which leader's contents it has.
//! See `docs/formats/shard-copy.md`.

use std::io;

use serde::{Deserialize, Serialize};
use thetis_journal::Disk;
use thetis_types::planted;

use crate::ids::ReplicaId;
use crate::state_file::StateFile;

/// The name of the identity file.
pub(crate) const NAME: &str = "copy";
pub(crate) const FILE: StateFile<'_> = StateFile { name: NAME, magic: *b"THTSCOPY" };
/// A second copy of the identity file. A replica that lost its identity could not count towards a quorum, even with all
/// its records.
pub(crate) const SPARE: StateFile<'_> = StateFile { name: "copy.spare", ..FILE };

/// The stored identity of a replica's directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The number of the shard.
    pub(crate) shard: u32,
    pub(crate) replica: ReplicaId,
    /// Changes of earlier epochs are refused.
    pub(crate) fence: u64,
    /// The only leader session of that epoch whose changes are accepted; zero while there is none.
    pub(crate) session: u64,
    /// The epoch whose leader's contents the directory has.
    pub(crate) contents: u64,
    /// The renames and removals that remain from the last switch to new contents.
    pub(crate) moves: Vec<(String, String)>,
    pub(crate) removals: Vec<String>,
}

impl Identity {
    /// Reads the identity of a directory; `None` if it has none yet, or has lost both files.
    ///
    /// # Errors
    /// The disk failed; `Unsupported` when a newer release wrote the file.
    pub(crate) fn read(disk: &dyn Disk) -> io::Result<Option<Identity>> {
        let first: Option<Identity> = FILE.read_if_sound(disk)?;
        let spare = SPARE.read_if_sound(disk)?.filter(|spare: &Identity| {
            // Ignore a spare with another id: an older release, which keeps no spare, may have made a new replica.
            first.as_ref().is_none_or(|first| first.replica == spare.replica)
                && !planted("replica: the identity has no spare")
        });
        let newest = spare.into_iter().chain(first).max_by_key(|it| {
            // CRASH: if the epochs are equal, prefer the file without a pending switch. It was written either before
            // the switch committed or after it finished.
            (it.fence, it.contents, it.session != 0, it.moves.is_empty() && it.removals.is_empty())
        });
        if newest.is_none()
            && let Err(error) = FILE.read::<Identity>(disk)
            && error.kind() == io::ErrorKind::Unsupported
        {
            return Err(error);
        }
        Ok(newest)
    }

    /// Replaces both files, durably: a crash leaves the old identity or the new one.
    ///
    /// # Errors
    /// The disk failed. Either identity may then be stored.
    pub(crate) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        FILE.write(disk, self)?;
        SPARE.write(disk, self)?;
        disk.sync_dir()
    }

    /// Rewrites both files unless both contain this identity. Returns the name of a file that did not.
    pub(crate) fn scrub(&self, disk: &dyn Disk) -> io::Result<Option<&'static str>> {
        for file in [FILE, SPARE] {
            if file.read_if_sound::<Identity>(disk)?.as_ref() != Some(self)
                && !planted("copy: a fence is not written")
            {
                return self.write(disk).map(|()| Some(file.name));
            }
        }
        Ok(None)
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
            replica: ReplicaId(0x0102_0304_0506_0708),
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
        for name in [NAME, SPARE.name] {
            assert_eq!(Identity::read(&disk).unwrap().as_ref(), Some(&identity));
            disk.flip(name, 20, 1).unwrap();
        }
        assert_eq!(Identity::read(&disk).unwrap(), None);
    }
}
