//! The framing of the small files in which a replica keeps its own state: `docs/formats/shard-copy.md`.
//! Also tells which errors of a file mean that it is missing or unreadable.

use std::io::{self, IoSlice};

use serde::Serialize;
use serde::de::DeserializeOwned;
use thetis_journal::disk::Promise;
use thetis_journal::{Disk, is_damage};

const VERSION: u16 = 1;
/// Magic, version, zeros, and the checksum of what follows.
const HEAD: usize = 16;

/// One such file.
pub(crate) struct StateFile<'a> {
    pub(crate) name: &'a str,
    pub(crate) magic: [u8; 8],
}

impl StateFile<'_> {
    /// Reads the fields; `None` if there is no such file.
    ///
    /// # Errors
    /// The disk failed; `InvalidData` when the file is damaged, `Unsupported` when a newer release wrote it.
    pub(crate) fn read<T: DeserializeOwned>(&self, disk: &dyn Disk) -> io::Result<Option<T>> {
        let name = self.name;
        let file = match disk.open(name) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let bytes = file.read_vec(0, usize::try_from(file.len()?).map_err(io::Error::other)?)?;
        let damaged = || {
            let why = format!("the file {name:?} of a shard is damaged");
            io::Error::new(io::ErrorKind::InvalidData, why)
        };
        let (head, fields) = bytes.split_at_checked(HEAD).ok_or_else(damaged)?;
        if head[..8] != self.magic || head[12..] != crc32c::crc32c(fields).to_le_bytes() {
            return Err(damaged());
        }
        let version = u16::from_le_bytes([head[8], head[9]]);
        if version != VERSION {
            let why = format!(
                "the file {name:?} of a shard has format version {version}, this release reads {VERSION}; open it with the release that wrote it"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        postcard::from_bytes(fields).map(Some).map_err(|_| damaged())
    }

    /// Like `read`, for a file that can be rebuilt: also returns `None` if the file is unreadable.
    ///
    /// # Errors
    /// Disk errors that do not indicate damage to the file.
    pub(crate) fn read_if_sound<T: DeserializeOwned>(
        &self,
        disk: &dyn Disk,
    ) -> io::Result<Option<T>> {
        self.read(disk).or_else(|error| {
            if !is_unreadable(&error) {
                return Err(error);
            }
            tracing::warn!(file = self.name, %error, "a state file of a replica cannot be read");
            Ok(None)
        })
    }

    /// Replaces the file atomically. A crash leaves either the old or the new file; once the directory is synced, it
    /// leaves the new one.
    ///
    /// # Errors
    /// The disk failed. Either the old or the new file may then be present.
    pub(crate) fn write(&self, disk: &dyn Disk, fields: &impl Serialize) -> io::Result<()> {
        let fields = postcard::to_vec(fields).map_err(io::Error::other)?;
        let mut head = [0; HEAD];
        head[..8].copy_from_slice(&self.magic);
        head[8..10].copy_from_slice(&VERSION.to_le_bytes());
        head[12..].copy_from_slice(&crc32c::crc32c(&fields).to_le_bytes());
        // An open of the journal removes every file with this ending.
        let temporary = format!("{}.prepare", self.name);
        let file = disk.create(&temporary, (HEAD + fields.len()) as u64)?;
        file.write_at(&[IoSlice::new(&head), IoSlice::new(&fields)], 0, Promise::Handed)?;
        file.sync()?;
        disk.rename(&temporary, self.name)
    }
}

/// Whether an error of [`StateFile::read`] means that the file's contents are unreadable.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Unsupported)
        || is_damage(error)
}

/// Treats `NotFound` as success.
pub(crate) fn found(outcome: io::Result<()>) -> io::Result<()> {
    outcome
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
