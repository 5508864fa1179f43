//! The basic types of Thetis: ids, offsets, entries, heads, errors, limits, and the traits for time and
//! randomness; the runner of background jobs, and a pool of threads. No I/O, no async, no serialisation framework.
//!
//! The offsets of a stream (each mark is an exclusive upper bound):
//!
//! ```text
//! offset  0          40            90            120          131          140
//!         |  trimmed |  generations |  WAL only   |  in flight |  accepted  |
//!                    ^              ^             ^            ^            ^
//!                    trim           materialized  committed    durable      accepted
//! trim <= materialized <= committed <= durable <= accepted
//! ```

pub mod account;
pub mod causes;
pub mod clock;
pub mod crc;
mod currency;
mod durability;
mod entry;
mod error;
pub mod event_loop;
mod fault;
mod generics;
mod head;
pub mod heap;
mod ids;
mod invariant;
pub mod jobs;
pub mod limits;
pub mod measure;
mod named_enum;
mod planted;
pub mod pool;
mod profile;
mod protobuf;
pub mod quantity;
pub mod recent;
mod records;
pub mod retry;
#[cfg(feature = "scheduled")]
#[cfg_attr(
    not(debug_assertions),
    allow(unused, unreachable_pub, reason = "an optimised build has plain threads and locks")
)]
pub mod schedule;
pub mod share;
pub mod spelling;
pub mod sync;
#[doc(hidden)]
pub mod testing;
pub mod thread;
pub mod turn;
pub mod varint;

pub use currency::Currency;
pub use durability::Durability;
pub use entry::{Entry, EntryFormat, StoredEntry};
pub use error::{ErrorKind, Outcome};
pub use fault::{Fault, FaultCode, Severity};
pub use generics::{
    ColdSort, ResponseReceiver, boxed, boxed_fn, map_of, resize_zeroed, response_channel, set_of,
};
pub use head::{Head, Receipt};
pub use ids::{
    AttemptId, Epoch, HeadVersion, IdHashes, Offset, OffsetRange, SHARDS_MAX, ShardId, StreamId,
};
pub use invariant::BrokenInvariant;
pub use planted::{planted, within_reach};
pub use profile::{Home, Profile, ProfileError};
pub use records::{BatchError, Records, SplitError};

/// Whether this is the `dev` build. Most crates cannot tell by `debug_assertions`, which they are built without.
pub const IS_DEV_BUILD: bool = cfg!(debug_assertions);
