//! The library as programs use it, in one binary. The files beside this directory stay apart: `idle_cost.rs` and
//! `walrus_losses.rs` count the allocations of their process, and `released_api.rs` stands for a user's program.

#[cfg(feature = "convert")]
mod converted;
mod deleted_topic;
mod directory;
mod given_up;
mod library;
mod materialize;
mod readers;
mod recover;
mod walrus;
mod walrus_programs;
