//! A view is an internal stream that keeps some records of another stream at their original
//! offsets, even after that stream is trimmed. This module manages the names of views
//! (docs/formats/stream-record.md), not their content. A view belongs to one part of its stream,
//! and is looked up by that part.

use thetis_meta::{Component, Key, MetaError, Write, items, write_all};
use thetis_types::{Durability, Profile, StreamId};
use thetis_wal::ownership::Note;

use super::{Store, StreamSpec, part_record};
use crate::context::StoreContext;
use crate::error::StreamError;
use crate::lane::Stream;
use crate::tables::{OWN, view_key};

pub(super) fn key(source: StreamId) -> Key {
    view_key(Key::root(), source)
}

fn spec(profile: Profile) -> StreamSpec {
    let durability = Some(Durability::Disk);
    StreamSpec { profile, durability, label: "own/view".to_owned(), ..StreamSpec::default() }
}

impl StoreContext {
    /// Gives restored metadata a view that was created after the backup, if it has the source.
    pub(super) fn adopt_view(&self, view: StreamId, source: StreamId) -> Result<(), MetaError> {
        match self.record(source) {
            Ok((record, _)) => self.adopt_own(key(source), view, &spec(record.profile)),
            Err(StreamError::Meta { source, .. }) => Err(source),
            Err(_) => Ok(()),
        }
    }
}

impl Store {
    /// The view of a stream, if it has one.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn view_of(&self, source: StreamId) -> Result<Option<Stream>, StreamError> {
        self.find_own(&key(source))
    }

    /// Creates the view of a stream that has none.
    ///
    /// # Errors
    /// Metadata failed.
    ///
    /// # Panics
    /// As [`Store::plan`].
    pub fn create_view(&self, source: StreamId, profile: Profile) -> Result<Stream, StreamError> {
        let view = self.create_own(key(source), spec(profile))?;
        self.shared.engines.note(Note::View(view.part(), source));
        Ok(view)
    }

    /// Deletes the view of a stream, if it has one.
    ///
    /// # Errors
    /// Metadata failed: call again.
    pub fn delete_view(&self, source: StreamId) -> Result<(), StreamError> {
        // Delete the name last, so that a retry after a crash still finds the view.
        match self.view_of(source) {
            Ok(Some(view)) => self.delete(view.part())?,
            Ok(None) | Err(StreamError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        write_all(&*self.shared.meta, vec![Write::delete(key(source))])
            .map_err(|error| StreamError::Meta { stream: source, source: error })
    }

    /// Whether metadata says that a stream is deleted. Unlike [`Store::find`] it does not load the stream, which may be
    /// abandoned.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn is_deleted(&self, id: StreamId) -> Result<bool, StreamError> {
        Ok(part_record(&*self.shared.meta, id)?.is_none())
    }

    /// The streams that have a view, including deleted streams.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn viewed(&self) -> Result<Vec<StreamId>, MetaError> {
        let mut sources = Vec::new();
        for item in items(&*self.shared.meta, OWN.key()) {
            let item = item?;
            if let [_, Component::Number(source), _] = item.key.components()[..] {
                sources.push(StreamId(source));
            }
        }
        Ok(sources)
    }
}
