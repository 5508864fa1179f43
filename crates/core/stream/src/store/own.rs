//! Internal streams, which belong to no topic and hold the server's own notes. This module manages
//! their names (docs/formats/stream-record.md).

use bytes::Bytes;
use thetis_meta::{Key, KeyRange, MetaError, PAGE_ITEMS_MAX, write_all};
use thetis_types::{Profile, StreamId};
use thetis_wal::LogId;
use thetis_wal::ownership::Note;

use super::{NewStream, Store, StreamSpec};
use crate::context::StoreContext;
use crate::error::{Refusal, StreamError};
use crate::lane::Stream;
use crate::tables::{OWN, stream_key};

const CURSORS: &str = "cursors";

/// The stream that a metadata record names.
pub(super) fn open(value: &Bytes) -> Result<StreamId, StreamError> {
    OWN.decode(value)
        .map_err(|error| StreamError::Record { stream: StreamId(0), detail: error.to_string() })
}

fn failed(source: MetaError) -> StreamError {
    StreamError::Meta { stream: StreamId(0), source }
}

fn spec(name: &str, profile: Profile) -> StreamSpec {
    StreamSpec { profile, label: format!("own/{name}"), ..StreamSpec::default() }
}

impl StoreContext {
    /// Gives restored metadata the log of cursors, if that was created after the backup.
    pub(super) fn adopt_cursors(&self, id: StreamId) -> Result<(), MetaError> {
        let profile = if self.engines.bookkeeper.as_ref().is_some_and(|it| it.may_have(LogId(id.0)))
        {
            Profile::BookKeeperWalOnly
        } else {
            Profile::WalOnly
        };
        self.adopt_own(OWN.key().word(CURSORS), id, &spec(CURSORS, profile))
    }

    /// Creates the records of the internal stream `id`, unless the metadata knows it or its name.
    pub(super) fn adopt_own(
        &self,
        key: Key,
        id: StreamId,
        spec: &StreamSpec,
    ) -> Result<(), MetaError> {
        if self.meta.get(&key)?.is_some() || self.meta.get(&stream_key(id))?.is_some() {
            return Ok(());
        }
        let stream = NewStream::of(id, spec);
        write_all(&*self.meta, vec![stream.write(), OWN.put(key, &id)])
    }
}

impl Store {
    /// The internal stream with this name. Creates it with `profile` if it does not exist.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    ///
    /// # Panics
    /// As [`Store::plan`].
    pub fn own(&self, name: &'static str, profile: Profile) -> Result<Stream, StreamError> {
        let key = OWN.key().word(name);
        if let Some(stream) = self.find_own(&key)? {
            return Ok(stream);
        }
        let stream = self.create_own(key, spec(name, profile))?;
        if name == CURSORS {
            self.shared.engines.note(Note::Cursors(stream.part()));
        }
        Ok(stream)
    }

    /// Whether an internal stream with this name exists.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn has_own(&self, name: &'static str) -> Result<bool, StreamError> {
        match self.find_own(&OWN.key().word(name)) {
            Err(StreamError::Refused { why: Refusal::Withheld, .. }) => Ok(true),
            found => Ok(found?.is_some()),
        }
    }

    pub(super) fn find_own(&self, key: &Key) -> Result<Option<Stream>, StreamError> {
        let Some(stored) = self.shared.meta.get(key).map_err(failed)? else { return Ok(None) };
        let stream = open(&stored.value)?;
        self.find(stream)?.ok_or(StreamError::NotFound { stream }).map(Some)
    }

    pub(super) fn create_own(&self, key: Key, spec: StreamSpec) -> Result<Stream, StreamError> {
        let spec = StreamSpec { profile: self.shared.usable(spec.profile), ..spec };
        let new = self.plan(&[spec]).map_err(failed)?;
        let name = OWN.put(key, &new[0].id());
        write_all(&*self.shared.meta, vec![new[0].write(), name]).map_err(failed)?;
        Ok(self.begin(new).remove(0))
    }

    /// The number of internal streams.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn own_count(&self) -> Result<usize, StreamError> {
        let own = self.shared.meta.range(&KeyRange::under(OWN.key()), PAGE_ITEMS_MAX);
        own.map(|page| page.items.len()).map_err(failed)
    }
}
