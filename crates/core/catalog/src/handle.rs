//! The one way into a partition, for all protocols, links and the library. Owns the order of the steps; `admission` has the rules.
//!
//! An append has two steps. Between them a protocol validates schemas within its memory budget, and recognises repeats:
//!
//! 1. [`PartitionHandle::check`] applies the topic's settings, once.
//! 2. [`PartitionHandle::admit`] applies the partition's state, and yields the [`AdmittedAppend`] that the stream takes.
//!
//! A reader gets its stream from [`PartitionHandle::readable`], and calls [`PartitionHandle::confirm`] before it reports the end.

#[cfg(feature = "tokio")]
mod waits;

use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Stream};
use thetis_types::Offset;

use crate::{
    AppendRefusal, AppendSource, CatalogError, Components, Cut, MinInSync, Node, ReplicaError,
    Topic, TrimCause,
};

/// A partition that this node serves, or served a moment ago. It only borrows, so it costs nothing to make.
#[derive(Clone, Copy)]
pub struct PartitionHandle<'a> {
    catalog: &'a Components,
    stream: &'a Stream,
}

/// An append that the settings of its topic allow. It stays valid if the partition moves to another shard of this node.
pub struct CheckedAppend<'a> {
    topic: &'a Topic,
    source: AppendSource,
    /// The records.
    pub append: Append,
    /// What their acknowledgement must wait for after the commit.
    pub replicas: Option<MinInSync>,
}

/// An append that has passed all rules.
#[derive(Clone, Copy)]
pub struct AdmittedAppend<'a> {
    stream: &'a Stream,
    append: &'a Append,
}

impl Components {
    /// The handle of a stream that [`Registry::locate`](crate::Registry::locate) or a [`Topic`] has found here.
    #[must_use]
    #[inline]
    pub fn partition<'a>(&'a self, stream: &'a Stream) -> PartitionHandle<'a> {
        PartitionHandle { catalog: self, stream }
    }
}

impl<'a> PartitionHandle<'a> {
    /// The first step of an append. Does not block.
    ///
    /// # Errors
    /// Nothing was stored.
    #[inline]
    pub fn check<'t>(
        self,
        topic: &'t Topic,
        source: AppendSource,
        append: Append,
    ) -> Result<CheckedAppend<'t>, AppendRefusal> {
        source.check_topic(topic)?;
        let replicas = if source.awaits_replicas() { self.min_in_sync(topic)? } else { None };
        source.check_size(topic, append.entry.payload.len())?;
        Ok(CheckedAppend { topic, source, append, replicas })
    }

    /// The second step of an append.
    ///
    /// # Errors
    /// Nothing was stored.
    #[inline]
    pub fn admit(
        self,
        checked: &'a CheckedAppend<'_>,
    ) -> Result<AdmittedAppend<'a>, AppendRefusal> {
        self.catalog.admission.check_append(checked.topic, self.stream, checked.source)?;
        Ok(AdmittedAppend { stream: self.stream, append: &checked.append })
    }

    /// What `min.insync.replicas` asks of an append now, if anything. Does not block.
    ///
    /// # Errors
    /// Too few replicas are in sync, or this node does not lead.
    #[inline]
    pub fn min_in_sync(self, topic: &Topic) -> Result<Option<MinInSync>, ReplicaError> {
        MinInSync::check(self.catalog, topic, self.stream.id())
    }

    /// Proves that this node still leads, before a response from memory (invariant CONFIRM). If that takes a round trip, it
    /// blocks, and a task leaves its runtime meanwhile.
    ///
    /// # Errors
    /// [`ReplicaError::NotLeader`].
    pub fn confirm(self) -> Result<(), ReplicaError> {
        if !self.catalog.is_clustered() {
            return Ok(());
        }
        // Other readers do not wait for the round trip.
        thetis_types::turn::end_if(|| true);
        let round_trip = || self.catalog.leadership.confirm_served(self.stream);
        #[cfg(feature = "tokio")]
        let round_trip = || tokio::task::block_in_place(round_trip);
        round_trip()
    }

    /// The stream for reading, unless the partition has moved. The records that it left here may be deleted at any time.
    #[must_use]
    #[inline]
    pub fn readable(self) -> Option<&'a Stream> {
        Some(self.stream).filter(|it| !it.has_left())
    }

    /// The stream by which this node serves the partition now. After a move between its shards, that is another one.
    #[must_use]
    pub fn current_stream(self) -> Option<Stream> {
        self.catalog.stream(self.stream.id()).filter(|it| !it.has_left())
    }

    /// `None` until this node knows where the partition has moved; then its next leader, if there is one.
    #[must_use]
    pub fn moved_to(self) -> Option<Option<Node>> {
        let (view, id) = (self.catalog.view(), self.stream.id());
        let has_moved = self.stream.has_left() && view.place(id).part != self.stream.part();
        has_moved.then(|| view.leader_of(id).0.cloned())
    }

    /// Deletes the records before an offset, and returns the new start. A compacted view keeps them. Blocks.
    ///
    /// # Errors
    /// A rule forbids it, or as [`Stream::trim`].
    pub fn trim(
        self,
        topic: &Topic,
        before: Offset,
        cause: TrimCause,
    ) -> Result<Offset, CatalogError> {
        self.catalog.trimmer.trim(Cut { topic, stream: self.stream, before }, cause)
    }

    /// A client's trim: the protocols save their state first, and the compacted view loses the records too. Blocks.
    ///
    /// # Errors
    /// As [`Trimmer::delete_records`](crate::Trimmer::delete_records).
    pub fn delete_records(self, topic: &Topic, before: Offset) -> Result<Offset, CatalogError> {
        self.catalog.trimmer.delete_records(topic, self.stream, before)
    }
}

impl<'a> AdmittedAppend<'a> {
    /// One to which no rule applies: it repeats a stored batch, or its stream belongs to no topic.
    #[must_use]
    pub fn exempt(stream: &'a Stream, append: &'a Append) -> AdmittedAppend<'a> {
        AdmittedAppend { stream, append }
    }

    /// The stream that it is for.
    #[must_use]
    #[inline]
    pub fn stream(self) -> &'a Stream {
        self.stream
    }

    /// The records.
    #[must_use]
    #[inline]
    pub fn append(self) -> &'a Append {
        self.append
    }

    /// Gives the records their offsets. Blocks while there is no room for them.
    ///
    /// # Errors
    /// As [`Stream::append`].
    #[inline]
    pub fn place(self) -> Result<Appending, AppendError> {
        self.stream.append(self.append)
    }

    /// The same for a thread that shares the stream with async tasks: it waits outside the stream's lock.
    ///
    /// # Errors
    /// As [`Stream::append`].
    #[inline]
    pub fn place_beside_tasks(self) -> Result<Appending, AppendError> {
        self.append.place_beside_tasks(self.stream)
    }

    /// The same for async tasks; `None` means to try again after the pause of `backoff`.
    ///
    /// # Errors
    /// As [`Stream::try_append`].
    #[inline]
    pub fn try_place(self, backoff: &mut AppendBackoff) -> Result<Option<Appending>, AppendError> {
        self.stream.try_append(self.append, backoff)
    }
}
