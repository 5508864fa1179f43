//! Moving partitions between shards (docs/design/moves.md). Owns the steps; what is to move is decided above.
//!
//! | module | owns |
//! |---|---|
//! | `record`, `places` | where a partition is, in metadata and in memory |
//! | `requests` | what is asked to move |
//! | `depart` | the steps in the shard that a partition leaves, up to the commit |
//! | `mover` | the moves that this node has begun, and following those of other nodes |
//! | `settling` | letting consumers finish their records before a partition leaves |
//! | `arrive` | beginning a part that has come here, and removing the places of deleted topics |
//! | `waiting`, `incoming` | how requests wait for a partition that leaves, or that comes |
//! | `handover` | the state that protocols pass on |
//! | `earlier` | the parts that a partition has left: reading, draining and deleting them |
//! | `withheld` | the parts that wait for a lost journal |

mod arrive;
mod depart;
mod earlier;
mod handover;
#[cfg(feature = "tokio")]
pub(crate) mod incoming;
mod mover;
mod places;
mod record;
mod requests;
mod settling;
pub(crate) mod waiting;
mod withheld;

pub(crate) use arrive::Arrivals;
pub use earlier::{DRAIN_BYTES_PER_SECOND, Drains, EarlierParts};
pub use handover::Handovers;
pub use mover::Moves;
pub use places::{Place, Places};
pub use record::{StoredPlace, places_key};
pub use requests::{MoveRequest, move_requests_key};
pub use settling::Settled;
