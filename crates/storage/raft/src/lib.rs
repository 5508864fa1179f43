//! The metadata of a cluster: the engine *raft* of the port [`thetis_meta::MetaStore`]. The nodes are its *members*:
//! they agree on a log of changes, and each has all of the metadata, in the same file as a node that runs alone.
//!
//! ```text
//!  caller --> Member --> router --> leader --> Raft library --> log --> machine --> Replica (meta.redb)
//!                                                   |
//!                                                 peers ..... session of every other member
//! ```
//!
//! | item | is |
//! |---|---|
//! | [`Member`] | a node that has the metadata: founds a cluster, joins one, or comes back |
//! | [`force_new_cluster`] | makes a stopped member the only one of a new cluster; [`survey`] says what it has |
//! | [`verify()`] | checks the files of a stopped member; [`Member::scrub`] those of a running one |
//! | [`Network`] | how nodes reach each other; [`Tcp`] |
//!
//! Agreement itself is the work of the library `openraft`. The reasons for the rest are in
//! `docs/design/cluster-metadata.md`, the messages in `docs/design/peer-port.md`.

mod addresses;
mod card;
mod chores;
mod elections;
mod engine;
mod files;
mod force;
mod founding;
mod frame;
#[doc(hidden)]
pub mod fuzz;
mod leader;
mod learners;
mod link;
mod log;
mod machine;
mod member;
mod message;
mod original;
mod peers;
mod progress;
mod reach;
mod repair;
mod router;
mod run;
mod session;
mod store;
mod types;
mod verify;
mod voting;

pub use files::has_identity;
pub use force::{Survey, force_new_cluster, survey};
pub use founding::{Forming, FormingError};
pub use frame::inquiry::Standing;
pub use link::{Dialing, Network, Stream, Tcp};
pub use log::LOG_FILE;
pub use member::{Member, Options, Peer, Status};
pub use original::running_original;
pub use progress::{MemberProgress, Progress};
pub use types::{ClusterId, MemberId};
pub use verify::{FileDamage, Scrubbed, verify};
