//! The built-in catalog: one record in the metadata store points to each table's metadata file (docs/formats/tables.md).
//!
//! 1. The next metadata file is written under a new name.
//! 2. The pointer is replaced if it is unchanged. This is the commit.
//! 3. The file is copied to `vN.metadata.json`, and then N is written to `version-hint.text`.
//!
//! So readers of the directory see only committed versions. After a crash or a late write the hint is behind, until the next
//! commit or `heal`. It is ahead only if the metadata store was restored from a backup; then the pointer follows it.
//!
//! Google takes one write a second for a name, and some stores like S3 do too. There step 3 waits, and with it the next commit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use thetis_meta::{Condition, MetaError, MetaStore, Table, Version, items, keyspace};
use thetis_object::{Cause, ObjectError};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::{Outcome, planted, thread};
use uuid::Uuid;

use super::{Catalog, Response, State, TOPIC};
use crate::metadata::{EARLIER_VERSIONS_MAX, Metadata, Update};
use crate::names::{self, HINT, NAMESPACE, Stamp};
use crate::purge::Remains;
use crate::storage::Folder;
use crate::{Error, NewTable, Storage};

const POINTERS: Table<Pointer, Error> = Table::json(&keyspace::ICEBERG_TABLES);

/// How often a call starts again because the pointer has changed meanwhile.
const TRIES_MAX: usize = 4;
/// How long a metadata file stays after it has left the log.
const RETIRED_AGE: Duration = Duration::from_secs(60);
/// Time between two writes of a hint, in a store that limits them.
const HINT_PAUSE: Duration = Duration::from_secs(1);
/// Files that a commit deletes: more than it retires.
const DELETES_MAX: usize = 4;

/// Where the current metadata of a table in the built-in catalog is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pointer {
    /// The topic whose records the table has.
    pub topic: String,
    uuid: Uuid,
    location: String,
    version: i64,
    /// The name of the metadata file within the location.
    file: String,
}

impl Pointer {
    /// The pointer of the table `name`.
    ///
    /// # Errors
    /// The metadata store failed.
    pub fn find(meta: &dyn MetaStore, name: &str) -> Result<Option<Pointer>, Error> {
        Ok(Pointer::read(meta, name)?.map(|(pointer, _)| pointer))
    }

    /// The names of all tables, with their pointers.
    ///
    /// # Errors
    /// The metadata store failed.
    pub fn all(meta: &dyn MetaStore) -> Result<Vec<(String, Pointer)>, Error> {
        let mut all = Vec::new();
        for item in items(meta, POINTERS.key()) {
            let item = item?;
            if let Some(name) = item.key.last_text() {
                all.push((name, POINTERS.decode_at(&item.key, &item.stored.value)?));
            }
        }
        Ok(all)
    }

    fn read(meta: &dyn MetaStore, name: &str) -> Result<Option<(Pointer, Version)>, Error> {
        POINTERS.get_versioned(meta, &POINTERS.key().text(name))
    }

    fn path(&self) -> String {
        format!("{}/{}", self.location, self.file)
    }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("all keys are text").into()
}

fn read_metadata(folder: &Folder, path: &str) -> Result<Metadata, Error> {
    serde_json::from_slice(&folder.read_whole(path)?).map_err(|why| Error::malformed(path, why))
}

/// The version that the directory shows.
fn hint(folder: &Folder) -> Result<Option<i64>, Error> {
    let text = unless_missing(folder.read_whole(&folder.path(HINT)))?;
    Ok(text.and_then(|text| String::from_utf8_lossy(&text).trim().parse().ok()))
}

fn unless_missing<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if error.is_missing_file() => Ok(None),
        read => read.map(Some),
    }
}

/// Whether the store has asked for fewer writes.
fn is_throttled(error: &Error) -> bool {
    matches!(
        error,
        Error::Object(
            ObjectError::Refused { cause: Cause::Busy, .. }
                | ObjectError::Unknown { cause: Cause::Busy, .. }
        )
    )
}

