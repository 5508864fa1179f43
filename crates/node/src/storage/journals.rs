//! Looks at the journals in the data directory of a cluster's starting node, and words the refusal of a foreign one.
//! [`Directories`] decides.

use std::path::Path;

use thetis_cluster::Directories;
use thetis_journal::OsDisk;

use super::forming::failed;
use super::{journal_of, journals_in};
use crate::Error;

pub(super) fn look(data: &Path) -> Directories {
    let mut directories = Directories::default();
    for shard in journals_in(data).unwrap_or_default() {
        let disk = OsDisk::existing(data.join(journal_of(shard)));
        if let Err(error) = disk.and_then(|disk| directories.add(shard, &disk)) {
            // Opening the replica looks again, and reports it.
            tracing::debug!(%shard, %error, "could not read the directory of a replica");
        }
    }
    directories
}

/// The error of a start, with the path and the remedy if it is about a journal in `data`.
pub(super) fn refused(data: &Path, error: thetis_cluster::Error) -> Error {
    let thetis_cluster::Error::ForeignJournal { shard, objection } = error else {
        return failed(error);
    };
    let journal = data.join(journal_of(shard));
    failed(format!("{} {objection}; it is unchanged", journal.display())).hint(
        "move that directory out of the data directory, and the other nodes send the replica again. If it is the right one, \
         put back the meta.redb, raft.redb and member.id that belong to it",
    )
}
