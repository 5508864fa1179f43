//! Which ledgers belong to a store and what for, as its metadata has it (docs/formats/ledgers.md).
//!
//! A ledger is recorded before it is created, so what a crash leaves is found without a look at the ledgers of others. In
//! a cluster the metadata refuses a node that was taken over: it can neither begin a ledger nor delete one. The claim in
//! BookKeeper refuses a copy of the store in the same way (invariant OWN-PARTS).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use thetis_journal::SealedFile;
use thetis_meta::{Condition, MetaStore, Table, Version, Write, WriteOutcome, items, keyspace};
use thetis_types::retry::retry_while;
use thetis_types::{ErrorKind, map_of};
use thetis_wal::ownership::{Owner, OwnershipError};

use crate::client::{Client, Error, Ledger, Purpose, Writer};
use crate::listing::{Listing, is_final};

const LEDGERS: Table<Record> = Table::json(&keyspace::LEDGERS);

/// The custom metadata of a ledger that has the mark of its record.
const MARK: &str = "thetis-mark";
/// The custom metadata of a ledger that has the name of its store's node.
pub(crate) const STORE: &str = "thetis-store";
/// The custom metadata of a ledger that begins with a copy of its whole file. The file needs no earlier ledger.
pub(crate) const WHOLE: (&str, &str) = ("thetis-whole", "true");
/// How long the record of a ledger that does not exist is kept: a node that was stopped may still create it.
const LATE_CREATION_MS: i64 = 3_600_000;
/// Pause between two tries while something is away.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// What a ledger is for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// It is being created, since this time in milliseconds.
    Planned(i64),
    /// It is the first of the file with this name.
    File(String),
    /// It has later changes of the file whose first ledger this is.
    Continues(i64),
    /// It is to be deleted.
    Removed,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Random. The same id in another BookKeeper cluster is another ledger, and lacks it.
    pub(crate) mark: u64,
    pub(crate) role: Role,
}

pub(crate) type Records = BTreeMap<i64, (Record, Version)>;

impl Record {
    /// Whether the ledger got its `listed` role after this record was written.
    pub(crate) fn is_before(&self, listed: &Record) -> bool {
        self.mark == listed.mark && self.role != Role::Removed && !is_final(&self.role)
    }
}

pub(crate) struct Owned {
    pub(crate) client: Arc<Client>,
    meta: Arc<dyn MetaStore>,
    records: Mutex<Records>,
    pub(crate) owner: Owner,
    pub(crate) listing: Listing,
    /// Ledgers that are being created, or that a file in memory uses.
    pub(crate) in_use: Mutex<BTreeSet<i64>>,
    /// How many entries are acknowledged, of the ledgers that this process has written to.
    pub(crate) acknowledged: Mutex<BTreeMap<i64, i64>>,
    /// Ledgers that BookKeeper was found to lack, although a file needs them.
    pub(crate) missing: Mutex<BTreeSet<i64>>,
    /// Bookies that did not respond when a ledger of theirs could not be recovered or read.
    pub(crate) absent: Mutex<BTreeSet<String>>,
    /// Set while the journal reclaims space. It may begin a file on full bookies then, for its copies and marks.
    pub(crate) is_reclaiming: AtomicBool,
    /// The writers of ledgers that get no more entries, but could not be closed yet.
    unclosed: Mutex<Vec<Writer>>,
    /// Held by the one thread that deletes.
    collecting: Mutex<()>,
    /// Until when, by the monotonic clock, a change waits for what is away; for ever if none.
    pub(crate) deadline: Mutex<Option<Duration>>,
    /// What a change has waited for last.
    pub(crate) awaited: Mutex<Option<String>>,
    /// Why `records` may differ from metadata. Nothing is changed then.
    pub(crate) failure: OnceLock<String>,
    /// Whether the ledgers are only inspected, and so must not be fenced.
    pub(crate) is_read_only: bool,
}

pub(crate) fn read_records(meta: &dyn MetaStore) -> io::Result<Records> {
    let mut records = Records::new();
    for item in items(meta, LEDGERS.key()) {
        let item = item.map_err(io::Error::other)?;
        let Some(id) = item.key.number_under(&LEDGERS.key()) else { continue };
        let record = LEDGERS.open(&item.stored.value).map_err(io::Error::other)?;
        records.insert(id.cast_signed(), (record, item.stored.version));
    }
    Ok(records)
}

