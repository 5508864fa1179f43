//! The types that the Raft library is used with, and how they are stored: the position of a member in the log.

use std::fmt;
use std::io;
use std::sync::Arc;

use openraft::entry::RaftEntry as _;
use openraft::impls::{BasicNode, LogId, leader_id_adv};
use openraft::type_config::alias::{EntryOf, LogIdOf, StoredMembershipOf};
use openraft::{EntryPayload, Membership, Raft, StoredMembership};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thetis_meta::replica::{Command, CommandOutcome};
use thetis_meta::{MetaError, Refusal};
use thetis_types::{map_of, set_of};

use crate::machine::Machine;

openraft::declare_raft_types!(
    /// What a log entry carries and what becomes of it, and how members are named and reached.
    pub(crate) Types:
        D = Command,
        R = Option<CommandOutcome>,
        NodeId = u64,
        Node = BasicNode,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);

pub(crate) type Library = Raft<Types, Machine>;
pub(crate) type LeaderId = leader_id_adv::LeaderId<u64, u64>;

/// A cluster, named at random when it is founded. Nodes of different clusters refuse each other.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A member, named at random when its directory becomes one. Who loses the directory comes back under another
/// name: the old one may have voted, and the new one does not know for whom.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId(pub u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// How far a member has applied the log, and who the members were then.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) applied: Option<LogIdOf<Types>>,
    pub(crate) members: StoredMembershipOf<Types>,
}

impl Position {
    /// Where the first member begins: its data came before the log, so the first entry counts as applied and gone.
    /// Whoever joins finds it missing and gets the data as a snapshot.
    pub(crate) fn founding(member: MemberId, address: &str) -> Position {
        let first = LogId::new(LeaderId { term: 0, node_id: member.0 }, 0);
        let nodes = map_of([(member.0, BasicNode::new(address))]);
        let members = Membership::new(vec![set_of([member.0])], nodes);
        let members = members.expect("the voter has a node");
        Position { applied: Some(first), members: StoredMembership::new(Some(first), members) }
    }

    /// Moves past `entry`. Returns its command, which the caller has to apply.
    pub(crate) fn advance(&mut self, entry: EntryOf<Types>) -> Option<Command> {
        self.applied = Some(entry.log_id());
        match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(command) => Some(command),
            EntryPayload::Membership(members) => {
                self.members = StoredMembership::new(self.applied, members);
                None
            }
        }
    }

    pub(crate) fn of(bytes: &[u8]) -> io::Result<Position> {
        if bytes.is_empty() { Ok(Position::default()) } else { decode(bytes) }
    }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("memory is all it takes")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

pub(crate) fn unavailable(error: impl std::error::Error + Send + Sync + 'static) -> MetaError {
    Refusal::Unavailable { cause: Arc::new(error) }.into()
}
