//! Which server a client command talks to: `--server`, else `THETIS_SERVER`, else the address the
//! configuration of this directory listens on.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use thetis_net::Protocol;
use thetis_node::config::value::{Address, Value, ValueError, wait};
use thetis_node::config::{Config, SERVER_VARIABLE};

use crate::client::{Client, ClientError};
use crate::exit::{Exit, Failure};
use crate::login::LoginArgs;
use crate::probe;
use crate::tls::TlsArgs;

/// The flag every client command has.
#[derive(Args, Debug)]
pub(crate) struct ServerArgs {
    /// Kafka listener of a node [env: THETIS_SERVER] [default: kafka.listen].
    #[arg(long, short, value_name = "HOST:PORT", value_parser = address)]
    server: Option<Address>,
    /// Longest wait for an answer, beyond what a request asks the server to wait itself.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = wait)]
    timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    login: LoginArgs,
}

impl ServerArgs {
    /// Connects to that server.
    pub(crate) fn connect(&self, config: Option<&Path>) -> Result<Client, Failure> {
        if let Some(path) = config.and_then(Path::to_str)
            && path.contains('=')
            && !Path::new(path).exists()
        {
            let problem = format!(
                "--config {path}: there is no such file; the settings of a topic are given with --set"
            );
            return Err(Failure::new(Exit::Usage, problem));
        }
        let address = self.address(config)?;
        let tls = self.tls.load()?;
        let has_tls = tls.is_some();
        Client::connect(address.clone(), tls, self.login.load()?, self.timeout).map_err(|error| {
            let wrong_listener = match error {
                ClientError::NotKafka { .. } if !has_tls => {
                    probe::wrong_listener(&address, Protocol::Kafka, "--server", self.timeout)
                }
                _ => None,
            };
            wrong_listener.unwrap_or_else(|| error.into())
        })
    }

    fn address(&self, config: Option<&Path>) -> Result<Address, Failure> {
        if let Some(address) = &self.server {
            return Ok(address.clone());
        }
        if let Some(text) = std::env::var_os(SERVER_VARIABLE) {
            return address(&text.to_string_lossy()).map_err(|error| {
                Failure::new(Exit::Usage, format!("env {SERVER_VARIABLE}: {error}"))
            });
        }
        let listen = Config::load(config, &[])?.settings.kafka_listen;
        if listen.is_unspecified() {
            return Ok(Address { host: "localhost".to_owned(), port: listen.port });
        }
        Ok(listen)
    }
}

fn address(text: &str) -> Result<Address, ValueError> {
    Address::parse(text)
}
