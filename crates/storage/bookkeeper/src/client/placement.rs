//! Puts bookies into the places of an ensemble, so that the replicas of each entry are on different racks. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::url::host_and_port;

/// The rack of each bookie, by its name or its host. Bookies that are not listed share one rack.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Racks(pub(super) BTreeMap<String, String>);

impl Racks {
    fn of(&self, bookie: &str) -> &str {
        let of_host = || self.0.get(&host_and_port(bookie)?.0);
        self.0.get(bookie).or_else(of_host).map_or("", String::as_str)
    }

    /// Puts a bookie whose name is no address on the rack of its `address`, unless it has one.
    pub(super) fn locate(&mut self, bookie: &str, address: &str) {
        let rack = self.of(address).to_owned();
        self.0.entry(bookie.to_owned()).or_insert(rack);
    }

    /// How many racks these bookies are on.
    pub(super) fn count(&self, bookies: &[String]) -> usize {
        BTreeSet::from_iter(bookies.iter().map(|bookie| self.of(bookie))).len()
    }

    /// Gives each empty place one of the `free` bookies, for as long as there are some. Among equals the first is taken.
    /// An entry goes to `write_quorum` neighbouring places.
    pub(super) fn fill(&self, places: &mut [Option<String>], free: &[String], write_quorum: usize) {
        let size = places.len();
        for place in 0..size {
            if places[place].is_some() {
                continue;
            }
            // The neighbours on its rack, and all members there.
            let crowding = |bookie: &&String| {
                let shares_rack = |other: &usize| {
                    places[*other].as_ref().is_some_and(|it| self.of(it) == self.of(bookie))
                };
                let distance =
                    |other: usize| other.abs_diff(place).min(size - other.abs_diff(place));
                let on_rack = (0..size).filter(shares_rack);
                (on_rack.clone().filter(|it| distance(*it) < write_quorum).count(), on_rack.count())
            };
            let unused = free.iter().filter(|it| !places.iter().flatten().any(|used| used == *it));
            places[place] = unused.min_by_key(crowding).cloned();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The letter of a bookie is its rack.
    fn filled(places: &str, free: &str, write_quorum: usize) -> String {
        let names = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let all = [names(places), names(free)].concat();
        let racks = Racks(all.into_iter().map(|it| (it.clone(), it[..1].to_owned())).collect());
        let mut places =
            Vec::from_iter(names(places).into_iter().map(|it| (it != "_").then_some(it)));
        racks.fill(&mut places, &names(free), write_quorum);
        Vec::from_iter(places.iter().map(|it| it.as_deref().unwrap_or("_"))).join(" ")
    }

    #[test]
    fn neighbours_are_on_different_racks() {
        assert_eq!(filled("_ _ _", "a1 a2 a3 b1 c1", 3), "a1 b1 c1");
        assert_eq!(filled("_ _ _ _", "a1 a2 a3 b1 b2", 2), "a1 b1 a2 b2");
        assert_eq!(filled("a1 _ c1", "a1 a2 c2 b2", 3), "a1 b2 c1");
        assert_eq!(filled("_ _ _", "a1 a2", 3), "a1 a2 _");
    }

    #[test]
    fn a_bookie_is_found_by_its_host() {
        let mut racks =
            Racks([("one", "a"), ("one:2", "b")].map(|(k, v)| (k.into(), v.into())).into());
        racks.locate("id", "one:3");
        assert_eq!(["one:1", "one:2", "two:1", "id"].map(|it| racks.of(it)), ["a", "b", "", "a"]);
    }
}
