//! Subscriptions, queues and named readers, for every protocol and the library: what somebody has finished with, and who gets
//! what next.
//!
//! ```text
//! front -> delivery    decides which consumer gets an entry; a pure state machine
//!            |
//!          delayed     the entries that wait for their time
//!       -> cursors     what is finished with, durably, in a stream of its own (docs/formats/cursor-log.md)
//!            |
//!          cursor      a mark, and finished ranges above it
//!       -> bookmark    a mark alone, durably, in metadata
//! ```

pub mod bookmark;
mod cursor;
mod cursors;
mod delayed;
mod delivery;
mod exported;
#[cfg(test)]
mod tests;

pub use cursor::{Cursor, RANGE_BYTES, RANGES_MAX};
pub use cursors::{
    Cursors, CursorsError, Cutting, Notes, Placed, Position, Unwritten, subscription_bytes,
};
pub use delivery::{Consumer, ConsumerId, Delivery, Given, LOOK_AHEAD_MAX, Mode, UNFINISHED_MAX};
pub use exported::SiteSubscription;
