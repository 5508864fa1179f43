//! The flags with which most commands end: `--json`, and those of the listener that the command asks.

use clap::{Arg, Args};
use thetis_link::client::Client;

use crate::admin::{AdminArgs, Node};
use crate::exit::Failure;
use crate::server::ServerArgs;

/// Whom a command asks, and how it prints the result.
#[derive(Args, Debug)]
pub(crate) struct RequestArgs<L: Args> {
    /// Print one line of JSON.
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    listener: L,
}

pub(crate) type AdminRequest = RequestArgs<AdminArgs>;
pub(crate) type KafkaRequest = RequestArgs<ServerArgs>;

impl AdminRequest {
    pub(crate) fn node(&self) -> Result<Node, Failure> {
        self.listener.node()
    }
}

impl KafkaRequest {
    pub(crate) fn connect(&self) -> Result<Client, Failure> {
        self.listener.connect()
    }
}

/// Gives `--json` another help, through `mut_args`. Unlike `mut_arg`, that keeps the order of the flags in the manual.
pub(crate) fn json_help(help: &'static str) -> impl Fn(Arg) -> Arg {
    move |arg| if arg.get_id() == "json" { arg.help(help) } else { arg }
}
