//! A map that keeps what was put into it last, up to a number of bytes. Owns nothing but the order of forgetting.

use std::collections::BTreeMap;

/// What the two trees take for an item, about.
const ITEM_BYTES: usize = 256;

/// The map.
#[derive(Debug)]
pub struct Recent<K, V> {
    items: BTreeMap<K, Item<V>>,
    /// The keys by the number of their item, so the oldest first.
    order: BTreeMap<u64, K>,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct Item<V> {
    value: V,
    number: u64,
    bytes: usize,
}

impl<K: Ord + Clone, V> Recent<K, V> {
    /// An empty one.
    #[must_use]
    pub const fn new(bytes_max: usize) -> Recent<K, V> {
        Recent { items: BTreeMap::new(), order: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// The value of `key`, unless it is forgotten.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.items.get(key).map(|item| &item.value)
    }

    /// Replaces the value of `key` with one that takes `bytes`. One above half of the limit is not kept: it would push out
    /// most others.
    pub fn put(&mut self, key: K, value: V, bytes: usize) {
        self.remove(&key);
        let bytes = bytes + ITEM_BYTES;
        if bytes > self.bytes_max / 2 {
            return;
        }
        while self.bytes + bytes > self.bytes_max
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.remove(&oldest);
        }
        let number = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
        self.order.insert(number, key.clone());
        self.items.insert(key, Item { value, number, bytes });
        self.bytes += bytes;
    }

    /// Forgets the value of `key`.
    pub fn remove(&mut self, key: &K) {
        if let Some(item) = self.items.remove(key) {
            self.order.remove(&item.number);
            self.bytes -= item.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_go_first_and_a_huge_one_is_not_kept() {
        let mut recent = Recent::new(3 * (1_000 + ITEM_BYTES));
        for key in [1, 2, 3, 1, 4] {
            recent.put(key, (), 1_000);
        }
        recent.put(5, (), 2_000);
        let kept: Vec<_> = (1..=5).filter(|key| recent.get(key).is_some()).collect();
        assert_eq!(kept, [1, 3, 4]);
    }
}
