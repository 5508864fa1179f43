//! Which server a client command talks to: `--server`, else `THETIS_SERVER`, else that of a saved profile, else the
//! address the configuration of this directory listens on.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use thetis::SystemEntropy;
use thetis_net::Protocol;
use thetis_node::config::seeds::Seeds;
use thetis_node::config::value::{Address, Value, ValueError, wait};
use thetis_node::config::{Config, SERVER_VARIABLE};

use crate::admin::{Addresses, AdminArgs};
use crate::connect::{ConnectArgs, Resolved, Sources, local_address};
use crate::exit::Failure;
use crate::{output, probe};
use thetis_link::client::{Client, ClientError, Target};

/// What other tools call `--server`.
pub(crate) const ALIASES: [&str; 4] =
    ["brokers", "bootstrap-server", "bootstrap-servers", "broker-list"];

/// The flag every client command has.
#[derive(Args, Debug)]
pub(crate) struct ServerArgs {
    /// Kafka listener of a node; of several, separated by commas, the next is tried when one is down. Also -b, --brokers and
    /// --bootstrap-server [env: THETIS_SERVER] [default: kafka.listen].
    #[arg(long, short, short_alias = 'b', aliases = ALIASES)]
    #[arg(value_name = "HOST:PORT", value_parser = addresses)]
    server: Option<Seeds>,
    /// The name of this client in quotas and in the list of clients [default: thetis-cli].
    #[arg(long, value_name = "NAME")]
    client_id: Option<String>,
    /// Longest wait for a response, beyond what a request asks the server to wait itself.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = wait)]
    timeout: Duration,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl ServerArgs {
    /// Connects to that server.
    pub(crate) fn connect(&self) -> Result<Client, Failure> {
        if let Some(path) = self.connect.config.as_deref().and_then(Path::to_str)
            && path.contains('=')
            && !Path::new(path).exists()
        {
            let problem = format!(
                "--config {path}: there is no such file; the settings of a topic are given with --set"
            );
            return Err(Failure::usage(problem));
        }
        let target = self.target()?;
        let has_tls = target.tls.is_some();
        let on_skip = |error: &ClientError, next: &Address| {
            output::note(&format!("thetis: {error}; trying {next}"));
        };
        Client::connect(target, on_skip).map_err(|error| {
            let wrong_listener = match &error {
                ClientError::NotKafka { address, .. } if !has_tls => {
                    probe::wrong_listener(address, Protocol::Kafka, "--server", self.timeout)
                }
                _ => None,
            };
            wrong_listener.unwrap_or_else(|| error.into())
        })
    }

    /// The same login and certificate for the admin listener.
    pub(crate) fn admin(&self, addresses: Option<&Addresses>) -> AdminArgs {
        AdminArgs::new(addresses.cloned(), self.timeout, self.connect.clone())
    }

    fn target(&self) -> Result<Target, Failure> {
        let sources = Sources {
            flag: "--server",
            given: self.server.clone(),
            variable: SERVER_VARIABLE,
            saved: |profile| profile.server,
            parse: addresses,
        };
        let Resolved { addresses, trust, login } = self.connect.resolve(sources)?;
        let addresses = match addresses {
            Some(Seeds(addresses)) => addresses,
            None => {
                let settings = Config::load(self.connect.config.as_deref(), &[])?.settings;
                vec![local_address(settings.kafka_listen)]
            }
        };
        let target = plain_target(addresses, self.timeout);
        let client_id = self.client_id.clone().unwrap_or(target.client_id);
        Ok(Target { tls: trust, login, client_id, keeps_address: true, ..target })
    }
}

/// A target without TLS and login.
pub(crate) fn plain_target(addresses: Vec<Address>, answer_wait: Duration) -> Target {
    Target::new(addresses, answer_wait, Arc::new(SystemEntropy))
}

/// Reads one address or more.
pub(crate) fn addresses(text: &str) -> Result<Seeds, ValueError> {
    match Seeds::parse(text)? {
        Seeds(none) if none.is_empty() => Address::parse("").map(|address| Seeds(vec![address])),
        seeds => Ok(seeds),
    }
}
