//! The journal in BookKeeper as a WAL engine: its opening and closing, its figures and its health.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_journal::{Checked, Options, SealedFile};
use thetis_meta::MetaStore;
use thetis_types::measure::{Figure, Samples};
use thetis_types::{Durability, Fault, FaultCode, StreamId};
use thetis_wal::journal::{JournalWal, Medium};
use thetis_wal::ownership::{Expected, Identity, Lineage, NameBinding, Note, OwnershipError};
use thetis_wal::{
    AppendError, Candidate, EngineOutage, FlushError, Log, LogId, Reclaimed, RecoveredLog, Wal,
};

use crate::admit::{admit, node_name};
use crate::client::Client;
use crate::disk::LedgerDisk;
use crate::loss::{Loss, ReadOnlyLog, named};
use crate::owned::Owned;
use crate::replicas::ReplicaAudit;
use crate::verify::bad_replicas;

/// How long an opening and a closing wait for bookies or metadata that are away. In between, flushes wait for them
/// without end: one that failed would stop the journal.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How often a closing looks whether the bookies still respond. The shard's other topics wait for it.
const CLOSE_CHECK_EVERY: Duration = Duration::from_millis(250);

/// No setting of a topic weakens the quorum.
const MEDIUM: Medium = Medium { name: "bookkeeper", level_min: Durability::Disk };

struct LedgerWal {
    journal: Arc<JournalWal>,
    owned: Arc<Owned>,
    disk: Arc<LedgerDisk>,
    audit: ReplicaAudit,
    /// What was wrong at the last round of upkeep.
    checked: Mutex<Option<String>>,
    /// Why no log takes appends.
    refusal: Option<Arc<str>>,
}

/// Opens the journal that the store with this metadata has in BookKeeper, and fences its earlier writers.
///
/// # Errors
/// The store is a copy, or all its ledgers are missing. Or BookKeeper or the metadata is away; call again. If the bookies of a
/// ledger are, the error is an [`EngineOutage`].
pub fn open(
    client: &Arc<Client>,
    meta: Arc<dyn MetaStore>,
    identity: &Arc<Identity>,
    options: Options,
) -> io::Result<Arc<dyn Wal>> {
    let owned = Arc::new(admit(client, &meta, identity, client.clock.monotonic() + TIMEOUT)?);
    // A large file costs no more to begin than a small one, and a file takes one change at a time.
    let options =
        Options { first_file_bytes: options.file_bytes, flushes_in_flight_max: 1, ..options };
    let loss = Loss::find(&owned).map_err(|error| open_error(&owned, &error))?;
    let refusal = loss.refusal.clone();
    let disk = Arc::new(LedgerDisk::new(Arc::clone(&owned), loss));
    let (journal, _) =
        JournalWal::open(disk.clone(), options).map_err(|error| open_error(&owned, &error))?;
    let journal = journal.on(&MEDIUM);
    // A store that has taken over the ledgers of another id would find that id in the stamps.
    if owned.listing.store == node_name(identity.id()?) {
        // The claim has shown that BookKeeper is current, so the journal lacks stamps only with a lost ledger.
        journal.identify(identity, Expected::Older)?;
    }
    *owned.deadline.lock() = None;
    Ok(Arc::new(LedgerWal {
        journal: Arc::new(journal),
        owned,
        disk,
        audit: ReplicaAudit::default(),
        checked: Mutex::default(),
        refusal,
    }))
}

/// Other bookies cannot stand in for those of an existing ledger, so only the return of one of them ends such an outage.
fn open_error(owned: &Owned, error: &dyn Display) -> io::Error {
    let (why, absent) =
        (format!("its journal in BookKeeper: {error}"), owned.absent.lock().clone());
    if absent.is_empty() {
        return io::Error::other(why);
    }
    let names = Vec::from_iter(absent.iter().map(String::as_str)).join(", ");
    let client = Arc::clone(&owned.client);
    EngineOutage::error(format!("{why}; start these bookies: {names}"), move || {
        client.bookies.are_back(&absent)
    })
}

impl LedgerWal {
    /// From now on, changes wait only until [`TIMEOUT`] has passed.
    fn limit_waits(&self) {
        let deadline = self.owned.client.clock.monotonic() + TIMEOUT;
        self.owned.deadline.lock().get_or_insert(deadline);
    }

