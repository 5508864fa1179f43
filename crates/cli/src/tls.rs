//! The flag of every command that talks to a listener, and what is said when TLS fails. Owns no
//! certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use thetis_net::tls::{self, ClientConfig, TlsFault};
use thetis_node::config::value::Address;

use crate::exit::{Exit, Failure};

/// How a server is believed.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TlsArgs {
    /// Use TLS, and trust servers whose certificate is in this PEM file or signed by one in it.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
}

impl TlsArgs {
    /// What a client of such a listener needs; `None` without the flag, and without the `saved` file of a profile.
    pub(crate) fn load(&self, saved: Option<&Path>) -> Result<Option<Arc<ClientConfig>>, Failure> {
        read(self.tls_ca.as_deref().or(saved))
    }
}

/// Reads the certificates to trust, if a file is named.
pub(crate) fn read(file: Option<&Path>) -> Result<Option<Arc<ClientConfig>>, Failure> {
    let config = file.map(tls::client).transpose();
    config.map_err(|error| Failure::usage(format!("--tls-ca: {error}")))
}

/// The failure of a command whose server does not agree on TLS, or is not believed. `named_by` is the
/// server that told the address, when it is not the user's own.
pub(crate) fn failure(address: &Address, fault: &TlsFault, named_by: Option<&Address>) -> Failure {
    let failure = Failure::new(Exit::Unreachable, format!("no TLS with {address}: {fault}"));
    failure.hint(match (fault, named_by) {
        (TlsFault::WrongName { .. }, Some(by)) => format!(
            "{by} advertises the address {address} to its clients; set its kafka.advertised to a name \
             that its certificate has"
        ),
        (TlsFault::WrongName { host, .. }, None) => {
            format!("connect to a name that the certificate has, or make one that names {host}")
        }
        (TlsFault::NotTls | TlsFault::Closed(_), _) => "leave --tls-ca out".to_owned(),
        (TlsFault::Untrusted, _) => {
            "name the server's certificate, or the one of the authority that \
                                     signed it, with --tls-ca FILE"
                .to_owned()
        }
        (TlsFault::Expired { .. }, _) => "renew the server's certificate".to_owned(),
        (TlsFault::NotYetValid { .. }, _) => "compare the clocks of both machines".to_owned(),
        _ => "the server's log may have more details".to_owned(),
    })
}
