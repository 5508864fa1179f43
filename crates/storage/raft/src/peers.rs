//! How the Raft library reaches the other members. Owns what a failure means to it; a connection is a [`Link`].

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use openraft::{OptionalSend, RaftNetworkFactory, Vote};
use serde::de::DeserializeOwned;
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::learners::Learners;
use crate::link::{Link, Links};
use crate::machine::SnapshotRows;
use crate::message::{Appended, Broken, Request};
use crate::progress::Responses;
use crate::reach::Reach;
use crate::types::{MemberId, Types};

/// How long a member may take to answer. It may have to flush, and install a snapshot.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Bytes of rows in one message of a snapshot.
const PART_BYTES: usize = 1 << 20;

/// Makes connections to members.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(crate) links: Arc<Links>,
    pub(crate) reach: Arc<Reach>,
    pub(crate) responses: Arc<Responses>,
    pub(crate) learners: Arc<Learners>,
}

/// One member, over a connection of its own.
pub(crate) struct Peer {
    shared: Peers,
    member: MemberId,
    /// Where `link` leads. At first, where the log has the member, which may be too new for [`Links::addresses`].
    address: String,
    /// Taken out while something is asked, so that an answer that nobody waits for is never taken for another's.
    link: Option<Link>,
    /// The last message, if it had no entries.
    heartbeat: Option<Heartbeat>,
}

/// The entry before, and the last committed one.
type Heartbeat = [Option<LogIdOf<Types>>; 2];

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        let address = node.addr.clone();
        Peer {
            shared: self.clone(),
            member: MemberId(target),
            address,
            link: None,
            heartbeat: None,
        }
    }
}

/// A pre-vote that no member grants, and that changes nothing.
pub(crate) fn probe_request() -> VoteRequest<Types> {
    VoteRequest::new(Vote::new(0, 0), None)
}

/// Asks a member where its log ends. The outer error means that it cannot be called.
pub(crate) async fn probe(
    links: &Links,
    member: MemberId,
    at_most: Duration,
) -> io::Result<Result<Option<LogIdOf<Types>>, Broken>> {
    let request = Request::PreVote(probe_request().into());
    let response: Result<VoteResponse<Types>, Broken> =
        links.ask(member, &request, at_most).await?;
    Ok(response.map(|response| response.last_log_id))
}

impl Peer {
    async fn ask<T: DeserializeOwned>(
        &mut self,
        request: &Request,
        at_most: Duration,
    ) -> Result<T, Unreachable<Types>> {
        let links = &self.shared.links;
        let asked = async {
            // SUBTLE: a process may still respond at the old address, if the member has started on a copy of its directory.
            // It must not count for the member.
            if let Some(moved) = links.addresses.of(self.member).filter(|it| *it != self.address) {
                (self.address, self.link) = (moved, None);
            }
            let mut link = match self.link.take() {
                Some(link) => link,
                None => links.open(&self.address, Some(self.member)).await?,
            };
            let answer: Result<T, Broken> = timeout(at_most, link.ask(request)).await??;
            self.link = Some(link);
            answer.map_err(io::Error::other)
        };
        asked.await.map_err(|error| Unreachable::new(&error))
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotRows;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let Peers { links, reach, .. } = &self.shared;
        if reach.is_paused(rpc.vote.leader_id.term) {
            let error = io::Error::other("the leader has no majority, and lets the others elect");
            return Err(Unreachable::new(&error).into());
        }
        // No further heartbeat is sent while one waits on a dead connection.
        let at_most = if rpc.entries.is_empty() { links.response_max() } else { ANSWER_MAX };
        let committed = rpc.leader_commit;
        let heartbeat = rpc.entries.is_empty().then_some([rpc.prev_log_id, committed]);
        let answer: Appended = self.ask(&Request::Append(rpc), at_most).await?;
        let has_caught_up = answer.as_ref().is_ok_and(|last| *last >= committed);
        self.shared.responses.note(self.member, has_caught_up);
        let before = std::mem::replace(&mut self.heartbeat, heartbeat);
        if heartbeat.is_some() && heartbeat == before && answer.is_ok() {
            self.shared.learners.pause(self.member).await;
        }
        Ok(answer.map_err(Into::into))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.ask(&Request::Vote(rpc.into()), ANSWER_MAX).await?)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Ok(self.ask(&Request::Transfer(rpc), ANSWER_MAX).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, SnapshotRows>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotRows::Here(mut view) = snapshot.snapshot else {
            let error = io::Error::other("a received snapshot is installed, not sent on");
            return Err(Unreachable::new(&error).into());
        };
        let meta = snapshot.meta;
        // The receiver begins anew with each connection.
        self.link = None;
        let sent = async {
            let mut next = || {
                let rows = block_in_place(|| view.next_part(PART_BYTES));
                rows.map_err(|error| Unreachable::<Types>::new(&error))
            };
            while let Some(rows) = next()? {
                self.ask::<()>(&Request::Snapshot(rows), ANSWER_MAX).await?;
            }
            self.ask(&Request::Install(vote, meta), ANSWER_MAX).await
        };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = sent => Ok(sent?),
        }
    }
}
