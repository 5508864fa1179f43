//! Ledgers that BookKeeper lacks when a journal is opened, and what follows from that (docs/formats/ledgers.md).
//!
//! The spare of a sealed file tells where its logs ended, so the journal treats that file as a damaged one. Without a
//! spare, any log may have had its newest records in the lost file. Then no log takes appends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use thetis_journal::SealedFile;
use thetis_types::{Durability, Epoch, Offset, StoredEntry, map_of, set_of};
use thetis_wal::{
    Append, AppendError, CopyInfo, EntryHeader, FlushError, Log, Position, Priority, ReadError,
    Then,
};

use crate::owned::{Owned, Role};

/// Ids of ledgers in one message.
const NAMED_MAX: usize = 10;

/// What was missing at the open.
#[derive(Default)]
pub(crate) struct Loss {
    /// Their bytes read as zeros.
    pub(crate) ledgers: BTreeSet<i64>,
    /// The first ledgers of the files that have no spare. These files read as empty.
    pub(crate) files: BTreeSet<i64>,
    /// Why no log takes appends, and what to do.
    pub(crate) refusal: Option<Arc<str>>,
}

/// The missing ledgers of each file that has some, by the file's first ledger.
type Missing = BTreeMap<i64, Vec<i64>>;

impl Loss {
    /// Looks for all ledgers of the store. Removes the spares that are lost, and the files that the operator gives up.
    ///
    /// # Errors
    /// All ledgers are missing, or metadata is away.
    pub(crate) fn find(owned: &Owned) -> io::Result<Loss> {
        accept_total_loss(owned)?;
        let files = owned.files();
        let mut missing = Missing::new();
        for (_, first) in &files {
            for (id, _) in owned.ledgers_of(*first)?.iter().filter(|(_, it)| it.is_none()) {
                missing.entry(*first).or_default().push(*id);
            }
        }
        let sound = files.iter().filter(|(_, first)| !missing.contains_key(first));
        let spares = set_of(sound.filter_map(|it| SealedFile::sequence_of_spare(&it.0)));
        let mut without_spare = Missing::new();
        for (name, first) in &files {
            let Some(ids) = missing.get(first) else { continue };
            match SealedFile::sequence_of(name) {
                Some(sequence) if spares.contains(&sequence) => {}
                Some(_) => drop(without_spare.insert(*first, ids.clone())),
                // The journal writes a spare again, and needs no unfinished file.
                None => owned.assign(*first, Role::Removed)?,
            }
        }
        let mut loss = Loss { ledgers: set_of(missing.into_values().flatten()), ..Loss::default() };
        owned.missing.lock().extend(&loss.ledgers);
        if !without_spare.is_empty()
            && let Err(remedy) = give_up(owned, &without_spare)
        {
            let refusal = format!(
                "BookKeeper lacks {}, which may have had the newest records of any topic in BookKeeper. \
                 These topics refuse appends, so that no offset is used twice. To go on without those records, {remedy}",
                named(without_spare.values().flatten())
            );
            loss.refusal = Some(refusal.into());
            loss.files = set_of(without_spare.into_keys());
        }
        Ok(loss)
    }
}

/// Whether all ledgers were missing, and the operator has given them up.
///
/// # Errors
/// They are missing and not given up, or metadata is away.
pub(crate) fn accept_total_loss(owned: &Owned) -> io::Result<bool> {
    let ledgers = owned.ledgers();
    for id in ledgers.keys() {
        if owned.find(*id)?.is_some() {
            return Ok(false);
        }
    }
    if ledgers.is_empty() {
        return Ok(false);
    }
    let files = map_of(owned.files().into_iter().map(|(_, first)| (first, vec![first])));
    give_up(owned, &files).map(|()| true).map_err(|remedy| {
        io::Error::other(format!(
            "BookKeeper has none of this store's ledgers ({}); nothing was changed. Check that bookkeeper.url names \
             the right cluster. If the ledgers are gone for good, {remedy}",
            named(ledgers.keys())
        ))
    })
}

/// Removes the files if the address accepts exactly this loss. Otherwise says how to accept it.
fn give_up(owned: &Owned, files: &Missing) -> Result<(), String> {
    // A mark is random, so an option that stays in the address accepts no later loss.
    let newest = files.keys().next_back().and_then(|first| owned.mark(*first)).unwrap_or(0);
    if !owned.client.accepts_loss(newest) {
        return Err(format!(
            "add the option accept_loss={newest} to bookkeeper.url and restart; their offsets will be used again"
        ));
    }
    tracing::warn!(
        lost = named(files.values().flatten()),
        "the journal goes on without lost ledgers"
    );
    // The newest goes last, so that the option still fits after a crash.
    let removed = files.keys().try_for_each(|first| owned.assign(*first, Role::Removed));
    removed.map_err(|error| format!("restart, because this failed: {error}"))
}

/// Such as "ledger 7" or "ledgers 7, 9".
pub(crate) fn named<'a>(ids: impl IntoIterator<Item = &'a i64>) -> String {
    let ids = Vec::from_iter(ids.into_iter().map(i64::to_string));
    match ids.len() {
        1 => format!("ledger {}", ids[0]),
        ..=NAMED_MAX => format!("ledgers {}", ids.join(", ")),
        count => format!("ledgers {} and {} more", ids[..NAMED_MAX].join(", "), count - NAMED_MAX),
    }
}

/// A log whose true end is unknown. It serves the records that are left.
pub(crate) struct ReadOnlyLog {
    pub(crate) log: Arc<dyn Log>,
    pub(crate) refusal: Arc<str>,
}

impl Log for ReadOnlyLog {
    fn check_space(&self, _: Priority, _: u64) -> Result<(), AppendError> {
        Err(AppendError::Io { detail: self.refusal.to_string() })
    }

    fn append(&self, _: &[Append<'_>]) -> Result<Position, AppendError> {
        Err(AppendError::Io { detail: self.refusal.to_string() })
    }

    /// A stream waits for its log before it is sealed, moves or changes its profile. Each of those would make the
    /// wrong end final.
    fn wait(&self, _: Position, _: Durability) -> Result<(), FlushError> {
        Err(FlushError { detail: self.refusal.to_string() })
    }

    fn reached(&self, _: Position, _: Durability) -> bool {
        false
    }

    fn when(&self, at: Position, level: Durability, then: Then) {
        then(self.wait(at, level));
    }

    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        self.log.read(from, until, bytes_max)
    }

    fn headers(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        self.log.headers(from, until, entries_max)
    }

    fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        self.log.first_at_time(from, until, timestamp)
    }

    fn max_time(&self, from: Offset, until: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        self.log.max_time(from, until)
    }

    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)> {
        self.log.epoch_end(epoch, from, until)
    }

    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        self.log.bytes_between(from, until)
    }

    fn copies(&self, offset: Offset) -> Vec<CopyInfo> {
        self.log.copies(offset)
    }

    fn trim(&self, before: Offset) {
        self.log.trim(before);
    }

    fn discard(&self) {
        self.log.discard();
    }
}
