//! Where a command connects, and as whom. Owns the order of flags, variables and saved profiles, for the Kafka and the admin
//! listener alike.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use thetis_net::tls::ClientConfig;
use thetis_node::config::value::Address;
use thetis_node::config::{CONFIG_VARIABLE, PROFILE_VARIABLE};
use thetis_node::login::Login;

use crate::exit::Failure;
use crate::login::LoginArgs;
use crate::output;
use crate::profile_file::{self, Profile};
use crate::tls::TlsArgs;

/// The flags that go with an address.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConnectArgs {
    /// Take addresses, certificate and login from this profile of `thetis profile` [env: THETIS_PROFILE].
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[arg(from_global)]
    pub(crate) config: Option<PathBuf>,
}

/// The places that can have one kind of addresses.
pub(crate) struct Sources<T, E> {
    pub(crate) flag: &'static str,
    /// The value of that flag.
    pub(crate) given: Option<T>,
    pub(crate) variable: &'static str,
    pub(crate) saved: fn(Profile) -> Option<String>,
    pub(crate) parse: fn(&str) -> Result<T, E>,
}

/// What a command connects with.
pub(crate) struct Resolved<T> {
    /// `None` leaves it to the configuration of the node on this machine.
    pub(crate) addresses: Option<T>,
    pub(crate) trust: Option<Arc<ClientConfig>>,
    pub(crate) login: Option<Login>,
}

impl ConnectArgs {
    /// Whether `--profile` was given.
    pub(crate) fn has_profile(&self) -> bool {
        self.profile.is_some()
    }

    /// Finds the addresses, and reads the certificate and the login.
    pub(crate) fn resolve<T, E: Display>(
        &self,
        Sources { flag, given, variable, saved, parse }: Sources<T, E>,
    ) -> Result<Resolved<T>, Failure> {
        let parse = |text: &str, place: String| {
            parse(text).map_err(|error| Failure::usage(format!("{place}: {error}")))
        };
        let in_variable = text_of(variable);
        let has_config =
            self.config.is_some() || text_of(CONFIG_VARIABLE).is_some_and(|it| !it.is_empty());
        let Some((name, profile)) =
            self.profile(given.is_some() || in_variable.is_some() || has_config)?
        else {
            let from_variable = || Some(parse(&in_variable?, format!("env {variable}")));
            let addresses = given.map(Ok).or_else(from_variable).transpose()?;
            let trust = self.tls.load(None)?;
            return Ok(Resolved { addresses, trust, login: self.login.load(None)? });
        };
        let place = format!("profile {name}");
        let trust = self.tls.load(profile.tls_ca.as_deref()).map_err(|it| it.within(&place))?;
        let login = self.login.load(profile.login.as_deref()).map_err(|it| it.within(&place))?;
        let addresses = match (given, saved(profile)) {
            (Some(given), _) => given,
            (None, Some(text)) => parse(&text, place)?,
            // The node on this machine is most likely of another cluster.
            (None, None) => {
                return Err(Failure::usage(format!("{place} has no address for {flag}"))
                    .hint(format!("add one with `thetis profile set {name} {flag} HOST:PORT`")));
            }
        };
        Ok(Resolved { addresses: Some(addresses), trust, login })
    }

    /// The profile that applies. Unless it is asked for, its login never goes to a node that was named in another way.
    fn profile(&self, names_node: bool) -> Result<Option<(String, Profile)>, Failure> {
        if self.profile.is_some() {
            return profile_file::find(self.profile.clone());
        }
        if names_node {
            return Ok(None);
        }
        let found = profile_file::find(text_of(PROFILE_VARIABLE).filter(|name| !name.is_empty()))?;
        if let Some((name, _)) = found.as_ref().filter(|_| io::stderr().is_terminal()) {
            output::note(&format!("using profile {name}"));
        }
        Ok(found)
    }
}

/// Where a command on the same machine reaches a listener.
pub(crate) fn local_address(listen: Address) -> Address {
    if listen.is_unspecified() {
        Address { host: "localhost".to_owned(), ..listen }
    } else {
        listen
    }
}

fn text_of(variable: &str) -> Option<String> {
    std::env::var_os(variable).map(|text| text.to_string_lossy().into_owned())
}
