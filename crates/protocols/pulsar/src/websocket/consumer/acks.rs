//! The ids of single messages, and the acknowledgements that wait to be sent. An id says all that its acknowledgement needs,
//! so that any socket of a subscription can acknowledge it.

use std::collections::BTreeSet;

use crate::websocket::links::Links;
use crate::wire::{Ack, Command, MessageId};

/// Messages of a batch. An acknowledgement has a bit for each.
const BATCH_MESSAGES_MAX: i32 = 1 << 20;

/// Ids and words of bits at which a command is sent.
const COMMAND_WEIGHT_MAX: usize = 1_000;

/// A message. Those of a partition are in the order of their offsets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Id {
    /// The index of its partition in `Links`.
    pub(super) slot: usize,
    pub(super) ledger: u64,
    pub(super) entry: u64,
    /// Its index in its batch, and the size of the batch.
    pub(super) batch: Option<(i32, i32)>,
}

impl Id {
    pub(super) fn of_entry(slot: usize, id: &MessageId) -> Id {
        Id { slot, ledger: id.ledger, entry: id.entry, batch: None }
    }

    /// The message that a client names; none if it can be none of these partitions.
    pub(super) fn named(id: &MessageId, links: &Links) -> Option<Id> {
        let slot = if links.is_partitioned() { usize::try_from(id.partition?).ok()? } else { 0 };
        let batch =
            id.batch_index.filter(|index| *index >= 0).map(|index| (index, id.batch_size()));
        let is_valid = batch.is_none_or(|(index, size)| index < size && size <= BATCH_MESSAGES_MAX);
        (slot < links.count() && is_valid).then_some(Id { batch, ..Id::of_entry(slot, id) })
    }

    pub(super) fn whole_entry(self) -> Id {
        Id { batch: None, ..self }
    }

    /// Without the partition.
    pub(super) fn to_wire(self) -> MessageId {
        let (batch_index, batch_size) = self.batch.unzip();
        MessageId {
            ledger: self.ledger,
            entry: self.entry,
            batch_index,
            batch_size,
            ..MessageId::default()
        }
    }
}

/// Sends the acknowledgements of the partitions that are open, as far as their leaders take them. The others stay.
pub(super) fn send(acks: &mut BTreeSet<Id>, links: &Links) {
    let mut all = std::mem::take(acks).into_iter().peekable();
    while let Some(first) = all.next() {
        if !links.is_open(first.slot) || links.is_full() {
            acks.insert(first);
            continue;
        }
        let (mut message_id, mut weight) = (Vec::new(), 0);
        let mut next = Some(first);
        while let Some(id) = next {
            let is_sibling = |it: &Id| it.whole_entry() == id.whole_entry();
            let named = of_entry(id, std::iter::from_fn(|| all.next_if(is_sibling)));
            weight += 1 + named.ack_set.len();
            message_id.push(named);
            next = all.next_if(|it| it.slot == first.slot && weight < COMMAND_WEIGHT_MAX);
        }
        let ack = Ack { consumer_id: links.id(first.slot), message_id, ..Ack::default() };
        links.send(first.slot, &Command::Ack(ack));
    }
}

/// The id that acknowledges some messages of one entry. Its bits stand for those that are left.
fn of_entry(first: Id, others: impl Iterator<Item = Id>) -> MessageId {
    let size = first.batch.map_or(0, |(_, size)| size.cast_unsigned());
    let word = |index: u32| (u64::MAX >> (64 - (size - index * 64).min(64))).cast_signed();
    let mut ack_set: Vec<i64> = (0..size.div_ceil(64)).map(word).collect();
    for (index, _) in std::iter::once(first).chain(others).filter_map(|it| it.batch) {
        if let Some(word) = ack_set.get_mut(index.cast_unsigned() as usize / 64) {
            *word &= !(1 << (index % 64));
        }
    }
    MessageId { ack_set, batch_index: None, ..first.to_wire() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_stay_for_the_messages_that_are_not_acknowledged() {
        let id = |batch| Id { slot: 0, ledger: 1, entry: 2, batch };
        let others = [id(Some((63, 66))), id(Some((65, 66)))];
        assert_eq!(of_entry(id(Some((0, 66))), others.into_iter()).ack_set, [i64::MAX - 1, 1]);
        assert_eq!(of_entry(id(Some((1, 64))), [].into_iter()).ack_set, [!2]);
        assert!(of_entry(id(None), others.into_iter()).ack_set.is_empty());
    }
}
