//! Clusters of members over real sockets, in this process and in others.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

mod addresses;
mod agreement;
mod cables;
mod damage;
mod forced;
mod founding;
mod kills;
mod links;
mod membership;
mod rig;
mod slow;
