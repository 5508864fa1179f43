//! What a member does for those who connect to it: greets them, and answers one request after the other.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, VoteResponse};
use openraft::storage::Snapshot;
use serde::Serialize;
use thetis_meta::replica::Incoming;
use thetis_net::{Connection, told_to_stop};
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::elections;
use crate::frame::{self, Hello, MESSAGE_BYTES_MAX, Verdict, Welcome};
use crate::machine::SnapshotRows;
use crate::message::{
    Appended, Broken, Call, Candidacy, Failure, MemberLocation, MembersChange, Reply, Request,
};
use crate::peers::probe_request;
use crate::run::Run;
use crate::types::{ClusterId, MemberId, Types, decode, encode};

const UNDER_REPAIR: &str =
    "this member has lost entries of its log, and has no vote until it has them again";

/// A member as others see it.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) run: Arc<watch::Sender<Arc<Run>>>,
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
    /// As [`crate::Options::address`].
    pub(crate) address: Arc<str>,
}

impl Host {
    /// The present run, or the last one.
    pub(crate) fn run(&self) -> Arc<Run> {
        Arc::clone(&self.run.borrow())
    }

    /// Serves a connection until the other side ends it or this member is told to stop.
    pub(crate) async fn serve(
        self,
        mut connection: Connection,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let served = async {
            if !self.greet(&mut connection).await? {
                return Ok(());
            }
            let mut incoming = None;
            while let Some(message) = frame::read(&mut connection).await? {
                let request = decode(&message)?;
                drop(message);
                let answer = self.answer(request, &mut incoming).await?;
                frame::write(&mut connection, &answer).await?;
            }
            Ok(())
        };
        tokio::select! {
            () = told_to_stop(&mut stop) => Ok(()),
            served = served => served,
        }
    }

    /// Whether both sides want to talk.
    async fn greet(&self, connection: &mut Connection) -> io::Result<bool> {
        let hello = Hello::read(connection).await?;
        let verdict = hello.map_or(Verdict::Version, |it| it.judge(self.cluster, self.member));
        let welcome = Welcome { verdict, cluster: self.cluster, member: self.member };
        welcome.write(connection).await?;
        Ok(verdict == Verdict::Agreed)
    }

    async fn answer(
        &self,
        request: Request,
        incoming: &mut Option<Incoming>,
    ) -> io::Result<Vec<u8>> {
        let run = self.run();
        let raft = &run.leader.raft;
        Ok(match request {
            Request::Append(rpc) => said(append(&run, rpc).await),
            Request::Vote(rpc) if supports(&run, &rpc) => said(elections::vote(&run, rpc).await),
            Request::PreVote(rpc) if supports(&run, &rpc) => {
                said(elections::pre_vote(&run, rpc).await)
            }
            Request::Vote(_) | Request::PreVote(_) => said(refuse_vote(&run).await),
            Request::Transfer(_) if run.voting.gap().is_some() => said(Err::<(), _>(UNDER_REPAIR)),
            Request::Transfer(rpc) => said(raft.handle_transfer_leader(rpc).await),
            Request::Snapshot(rows) => {
                let replica = &run.leader.applied.replica;
                said(block_in_place(|| {
                    if incoming.is_none() {
                        *incoming = Some(replica.receive()?);
                    }
                    incoming.as_ref().expect("it was just begun").add(&rows)
                }))
            }
            Request::Install(vote, meta) => {
                let incoming = incoming.take().ok_or_else(|| {
                    io::Error::new(io::ErrorKind::InvalidData, "a snapshot ended that never began")
                })?;
                let snapshot = Snapshot { meta, snapshot: SnapshotRows::Received(incoming) };
                said(raft.install_full_snapshot(vote, snapshot).await)
            }
            Request::Call(call) => {
                let answer = encode(&serve_call(&run, call).await);
                if answer.len() <= MESSAGE_BYTES_MAX {
                    return Ok(answer);
                }
                // Only what writes were lost to can be that long; they can be read one by one.
                let what = format!("the response has {} bytes; send smaller batches", answer.len());
                encode(&Err::<Reply, _>(Failure::Unknown(what)))
            }
            Request::Locate(member) => encode(&MemberLocation {
                seen_at: run.links.addresses.of(member),
                own: self.address.to_string(),
            }),
            Request::Echo(bytes) => encode(&bytes),
            Request::Follow => return Err(io::ErrorKind::Unsupported.into()),
        })
    }
}

async fn append(run: &Run, rpc: AppendEntriesRequest<Types>) -> Result<Appended, Broken> {
    let raft = &run.leader.raft;
    let is_deposed = rpc.vote < raft.metrics().borrow_watched().vote;
    // The library tells a deposed leader that it is.
    if !is_deposed && run.reach.shuns(MemberId(rpc.vote.leader_id.node_id)) {
        return Err("this member cannot call the leader, and does not follow it".to_owned());
    }
    if run.diverges(&rpc).await {
        return Err("this member has applied entries that the leader lacks".to_owned());
    }
    let appended = raft.append_entries(rpc).await.map_err(|error| error.to_string())?;
    if !is_deposed {
        run.reach.note_call();
    }
    Ok(appended.map_err(Into::into))
}

/// Whether the library may decide about a candidate.
fn supports(run: &Run, rpc: &Candidacy) -> bool {
    run.voting.admits(rpc.last_log_id) && !run.reach.shuns(MemberId(rpc.vote.leader_id.node_id))
}

/// A refusal tells where this member's log ends, and others rely on that: a member with a gap gives none.
async fn refuse_vote(run: &Run) -> Result<VoteResponse<Types>, Broken> {
    if run.voting.gap().is_some() {
        return Err(UNDER_REPAIR.to_owned());
    }
    run.leader.raft.pre_vote(probe_request()).await.map_err(|error| error.to_string())
}

async fn serve_call(run: &Run, call: Call) -> Result<Reply, Failure> {
    if let Call::Members(MembersChange::Move(member, address)) = &call {
        run.links.addresses.note_seen(*member, address);
    }
    if run.is_running() { run.leader.answer(call).await } else { Err(Failure::NotLeader(None)) }
}

fn said<T: Serialize, E: Display>(answer: Result<T, E>) -> Vec<u8> {
    encode::<Result<T, Broken>>(&answer.map_err(|error| error.to_string()))
}