    /// Names the missing ledgers in a list of damaged files. The journal sees only the zeros in their place.
    fn with_missing(&self, mut damaged: Vec<(String, String)>) -> Vec<(String, String)> {
        for (file, ledgers) in self.owned.incomplete_files() {
            let why =
                format!("BookKeeper lacks {}, and the records in it are lost", named(&ledgers));
            damaged.retain(|(other, _)| *other != file);
            damaged.push((file, why));
        }
        damaged
    }
}

impl Drop for LedgerWal {
    /// The journal waits for its threads.
    fn drop(&mut self) {
        *self.owned.deadline.lock() = Some(Duration::ZERO);
    }
}

impl Wal for LedgerWal {
    fn recovered(&self) -> Vec<RecoveredLog> {
        self.journal.recovered()
    }

    fn last_log(&self) -> Option<LogId> {
        self.journal.last_log()
    }

    fn may_have(&self, log: LogId) -> bool {
        self.journal.may_have(log)
    }

    fn log(&self, log: LogId, stream: StreamId) -> Arc<dyn Log> {
        let log = self.journal.log(log, stream);
        match self.refusal.clone() {
            Some(refusal) => Arc::new(ReadOnlyLog { log, refusal }),
            None => log,
        }
    }

    fn note(&self, note: Note) {
        self.journal.note(note);
    }

    fn lineage(&self) -> Lineage {
        self.journal.lineage()
    }

    fn unstamped(&self) -> Vec<(LogId, StreamId)> {
        self.journal.unstamped()
    }

    fn names(&self) -> Vec<NameBinding> {
        self.journal.names()
    }

    fn advance_stamp(&self) -> Result<(), OwnershipError> {
        self.journal.advance_stamp()
    }

    fn advance_claim(&self) -> Result<(), OwnershipError> {
        self.owned.owner.prove_anew()
    }

    fn release(&self) {
        self.limit_waits();
        if !self.owned.client.is_reachable() {
            return;
        }
        self.journal.release();
        if let Err(error) = self.owned.owner.release() {
            tracing::debug!(%error, "the claim on BookKeeper is not released");
        }
    }

    fn keep_pace(&self, _: Durability) -> Result<(), AppendError> {
        self.journal.keep_pace(MEDIUM.level_min)
    }

    fn reclaim(&self) -> Result<Reclaimed, AppendError> {
        let failed = |error: &dyn ToString| AppendError::Io { detail: error.to_string() };
        let away = self.owned.client.bookies.check().err().map(|error| error.to_string());
        self.checked.lock().clone_from(&away);
        let is_full = self.owned.client.bookies.full().is_some();
        let mut reclaimed = Reclaimed::default();
        if away.is_some() || is_full {
            // Deleting a ledger needs no bookie, and is what gives full ones their space back.
            let report = self.journal.journal().reclaim_without_appends();
            let report = report.map_err(|error| failed(&error))?;
            reclaimed = Reclaimed { files: report.removed_files as u64, bytes: report.freed_bytes };
            self.owned.collect().map_err(|error| failed(&error))?;
        }
        // What follows would wait for the bookies, and other engines have space to give back too.
        if let Some(why) = away {
            return Err(failed(&why));
        }
        if is_full && !self.owned.client.has_reserve() {
            return Ok(reclaimed);
        }
        *self.owned.awaited.lock() = None;
        self.owned.is_reclaiming.store(true, Ordering::Release);
        let rest = self.journal.reclaim();
        self.owned.is_reclaiming.store(false, Ordering::Release);
        let Reclaimed { files, bytes } = rest?;
        self.owned.collect().map_err(|error| failed(&error))?;
        Ok(Reclaimed { files: reclaimed.files + files, bytes: reclaimed.bytes + bytes })
    }

    fn restore_replicas(&self) -> io::Result<()> {
        let is_closing = self.owned.deadline.lock().is_some();
        if is_closing || self.owned.failure.get().is_some() {
            return Ok(());
        }
        // What upkeep found has ended, and its next round may be minutes away.
        if self.checked.lock().is_some() && self.owned.client.bookies.check().is_ok() {
            *self.checked.lock() = None;
        }
        self.owned.close_left();
        let files = self.disk.open_files();
        let followed = files.into_iter().try_for_each(|(_, file)| file.follow_bookies());
        self.audit.step(&self.owned)?;
        followed
    }

    /// A new leader fences the ledgers of all journal files before it serves anything.
    fn confirm(&self) -> bool {
        let mut files = self.disk.open_files().into_iter().rev();
        files.any(|(name, file)| SealedFile::sequence_of(&name).is_some() && file.is_unfenced())
    }

    fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError> {
        self.journal.candidates(candidates_max)
    }

    fn take_suspects(&self) -> Vec<(LogId, thetis_types::Offset)> {
        self.journal.take_suspects()
    }

    fn damaged_files(&self) -> Vec<(String, String)> {
        self.with_missing(self.journal.damaged_files())
    }

    fn check_files(&self) -> io::Result<Option<Checked>> {
        let bad = bad_replicas(&self.owned)?;
        bad.iter().filter(|it| it.is_lost).for_each(|it| self.audit.suspect(it.ledger));
        let lacks_ledgers = !self.owned.incomplete_files().is_empty();
        let mut checked = match self.journal.check_files() {
            // An entry may be lost on all its bookies. The replicas say more than the error.
            Err(_) if lacks_ledgers || bad.iter().any(|it| it.is_lost) => Checked::default(),
            checked => checked?.unwrap_or_default(),
        };
        checked.damaged = self.with_missing(checked.damaged);
        checked.damaged.extend(bad.into_iter().map(|it| (it.file, it.what)));
        Ok(Some(checked))
    }

    fn cache_bytes(&self) -> usize {
        self.journal.cache_bytes()
    }

    fn drop_caches(&self) {
        self.journal.drop_caches();
    }

    fn measure(&self, into: &mut Samples) {
        let journal = self.journal.journal();
        let stats = journal.stats();
        into.gauge(
            "bookkeeper_ledgers",
            "Ledgers, those that wait to be deleted included",
            self.owned.count() as u64,
        );
        into.gauge(
            "bookkeeper_underreplicated_ledgers",
            "Ledgers with entries on fewer available bookies than write_quorum",
            self.audit.underreplicated() as u64,
        );
        into.gauge(
            "bookkeeper_file_bytes",
            "Bytes of the journal files in ledgers",
            stats.file_bytes,
        );
        into.gauge(
            "bookkeeper_live_bytes",
            "Bytes of frames in ledgers that are live",
            stats.live_bytes,
        );
        into.gauge(
            "bookkeeper_unflushed_bytes",
            "Bytes that wait for a quorum of bookies",
            stats.unflushed_bytes,
        );
        let help = "Time until a quorum of bookies has a part of the journal";
        into.add("bookkeeper_flush_seconds", help, &[], Figure::Latency(journal.flush_times()));
    }

    fn fault(&self) -> Option<Fault> {
        if let Some(why) = self.owned.failure.get() {
            return Some(Fault::new(
                FaultCode::StorageStopped,
                "bookkeeper",
                format!("the journal in BookKeeper stopped: {why}; restart"),
            ));
        }
        let degraded = |what| Fault::new(FaultCode::BookKeeperDegraded, "bookkeeper", what);
        let fault = self.journal.fault();
        if let Some(why) = self.refusal.as_ref().filter(|_| fault.is_none()) {
            return Some(degraded(why.to_string()));
        }
        if let Some(why) = self.owned.client.bookies.full()
            && fault.as_ref().is_none_or(Fault::is_transient)
        {
            let what = format!("BookKeeper is full, and producers are refused: {why}");
            return Some(degraded(what));
        }
        fault.or_else(|| {
            let awaited = self.owned.awaited.lock().clone();
            let awaited =
                awaited.map(|why| format!("the journal in BookKeeper waits (ACK-DURABLE): {why}"));
            let what = awaited.or_else(|| self.checked.lock().clone());
            let what = what.unwrap_or_else(|| {
                let troubles = self.owned.client.bookies.troubles().into_iter();
                Vec::from_iter(troubles.chain(self.audit.fault())).join("; ")
            });
            (!what.is_empty()).then(|| degraded(what))
        })
    }

    fn close(&self) -> Result<(), FlushError> {
        self.limit_waits();
        let (journal, (sender, closed)) = (Arc::clone(&self.journal), mpsc::channel());
        let close = move || drop(sender.send(journal.close()));
        if std::thread::Builder::new().name("ledgers-close".into()).spawn(close).is_err() {
            return self.journal.close();
        }
        loop {
            match closed.recv_timeout(CLOSE_CHECK_EVERY) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Timeout) if self.owned.client.is_reachable() => {}
                // Nothing is acknowledged before a quorum has it, and the next opening fences what is left.
                Err(_) => return Ok(()),
            }
        }
    }
}
