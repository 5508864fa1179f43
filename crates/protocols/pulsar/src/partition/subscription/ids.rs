//! Which offsets an id means in one subscription. That depends on the parts in which the subscription sends entries.

use thetis_compaction::Source;
use thetis_types::{Offset, OffsetRange, Profile};

use super::Subscription;
use crate::acks;
use crate::error::Refused;
use crate::parts::{Cuts, Opened};
use crate::wire::{Ack, MessageId};

impl Subscription {
    pub(crate) fn cuts(&self) -> Cuts {
        self.inner.lock().cuts.clone()
    }

    /// The id under which its consumers get the last message of `source`, or else of the partition; all ones if there is none.
    pub(crate) fn last_id(&self, source: Option<&Source>) -> Result<MessageId, Refused> {
        let partition = self.partition()?;
        let last = partition.last_message(source)?;
        let inner = self.inner.lock();
        // A reader compares it with the id that it got, and compaction may have cut the batch since.
        if let (Some((_, at)), Some((part, is_batch))) = (&last, inner.last_sent)
            && part.contains(*at)
        {
            return Ok(partition.id_in(part, is_batch, *at));
        }
        Ok(partition.id_of_last(last, &inner.cuts))
    }

    /// Whether [`Subscription::named_by`] would read remote storage for an id of `ack`.
    pub(crate) fn needs_remote_read(&self, ack: &Ack) -> bool {
        // PERF: the profile first, because it takes no lock.
        self.stream.profile() != Profile::WalOnly && {
            let inner = self.inner.lock();
            ack.message_id.iter().any(|id| inner.delivery.end_of(Offset(id.entry)).is_none())
        }
    }

    /// Reads the entries that `ack` names and no consumer has. Blocks.
    pub(crate) fn read_named(&self, ack: &Ack) -> Result<(), Refused> {
        let mut ids =
            Vec::from_iter(ack.message_id.iter().filter(|it| self.ledgers.contains(it.ledger)));
        ids.retain(|id| id.entry < self.stream.committed_end().0);
        // So that each entry is read once at most.
        ids.sort_by_key(|id| id.entry);
        let mut opened = None;
        ids.into_iter().try_for_each(|id| self.named_by(id, &mut opened).map(drop))
    }

    /// The messages that were sent under `id`, or some of them. `opened` keeps an entry for the next id.
    ///
    /// The client may have got them before a restart, or from an earlier release, when the entry was cut in another way.
    /// Too few offsets only cause a redelivery, but too many would lose messages.
    pub(super) fn named_by(
        &self,
        id: &MessageId,
        opened: &mut Option<Opened>,
    ) -> Result<OffsetRange, Refused> {
        let start = Offset(id.entry);
        let least_end = start.plus(acks::least_count(id));
        let sent_end = self.inner.lock().delivery.end_of(start);
        if let Some(end) = sent_end.filter(|end| least_end <= *end) {
            return Ok(OffsetRange::new(start, end));
        }
        let source = self.inner.lock().source.clone();
        let entry = acks::entry_at(source.stream_at(start), start)?;
        let mut end = sent_end.unwrap_or(start).max(least_end.min(entry.end));
        if sent_end.is_none() && end < entry.end {
            if !opened.as_ref().is_some_and(|it| it.range().contains(start)) {
                *opened = self.partition()?.open_in(source.stream_at(start), start)?;
            }
            let part = opened.as_ref().map(|it| it.part_at(start, &self.inner.lock().cuts));
            // A malformed entry is never sent, but a tool may acknowledge it.
            let part = part.unwrap_or(Some(entry)).filter(|it| it.start == start);
            end = part.map_or(end, |it| it.end.max(end));
        }
        Ok(OffsetRange::new(start, end))
    }
}
