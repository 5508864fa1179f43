//! The tasks that keep the addresses current: one looks for missed members, one reports that this member has moved.
//! A member never takes its place back from another process that runs on a copy of its directory.

use std::time::Duration;

use futures_util::future::join_all;
use thetis_types::set_of;
use tokio::time::{sleep, timeout};

use crate::message::{Call, Failure, MemberLocation, MembersChange, Reply, Request};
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

/// Says why this process, at `address`, must stop, if the other members know another running process as this member.
pub(crate) async fn find_twin(run: &Run, address: &str) -> Option<String> {
    let (members, request) = (run.members(), Request::Locate(run.member));
    let others = members.nodes().map(|(id, _)| MemberId(*id)).filter(|id| *id != run.member);
    let known =
        join_all(others.map(|id| run.links.ask::<MemberLocation>(id, &request, REPORT_MAX)));
    let seen = set_of(known.await.into_iter().filter_map(|it| it.ok()?.seen_at));
    for seen_at in seen.iter().filter(|it| *it != address) {
        let Ok(mut link) = run.links.open(seen_at, None).await else { continue };
        // SUBTLE: the address may be another name of this process, so the member there is asked for its own.
        if link.peer.member == run.member
            && let Ok(Ok(MemberLocation { own, .. })) =
                timeout(REPORT_MAX, link.ask(&request)).await
            && own != address
        {
            return Some(format!(
                "another process runs as this node at {own}, on a copy of its data directory, so the one at {address} has \
                 stopped; keep only one of them, and start the other with an empty directory"
            ));
        }
    }
    None
}

/// Reports that this member is at `address` whenever the log says otherwise. Returns only what [`find_twin`] finds.
pub(crate) async fn report(run: &Run, router: &Router, address: &str) -> String {
    let mut was_recorded = false;
    loop {
        let members = run.members();
        let is_recorded = members.get_node(&run.member.0).map(|node| node.addr == address);
        was_recorded |= is_recorded == Some(true);
        if is_recorded == Some(false) {
            if was_recorded && let Some(why) = find_twin(run, address).await {
                return why;
            }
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
