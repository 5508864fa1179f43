//! The WAL engines of a store, and a placeholder log for an engine that is not configured. The
//! placeholder fails reads and appends with an error that gives the remedy.

use std::sync::Arc;

use thetis_types::{Durability, Epoch, Home, Offset, Profile, StoredEntry, StreamId};
use thetis_wal::ownership::Note;
use thetis_wal::{
    Append, AppendError, EntryHeader, FlushError, Log, LogId, Position, ReadError, Then, Wal,
};

use crate::error::Refusal;

/// The engines of a store. A segment may be stored in several of them, under the same log number in
/// each.
#[derive(Clone)]
pub struct Engines {
    /// The journal of this node. In a cluster, a shard whose journal is empty may be served without
    /// it.
    pub journal: Option<Arc<dyn Wal>>,
    /// The journal in BookKeeper, where that is configured.
    pub bookkeeper: Option<Arc<dyn Wal>>,
    /// Objects, where an object store is configured.
    pub objects: Option<Arc<dyn Wal>>,
}

/// The engines of a store that has only a journal.
impl<W: Wal + 'static> From<Arc<W>> for Engines {
    fn from(journal: Arc<W>) -> Engines {
        Engines::new(journal, None)
    }
}

/// The engines of a store that has only a journal.
impl From<Arc<dyn Wal>> for Engines {
    fn from(journal: Arc<dyn Wal>) -> Engines {
        Engines::new(journal, None)
    }
}

impl Engines {
    /// A journal, and perhaps objects.
    #[must_use]
    pub fn new(journal: Arc<dyn Wal>, objects: Option<Arc<dyn Wal>>) -> Engines {
        Engines { journal: Some(journal), bookkeeper: None, objects }
    }

    pub(crate) fn get(&self, home: Home) -> Option<&Arc<dyn Wal>> {
        match home {
            Home::Journal => self.journal.as_ref(),
            Home::Object => self.objects.as_ref(),
            Home::BookKeeper => self.bookkeeper.as_ref(),
        }
    }

    /// The configured engines.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Home, &Arc<dyn Wal>)> {
        let homes = [Home::Journal, Home::BookKeeper, Home::Object].into_iter();
        homes.filter_map(|home| Some((home, self.get(home)?)))
    }

    /// The log `log` of `stream` in an engine; a placeholder if that engine is not configured.
    pub(crate) fn log(&self, home: Home, log: LogId, stream: StreamId) -> Arc<dyn Log> {
        match self.get(home) {
            Some(engine) => engine.log(log, stream),
            None => Arc::new(Absent { home, stream }),
        }
    }

    /// Whether the engine `home` is configured.
    pub(crate) fn has(&self, home: Home) -> bool {
        self.get(home).is_some()
    }

    /// Whether any engine may still have data of `log`.
    pub(crate) fn may_have(&self, log: LogId) -> bool {
        self.all().any(|(_, engine)| engine.may_have(log))
    }

    /// [`Wal::note`] of each engine. Does not block.
    pub fn note(&self, note: Note) {
        self.all().for_each(|(_, engine)| engine.note(note));
    }

    /// [`Wal::release`] of each engine. The journal is first, because claims name its last stamp.
    pub fn release(&self) {
        self.all().for_each(|(_, engine)| engine.release());
    }

    /// [`Wal::keep_pace`] of a journal.
    pub(crate) fn keep_pace(&self, home: Home, level: Durability) -> Result<(), AppendError> {
        self.get(home).filter(|_| home.is_journal()).map_or(Ok(()), |it| it.keep_pace(level))
    }

    /// Whether streams of `profile` can be written here.
    pub(crate) fn admit(&self, profile: Profile) -> Result<(), Refusal> {
        if self.lacks_bookkeeper(profile) {
            return Err(Refusal::NoBookKeeper { profile });
        }
        match profile.needs_objects() && self.objects.is_none() {
            true => Err(Refusal::NoObjects { profile }),
            false => Ok(()),
        }
    }

    /// Whether a stream of `profile` needs BookKeeper, which is not configured. Such a stream is not loaded:
    /// it would seem shorter than it is, and its readers would lose their positions.
    pub(crate) fn lacks_bookkeeper(&self, profile: Profile) -> bool {
        profile.home() == Home::BookKeeper && !self.has(Home::BookKeeper)
    }
}

/// A placeholder log for an engine that is not configured.
struct Absent {
    home: Home,
    stream: StreamId,
}

impl Absent {
    fn remedy(&self) -> &'static str {
        match self.home {
            Home::Journal => {
                "it is in the journal, and too few nodes with a replica of that journal are running; start them"
            }
            Home::Object => {
                "it is in objects, and this server has no object store; configure it again"
            }
            Home::BookKeeper => {
                "it is in BookKeeper; start the bookies, or set bookkeeper.url again"
            }
        }
    }

    fn error<T>(&self, offset: Offset) -> Result<T, ReadError> {
        Err(ReadError::Io { stream: self.stream, offset, detail: self.remedy().into() })
    }
}

impl Log for Absent {
    fn append(&self, _: &[Append<'_>]) -> Result<Position, AppendError> {
        Err(AppendError::Io { detail: self.remedy().into() })
    }

    fn wait(&self, _: Position, _: Durability) -> Result<(), FlushError> {
        Ok(())
    }

    fn reached(&self, _: Position, _: Durability) -> bool {
        true
    }

    fn when(&self, _: Position, _: Durability, then: Then) {
        then(Ok(()));
    }

    fn read(&self, from: Offset, _: Offset, _: usize) -> Result<Vec<StoredEntry>, ReadError> {
        self.error(from)
    }

    fn headers(&self, from: Offset, _: Offset, _: usize) -> Result<Vec<EntryHeader>, ReadError> {
        self.error(from)
    }

    fn first_at_time(&self, from: Offset, _: Offset, _: i64) -> Result<Option<Offset>, ReadError> {
        self.error(from)
    }

    fn max_time(&self, from: Offset, _: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        self.error(from)
    }

    fn epoch_end(&self, _: Epoch, _: Offset, _: Offset) -> Option<(Epoch, Offset)> {
        None
    }

    fn bytes_between(&self, from: Offset, _: Offset) -> Result<u64, ReadError> {
        self.error(from)
    }

    fn copies(&self, _: Offset) -> Vec<thetis_wal::CopyInfo> {
        Vec::new()
    }

    /// Does nothing: every open repeats the trim from the stream's record.
    fn trim(&self, _: Offset) {}

    /// Does nothing: every open repeats the discard from the stream's record.
    fn discard(&self) {}
}
