//! Replicates a shard's journal to other nodes, byte for byte and while it is written, so that the loss of a node loses
//! no acknowledged record.
//!
//! ```text
//! journal -> ReplicatedDisk (the leader) --+--> the directory of this node
//!                                          +--> connection --> `ReplicaService` of another node --> its directory
//! ```
//!
//! A node has one [`ReplicaService`] for all shards. The crate above this one chooses a shard's leader:
//!
//! 1. Raise the shard's epoch in metadata.
//! 2. [`fence`] its replicas with that epoch, until [`fences_needed`] have responded with the ids that metadata names.
//! 3. Name the node with the largest [`Reach`] as the leader, in metadata.
//! 4. There, [`ReplicaService::own`] restores damaged files from other replicas and gives a disk for
//!    [`Journal::open`](thetis_journal::Journal::open), which waits until a quorum has what this replica has, and then
//!    recovers as after a crash.
//!
//! A leader that was replaced can acknowledge nothing, because enough replicas refuse its changes. A leader that
//! restarts also goes through all four steps.
//!
//! A reader of the journal gets what the local file has lost from another replica. [`ReplicaService::scrub_step`] finds and
//! repairs damage in all replicas of the node.
//!
//! `docs/design/replication.md` describes the messages, and `docs/formats/shard-copy.md` the state files in a replica's
//! directory.

mod bundle;
mod calls;
mod catch_up;
mod change_order;
mod counts;
mod disk;
mod erase;
mod fetch;
mod floor;
mod identity;
mod ids;
mod inventory;
mod link;
mod mark;
mod merge_writes;
mod names;
mod network;
mod open_list;
mod peer;
mod regroup;
mod remote;
mod repair;
mod repair_file;
mod replica;
mod replicated_file;
mod replicator;
mod request;
mod scrub;
mod service;
mod space;
mod split_write;
mod state_file;
mod stop;
mod tail;
mod tally;
mod tcp;
mod verify;
mod watch;
mod wire;

pub use calls::TrialCall;
pub use disk::{FollowerState, FollowerStatus, ReplicatedDisk};
pub use floor::{Floor, Floors};
pub use ids::{Member, Reach, ReplicaId, Usage, fences_needed, quorum};
pub use inventory::WHOLE_REPLICA;
pub use mark::{Directory, Mark};
pub use network::{Network, SILENCE_MAX, Socket};
pub use peer::Peer;
pub use replica::staging::make_room_to_start;
pub use replicator::{Limits, Options};
pub use request::{FenceError, fence, renew};
pub use scrub::{DamageReport, DamagedFile, SCRUB_STEP, Scrubbed, Shards};
pub use service::ReplicaService;
pub use tcp::{Serving, Tcp};
pub use verify::verify_replica;
pub use wire::Refusal;
