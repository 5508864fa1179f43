//! The tasks that keep the addresses current: one looks for missed members, one reports that this member has moved.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::message::{Call, Failure, MembersChange, Reply, Request};
use crate::router::Router;
use crate::run::Run;
use crate::types::MemberId;

/// Pause between two searches, and between two reports of a move.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// How long one report of a move may take.
const REPORT_MAX: Duration = Duration::from_secs(2);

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
