//! Where the members are. The log records their addresses, but it changes only while a majority reaches each other. So a
//! member that has moved tells every other one, and a member that is missed is looked for at all known addresses.
//!
//! A wrong address does no harm: nobody talks to a member before it has said its name.

pub(crate) mod search;

use std::collections::{BTreeMap, BTreeSet};

use openraft::type_config::alias::StoredMembershipOf;
use parking_lot::Mutex;
use thetis_types::set_of;

use crate::types::{MemberId, Types};

#[derive(Default)]
pub(crate) struct Addresses {
    members: Mutex<BTreeMap<MemberId, Place>>,
}

struct Place {
    /// What the log says.
    recorded: String,
    /// Where the member was seen last, or else the same.
    current: String,
    is_missed: bool,
}

impl Addresses {
    /// Takes over what has changed in the log.
    pub(crate) fn record(&self, members: &StoredMembershipOf<Types>) {
        let places = &mut *self.members.lock();
        places.retain(|member, _| members.get_node(&member.0).is_some());
        for (member, node) in members.nodes() {
            if places.get(&MemberId(*member)).is_none_or(|place| place.recorded != node.addr) {
                let recorded = node.addr.clone();
                let place = Place { current: recorded.clone(), recorded, is_missed: false };
                places.insert(MemberId(*member), place);
            }
        }
    }

    pub(crate) fn of(&self, member: MemberId) -> Option<String> {
        self.members.lock().get(&member).map(|place| place.current.clone())
    }

    /// Every address at which a member is or was.
    pub(crate) fn all(&self) -> BTreeSet<String> {
        let places = self.members.lock();
        set_of(places.values().flat_map(|place| [place.recorded.clone(), place.current.clone()]))
    }

    pub(crate) fn note_seen(&self, member: MemberId, address: &str) {
        if let Some(place) = self.members.lock().get_mut(&member) {
            address.clone_into(&mut place.current);
            place.is_missed = false;
        }
    }

    pub(crate) fn set_missed(&self, member: MemberId, is_missed: bool) {
        if let Some(place) = self.members.lock().get_mut(&member) {
            place.is_missed = is_missed;
        }
    }

    fn missed(&self) -> Vec<MemberId> {
        let places = self.members.lock();
        places.iter().filter(|(_, place)| place.is_missed).map(|(member, _)| *member).collect()
    }
}
