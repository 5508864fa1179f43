//! The library as programs use it, in one binary.

mod allocated;
mod asynchronous;
mod background;
#[cfg(feature = "convert")]
mod converted;
mod deleted_topic;
mod directory;
mod exports;
mod footprint;
mod given_up;
mod idle_cost;
mod killed;
mod library;
mod materialize;
mod own_process;
mod ownership;
mod promises;
mod read_only;
mod readers;
mod recover;
mod released_api;
mod restored;
mod walrus;
mod walrus_losses;
mod walrus_programs;
