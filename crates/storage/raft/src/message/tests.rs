//! The bytes that messages of version 1 will always have: nodes of the next release send and read them, too. An update
//! of the Raft library may not change them either.

use openraft::impls::{BasicNode, Entry, LogId};
use openraft::raft::{SnapshotResponse, VoteResponse};
use openraft::{EntryPayload, Membership, StoredMembership, Vote};
use thetis_meta::{Version, Write};

use super::*;
use crate::types::{LeaderId, encode};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn version_1_has_these_bytes() {
    let at = |index| LogId::new(LeaderId { term: 2, node_id: 3 }, index);
    let vote: VoteOf<Types> = Vote::new(2, 3);
    let nodes = [(3, BasicNode::new("here:1")), (4, BasicNode::new("there:1"))];
    let members = Membership::new(vec![[3].into()], std::collections::BTreeMap::from(nodes));
    let members = members.unwrap();
    let entry = |index, payload| Entry { log_id: at(index), payload };
    let batch = Command::Batch(vec![Write::put(Key::of("k"), "v")]);
    let entries = vec![
        entry(6, EntryPayload::Blank),
        entry(7, EntryPayload::Normal(batch.clone())),
        entry(8, EntryPayload::Membership(members.clone())),
    ];
    let append = AppendEntriesRequest {
        vote,
        prev_log_id: Some(at(5)),
        entries,
        leader_commit: Some(at(4)),
    };
    let meta = SnapshotMetaOf::<Types> {
        last_log_id: Some(at(5)),
        last_membership: StoredMembership::new(Some(at(1)), members),
    };
    let key = || Key::of("k");
    let member = || "here:1".to_owned();
    let calls = [
        Call::Barrier,
        Call::Get(key()),
        Call::Range(KeyRange::under(key()), 10),
        Call::Change(batch),
        Call::Renew(LeaseId(7)),
        Call::Sweep,
        Call::Members(MembersChange::Add(MemberId(3), member())),
        Call::Members(MembersChange::Promote(MemberId(3))),
        Call::Members(MembersChange::Move(MemberId(3), member())),
        Call::Members(MembersChange::Remove(MemberId(3))),
    ];
    let mut requests = vec![
        Request::Append(append),
        Request::Vote(VoteRequest::new(vote, Some(at(5))).into()),
        Request::PreVote(VoteRequest::new(vote, None).into()),
        Request::Transfer(TransferLeaderRequest::new(vote, 4, Some(at(5)))),
        Request::Install(vote, meta),
        Request::Follow,
    ];
    requests.extend(calls.map(Request::Call));
    let stored = Versioned { value: "v".into(), version: Version(9), token: 1, lease: None };
    let answers = [
        encode::<Result<Appended, Broken>>(&Ok(Ok(Some(at(5))))),
        encode::<Result<VoteResponse<Types>, Broken>>(&Ok(VoteResponse::new(vote, None, true))),
        encode::<Result<SnapshotResponse<Types>, Broken>>(&Ok(SnapshotResponse::new(vote))),
        encode::<Result<(), Broken>>(&Err("broken".to_owned())),
        encode::<Result<Reply, Failure>>(&Ok(Reply::Ready(5))),
        encode::<Result<Reply, Failure>>(&Ok(Reply::Value(Some(stored)))),
        encode::<Result<Reply, Failure>>(&Err(Failure::NotLeader(Some((MemberId(3), member()))))),
        encode(&News::Changed(5, vec![key()])),
        encode(&News::Anything(5)),
        encode(&News::Quiet),
    ];
    let requests = requests.iter().map(|request| hex(&encode(request)));
    let all: Vec<String> = requests.chain(answers.iter().map(|answer| hex(answer))).collect();
    let golden = include_str!("../../golden/messages-v1.txt");
    assert_eq!(all, golden.lines().collect::<Vec<_>>());
}
