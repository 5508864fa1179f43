//! Which node a connection is meant for, which node it has reached, and whether the two are the same.

use std::net::SocketAddr;
use std::{fmt, io};

pub(super) const IDENTITY_BYTES: usize = 12;

/// On the wire, for what a starting node does not know yet.
const NO_MEMBER: u64 = 0;
const NO_NODE: u32 = u32::MAX;

/// The node that a connection is meant for. An address does not say that: addresses are reused, and DNS may be stale.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The node with this number. A cluster never gives a number twice.
    Node(u32),
    /// The member of the metadata with this id.
    Member(u64),
    /// Any node of the cluster, such as a seed.
    Any,
}

/// What the accepting node says of itself in the greeting. Nodes before 0.5.0 say nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Identity {
    pub(super) member: Option<u64>,
    pub(super) node: Option<u32>,
}

impl Identity {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let member = self.member.unwrap_or(NO_MEMBER).to_le_bytes();
        [&member[..], &self.node.unwrap_or(NO_NODE).to_le_bytes()].concat()
    }

    pub(super) fn from_bytes([member @ .., a, b, c, d]: [u8; IDENTITY_BYTES]) -> Identity {
        Identity {
            member: Some(u64::from_le_bytes(member)).filter(|it| *it != NO_MEMBER),
            node: Some(u32::from_le_bytes([a, b, c, d])).filter(|it| *it != NO_NODE),
        }
    }

    /// Whether this is `target`; `None` if that cannot be told.
    pub(super) fn is(self, target: Target) -> Option<bool> {
        match target {
            Target::Node(node) => self.node.map(|it| it == node),
            Target::Member(member) => self.member.map(|it| it == member),
            Target::Any => None,
        }
    }

    /// The error for a connection to `target` that has reached this node instead.
    pub(super) fn wrong_node(self, target: Target, at: SocketAddr) -> io::Error {
        let found = self.node.map_or("another node".to_owned(), |node| format!("node {node}"));
        io::Error::other(format!(
            "{found} is at {at}, not {target}; if this lasts, check DNS and cluster.advertised"
        ))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => write!(f, "node {node}"),
            Target::Member(member) => write!(f, "member {member:016x}"),
            Target::Any => f.write_str("the node that was there before"),
        }
    }
}
