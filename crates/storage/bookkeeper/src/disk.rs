//! The directory of a journal in BookKeeper: which name stands for which file.

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_journal::{Disk, File, IoChoice, IoPath, SealedFile};
use thetis_types::map_of;

use crate::file::{Cache, LedgerFile};
use crate::loss::Loss;
use crate::owned::{Owned, Role};

pub(crate) struct LedgerDisk {
    owned: Arc<Owned>,
    loss: Loss,
    cache: Arc<Mutex<Cache>>,
    names: Mutex<BTreeMap<String, Arc<Named>>>,
    /// Files whose names metadata does not have yet. Held while names change there.
    unsynced: Mutex<BTreeMap<String, Arc<LedgerFile>>>,
}

struct Named {
    /// The file's first ledger.
    id: i64,
    /// A second opening would fence the first.
    open: Mutex<Weak<LedgerFile>>,
}

impl LedgerDisk {
    pub(crate) fn new(owned: Arc<Owned>, loss: Loss) -> LedgerDisk {
        let named = |(name, id)| (name, Arc::new(Named { id, open: Mutex::default() }));
        let names = Mutex::new(map_of(owned.files().into_iter().map(named)));
        LedgerDisk { owned, loss, cache: Arc::default(), names, unsynced: Mutex::default() }
    }

    fn named(&self, name: &str) -> io::Result<Arc<Named>> {
        Ok(self.names.lock().get(name).cloned().ok_or(io::ErrorKind::NotFound)?)
    }

    /// The files that are in memory, by their names.
    pub(crate) fn open_files(&self) -> Vec<(String, Arc<LedgerFile>)> {
        let open = |(name, named): (&String, &Arc<Named>)| {
            // One that is being opened has no writer yet.
            let file = named.open.try_lock()?.upgrade()?;
            Some((name.clone(), file))
        };
        self.names.lock().iter().filter_map(open).collect()
    }

    fn make_way(&self, name: &str) -> io::Result<()> {
        if self.named(name).is_ok() { self.remove(name) } else { Ok(()) }
    }
}

impl Disk for LedgerDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.names.lock().keys().cloned().collect())
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.make_way(name)?;
        let file = Arc::new(LedgerFile::create(bytes, &self.owned, &self.cache)?);
        let named = Named { id: file.id, open: Mutex::new(Arc::downgrade(&file)) };
        self.unsynced.lock().insert(name.to_owned(), Arc::clone(&file));
        self.names.lock().insert(name.to_owned(), Arc::new(named));
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let named = self.named(name)?;
        let mut open = named.open.lock();
        if let Some(file) = open.upgrade() {
            return Ok(file);
        }
        let file = Arc::new(LedgerFile::open(named.id, &self.owned, &self.cache, &self.loss)?);
        *open = Arc::downgrade(&file);
        Ok(file)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut unsynced = self.unsynced.lock();
        self.owned.assign(self.named(name)?.id, Role::Removed)?;
        unsynced.remove(name);
        self.names.lock().remove(name);
        Ok(())
    }

    /// Replacing a file takes two steps here. The journal replaces only spares, and writes a missing one again.
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let named = self.named(from)?;
        if SealedFile::sequence_of_spare(to).is_some() {
            // A spare is complete when it gets its name.
            let spare = named.open.lock().upgrade();
            spare.map(|spare| spare.close()).transpose()?;
        }
        self.make_way(to)?;
        let mut unsynced = self.unsynced.lock();
        self.owned.assign(named.id, Role::File(to.to_owned()))?;
        unsynced.remove(from);
        let mut names = self.names.lock();
        names.remove(from);
        names.insert(to.to_owned(), named);
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut unsynced = self.unsynced.lock();
        while let Some((name, file)) = unsynced.pop_first() {
            self.owned.assign(file.id, Role::File(name))?;
        }
        Ok(())
    }

    /// The store's metadata has one owner, and that owns the ledgers.
    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        Ok(Box::new(()))
    }

    /// Bookies only tell whether they are full: then they turn read-only.
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(if self.owned.client.bookies.full().is_some() { 0 } else { u64::MAX / 2 })
    }

    /// Bookies keep a reserve of their own.
    fn space(&self, _file_bytes: u64) -> thetis_journal::Space {
        thetis_journal::Space::UNLIMITED
    }

    /// A ledger has no room set aside, so appends are refused as soon as the bookies are full.
    fn room_to_write(&self) -> u64 {
        1
    }

    fn choose_io(&self, _: IoChoice) -> io::Result<IoPath> {
        Ok(IoPath { direct: true, why: "bookies flush each entry".to_owned() })
    }

    fn random(&self) -> u64 {
        self.owned.client.entropy.next_u64()
    }

    fn elapsed(&self) -> Duration {
        self.owned.client.clock.monotonic()
    }
}
