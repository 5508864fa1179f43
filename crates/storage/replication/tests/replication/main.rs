//! Three replicas of a shard in one process, over real directories and sockets.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

mod bad_sector;
mod catch_up;
mod damage;
mod nodes;
mod open_files;
mod regroup;
mod rules;
mod takeover;
mod trailing;
