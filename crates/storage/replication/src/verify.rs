//! Checks the state files of a replica's directory, and that it has the journal files that they list. Takes no lock and
//! changes nothing. What is in the journal files is checked by `thetis_journal`.

use std::collections::BTreeSet;
use std::io;

use serde::de::DeserializeOwned;
use thetis_journal::{Disk, SealedFile};
use thetis_types::set_of;

use crate::identity::{self, Identity};
use crate::inventory::{self, Row};
use crate::open_list::{self, Fields};
use crate::state_file::{StateFile, is_unreadable};

/// The names of the damaged or missing files of the replica on `disk`, each with the reason. Empty for a journal that
/// is not a replica.
///
/// # Errors
/// Disk errors that do not indicate damage to a file.
pub fn verify_replica(disk: &dyn Disk) -> io::Result<Vec<(String, String)>> {
    let state_files = damaged_state_files(disk)?.into_iter();
    let mut damaged: Vec<_> = state_files.map(|(name, why)| (name.to_owned(), why)).collect();
    // Read the lists before and after listing the directory, because a running node adds and reclaims files.
    let before = listed(disk)?;
    let names = disk.list()?;
    let present: BTreeSet<u64> = set_of(names.iter().filter_map(|it| SealedFile::sequence_of(it)));
    for sequence in listed(disk)?.intersection(&before).filter(|it| !present.contains(it)) {
        let why = "it is missing, and the replica lists it".to_owned();
        damaged.push((SealedFile::name_of(*sequence), why));
    }
    Ok(damaged)
}

/// The state files that are damaged or missing, each with the reason. Leaves out a missing file if a crash or an
/// earlier release can explain its absence.
pub(crate) fn damaged_state_files(disk: &dyn Disk) -> io::Result<Vec<(&'static str, String)>> {
    let sealed = condition::<Vec<Row>>(&inventory::FILE, disk)?;
    let open = condition::<Fields>(&open_list::FILE, disk)?;
    // A list may be missing. But lists are written after both identity files, so if one exists, both of those must.
    let has_list = sealed != Condition::Missing || open != Condition::Missing;
    let mut found =
        vec![(inventory::FILE.name, sealed, false), (open_list::FILE.name, open, false)];
    for file in [identity::FILE, identity::SPARE] {
        found.push((file.name, condition::<Identity>(&file, disk)?, has_list));
    }
    let damaged = found.into_iter().filter_map(|(name, condition, is_needed)| match condition {
        Condition::Damaged(why) => Some((name, why)),
        Condition::Missing if is_needed => Some((name, "it is missing".to_owned())),
        Condition::Missing | Condition::Sound => None,
    });
    Ok(damaged.collect())
}

#[derive(PartialEq, Eq)]
enum Condition {
    Sound,
    Missing,
    Damaged(String),
}

fn condition<T: DeserializeOwned>(file: &StateFile<'_>, disk: &dyn Disk) -> io::Result<Condition> {
    match file.read::<T>(disk) {
        Ok(Some(_)) => Ok(Condition::Sound),
        Ok(None) => Ok(Condition::Missing),
        Err(error) if is_unreadable(&error) => Ok(Condition::Damaged(error.to_string())),
        Err(error) => Err(error),
    }
}

/// The sequence numbers of the journal files that the replica must have.
fn listed(disk: &dyn Disk) -> io::Result<BTreeSet<u64>> {
    let sealed: Option<Vec<Row>> = inventory::FILE.read_if_sound(disk)?;
    let open: Option<Fields> = open_list::FILE.read_if_sound(disk)?;
    let sealed = sealed.into_iter().flatten().map(|(sequence, ..)| sequence);
    Ok(set_of(sealed.chain(open.into_iter().flat_map(|(_, files)| files))))
}
