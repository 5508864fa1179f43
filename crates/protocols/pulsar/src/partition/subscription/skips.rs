//! Moves a subscription other than by its consumers' acknowledgements: seeks, skips and expiry. Owns the rule that these do
//! not end the last hold on the records of a protected topic.

use std::sync::Arc;

use thetis_catalog::Topic;
use thetis_cursor::Cursor;
use thetis_types::{Offset, OffsetRange, planted};
use tokio::task::block_in_place;

use super::{Subscription, send};
use crate::cursor_log;
use crate::error::Refused;
use crate::moves;
use crate::partition::Partition;
use crate::settings::Urls;
use crate::wire::{MessageId, ServerError};

impl Subscription {
    /// Refuses to delete it if the topic is protected, and would lose records by that. Clients delete partition by partition, so
    /// with a brief retention that includes the records still to come: the partitions then decide alike.
    pub(crate) fn check_deletion(&self) -> Result<(), Refused> {
        if let Some((partition, topic)) = self.protected_topic()? {
            self.check_kept(&partition, &topic, None)?;
        }
        self.check_skip(Offset(u64::MAX))
    }

    /// Refuses to give up the backlog before `until` if the topic is protected, and retention would then delete from it.
    fn check_skip(&self, until: Offset) -> Result<(), Refused> {
        let Some((partition, topic)) = self.protected_topic()? else { return Ok(()) };
        let first = self.with_cursor(|it| it.first_unfinished(self.stream.trim_offset()));
        // Markers and aborted messages are no loss.
        let first = self.transactions.committed.peek(&self.stream, first).offset;
        match first < until.min(self.stream.committed_end()) {
            true => self.check_kept(&partition, &topic, Some(first)),
            false => Ok(()),
        }
    }

    /// None if the topic is not protected, or this subscription keeps no records.
    fn protected_topic(&self) -> Result<Option<(Arc<Partition>, Arc<Topic>)>, Refused> {
        let partition = self.partition.upgrade().ok_or_else(Refused::elsewhere)?;
        let topic = partition.current_topic().ok();
        let topic = topic.filter(|it| it.config().is_protected && self.is_durable());
        Ok(topic.map(|topic| (partition, topic)))
    }

    fn check_kept(
        &self,
        partition: &Partition,
        topic: &Topic,
        at: Option<Offset>,
    ) -> Result<(), Refused> {
        let trimmer = &partition.context.topics.catalog.trimmer;
        let is_overdue = block_in_place(|| trimmer.is_overdue(topic, &self.stream, at))
            .map_err(|why| Refused::new(ServerError::ServiceNotReady, why.to_string()))?;
        let act = match (at, topic.partition_count()) {
            (None, _) => "left without a subscription while its retention is so short",
            (_, 1) => "cleared of a backlog that its retention does not keep",
            _ => {
                "cleared of a backlog that its retention does not keep (other partitions may have been changed)"
            }
        };
        if is_overdue { Ok(topic.check_unprotected(act)?) } else { Ok(()) }
    }

    /// Begins at another place, durably. Its consumers have to come back.
    pub(crate) async fn seek(&self, cursor: Cursor) -> Result<(), Refused> {
        self.rewind(cursor, None).await?;
        self.save_rewound().await
    }

    /// The first half of [`Subscription::seek`], to the cursor for an id. The next message has that id again, also if it is that of a part.
    pub(crate) async fn rewind(
        &self,
        cursor: Cursor,
        id: Option<&MessageId>,
    ) -> Result<(), Refused> {
        self.check_skip(cursor.mark())?;
        self.place(cursor, id).await
    }

    /// [`Subscription::seek`] to where the consumers of another site have got to.
    pub(crate) async fn follow(&self, cursor: Cursor) -> Result<(), Refused> {
        self.place(cursor, None).await?;
        self.save_rewound().await
    }

    async fn place(&self, cursor: Cursor, id: Option<&MessageId>) -> Result<(), Refused> {
        self.drop_pending().await?;
        let id = id.filter(|id| self.ledgers.contains(id.ledger) && self.is_durable());
        let first = id.map_or(Offset(0), |id| match id.ack_set.is_empty() {
            true => cursor.mark(),
            false => cursor.mark().min(Offset(id.entry)),
        });
        {
            let _held = moves::hold(&self.stream).await?;
            let mut inner = self.inner.lock();
            inner.disconnect(cursor.mark(), &Urls::default());
            inner.delivery.rewind(cursor.mark());
            inner.unsent = send::Unsent::default();
            inner.cuts.removed = Cursor::at(first);
            inner.trimmed = Offset(0);
            inner.mark = cursor.mark();
            self.position.set(cursor);
        }
        self.partition.upgrade().iter().for_each(|partition| partition.await_trims());
        if !self.is_durable() || planted("subscriptions: a seek is not written") {
            return Ok(());
        }
        cursor_log::place_cursor(&self.position).await
    }

    /// Waits until what [`Subscription::rewind`] has done is durable.
    pub(crate) async fn save_rewound(&self) -> Result<(), Refused> {
        if planted("subscriptions: a seek is not written") {
            return Ok(());
        }
        cursor_log::save(&self.position, &self.stream).await
    }

    /// Takes the messages before `until` as finished, because a client asks for it.
    pub(crate) async fn skip(&self, until: Offset) -> Result<(), Refused> {
        self.check_skip(until)?;
        self.finish(&[OffsetRange::new(Offset(0), until)]).await
    }

    /// Takes these messages as finished, also those that consumers have. A policy that calls this has its own limits.
    pub(crate) async fn finish(&self, ranges: &[OffsetRange]) -> Result<(), Refused> {
        let held = moves::hold(&self.stream).await?;
        let record = self.remove(&mut self.inner.lock(), ranges);
        drop(held);
        // The handover has it. A request that fails for a move is repeated, and would skip twice.
        let written = self.write(record).await;
        written.or_else(|refused| if self.stream.has_left() { Ok(()) } else { Err(refused) })
    }
}
