//! A durable subscription of the first partition of the clients' topic, with the calls that Pulsar's server makes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Deletion, HookError, Topic, TopicHooks};
use thetis_cursor::{Cursor, Cursors, Placed, Position};
use thetis_stream::{Store, Stream};
use thetis_types::{Offset, OffsetRange, Profile, ShardId};

use super::Broker;
use crate::cluster::clients::TOPIC;

const PROTOCOL: &str = "subscription";

/// The cursors of each shard, with the store that they were loaded from.
pub(super) type Logs = BTreeMap<ShardId, (Arc<Store>, Arc<Cursors>)>;

impl TopicHooks for Broker {
    fn name(&self) -> &'static str {
        PROTOCOL
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }

    fn leaving(&self, topic: &Topic, stream: &Stream) -> Result<Option<Vec<u8>>, HookError> {
        if topic.name != TOPIC {
            return Ok(None);
        }
        Ok(self.cursors(stream).ok_or("the cursors cannot be loaded")?.handover(stream))
    }
}

impl Broker {
    /// Those of the shard that `stream` is in. They are loaded anew in each term.
    fn cursors(&self, stream: &Stream) -> Option<Arc<Cursors>> {
        let mut logs = self.cursor_logs.lock();
        let (store, shard) = (self.catalog.store_of(stream.id())?, stream.part().shard());
        // The shard may have left and come back since the stream was looked up.
        self.catalog.serves(stream).then_some(())?;
        if !logs.get(&shard).is_some_and(|(of, _)| Arc::ptr_eq(of, &store)) {
            let cursors = Cursors::open(&store, Profile::WalOnly).ok()?;
            logs.insert(shard, (store, cursors));
        }
        logs.get(&shard).map(|(_, cursors)| cursors.clone())
    }

    /// [`Broker::cursors`], with those that have come with `stream`.
    pub(in crate::cluster) fn take_handover(&self, stream: &Stream) -> Option<Arc<Cursors>> {
        let cursors = self.cursors(stream)?;
        let read = || Ok::<_, HookError>(self.catalog.handovers.get(stream, PROTOCOL)?);
        let clear = || Ok(self.catalog.handovers.clear(stream, PROTOCOL)?);
        cursors.take_over(stream, read, clear).ok().map(|()| cursors)
    }

    fn subscribe(&self) -> Option<(Stream, Position)> {
        let mut known = self.subscription.lock();
        let stream = self.stream(TOPIC, 0)?;
        if !known.as_ref().is_some_and(|(of, _)| of.is_same(&stream)) {
            let cursors = self.take_handover(&stream)?;
            let position = cursors.get_or_make(stream.part(), "billing", Offset(0));
            let placed = position.place(|log, record| log.append(record).map(Some)).ok()??;
            if let Placed::Now(appending) = placed {
                let _ = appending.wait().ok()?;
            }
            *known = Some((stream, position));
        }
        known.clone()
    }

    /// Acknowledges a record, and gives a receipt.
    pub(in crate::cluster) fn acknowledge(&self, offset: Offset) -> Option<()> {
        let (stream, position) = self.subscribe()?;
        if offset >= stream.committed_end() {
            return None;
        }
        let hold = stream.hold().ok()?;
        let record = position.finish_for_receipt(&[OffsetRange::at(offset, 1)])?;
        drop(hold);
        // The node may be paused here.
        self.line.call(Duration::ZERO).ok()?;
        position.log()?.append(&record).ok()?.wait().ok().map(drop)
    }

    /// What a consumer that subscribes now does not get.
    pub(in crate::cluster) fn cursor(&self) -> Option<Cursor> {
        let (stream, position) = self.subscribe()?;
        let cursor = position.with_cursor(Cursor::clone);
        self.catalog.leadership.confirm_served(&stream).ok().map(|()| cursor)
    }
}
