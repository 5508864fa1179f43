//! Where the members are. The log records their addresses, but it changes only while a majority reaches each other. So a
//! member that has moved tells every other one, and a member that is missed is looked for at all known addresses.
//!
//! A wrong address does no harm: nobody talks to a member before it has said its name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::type_config::alias::StoredMembershipOf;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::message::{Call, Failure, MembersChange, Reply, Request};
use crate::router::Router;
use crate::run::Run;
use crate::types::{MemberId, Types};

/// Pause between two searches, and between two reports of a move.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// How long one report of a move may take.
const REPORT_MAX: Duration = Duration::from_secs(2);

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
        places.values().flat_map(|place| [place.recorded.clone(), place.current.clone()]).collect()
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

/// Follows the log's addresses and looks for members that are missed, for ever.
pub(crate) async fn search(run: &Run, router: &Router) {
    let addresses = &run.links.addresses;
    loop {
        sleep(LOOK_AGAIN).await;
        addresses.record(&run.members());
        if addresses.missed().is_empty() {
            continue;
        }
        let candidates = router.addresses();
        let seen = join_all(candidates.iter().map(|address| run.links.who_is_at(address))).await;
        for member in addresses.missed() {
            let current = addresses.of(member);
            let there = candidates.iter().zip(&seen).filter(|(_, seen)| **seen == Some(member));
            // Its own address is better than a seed, which may stand for several nodes.
            let best =
                there.map(|(address, _)| address).max_by_key(|it| Some(*it) == current.as_ref());
            if let Some(address) = best {
                addresses.note_seen(member, address);
            }
        }
    }
}

/// Reports that this member is at `address` whenever the log says otherwise, for ever.
pub(crate) async fn report(run: &Run, router: &Router, address: &str) {
    loop {
        let members = run.members();
        if members.get_node(&run.member.0).is_some_and(|node| node.addr != address) {
            let moved = Call::Members(MembersChange::Move(run.member, address.to_owned()));
            let request = Request::Call(moved.clone());
            // Each notes the address, also if there is no leader to record it.
            let others =
                members.nodes().map(|(id, _)| MemberId(*id)).filter(|id| *id != run.member);
            let told =
                others.map(|id| run.links.ask::<Result<Reply, Failure>>(id, &request, REPORT_MAX));
            let _ = tokio::join!(join_all(told), timeout(REPORT_MAX, router.call(moved)));
        }
        sleep(LOOK_AGAIN).await;
    }
}
