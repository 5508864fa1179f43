//! Every state that three consumers and four keys can reach, in a stream of six entries: consumers come and go, read,
//! finish and refuse in every order.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use thetis_types::{Offset, OffsetRange};

use crate::{Consumer, ConsumerId, Delivery};

/// The key of the entry at each offset.
const KEYS: [u32; 6] = [0, 1, 0, 2, 3, 1];
const CONSUMERS: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    delivery: Delivery,
    /// Who has which entry.
    hands: BTreeMap<u64, ConsumerId>,
    finished: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Act {
    Join(usize),
    Leave(usize),
    Deliver,
    Finish(u64),
    Refuse(usize),
}

impl State {
    fn acts(&self) -> Vec<Act> {
        let is_there = |at: &usize| self.delivery.consumers().any(|id| id == id_of(*at));
        let (there, away): (Vec<usize>, Vec<usize>) = (0..CONSUMERS.len()).partition(is_there);
        let deliver = self.wanted().map(|_| Act::Deliver);
        let has = |at: &usize| self.hands.values().any(|id| *id == id_of(*at));
        let refuse = there.iter().copied().filter(has).map(Act::Refuse);
        let leave = there.iter().copied().map(Act::Leave);
        let finish = self.hands.keys().copied().map(Act::Finish);
        away.into_iter()
            .map(Act::Join)
            .chain(leave)
            .chain(deliver)
            .chain(finish)
            .chain(refuse)
            .collect()
    }

    /// The entry to read next, if it is in the stream.
    fn wanted(&self) -> Option<u64> {
        self.delivery.wanted().map(|at| at.0).filter(|at| *at < KEYS.len() as u64)
    }

    fn after(&self, act: Act) -> State {
        let mut next = self.clone();
        match act {
            Act::Join(at) => {
                let consumer = Consumer { name: CONSUMERS[at].into(), ..Consumer::default() };
                next.delivery.join(id_of(at), consumer, Offset(0));
            }
            Act::Leave(at) => {
                next.delivery.leave(id_of(at), Offset(0));
                next.hands.retain(|_, id| *id != id_of(at));
            }
            Act::Deliver => next.deliver(),
            Act::Finish(at) => {
                next.delivery.finish(Offset(at));
                next.hands.remove(&at);
                next.finished.insert(at);
            }
            Act::Refuse(at) => {
                next.delivery.refuse(id_of(at), None, Offset(0));
                next.hands.retain(|_, id| *id != id_of(at));
            }
        }
        next.delivery.level();
        next
    }

    fn deliver(&mut self) {
        let at = self.wanted().expect("asked before");
        let key = KEYS[usize::try_from(at).unwrap()];
        let Some(given) = self.delivery.offer(OffsetRange::at(Offset(at), 1), key, 1) else {
            return;
        };
        for earlier in (0..at).filter(|it| KEYS[usize::try_from(*it).unwrap()] == key) {
            let is_with_it = self.hands.get(&earlier) == Some(&given.to);
            assert!(
                is_with_it || self.finished.contains(&earlier),
                "{earlier} goes first: {self:?}"
            );
        }
        for (other, id) in &self.hands {
            let is_same = KEYS[usize::try_from(*other).unwrap()] == key;
            assert!(!is_same || *id == given.to, "{id:?} has {other} of the same key: {self:?}");
        }
        assert!(!self.finished.contains(&at), "it was finished: {self:?}");
        assert_eq!(self.hands.insert(at, given.to), None, "somebody had it: {self:?}");
    }

    /// The remaining consumers get everything that is left, if they finish what they have.
    fn check_not_stuck(&self) {
        let mut state = self.clone();
        if state.delivery.consumers().next().is_none() {
            return;
        }
        // Each entry is read at most twice: when it waits, and when it leaves.
        for _ in 0..3 * KEYS.len() {
            while let Some(at) = state.hands.keys().next().copied() {
                state = state.after(Act::Finish(at));
            }
            if state.wanted().is_some() {
                state = state.after(Act::Deliver);
            }
        }
        assert_eq!(state.finished.len(), KEYS.len(), "stuck: {self:?}");
    }
}

fn id_of(at: usize) -> ConsumerId {
    ConsumerId(at as u64)
}

#[test]
#[ignore = "ci: slow"]
fn no_key_is_with_two_consumers_or_out_of_order_or_stuck() {
    let delivery = Delivery::with_small_ring();
    let first = State { delivery, hands: BTreeMap::new(), finished: BTreeSet::new() };
    let mut seen = HashSet::from([first.clone()]);
    let mut left = vec![first];
    while let Some(state) = left.pop() {
        state.check_not_stuck();
        for act in state.acts() {
            let next = state.after(act);
            if seen.insert(next.clone()) {
                left.push(next);
            }
        }
    }
    assert!(seen.len() > 10_000, "only {} states", seen.len());
}