/// Writes the copy and the hint for `pointer`. `new` is its metadata, if no other node can have copied it yet.
fn show(folder: &Folder, pointer: &Pointer, new: Option<Bytes>) -> Result<(), Error> {
    let copy = folder.path(&names::copy(pointer.version));
    if let Some(bytes) = new {
        folder.overwrite(&copy, bytes)?;
    } else {
        let bytes = folder.read_whole(&pointer.path())?;
        if !folder.read_whole(&copy).is_ok_and(|found| found == bytes) {
            folder.overwrite(&copy, bytes)?;
        }
    }
    folder.overwrite(&folder.path(HINT), pointer.version.to_string().into())
}

fn busy(name: &str) -> Error {
    Error::Unavailable(format!("the table {name} keeps changing; try again"))
}

pub(crate) struct BuiltIn {
    meta: Arc<dyn MetaStore>,
    storage: Storage,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    /// The paths of metadata files that our commits have pushed out of the log, and when to delete them.
    retired: Mutex<VecDeque<(Duration, String)>>,
    /// The tables whose hints have to wait, and until when.
    paused: Mutex<BTreeMap<Uuid, Duration>>,
}

impl BuiltIn {
    pub(crate) fn new(
        meta: Arc<dyn MetaStore>,
        storage: Storage,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> BuiltIn {
        BuiltIn {
            meta,
            storage,
            clock,
            entropy,
            retired: Mutex::default(),
            paused: Mutex::default(),
        }
    }

    /// Metadata files are large, and readers fetch them at once, so they go sooner than other files. The upkeep finds those
    /// that are missed here.
    fn retire(&self, base: &State, next_version: i64) {
        let (now, log) = (self.clock.monotonic(), &base.metadata.metadata_log);
        let mut retired = self.retired.lock();
        if log.len() >= EARLIER_VERSIONS_MAX.into()
            && let Some(oldest) =
                log[0]["metadata-file"].as_str().and_then(|it| base.folder.name(it))
        {
            let copy = names::copy(next_version - 1 - i64::from(EARLIER_VERSIONS_MAX));
            retired.extend([oldest, &copy].map(|name| (now + RETIRED_AGE, base.folder.path(name))));
        }
        let due = retired.iter().take(DELETES_MAX).take_while(|(due, _)| *due <= now).count();
        let due = Vec::from_iter(retired.drain(..due));
        drop(retired);
        for (_, path) in due {
            let _or_by_upkeep = self.storage.root().delete(&path);
        }
    }

    /// Whether the condition held.
    fn point(&self, name: &str, to: &Pointer, condition: Condition) -> Result<bool, MetaError> {
        let (value, token) = (POINTERS.encode(to), self.entropy.next_u64() | 1);
        Ok(self.meta.put_if(POINTERS.key().text(name), value, condition, token)?.done().is_some())
    }

    /// The pointer under `name`, if that still means the table `uuid`.
    fn pointer_of(&self, name: &str, uuid: Uuid) -> Result<Option<(Pointer, Version)>, Error> {
        Ok(Pointer::read(&*self.meta, name)?.filter(|(pointer, _)| pointer.uuid == uuid))
    }

    /// Waits until the hint of `table` may be written, and says whether it had to.
    fn await_turn(&self, table: Uuid) -> bool {
        let now = self.clock.monotonic();
        let mut paused = self.paused.lock();
        paused.retain(|_, until| now < *until);
        let wait = paused.get(&table).map(|until| until.saturating_sub(now));
        drop(paused);
        wait.map(thread::sleep).is_some()
    }

    /// Step 3. If the pointer has moved on meanwhile, this may have overwritten a newer hint, so it is done again.
    fn publish(
        &self,
        name: &str,
        mut pointer: Pointer,
        mut new: Option<Bytes>,
    ) -> Result<(), Error> {
        let folder = self.storage.within(&pointer.location)?;
        let mut shown = Ok(());
        for _ in 0..TRIES_MAX {
            if self.await_turn(pointer.uuid) {
                // Another node may have done it meanwhile, or have committed.
                let found = hint(&folder)?;
                let Some((now, _)) = self.pointer_of(name, pointer.uuid)? else { return Ok(()) };
                if found.is_some_and(|found| (pointer.version..=now.version).contains(&found)) {
                    return Ok(());
                }
                (pointer, new) = (now, None);
            }
            shown = show(&folder, &pointer, new.take());
            let is_throttled = shown.as_ref().is_err_and(is_throttled);
            if is_throttled || pointer.location.starts_with("gs:") {
                self.paused.lock().insert(pointer.uuid, self.clock.monotonic() + HINT_PAUSE);
            }
            match shown {
                Ok(()) => match self.pointer_of(name, pointer.uuid)? {
                    Some((now, _)) if now.version > pointer.version => pointer = now,
                    _ => break,
                },
                Err(_) if is_throttled => {}
                Err(_) => break,
            }
        }
        shown
    }

    /// A later version of the same table, if the directory shows one.
    fn later(folder: &Folder, pointer: &Pointer) -> Result<Option<Pointer>, Error> {
        let Some(version) = hint(folder)?.filter(|hint| *hint > pointer.version) else {
            return Ok(None);
        };
        let later = Pointer { version, file: names::copy(version), ..pointer.clone() };
        let metadata = unless_missing(read_metadata(folder, &later.path()))?;
        Ok(metadata.is_some_and(|it| it.table_uuid == pointer.uuid).then_some(later))
    }
}

impl Catalog for BuiltIn {
    fn load(&self, name: &str, known: Option<&Arc<State>>) -> Result<Option<Arc<State>>, Error> {
        let Some((mut pointer, stored)) = Pointer::read(&*self.meta, name)? else {
            return Ok(None);
        };
        if known.is_some_and(|known| known.file == pointer.path()) {
            return Ok(known.cloned());
        }
        let folder = self.storage.within(&pointer.location)?;
        if known.is_none()
            && let Some(later) = BuiltIn::later(&folder, &pointer)?
        {
            // If a commit has moved the hint since the pointer was read, the condition fails.
            self.point(name, &later, Condition::Version(stored))?;
            pointer = self.pointer_of(name, pointer.uuid)?.ok_or_else(|| busy(name))?.0;
        }
        let metadata = read_metadata(&folder, &pointer.path())?;
        State::new(name, metadata, pointer.path(), Some(pointer.version), folder).map(Some)
    }

