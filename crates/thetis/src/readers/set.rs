//! All readers of one stream, and of all streams. Owns which readers there are and how far they
//! let the stream be trimmed; where a reader stands is `super::cursor`'s.
//!
//! Locks are taken in one order: a cursor's, then its set's. Whoever trims holds the set's, so that
//! no reader goes back, or begins, below an offset that is just being trimmed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, Topic, TrimCause};
use thetis_meta::Write;
use thetis_stream::{Lifecycle, Store, Stream, StreamError};
use thetis_types::{Offset, StreamId};

use super::cursor::{Cursor, RECORD_OVERHEAD_BYTES};
use super::record::{self, Named};
use super::{ReaderInfo, bookmarks};
use crate::error::Error;
use crate::source::Source;
use crate::trim::trim;

/// The most readers of one stream.
pub const READERS_MAX: usize = 1_000;
/// The most bytes of a reader's name.
pub const READER_NAME_BYTES_MAX: usize = 249;

/// All readers of one stream.
pub(crate) struct ReaderSet {
    stream: Stream,
    source: Arc<Source>,
    members: Mutex<Members>,
}

#[derive(Default)]
struct Members {
    by_name: BTreeMap<String, Arc<Cursor>>,
    /// Whether what all of them have passed is trimmed; none until the program says.
    trims: Option<bool>,
    is_deleted: bool,
}

impl Members {
    fn trims(&self) -> bool {
        self.trims == Some(true)
    }
}

impl ReaderSet {
    fn new(stream: Stream, source: Arc<Source>, members: Members) -> ReaderSet {
        ReaderSet { stream, source, members: Mutex::new(members) }
    }

    /// The reader of this name; a new one begins at the stream's start, durably.
    pub(crate) fn open(&self, name: &str) -> Result<Arc<Cursor>, Error> {
        check_name(name)?;
        let mut members = self.members.lock();
        if let Some(cursor) = members.by_name.get(name) {
            return Ok(cursor.clone());
        }
        let id = self.stream.id();
        if members.is_deleted || self.source.store.get(id).is_none() {
            return Err(StreamError::NotFound { stream: id }.into());
        }
        if members.by_name.len() >= READERS_MAX {
            return Err(Error::TooManyReaders { max: READERS_MAX });
        }
        let at = self.stream.trim_offset();
        let bookmark = bookmarks(&self.source.store).create(record::position_key(id, name), at);
        bookmark.save()?;
        let cursor = Cursor::new(name.into(), self.stream.clone(), self.source.clone(), bookmark);
        let cursor = Arc::new(cursor);
        members.by_name.insert(name.into(), cursor.clone());
        Ok(cursor)
    }

    pub(crate) fn list(&self) -> Vec<ReaderInfo> {
        let cursors: Vec<_> = self.members.lock().by_name.values().cloned().collect();
        let info = |cursor: &Arc<Cursor>| ReaderInfo {
            name: cursor.name().into(),
            position: cursor.next(),
            saved: cursor.saved(),
            unread: cursor.unread(),
        };
        cursors.iter().map(info).collect()
    }

    /// Forgets a reader, durably. Handles of it are refused from now on.
    pub(crate) fn drop_reader(&self, name: &str) -> Result<(), Error> {
        let found = self.members.lock().by_name.get(name).cloned();
        let cursor = found.ok_or_else(|| Error::NoReader { name: name.into() })?;
        let mut state = cursor.live()?;
        let mut members = self.members.lock();
        cursor.bookmark.delete()?;
        state.is_dropped = true;
        cursor.moved.raise();
        members.by_name.remove(name);
        Ok(())
    }

    pub(crate) fn seek(&self, cursor: &Cursor, to: Offset) -> Result<(), Error> {
        let mut state = cursor.live()?;
        let _no_trim = self.members.lock();
        let (start, end) = (self.stream.trim_offset(), self.stream.committed_end());
        if to < start {
            return Err(Error::Trimmed { at: to, start });
        }
        if to > end {
            return Err(Error::PastEnd { at: to, end });
        }
        cursor.move_to(&mut state, to)
    }

    pub(crate) fn set_trims(&self, trims: bool) -> Result<(), Error> {
        let mut members = self.members.lock();
        if members.trims != Some(trims) {
            let key = record::policy_key(self.stream.id());
            bookmarks(&self.source.store).write(Write::put(key, record::POLICY.encode(&trims)))?;
            members.trims = Some(trims);
        }
        Ok(())
    }

    pub(crate) fn trims(&self) -> bool {
        self.members.lock().trims()
    }

    /// Whether [`ReaderSet::set_trims`] was ever called.
    pub(crate) fn has_policy(&self) -> bool {
        self.members.lock().trims.is_some()
    }

    /// Trims what every reader has durably passed, if the stream is to be trimmed when read. No
    /// reader proves nothing: then nothing is trimmed. Returns the start.
    pub(crate) fn trim_passed(&self, catalog: &Catalog, topic: &Topic) -> Result<Offset, Error> {
        let members = self.members.lock();
        let passed = members.by_name.values().map(|cursor| cursor.saved()).min();
        match passed.filter(|it| *it > self.stream.trim_offset()) {
            Some(passed)
                if members.trims() && !members.is_deleted && self.stream.allows_expiry() =>
            {
                trim(catalog, topic, &self.stream, passed, TrimCause::Consumed)
            }
            _ => Ok(self.stream.trim_offset()),
        }
    }

