//! A member's card, `member.id`: a second record of its identity and its vote, which outlives damage to the log and to
//! the metadata. The format is in `docs/formats/raft-log.md`.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use openraft::type_config::alias::{StoredMembershipOf, VoteOf};
use serde::{Deserialize, Serialize};

use crate::log::{Facts, Identity};
use crate::types::{Types, decode, encode};

pub(crate) const CARD_FILE: &str = "member.id";
const CARD_FILE_NEW: &str = "member.id.new";

/// With the version of the format.
const MAGIC: [u8; 4] = *b"THM1";

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Card {
    pub(crate) identity: Identity,
    /// A log of a lower generation is older than it was.
    pub(crate) generation: u64,
    pub(crate) vote: Option<VoteOf<Types>>,
    /// Whom to ask when the other files are lost.
    pub(crate) members: StoredMembershipOf<Types>,
}

impl Card {
    /// The card of a log, without members.
    pub(crate) fn of(facts: &Facts) -> Card {
        let Facts { identity, generation, vote, .. } = *facts;
        Card { identity, generation, vote, members: Default::default() }
    }

    /// `None` when there is none; an error when it is damaged.
    pub(crate) fn read(directory: &Path) -> io::Result<Option<Card>> {
        match fs::read(directory.join(CARD_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Card::from_bytes(&bytes?).map(Some),
        }
    }

    /// Replaces the card durably, and atomically unless the disk is full.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        let bytes = self.to_bytes();
        let fill = |mut file: File| {
            file.write_all(&bytes)?;
            file.set_len(bytes.len() as u64)?;
            file.sync_data()
        };
        let path = directory.join(CARD_FILE);
        let new = directory.join(CARD_FILE_NEW);
        match File::create(&new).and_then(fill) {
            // The other files may have room left, and metadata is needed to delete records. Should a crash tear this
            // write, the log has the same facts.
            Err(error) if error.kind() == io::ErrorKind::StorageFull && path.exists() => {
                return File::options().write(true).open(&path).and_then(fill);
            }
            written => written?,
        }
        fs::rename(&new, &path)?;
        File::open(directory)?.sync_all()
    }

    fn to_bytes(&self) -> Vec<u8> {
        let record = encode(self);
        [&MAGIC[..], &crc32c::crc32c(&record).to_le_bytes(), &record].concat()
    }

    fn from_bytes(bytes: &[u8]) -> io::Result<Card> {
        match bytes.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk::<4>) {
            Some((sum, record)) if u32::from_le_bytes(*sum) == crc32c::crc32c(record) => {
                decode(record)
            }
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "it has a wrong checksum")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, MemberId, Position};

    /// The example of `docs/formats/raft-log.md`.
    #[test]
    fn a_card_has_the_documented_bytes_and_any_change_is_noticed() {
        let card = Card {
            identity: Identity::new(ClusterId(1), MemberId(3)),
            generation: 9,
            vote: Some(openraft::Vote::new(2, 3)),
            members: Position::founding(MemberId(3), "a:1").members,
        };
        let bytes = card.to_bytes();
        let record = b"\x01\x01\x03\x09\x01\x02\x03\x00\x01\x00\x03\x00\x01\x01\x03\x01\x03\x03a:1";
        assert_eq!(bytes[8..], record[..]);
        assert_eq!(Card::from_bytes(&bytes).unwrap(), card);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(Card::from_bytes(&changed).is_err() && Card::from_bytes(&bytes[..at]).is_err());
        }
    }
}
