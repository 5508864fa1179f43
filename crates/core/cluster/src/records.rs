//! What metadata says of nodes and shards (docs/formats/cluster-records.md): its keys, its records, and reading all
//! of it at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Defaults, Level, Node, Shard, View};
use thetis_meta::record::RecordKind;
use thetis_meta::{
    Component, Condition, Item, Key, MetaStore, Table, UPDATE_ATTEMPTS_MAX, Version, Versioned,
    Write, contended, items, keyspace,
};
use thetis_types::{ShardId, map_of};

use crate::Error;
pub(crate) use thetis_replication::Floor;

const NODES: Table<NodeRecord, Error> = Table::json(&keyspace::NODES);
pub(crate) const TERMS: Table<Term, Error> = Table::json(&keyspace::TERMS);
pub(crate) const REPLICAS: Table<Vec<ReplicaRecord>, Error> = Table::json(&keyspace::REPLICAS);
pub(crate) const NEXT_LEADERS: Table<NextLeader, Error> = Table::json(&keyspace::HEIRS);
pub(crate) const STATUSES: Table<Status, Error> = Table::json(&keyspace::SHARD_STATUSES);
pub(crate) const SHARDS: Table<ShardRecord, Error> = Table::json(&keyspace::SHARDS);
const LEVEL: Table<LevelRecord, Error> = Table::json(&keyspace::CLUSTER_LEVEL);
/// The same fields as in [`NODES`], under the schema that 0.2.0 reads.
const NODE_AT_LEVEL_0: RecordKind = RecordKind { schema: 1, ..keyspace::NODES.envelope };

/// What a node says of itself. It stays when the node goes.
pub(crate) fn node_key(node: u32) -> Key {
    NODES.key().number(node.into())
}

/// It is there while the node is: bound to the node's lease.
pub(crate) fn alive_key(node: u32) -> Key {
    keyspace::ALIVE_NODES.key().number(node.into())
}

/// Which node serves a shard. It guards the shard's metadata: a node that was taken over writes nothing more there.
pub(crate) fn term_key(shard: ShardId) -> Key {
    TERMS.key().number(shard.0.into())
}

/// The replicas of a shard that count.
pub(crate) fn replicas_key(shard: ShardId) -> Key {
    REPLICAS.key().number(shard.0.into())
}

/// The node to which the owner of a shard is about to hand it over.
pub(crate) fn next_leader_key(shard: ShardId) -> Key {
    NEXT_LEADERS.key().number(shard.0.into())
}

/// What the leader of a shard last reported of its replicas.
pub(crate) fn status_key(shard: ShardId) -> Key {
    STATUSES.key().number(shard.0.into())
}

/// The home and the purpose of a shard.
pub(crate) fn shard_record_key(shard: ShardId) -> Key {
    SHARDS.key().number(shard.0.into())
}

/// It is there while a node is decommissioned. Not in the node's record, which each start replaces.
pub(crate) fn leaving_key(node: u32) -> Key {
    keyspace::LEAVING_NODES.key().number(node.into())
}

/// Written to have shards move without the usual wait.
pub(crate) fn balance_key() -> Key {
    keyspace::BALANCE_REQUEST.key().number(0)
}

/// The level of the cluster; absent at level 0.
pub(crate) fn level_key() -> Key {
    LEVEL.key().number(0)
}