    fn create(&self, name: &str, new: &NewTable) -> Result<(), Error> {
        let random = Uuid::from_u64_pair(self.entropy.next_u64(), self.entropy.next_u64());
        let uuid = uuid::Builder::from_random_bytes(random.into_bytes()).into_uuid();
        let mut location = self.storage.root().path(&format!("{NAMESPACE}/{name}"));
        if hint(&self.storage.within(&location)?)?.is_some() {
            location += &format!("-{:08x}", uuid.as_fields().0);
        }
        if Pointer::find(&*self.meta, name)?.is_some() {
            return Ok(());
        }
        let folder = self.storage.within(&location)?;
        let bytes = json(&Metadata::new(new, uuid, location.clone(), self.clock.wall_ms()));
        let topic = new.properties.get(TOPIC).cloned().unwrap_or_default();
        let file = Stamp::Metadata(1).name(uuid, &*self.entropy);
        let pointer = Pointer { topic, uuid, location, version: 1, file };
        folder.create(&pointer.path(), std::slice::from_ref(&bytes))?;
        match self.point(name, &pointer, Condition::Absent)? {
            true => self.publish(name, pointer, Some(bytes)),
            false => folder.delete(&pointer.path()),
        }
    }

    fn commit(&self, base: &State, update: &Update) -> Result<Response, Error> {
        let (name, folder) = (&base.name, &base.folder);
        let found = self.pointer_of(name, base.metadata.table_uuid)?;
        let (pointer, stored) = found.ok_or_else(|| Error::Gone(name.clone()))?;
        if pointer.path() != base.file {
            return Ok(Response::Refused);
        }
        let version = pointer.version + 1;
        let file = Stamp::Metadata(version).name(pointer.uuid, &*self.entropy);
        let pointer = Pointer { version, file, ..pointer };
        let metadata = base.metadata.updated(&base.file, update);
        let bytes = json(&metadata);
        if bytes.len() as u64 > crate::storage::METADATA_BYTES_MAX {
            let why = format!("the metadata of {name} would be too large; expire its snapshots");
            return Err(Error::Invalid(why));
        }
        let next = State::new(name, metadata, pointer.path(), Some(version), folder.clone())?;
        folder.create(&next.file, std::slice::from_ref(&bytes))?;
        let condition = match planted("table-commit-unconditional") {
            true => Condition::Any,
            false => Condition::Version(stored),
        };
        match self.point(name, &pointer, condition) {
            Ok(true) => {
                if let Err(error) = self.publish(name, pointer, Some(bytes)) {
                    tracing::debug!(table = name, %error, "the version hint is behind");
                }
                self.retire(base, version);
                Ok(Response::Done(next))
            }
            Ok(false) => {
                let _or_by_upkeep = folder.delete(&next.file);
                Ok(Response::Refused)
            }
            Err(error) if error.outcome() == Outcome::NotCommitted => Err(error.into()),
            Err(error) => Ok(Response::Lost(error.into())),
        }
    }

