//! The consumers of a subscription as a group: their numbers, which of them are held back, and what they are told of each
//! other. Nothing here looks at all of them for one message or one newcomer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_cursor::{ConsumerId, Mode};
use thetis_types::{Offset, set_of};

use super::{Inner, Link, send};
use crate::moves::close_for;
use crate::outbox::Outbox;
use crate::settings::Urls;
use crate::wire::{ActiveConsumerChange, Command, ReachedEnd, SubscriptionType};

/// Indexes of the links.
#[derive(Default)]
pub(super) struct Roster {
    /// The numbers of those that have left, and that nobody has got since.
    free_numbers: BTreeSet<usize>,
    /// Those that get nothing because they do not read, or have lost their right.
    held: BTreeMap<ConsumerId, Arc<Outbox>>,
}

impl Link {
    fn is_held(&self) -> bool {
        self.outbox.is_full() || !self.may_read()
    }
}

impl Inner {
    /// The lowest number that no consumer has, for one that joins.
    pub(super) fn take_number(&mut self) -> usize {
        self.roster.free_numbers.pop_first().unwrap_or(self.links.len())
    }

    /// False if there is no such consumer.
    pub(super) fn remove_link(&mut self, id: ConsumerId) -> bool {
        let Some(link) = self.links.remove(&id) else { return false };
        self.roster.free_numbers.insert(link.number);
        self.roster.held.remove(&id);
        if self.links.is_empty() {
            self.roster = Roster::default();
        }
        true
    }

    pub(super) fn disconnect(&mut self, mark: Offset, urls: &Urls) {
        self.roster = Roster::default();
        for (id, link) in std::mem::take(&mut self.links) {
            self.delivery.leave(id, mark);
            link.outbox.send(&Command::CloseConsumer(close_for(link.id, urls.clone())));
        }
    }

    /// Reads where the active consumer does. What was read ahead for another one may be of another form.
    pub(super) fn follow_source(&mut self) {
        let active = self.delivery.active().and_then(|id| self.links.get(&id));
        if let Some(link) = active.or(self.links.values().next())
            && link.source != self.source
        {
            self.source = link.source.clone();
            self.unsent = send::Unsent::default();
        }
    }

    /// Holds a consumer back if it cannot get anything for now, and says whether.
    pub(super) fn hold_if_slow(&mut self, id: ConsumerId) -> bool {
        let Some(link) = self.links.get(&id).filter(|link| link.is_held()) else { return false };
        self.roster.held.insert(id, link.outbox.clone());
        self.delivery.hold(id, true);
        true
    }

    /// Holds back the consumers whose turn it is for `key`, until it is that of one that can get an entry.
    pub(super) fn pass_over_slow(&mut self, key: u32) {
        // The only consumer of the other mode was looked at before its entry was read.
        while !matches!(self.delivery.mode(), Mode::One(_))
            && self.delivery.next_taker(key).is_some_and(|id| self.hold_if_slow(id))
        {}
    }

    /// Lets those get entries again that were held back and can. The others are looked at when it is their turn.
    pub(super) fn review_held(&mut self) {
        self.roster.held.retain(|id, outbox| {
            let stays = outbox.is_full() || self.links.get(id).is_some_and(|link| link.is_held());
            if !stays {
                self.delivery.hold(*id, false);
            }
            stays
        });
        if let Some(next) = self.delivery.next_taker(0) {
            self.hold_if_slow(next);
        }
    }

    /// In a failover subscription a consumer is told whether it gets the messages: when it joins, and when that changes.
    pub(super) fn tell_active(&self, before: Option<ConsumerId>, new: Option<ConsumerId>) {
        if self.kind != SubscriptionType::Failover {
            return;
        }
        let active = self.delivery.active();
        let changed = [before, active].into_iter().filter(|_| active != before);
        for id in set_of(changed.chain([new]).flatten()) {
            if let Some(link) = self.links.get(&id) {
                let is_active = Some(Some(id) == active);
                let change = ActiveConsumerChange { consumer_id: link.id, is_active };
                link.outbox.send(&Command::ActiveConsumerChange(change));
            }
        }
    }

    /// Nothing will come any more.
    pub(super) fn tell_end(&mut self) {
        for link in self.links.values_mut().filter(|link| !link.has_reached_end) {
            link.has_reached_end = true;
            link.outbox.send(&Command::ReachedEnd(ReachedEnd { consumer_id: link.id }));
        }
    }
}