    /// How much [`ReaderSet::trim_passed`] would delete.
    fn passed_bytes(&self) -> Result<u64, Error> {
        let members = self.members.lock();
        let start = self.stream.trim_offset();
        match members.by_name.values().map(|cursor| cursor.saved()).min() {
            Some(passed) if members.trims() && passed > start => {
                Ok(self.stream.bytes_between(start, passed)?
                    + RECORD_OVERHEAD_BYTES * passed.since(start))
            }
            _ => Ok(0),
        }
    }

    fn save_all(&self) -> Result<(), Error> {
        let cursors: Vec<_> = self.members.lock().by_name.values().cloned().collect();
        cursors.iter().try_for_each(|cursor| match cursor.save_at_close() {
            Err(Error::NoReader { .. }) => Ok(()),
            saved => saved,
        })
    }

    /// The stream is deleted, and so are its readers.
    fn delete(&self) -> Result<(), Error> {
        let cursors = {
            let mut members = self.members.lock();
            members.is_deleted = true;
            std::mem::take(&mut members.by_name)
        };
        let id = self.stream.id();
        let mut keys = vec![record::policy_key(id), record::mark_key(id)];
        for (name, cursor) in cursors {
            cursor.state().lock().is_dropped = true;
            keys.push(record::position_key(id, &name));
        }
        Ok(bookmarks(&self.source.store).delete_all(keys)?)
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    let fault = match name {
        "" => "it is empty",
        _ if name.len() > READER_NAME_BYTES_MAX => "it is longer than 249 bytes",
        _ => return Ok(()),
    };
    Err(Error::ReaderName { name: name.into(), fault })
}

/// The readers of all streams of a store.
pub(crate) struct Registry {
    pub(crate) source: Arc<Source>,
    sets: Mutex<HashMap<StreamId, Arc<ReaderSet>>>,
}

impl Registry {
    /// Loads all positions. Those of streams that are gone are deleted. Those past the end of their
    /// stream are set back to it, durably: the records up to there were acknowledged at a level
    /// that did not survive, and others will take their offsets.
    pub(crate) fn open(store: Arc<Store>) -> Result<Registry, Error> {
        let mut found: HashMap<StreamId, Members> = HashMap::new();
        let mut gone = Vec::new();
        let source = Arc::new(Source::new(store.clone()));
        let home = bookmarks(&store);
        for item in home.records(record::POLICY.key())? {
            let named = record::named(&item.key)?;
            let (Named::Position(id, _) | Named::Policy(id) | Named::Mark(id)) = named;
            let Some(stream) = store.find(id)? else {
                gone.push(item.key);
                continue;
            };
            let value = &item.stored.value;
            match named {
                Named::Policy(_) => {
                    found.entry(id).or_default().trims =
                        Some(record::POLICY.decode_at(&item.key, value)?);
                }
                Named::Position(_, name) => {
                    let bookmark =
                        home.load(&item).map_err(|why| record::damaged(&item.key, why))?;
                    if bookmark.position() > stream.committed_end() && stream.is_end_known() {
                        bookmark.save_at(stream.committed_end())?;
                    }
                    let cursor = Cursor::new(name.clone(), stream, source.clone(), bookmark);
                    let by_name = &mut found.entry(id).or_default().by_name;
                    by_name.insert(name, Arc::new(cursor));
                }
                Named::Mark(_) => {}
            }
        }
        home.delete_all(gone)?;
        let set = |(id, members)| {
            let stream = store.get(id)?;
            Some((id, Arc::new(ReaderSet::new(stream, source.clone(), members))))
        };
        let sets = found.into_iter().filter_map(set).collect();
        Ok(Registry { source, sets: Mutex::new(sets) })
    }

    /// The readers of a stream.
    pub(crate) fn of(&self, stream: &Stream) -> Arc<ReaderSet> {
        let new = || {
            let (stream, source) = (stream.clone(), self.source.clone());
            Arc::new(ReaderSet::new(stream, source, Members::default()))
        };
        self.sets.lock().entry(stream.id()).or_insert_with(new).clone()
    }

    /// Deletes what is kept of the readers of a deleted stream.
    pub(crate) fn delete(&self, stream: &Stream) -> Result<(), Error> {
        let set = self.of(stream);
        set.delete()?;
        self.sets.lock().remove(&stream.id());
        Ok(())
    }

    fn all(&self) -> Vec<Arc<ReaderSet>> {
        self.sets.lock().values().cloned().collect()
    }

    /// Trims every stream that is trimmed when read, if that deletes at least `bytes_min`.
    pub(crate) fn trim_all(&self, catalog: &Catalog, bytes_min: u64) -> Result<(), Error> {
        if !self.all().iter().any(|set| set.trims()) {
            return Ok(());
        }
        for topic in catalog.list() {
            for stream in topic.here() {
                let set = self.sets.lock().get(&stream.id()).cloned();
                if let Some(set) = set.filter(|it| it.stream.lifecycle() != Lifecycle::Deleting)
                    && (bytes_min == 0 || set.passed_bytes()? >= bytes_min)
                {
                    set.trim_passed(catalog, &topic)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn save_all(&self) -> Result<(), Error> {
        self.all().iter().try_for_each(|set| set.save_all())
    }

    /// Saves every reader whose interval is over.
    pub(crate) fn save_due(&self) {
        let now = self.source.store.clock().monotonic();
        for set in self.all() {
            let cursors: Vec<_> = set.members.lock().by_name.values().cloned().collect();
            cursors.iter().for_each(|cursor| cursor.save_if_due(now));
        }
    }
}
