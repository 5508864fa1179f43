//! Moves a subscription other than by its consumers' acknowledgements: seeks, skips and expiry. Owns the rule that these do
//! not end the last hold on the records of a protected topic.

use thetis_cursor::Cursor;
use thetis_types::{Offset, OffsetRange, planted};
use tokio::task::block_in_place;

use super::{Subscription, send};
use crate::cursor_log;
use crate::error::Refused;
use crate::moves;
use crate::settings::Urls;
use crate::wire::{MessageId, ServerError};

impl Subscription {
    /// Refuses to delete it if the topic is protected, and would lose records by that.
    pub(crate) fn check_deletion(&self) -> Result<(), Refused> {
        self.check_release(None)
    }

    /// The same for giving up the backlog before `until`.
    fn check_skip(&self, until: Offset) -> Result<(), Refused> {
        self.check_release(Some(until))
    }

    fn check_release(&self, until: Option<Offset>) -> Result<(), Refused> {
        let partition = self.partition.upgrade().ok_or_else(Refused::elsewhere)?;
        let topic = partition.current_topic().ok();
        let Some(topic) = topic.filter(|it| it.config().is_protected && self.is_durable()) else {
            return Ok(());
        };
        let first = self.with_cursor(|it| it.first_unfinished(self.stream.trim_offset()));
        // Markers and aborted messages are no loss.
        let first = self.transactions.committed.peek(&self.stream, first).offset;
        let end = self.stream.committed_end();
        let backlog =
            (first < until.map_or(end, |it| it.min(end))).then_some((&self.stream, first));
        if backlog.is_none() && until.is_some() {
            return Ok(());
        }
        let trimmer = &partition.context.topics.catalog.trimmer;
        let why = block_in_place(|| trimmer.why_subscription_stays(&topic, backlog))
            .map_err(|why| Refused::new(ServerError::ServiceNotReady, why.to_string()))?;
        why.map_or(Ok(()), |why| Err(Refused::not_allowed(why)))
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