/// A node, with what only its like need to know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    pub(crate) node: Node,
    /// By which it knows its record again: the name of its directory.
    pub(crate) name: u64,
    /// Where other nodes reach its replicas, `host:port`. The field's name is stored.
    pub(crate) copies: String,
    /// The highest level that its binary knows.
    #[serde(default)]
    pub(crate) level: Level,
    /// Why it should lead no shard, as a phrase for operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hindrance: Option<String>,
    /// Whether that hindrance is only in its settings or its object store, so that it can have replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) can_follow: bool,
    /// Whether BookKeeper responds to it. Absent without BookKeeper, and before 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reaches_bookkeeper: Option<bool>,
    /// The id of the BookKeeper that it has last used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bookkeeper: Option<String>,
    /// Whether it has an object store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_bucket: bool,
    /// See [`crate::SharedSettings::values`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) settings: BTreeMap<String, String>,
    /// See [`thetis_catalog::Defaults::retention`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) retention: BTreeMap<String, i64>,
    /// What its probes have found wrong with other nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) complaints: Vec<crate::probes::Complaint>,
    /// The id of its machine's boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) boot: Option<String>,
    /// Whether its disk may have lost writes in a reboot: see [`crate::reboot`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_rebooted: bool,
    /// When it first joined, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) joined_ms: Option<i64>,
    /// Rises with each start, and tells two processes of the node apart: see [`crate::twin`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Option<u64>,
    /// Tells the directory of its last start from a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<u64>,
    /// Whether `directory` has ever changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_copied: bool,
    /// Whether the record has the schema that keeps nodes of 0.2.0 out of the cluster.
    #[serde(skip)]
    pub(crate) bars_released: bool,
}

impl NodeRecord {
    /// The record of a node with this binary.
    pub(crate) fn new(node: Node, name: u64, copies: String) -> NodeRecord {
        NodeRecord {
            node,
            name,
            copies,
            level: Level::NEWEST,
            hindrance: None,
            can_follow: false,
            reaches_bookkeeper: None,
            bookkeeper: None,
            has_bucket: false,
            settings: BTreeMap::new(),
            retention: BTreeMap::new(),
            complaints: Vec::new(),
            boot: None,
            joined_ms: None,
            generation: None,
            directory: None,
            was_copied: false,
            has_rebooted: false,
            bars_released: false,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct LevelRecord {
    level: Level,
}

/// A term of ownership.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Term {
    /// Rises whenever the shard is taken from an owner.
    pub(crate) epoch: u64,
    /// None while a takeover asks the replicas which of them goes farthest.
    pub(crate) owner: Option<u32>,
    /// The replicas that were equal byte for byte when it began, as far as that is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) equal: Vec<u64>,
    /// Set if the shard has ended. It has no leader then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retired: Option<Retirement>,
    /// Whether the leader leaves the journal closed: see `server/without_journal.rs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) without_journal: bool,
    /// Whether no stream has records in that journal. The end of such a term keeps this. See `server/unused_journal.rs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_journal_unused: bool,
}

/// How far a retired shard is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Retirement {
    /// Its objects, ledgers and records are being deleted.
    Erasing,
    /// They are gone, and it can be founded again.
    Erased,
}

impl Term {
    pub(crate) fn new(epoch: u64, owner: Option<u32>) -> Term {
        Term {
            epoch,
            owner,
            equal: Vec::new(),
            retired: None,
            without_journal: false,
            is_journal_unused: false,
        }
    }
}

/// A planned move. It says nothing of terms after the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct NextLeader {
    /// That of the owner who hands over.
    pub(crate) epoch: u64,
    pub(crate) node: u32,
}

/// A replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaRecord {
    pub(crate) node: u32,
    /// The replica's id, which changes when the node's disk is emptied. The field's name is stored.
    pub(crate) copy: u64,
}

/// A leader's report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    /// The term of that leader.
    pub(crate) epoch: u64,
    /// By node.
    pub(crate) followers: BTreeMap<u32, Follower>,
    /// Files that not all replicas have.
    pub(crate) underreplicated_files: usize,
    /// How far a quorum of the replicas went.
    pub(crate) floor: Floor,
    /// How far each replica went on its disk, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) reached: BTreeMap<u64, Floor>,
    /// Partitions that copy records from earlier parts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) draining: usize,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// The state of a follower.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub(crate) enum Follower {
    Follows,
    CatchesUp { bytes_left: u64 },
    Away { why: String },
}

impl fmt::Display for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Follower::Follows => write!(f, "follows"),
            Follower::CatchesUp { bytes_left } => {
                write!(f, "is catching up, {} MB to go", bytes_left / 1_000_000)
            }
            Follower::Away { why } => write!(f, "away: {why}"),
        }
    }
}