    fn remove(&self, name: &str, topic: &str, _is_purge: bool) -> Result<bool, Error> {
        let key = POINTERS.key().text(name);
        for _ in 0..TRIES_MAX {
            let Some(stored) = self.meta.get(&key)? else { return Ok(false) };
            let pointer = POINTERS.decode(&stored.value).ok();
            if pointer.as_ref().is_some_and(|it| it.topic != topic) {
                return Ok(false);
            }
            if let Some(pointer) = pointer {
                let root = self.storage.root();
                let path = root.path(&format!("{}/{}", names::dropped(name), pointer.uuid));
                // A table must also be dropped when its storage has failed.
                let _or_purged_by_hand = root.overwrite(&path, json(&pointer));
            }
            // With a condition, a late arrival cannot remove the next table of this name.
            let condition = Condition::Version(stored.version);
            if self.meta.delete_if(key.clone(), condition)?.done().is_some() {
                return Ok(true);
            }
        }
        Err(busy(name))
    }

    fn dropped(&self, name: &str, topic: &str) -> Result<Vec<Remains>, Error> {
        let (root, mut all) = (self.storage.root(), Vec::new());
        for path in root.list(&names::dropped(name))?.iter().map(|it| root.path(it)) {
            let pointer: Pointer = serde_json::from_slice(&root.read_whole(&path)?)
                .map_err(|why| Error::malformed(&path, why))?;
            // The drop may have failed, or a backup of the metadata may have brought the table back.
            let is_live = self.pointer_of(name, pointer.uuid)?.is_some();
            let folder = self.storage.within(&pointer.location).ok();
            let Some(folder) = folder.filter(|_| pointer.topic == topic && !is_live) else {
                continue;
            };
            let shown =
                hint(&folder)?.map(|it| read_metadata(&folder, &folder.path(&names::copy(it))));
            let shown = shown.map(unless_missing).transpose()?;
            let has_hint =
                shown.is_some_and(|it| it.is_none_or(|it| it.table_uuid == pointer.uuid));
            let note = Some((root.clone(), path));
            all.push(Remains { folder, uuid: pointer.uuid, has_hint, named: [].into(), note });
        }
        Ok(all)
    }

    fn heal(&self, table: &State) -> Result<(), Error> {
        let shown = hint(&table.folder)?;
        match self.pointer_of(&table.name, table.metadata.table_uuid)? {
            Some((pointer, _)) if shown != Some(pointer.version) => {
                self.publish(&table.name, pointer, None)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
