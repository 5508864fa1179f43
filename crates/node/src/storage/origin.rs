//! The file `origin` in a data directory: how a new node got its cluster, for as long as that has consequences
//! (docs/concepts/clusters.md). A directory without the file belongs to an established member, or to none.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use crate::Error;

pub(crate) const ORIGIN_FILE: &str = "origin";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// It founded the cluster with its data from running alone. Kept until the node is up.
    FoundedWithData,
    /// It founded the cluster with an empty directory, which may have been a lost disk. Kept until another node joins.
    FoundedEmpty,
    /// After that, members of an earlier cluster called. The node does not start.
    Superseded,
    /// It joined, perhaps at the address of a lost node. Kept until that node is removed.
    Joined,
}

const WORDS: [(Origin, &str); 4] = [
    (Origin::FoundedWithData, "founded-with-data"),
    (Origin::FoundedEmpty, "founded-empty"),
    (Origin::Superseded, "superseded"),
    (Origin::Joined, "joined"),
];

impl Origin {
    /// Other contents count as no file, so that damage to it stops no node.
    pub(crate) fn read(data: &Path) -> Result<Option<Origin>, Error> {
        let bytes = match fs::read(data.join(ORIGIN_FILE)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(data, &error)),
        };
        let found = WORDS.iter().find(|(_, word)| word.as_bytes() == bytes.trim_ascii());
        Ok(found.map(|(origin, _)| *origin))
    }

    /// Replaces the file, durably.
    pub(crate) fn write(self, data: &Path) -> Result<(), Error> {
        let (_, word) = WORDS.iter().find(|(it, _)| *it == self).expect("each has a word");
        let new = data.join(ORIGIN_FILE).with_extension("new");
        let write = || {
            fs::create_dir_all(data)?;
            let mut file = File::create(&new)?;
            writeln!(file, "{word}")?;
            file.sync_all()?;
            fs::rename(&new, data.join(ORIGIN_FILE))?;
            File::open(data)?.sync_all()
        };
        write().map_err(|error| failed(data, &error))
    }

    pub(crate) fn remove(data: &Path) -> Result<(), Error> {
        fs::remove_file(data.join(ORIGIN_FILE))
            .and_then(|()| File::open(data)?.sync_all())
            .map_err(|error| failed(data, &error))
    }

    pub(crate) fn is_founder(self) -> bool {
        self != Origin::Joined
    }
}

fn failed(data: &Path, error: &io::Error) -> Error {
    Error::failed(format!("{}: {error}", data.join(ORIGIN_FILE).display()))
}