impl Status {
    pub(crate) fn in_sync(&self) -> impl Iterator<Item = u32> {
        self.followers.iter().filter(|(_, it)| **it == Follower::Follows).map(|(node, _)| *node)
    }
}

/// Which partitions a shard is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Any, also new ones.
    #[default]
    Open,
    /// Those that a reassignment puts there.
    Assigned,
    /// None: it has reached its size. The records of those that leave stay until they expire.
    Full,
    /// None, and their records are copied elsewhere.
    Closed,
}

/// What is decided about a shard, apart from its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ShardRecord {
    /// The node that should lead it.
    pub(crate) home: u32,
    pub(crate) purpose: Purpose,
    /// Nodes that should have replicas. Its leader chooses the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replicas: Vec<u32>,
}

/// All of it, as it was at one moment, about.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) nodes: BTreeMap<u32, NodeRecord>,
    /// The versions of their records. A node writes its record at each start.
    pub(crate) node_versions: Vec<Version>,
    pub(crate) alive: BTreeSet<u32>,
    /// The nodes that any record complains about. Without this, finding the fit nodes would take the square of their number.
    pub(crate) suspected: BTreeSet<u32>,
    /// The nodes that are decommissioned.
    pub(crate) leaving: BTreeSet<u32>,
    /// Of the shards that are not retired.
    pub(crate) terms: BTreeMap<ShardId, (Term, Version)>,
    /// Of those that are.
    pub(crate) retired: BTreeMap<ShardId, (Term, Version)>,
    /// Not every shard has one: see [`State::record`].
    pub(crate) shards: BTreeMap<ShardId, ShardRecord>,
    pub(crate) replicas: BTreeMap<ShardId, Vec<ReplicaRecord>>,
    pub(crate) statuses: BTreeMap<ShardId, Status>,
    pub(crate) status_versions: BTreeMap<ShardId, Version>,
    pub(crate) next_leaders: BTreeMap<ShardId, NextLeader>,
    /// Changes whenever an operator asks for shards to be spread.
    pub(crate) balance: Version,
    pub(crate) level: Level,
    /// The version of the level's record, if there is one.
    pub(crate) level_version: Option<Version>,
}

pub(crate) fn seal_node(record: &NodeRecord) -> Bytes {
    let envelope = if record.bars_released { NODES.envelope } else { NODE_AT_LEVEL_0 };
    envelope.seal(&serde_json::to_vec(record).expect("numbers and strings are always JSON"))
}

pub(crate) fn seal_level(level: Level) -> Bytes {
    LEVEL.encode(&LevelRecord { level })
}

fn open_node(key: &Key, value: &Bytes) -> Result<NodeRecord, Error> {
    let bars_released = NODE_AT_LEVEL_0.open(value).is_err();
    Ok(NodeRecord { bars_released, ..NODES.decode_at(key, value)? })
}

/// The replicas of a shard as they are now, and the version of their record; `None` if there is no such shard.
pub(crate) fn read_replicas(
    meta: &dyn MetaStore,
    shard: ShardId,
) -> Result<Option<(Vec<ReplicaRecord>, Version)>, Error> {
    REPLICAS.get_versioned(meta, &replicas_key(shard))
}

/// What a node says of itself now; `None` if there is no such node.
pub(crate) fn read_node(
    meta: &dyn MetaStore,
    node: u32,
) -> Result<Option<(NodeRecord, Version)>, Error> {
    let key = node_key(node);
    let opened = |stored: Versioned| Ok((open_node(&key, &stored.value)?, stored.version));
    meta.get(&key)?.map(opened).transpose()
}

/// Changes the record of a node; returns whether there is one.
pub(crate) fn change_node(
    meta: &dyn MetaStore,
    node: u32,
    change: impl Fn(&mut NodeRecord),
) -> Result<bool, Error> {
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let Some((mut record, version)) = read_node(meta, node)? else { return Ok(false) };
        change(&mut record);
        let write = Write::put(node_key(node), seal_node(&record));
        if meta.write(write.only_if(Condition::Version(version)))?.done().is_some() {
            return Ok(true);
        }
    }
    Err(contended(&node_key(node)).into())
}