/// The ledger with this id and mark; `None` if BookKeeper lacks it, or has another one under its id.
pub(crate) fn find_marked(client: &Client, id: i64, mark: u64) -> Result<Option<Ledger>, Error> {
    match client.ledger(id) {
        Ok(ledger) => {
            Ok(Some(ledger).filter(|it| it.label(MARK) == Some(mark.to_string().as_bytes())))
        }
        Err(Error::NoLedger(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

impl Owned {
    pub(crate) fn new(
        client: &Arc<Client>,
        meta: Arc<dyn MetaStore>,
        records: Records,
        owner: Owner,
        listing: Listing,
    ) -> Owned {
        Owned {
            client: Arc::clone(client),
            meta,
            records: Mutex::new(records),
            owner,
            listing,
            in_use: Mutex::default(),
            acknowledged: Mutex::default(),
            missing: Mutex::default(),
            absent: Mutex::default(),
            is_reclaiming: AtomicBool::new(false),
            unclosed: Mutex::default(),
            collecting: Mutex::default(),
            deadline: Mutex::default(),
            awaited: Mutex::default(),
            failure: OnceLock::new(),
            is_read_only: false,
        }
    }

    /// The first ledger of each file, by its name.
    pub(crate) fn files(&self) -> Vec<(String, i64)> {
        let named = |(id, (record, _)): (&i64, &(Record, _))| match &record.role {
            Role::File(name) => Some((name.clone(), *id)),
            _ => None,
        };
        self.records.lock().iter().filter_map(named).collect()
    }

    /// The ledgers that are part of a file, each with the file's name.
    pub(crate) fn ledgers(&self) -> BTreeMap<i64, String> {
        let records = self.records.lock();
        let named = |(id, (record, _)): (&i64, &(Record, _))| {
            let first = if let Role::Continues(first) = &record.role { first } else { id };
            match &records.get(first)?.0.role {
                Role::File(name) => Some((*id, name.clone())),
                _ => None,
            }
        };
        map_of(records.iter().filter_map(named))
    }

    pub(crate) fn records(&self) -> BTreeMap<i64, Record> {
        map_of(self.records.lock().iter().map(|(id, (record, _))| (*id, record.clone())))
    }

    pub(crate) fn count(&self) -> usize {
        self.records.lock().len()
    }

    pub(crate) fn mark(&self, id: i64) -> Option<u64> {
        self.records.lock().get(&id).map(|(record, _)| record.mark)
    }

    /// The ledgers that a file needs, in order; `None` for those that BookKeeper lacks.
    pub(crate) fn ledgers_of(&self, first: i64) -> Result<Vec<(i64, Option<Ledger>)>, Error> {
        let records = self.records.lock();
        let its = records
            .range(first..)
            .filter(|(id, (it, _))| **id == first || it.role == Role::Continues(first));
        let its: Vec<i64> = its.map(|(id, _)| *id).collect();
        drop(records);
        let mut ledgers = Vec::new();
        for id in its {
            let ledger = self.find(id)?;
            if ledger.as_ref().is_some_and(|it| it.label(WHOLE.0).is_some()) {
                ledgers.clear();
            }
            ledgers.push((id, ledger));
        }
        Ok(ledgers)
    }

    /// The files in use that lack ledgers, each with those ledgers. Asks nobody.
    pub(crate) fn incomplete_files(&self) -> BTreeMap<String, Vec<i64>> {
        let missing = self.missing.lock().clone();
        let mut files = BTreeMap::<String, Vec<i64>>::new();
        if !missing.is_empty() {
            for (id, file) in self.ledgers().into_iter().filter(|(id, _)| missing.contains(id)) {
                files.entry(file).or_default().push(id);
            }
        }
        files
    }

    /// The ledger of this record, as [`find_marked`] gives it.
    pub(crate) fn find(&self, id: i64) -> Result<Option<Ledger>, Error> {
        self.mark(id).map_or(Ok(None), |mark| find_marked(&self.client, id, mark))
    }

    /// Proves that the store owns its ledgers. If it has lost its claim, nothing is changed any more.
    fn prove(&self) -> Result<(), Error> {
        self.owner.prove().map_err(|error| match error {
            OwnershipError::Mismatch(why) => {
                Error::Invalid(self.failure.get_or_init(|| why).clone())
            }
            error => Error::Away(error.to_string()),
        })
    }

    /// The same, without relying on a recent proof.
    fn prove_anew(&self) -> Result<(), Error> {
        self.owner.begin_round();
        self.prove()
    }

    /// Whether a change that failed for this reason is to be tried again. The wait is reported as a fault, and ends at the
    /// deadline that opening, closing and dropping set (invariant BOUNDED).
    pub(crate) fn insists(&self, why: &dyn ToString) -> bool {
        *self.awaited.lock() = Some(why.to_string());
        self.deadline.lock().is_none_or(|deadline| self.client.clock.monotonic() < deadline)
    }

    /// What `ask` gives once BookKeeper is there.
    pub(crate) fn patiently<T>(&self, ask: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        retry_while(RETRY_AFTER, ask, |error| {
            matches!(error, Error::Away(_)) && self.insists(error)
        })
    }

    /// After a restore of BookKeeper's metadata, it gives out ids again that the store has records of.
    fn unused_id(&self) -> Result<i64, Error> {
        let mut id = self.client.new_id()?;
        let known = self.records.lock().len();
        for _ in 0..=known {
            if !self.records.lock().contains_key(&id) {
                return Ok(id);
            }
            id = self.client.new_id()?;
        }
        Err(Error::NoLedger(id))
    }

    /// Creates a ledger, which is [in use](Owned::in_use). If it `waits`, then also for a BookKeeper that is away.
    pub(crate) fn create(
        &self,
        purpose: Purpose,
        waits: bool,
        label: Option<(&str, &str)>,
    ) -> io::Result<Writer> {
        let create = || {
            let (id, mark) = (self.unused_id()?, self.client.entropy.next_u64());
            self.in_use.lock().insert(id);
            let record = Record { mark, role: Role::Planned(self.client.clock.wall_ms()) };
            let planned = self
                .save(id, record, Condition::Absent)
                .map_err(|it| Error::Invalid(it.to_string()));
            let mark = mark.to_string();
            let mut labels =
                vec![("application", "thetis"), (MARK, &mark), (STORE, &self.listing.store)];
            labels.extend(label);
            // A file needs another ledger when its last one was fenced, perhaps by a new owner.
            let proved =
                planned.and_then(|()| if waits { self.prove_anew() } else { self.prove() });
            proved.and_then(|()| self.client.create(id, purpose, &labels)).inspect_err(|_| {
                self.in_use.lock().remove(&id);
            })
        };
        // While bookies are away or full, each try would leave a record.
        let checked = || {
            if self.awaited.lock().is_some() {
                self.client.bookies.check()?;
            }
            self.client.bookies.full().filter(|_| purpose == Purpose::Begin).map_or(Ok(()), Err)?;
            create().inspect_err(|error| {
                if !matches!(error, Error::Full(_)) {
                    *self.awaited.lock() = Some(error.to_string());
                }
            })
        };
        Ok(if waits { self.patiently(checked) } else { checked() }?)
    }

    /// Closes a ledger that gets no more entries, so that it can be repaired. While metadata is away, that is put off.
    pub(crate) fn leave(&self, mut writer: Writer) {
        if let Err(Error::Away(_)) = writer.close() {
            self.unclosed.lock().push(writer);
        }
    }

    pub(crate) fn close_left(&self) {
        let unclosed = std::mem::take(&mut *self.unclosed.lock());
        unclosed.into_iter().for_each(|writer| self.leave(writer));
    }

    /// Gives a ledger another role, durably.
    pub(crate) fn assign(&self, id: i64, role: Role) -> io::Result<()> {
        let (record, version) =
            self.records.lock().get(&id).cloned().ok_or(io::ErrorKind::NotFound)?;
        let record = Record { role, ..record };
        self.save(id, record.clone(), Condition::Version(version))?;
        if is_final(&record.role) {
            self.list(id, &record)?;
        }
        Ok(())
    }

    /// The proof comes last, so a store that takes the claim later finds the ledger, and fences it.
    fn list(&self, id: i64, record: &Record) -> Result<(), Error> {
        self.patiently(|| self.listing.add(id, record))?;
        if matches!(&record.role, Role::File(name) if SealedFile::sequence_of(name).is_none()) {
            // A spare takes no appends.
            return Ok(());
        }
        let proved = self.patiently(|| self.prove_anew());
        if let Err(Error::Invalid(_)) = proved {
            // The ledger has no records, and the new owner may give its name to another.
            let _ = self.listing.remove(id);
        }
        proved
    }

    /// Records a ledger that is listed.
    pub(crate) fn record(&self, id: i64, record: Record) -> io::Result<()> {
        let version = self.records.lock().get(&id).map(|(_, version)| *version);
        self.save(id, record, version.map_or(Condition::Absent, Condition::Version))
    }

    fn save(&self, id: i64, record: Record, condition: Condition) -> io::Result<()> {
        let value = LEDGERS.encode(&record);
        let known = self.records.lock().get(&id).map(|(known, _)| LEDGERS.encode(known));
        let mut write =
            Write::put(LEDGERS.key().number(id.cast_unsigned()), value.clone()).only_if(condition);
        let version = loop {
            if let Some(why) = self.failure.get() {
                return Err(io::Error::other(why.clone()));
            }
            match self.meta.write(write.clone()) {
                Ok(WriteOutcome::Done { version }) => break version,
                // An earlier try did it.
                Ok(WriteOutcome::Lost { current: Some(it) }) if it.value == value => {
                    break it.version;
                }
                // Oxia may give a record another version when it splits a shard.
                Ok(WriteOutcome::Lost { current: Some(it) })
                    if known.as_ref().is_some_and(|known| it.value == *known) =>
                {
                    write = write.only_if(Condition::Version(it.version));
                }
                Err(error) if error.kind() == ErrorKind::Unavailable && self.insists(&error) => {
                    std::thread::sleep(RETRY_AFTER)
                }
                Ok(_) => drop(
                    self.failure.set(format!("another node has changed the record of ledger {id}")),
                ),
                Err(error) => {
                    drop(self.failure.set(format!("ledger {id} cannot be recorded: {error}")))
                }
            }
        };
        self.records.lock().insert(id, (record, version));
        Ok(())
    }

    /// Deletes the ledgers that are part of no file (invariant COLLECT-SAFE).
    pub(crate) fn collect(&self) -> io::Result<()> {
        let _alone = self.collecting.lock();
        self.owner.begin_round();
        for (id, record, version) in self.unused() {
            let exists = self.find(id)?.is_some();
            let may_come = matches!(record.role, Role::Planned(at)
                if self.client.clock.wall_ms() < at.saturating_add(LATE_CREATION_MS));
            if may_come && !exists {
                continue;
            }
            let mut its = Condition::Version(version);
            if exists && record.role != Role::Removed {
                // Refused if it is the ledger that a newer owner is creating.
                self.assign(id, Role::Removed)?;
                its = Condition::Any;
            }
            self.prove()?;
            // CRASH: a listed ledger that does not exist would count as lost after a restore.
            self.listing.remove(id)?;
            if exists {
                self.client.delete(id)?;
            }
            let key = LEDGERS.key().number(id.cast_unsigned());
            let _ = self.meta.delete_if(key, its).map_err(io::Error::other)?;
            self.records.lock().remove(&id);
            self.acknowledged.lock().remove(&id);
            self.missing.lock().remove(&id);
        }
        Ok(())
    }

    fn unused(&self) -> Vec<(i64, Record, Version)> {
        let (records, in_use) = (self.records.lock(), self.in_use.lock());
        let lives = |id: &i64| {
            in_use.contains(id)
                || records.get(id).is_some_and(|(it, _)| matches!(it.role, Role::File(_)))
        };
        let unused = records.iter().filter(|(id, (record, _))| {
            !lives(id) && !matches!(&record.role, Role::Continues(first) if lives(first))
        });
        unused.map(|(id, (record, version))| (*id, record.clone(), *version)).collect()
    }
}
