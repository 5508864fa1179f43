//! The cursor logs of this node's shards, and the handover of a partition's cursors in a move. `thetis_cursor` owns what is in
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_cursor::{Cursors, RANGES_MAX, subscription_bytes};
use thetis_stream::Stream;
use thetis_types::account::{Account, Purpose};
use thetis_types::measure::Samples;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, StreamId};
use tokio::task::block_in_place;

use crate::configuration::Configurations;
use crate::error::Refused;
use crate::moves::PROTOCOL;
use crate::topics::Topics;

/// The cursors of each shard that has been asked for them.
pub(crate) struct CursorLogs {
    topics: Topics,
    configurations: Configurations,
    account: Account,
    /// Bytes of all durable subscriptions.
    bytes_max: usize,
    by_shard: Mutex<BTreeMap<ShardId, Arc<Cursors>>>,
}

impl CursorLogs {
    pub(crate) fn new(
        topics: Topics,
        configurations: Configurations,
        account: Account,
        bytes_max: usize,
    ) -> CursorLogs {
        CursorLogs { topics, configurations, account, bytes_max, by_shard: Mutex::default() }
    }

    /// Those that are loaded, of the shards that this node leads.
    pub(crate) fn loaded(&self) -> BTreeMap<ShardId, Arc<Cursors>> {
        let mut all = self.by_shard.lock().clone();
        all.retain(|_, it| self.topics.catalog.serves(it.log()));
        all
    }

    /// The cursors of the shard in which `stream` is, perhaps without those that [`CursorLogs::of`] takes over.
    fn of_shard(&self, stream: &Stream) -> Result<Arc<Cursors>, Refused> {
        let store = self.topics.store_of(stream)?;
        let shard = store.limits().shard;
        // Others who want them wait: there must not be two.
        let mut all = self.by_shard.lock();
        if let Some(known) = all.get(&shard) {
            let now = store.get(known.log().id());
            if now.is_some_and(|log| log.is_same(known.log())) {
                return Ok(known.clone());
            }
        }
        let profile = self.topics.catalog.defaults().typed().profile;
        let cursors =
            tokio::task::block_in_place(|| Cursors::open_in(&store, profile, &self.account))?;
        all.insert(shard, cursors.clone());
        Ok(cursors)
    }

    /// The cursors of the shard in which `stream` is. They include those with which it has come.
    pub(crate) fn of(&self, stream: &Stream) -> Result<Arc<Cursors>, Refused> {
        let cursors = self.of_shard(stream)?;
        if stream.part() != stream.id() {
            let read = || Ok::<_, Refused>(self.topics.catalog.handovers.get(stream, PROTOCOL)?);
            let clear = || Ok(self.topics.catalog.handovers.clear(stream, PROTOCOL)?);
            block_in_place(|| cursors.take_over(stream, read, clear))?;
        }
        Ok(cursors)
    }

    /// The same; none if `stream` has none, and their log would have to be created. Blocks.
    pub(crate) fn if_any(&self, stream: &Stream) -> Result<Option<Arc<Cursors>>, Refused> {
        // In this order: a handover is cleared only when the log exists.
        let has_any = self.topics.catalog.handovers.get(stream, PROTOCOL)?.is_some()
            || self.topics.store_of(stream)?.has_own("cursors")?;
        has_any.then(|| self.of(stream)).transpose()
    }

    /// [`CursorLogs::if_any`] for many streams. `shards` remembers which have a log, to read metadata once for each.
    pub(crate) fn among(
        &self,
        shards: &mut BTreeMap<ShardId, bool>,
        stream: &Stream,
    ) -> Result<Option<Arc<Cursors>>, Refused> {
        let shard = stream.part().shard();
        let has_log = match shards.get(&shard) {
            _ if self.by_shard.lock().contains_key(&shard) => true,
            Some(has_log) => *has_log,
            None => self.topics.store_of(stream)?.has_own("cursors")?,
        };
        shards.insert(shard, has_log);
        // The log once more: it may have been created meanwhile, and have taken the handover.
        let has_any = has_log
            || self.topics.catalog.handovers.get(stream, PROTOCOL)?.is_some()
            || self.by_shard.lock().contains_key(&shard);
        has_any.then(|| self.of(stream)).transpose()
    }