impl State {
    /// The leader of a shard, if it is there.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<u32> {
        self.terms.get(&shard)?.0.owner.filter(|leader| self.alive.contains(leader))
    }

    /// The nodes with a lease, except `me`.
    pub(crate) fn live_others(&self, me: u32) -> impl Iterator<Item = &NodeRecord> {
        self.alive.iter().filter(move |node| **node != me).filter_map(|node| self.nodes.get(node))
    }

    /// The nodes whose replicas of a shard count.
    pub(crate) fn replica_nodes(&self, shard: ShardId) -> Vec<u32> {
        self.replicas.get(&shard).into_iter().flatten().map(|replica| replica.node).collect()
    }

    /// Whether a node is there, and nothing is wrong with its disk or its network.
    pub(crate) fn is_fit(&self, node: u32) -> bool {
        self.alive.contains(&node)
            && self.nodes.contains_key(&node)
            && self.hindrance(node).is_none()
    }

    /// Why a node should lead no shard, as other nodes or the node itself have found.
    pub(crate) fn hindrance(&self, node: u32) -> Option<&str> {
        let complaint = self.complaint_about(node).map(|it| &it.why);
        complaint.or(self.nodes.get(&node)?.hindrance.as_ref()).map(String::as_str)
    }

    /// Whether it is fit, and not about to leave.
    pub(crate) fn may_lead(&self, node: u32) -> bool {
        self.is_fit(node) && self.may_follow(node)
    }

    /// Whether it may get new replicas: it may lead, or only its settings keep it from that.
    pub(crate) fn may_follow(&self, node: u32) -> bool {
        let is_able = |it: &NodeRecord| it.hindrance.is_none() || it.can_follow;
        self.alive.contains(&node)
            && !self.leaving.contains(&node)
            && self.complaint_about(node).is_none()
            && self.nodes.get(&node).is_some_and(|it| is_able(it) && !it.node.is_draining)
    }

    pub(crate) fn read(meta: &dyn MetaStore) -> Result<State, Error> {
        let mut state = State::default();
        for item in items(meta, keyspace::CLUSTER.key()) {
            let Item { key, stored } = &item?;
            let components = key.components();
            let [_, Component::Word(what), Component::Number(number)] = &components[..] else {
                continue;
            };
            let Ok(number) = u32::try_from(*number) else { continue };
            let shard = ShardId(number);
            match what.as_str() {
                "node" => {
                    let record = open_node(key, &stored.value)?;
                    state.suspected.extend(record.complaints.iter().map(|it| it.node));
                    state.nodes.insert(number, record);
                    state.node_versions.push(stored.version);
                }
                "alive" => drop(state.alive.insert(number)),
                "term" => {
                    let term = TERMS.decode_at(key, &stored.value)?;
                    match term.retired {
                        Some(_) => state.retired.insert(shard, (term, stored.version)),
                        None => state.terms.insert(shard, (term, stored.version)),
                    };
                }
                "shard" => drop(state.shards.insert(shard, SHARDS.decode_at(key, &stored.value)?)),
                "leaving" => drop(state.leaving.insert(number)),
                "copies" => {
                    state.replicas.insert(shard, REPLICAS.decode_at(key, &stored.value)?);
                }
                "heir" => drop(
                    state.next_leaders.insert(shard, NEXT_LEADERS.decode_at(key, &stored.value)?),
                ),
                "status" => {
                    state.statuses.insert(shard, STATUSES.decode_at(key, &stored.value)?);
                    state.status_versions.insert(shard, stored.version);
                }
                "balance" => state.balance = stored.version,
                "level" => {
                    state.level = LEVEL.decode_at(key, &stored.value)?.level;
                    state.level_version = Some(stored.version);
                }
                _ => {}
            }
        }
        state.replicas.retain(|shard, _| !state.retired.contains_key(shard));
        Ok(state)
    }

    /// What the fronts are to know.
    pub(crate) fn view(&self) -> View {
        let shard = |(shard, (term, _)): (&ShardId, &(Term, Version))| {
            let replicas = self.replicas.get(shard).map(Vec::as_slice).unwrap_or_default();
            let is_meant = |next: &&NextLeader| match term.owner {
                Some(owner) if owner == next.node => next.epoch + 1 == term.epoch,
                Some(_) => next.epoch == term.epoch,
                None => false,
            };
            let mut awaited = self.record(*shard).replicas;
            awaited.retain(|node| {
                let stays = self.nodes.contains_key(node) && !self.leaving.contains(node);
                stays && replicas.iter().all(|replica| replica.node != *node)
            });
            let shard_now = Shard {
                owner: term.owner,
                heir: self.next_leaders.get(shard).filter(is_meant).map(|next| next.node),
                epoch: u32::try_from(term.epoch).unwrap_or(u32::MAX),
                replicas: replicas.iter().map(|replica| replica.node).collect(),
                in_sync: self.in_sync(*shard),
                awaited,
                home: self.home(*shard),
                is_closed: self.purpose(*shard) == Purpose::Closed,
                is_reserved: (term.without_journal && !term.is_journal_unused)
                    || matches!(self.purpose(*shard), Purpose::Assigned | Purpose::Full),
                is_unconfirmed: false,
            };
            (*shard, shard_now)
        };
        let alive = self.nodes.iter().filter(|(id, _)| self.alive.contains(id));
        let node = |(id, record): (&u32, &NodeRecord)| {
            let is_draining = record.node.is_draining || self.leaving.contains(id);
            (*id, Node { is_draining, ..record.node.clone() })
        };
        View {
            nodes: map_of(alive.map(node)),
            shards: map_of(self.terms.iter().map(shard)),
            level: self.level,
            retention: Defaults::longest(&mut self.nodes.values().map(|it| &it.retention)),
            ..View::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_sent_to_the_next_owner_from_when_it_is_planned() {
        let shard = ShardId(0);
        let leader = |epoch, owner, next| {
            let mut state = State::default();
            for id in 1..=2 {
                let kafka = ("localhost".to_owned(), 9092);
                let node = Node {
                    id,
                    kafka,
                    kafka_nodes: None,
                    text: None,
                    rack: None,
                    listeners: Default::default(),
                    is_draining: false,
                };
                let record = NodeRecord::new(node, id.into(), String::new());
                state.nodes.insert(id, record);
                state.alive.insert(id);
            }
            state.terms.insert(shard, (Term::new(epoch, owner), Version(1)));
            state.next_leaders.insert(shard, next);
            let view = state.view();
            let (leader, epoch) = view.leader(shard);
            (leader.map(|node| node.id), epoch, view.shards[&shard].heir)
        };
        // Planned, done, and what it says of later terms.
        let next = NextLeader { epoch: 3, node: 2 };
        assert_eq!(leader(3, Some(1), next), (Some(2), 4, Some(2)));
        assert_eq!(leader(4, Some(2), next), (Some(2), 4, Some(2)));
        assert_eq!(leader(4, None, next), (None, 4, None));
        assert_eq!(leader(4, Some(1), next), (Some(1), 4, None));
        assert_eq!(leader(5, Some(2), next), (Some(2), 5, None));
    }

    /// What the next release adds is no reason for this one to lose sight of a node.
    #[test]
    fn fields_of_a_later_release_are_ignored() {
        let json = br#"{"node":{"id":2,"kafka":["a",1],"text":null,"rack":null,"is_draining":false,"new":1},
            "name":5,"copies":"a:2","newer":{}}"#;
        let record: NodeRecord = NODES.decode_at(&node_key(2), &NODES.envelope.seal(json)).unwrap();
        assert_eq!((record.node.id, record.name, record.copies.as_str()), (2, 5, "a:2"));
    }
}
