//! The one binary of Thetis: a node (`serve`), a client of any Kafka-speaking server (`topic`,
//! `group`, `produce`, `consume`) and the tools that look at a data directory (`inspect`, `verify`).
//!
//! This file turns an outcome into an exit code and a message. Data goes to stdout, everything
//! else to stderr. Commands are one module each. The node itself and its settings are in `thetis_node`.
//!
//! A release build does not optimise this crate, so loops over records or bytes belong in another, such as `thetis_stdio`.

#[macro_use(cells, table)]
extern crate thetis_stdio;

mod acl;
mod admin;
mod apply;
#[cfg(target_env = "gnu")]
mod arenas;
mod check;
mod cli;
mod cluster;
mod connect;
mod consume;
mod cost;
mod data;
mod demo;
mod events;
mod exit;
mod explain;
mod flags;
mod gc;
mod group;
mod health;
mod inspect;
mod jobs;
mod link;
mod load;
mod login;
mod manual;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod names;
mod place;
mod probe;
mod produce;
mod profile;
mod profile_file;
mod quota;
mod reader;
mod recover;
mod remedies;
mod repl;
mod request;
mod reset;
mod schema;
mod search;
mod serve;
mod server;
mod settings;
mod stop;
mod table;
mod tls;
mod top;
mod topic;
mod transaction;
mod user;
mod values;
mod verify;
mod version;

use std::process::ExitCode;

use clap::Parser;
use thetis_stdio::output;

use serve::walrus;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    names::look_up_alone();
    #[cfg(target_env = "gnu")]
    arenas::limit();
    let outcome = match std::env::args_os().nth(1) {
        Some(first) if walrus::begins_with(&first) => walrus::run(&walrus::WalrusArgs::parse()),
        _ => cli::Cli::read().run(),
    };
    outcome.unwrap_or_else(|failure| failure.report()).into()
}