    /// The subscriptions of a partition that is about to leave. It has no handover of its own left, or that would go on. Blocks.
    pub(crate) fn handover(&self, stream: &Stream) -> Result<Option<Vec<u8>>, Refused> {
        if !self.topics.store_of(stream)?.has_own("cursors")? {
            return Ok(None);
        }
        let cursors = self.of_shard(stream)?;
        if cursors.has_lost_changes() {
            self.configurations.note_lost_subscriptions()?;
        }
        Ok(cursors.handover(stream))
    }

    /// Rewrites a log if it is long or old. Blocks.
    pub(crate) fn shorten(&self, cursors: &Cursors) -> Result<(), Refused> {
        cursors.shorten()?;
        if cursors.is_held_by_loss() {
            self.configurations.note_lost_subscriptions()?;
            cursors.forget_lost_changes();
            cursors.shorten()?;
        }
        Ok(())
    }

    /// Takes the subscriptions of those of `streams` that have come here, while their clients are on their way. Blocks.
    pub(crate) fn receive(&self, streams: &[StreamId]) {
        for stream in streams.iter().filter_map(|id| self.topics.catalog.stream(*id)) {
            let taken = match self.topics.catalog.handovers.get(&stream, PROTOCOL) {
                Ok(handover) => handover.map(|_| self.of(&stream)).transpose(),
                Err(error) => Err(error.into()),
            };
            if let Err(refused) = taken {
                let why = refused.message;
                tracing::debug!(stream = %stream.id(), why, "subscriptions wait for their first use");
            }
        }
    }

    /// Forgets the subscriptions of a part that was deleted or has left.
    pub(crate) fn forget(&self, part: StreamId) {
        let cursors = self.by_shard.lock().get(&part.shard()).cloned();
        cursors.inspect(|cursors| cursors.forget_part(part));
    }

    /// Forgets the cursors of shards and parts that have left or were deleted. Blocks.
    pub(crate) fn forget_former_parts(&self) {
        let has_left = |_: &ShardId, it: &mut Arc<Cursors>| !self.topics.catalog.serves(it.log());
        let left = Vec::from_iter(self.by_shard.lock().extract_if(.., has_left));
        // Outside the lock, because these may be the last handles of a store.
        drop(left);
        for cursors in self.loaded().into_values() {
            let Some(store) = self.topics.catalog.store_of(cursors.log().id()) else { continue };
            for part in cursors.parts() {
                let is_former = match store.find(part) {
                    Ok(Some(stream)) => self.topics.catalog.view().place(stream.id()).part != part,
                    Ok(None) => true,
                    // One that cannot be read is not gone.
                    Err(_) => false,
                };
                if is_former {
                    cursors.forget_part(part);
                }
            }
        }
    }

    /// Refuses a new durable subscription, or more properties of one, if the node has no room for it and for so many
    /// bytes of text.
    pub(crate) fn check_room(&self, text_bytes: usize) -> Result<(), Refused> {
        self.account.check(Purpose::Subscriptions, subscription_bytes(text_bytes))?;
        let bytes: usize = self.loaded().values().map(|cursors| cursors.bytes()).sum();
        let max = self.bytes_max;
        if bytes < max {
            return Ok(());
        }
        let message = format!(
            "the node's limit of {max} bytes for subscriptions is reached; delete some, or raise clients.memory"
        );
        Err(Refused::not_allowed(message))
    }

    /// Adds how near subscriptions are to their limit of ranges.
    pub(crate) fn measure(&self, samples: &mut Samples) {
        let most = self.loaded().values().map(|cursors| cursors.most_ranges()).max().unwrap_or(0);
        let help = "Separate ranges of acknowledged messages in the subscription that has most";
        samples.gauge("subscription_ranges", help, most as u64);
        let help = "Ranges at which a subscription gets no new messages";
        samples.gauge("subscription_ranges_max", help, RANGES_MAX as u64);
    }
}
