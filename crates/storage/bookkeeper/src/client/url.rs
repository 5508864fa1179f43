//! The address of a BookKeeper cluster with the client's options, as docs/operations/bookkeeper.md lists them. Secrets
//! are in files that it names, so it may be shown.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta_external::StoreUrl;
use thetis_net::tls::{self, ClientConfig};

use super::Error;

/// The most bookies of one ensemble.
pub(super) const ENSEMBLE_MAX: usize = 64;

const OPTIONS: &str = "ensemble, write_quorum, ack_quorum, timeout, tls, ca, certificate, key, \
                       login_file, zookeeper_login_file, racks_file, replace_after or accept_loss";

/// Where a cluster is, and how it is used.
#[derive(Clone, Debug, Default, PartialEq, PartialOrd)]
pub struct Url {
    text: String,
    pub(super) servers: Vec<(String, u16)>,
    /// Where metadata is, unless the servers are ZooKeeper.
    pub(super) store: Option<StoreUrl>,
    pub(super) root: String,
    pub(super) ensemble: usize,
    pub(super) write_quorum: usize,
    pub(super) ack_quorum: usize,
    pub(super) timeout: Duration,
    pub(super) bookie_tls: bool,
    pub(super) zookeeper_tls: bool,
    ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    pub(super) login_file: Option<PathBuf>,
    pub(super) zookeeper_login_file: Option<PathBuf>,
    pub(super) racks_file: Option<PathBuf>,
    pub(super) replace_after: Duration,
    /// The marks of the lost files that the operator gives up.
    pub(super) accepted_losses: Vec<u64>,
}

/// What is wrong with an address, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UrlError(String);

/// `host:port`, where an IPv6 address has brackets.
pub(super) fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':').filter(|(host, _)| !host.is_empty())?;
    Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
}

impl FromStr for Url {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Url, UrlError> {
        let (place, options) = text.split_once('?').unwrap_or((text, ""));
        if place.contains('@') {
            return Err(UrlError(
                "a password does not belong in the address; use ?login_file=FILE".into(),
            ));
        }
        let shape = || {
            UrlError(format!(
                "{place:?} is no address of BookKeeper; write zk://HOST:PORT/ledgers, or the same with etcd or oxia"
            ))
        };
        let (scheme, rest) = place.split_once("://").ok_or_else(shape)?;
        // What follows the plus names a layout, which the cluster tells itself.
        let is_zookeeper = scheme.split('+').next() == Some("zk");
        if !is_zookeeper && !["etcd", "oxia"].contains(&scheme) {
            return Err(shape());
        }
        let (servers, root) = rest.trim_end_matches('/').split_once('/').ok_or_else(shape)?;
        let servers = servers.split([';', ',']).map(host_and_port).collect::<Option<_>>();
        let mut url = Url {
            text: text.to_owned(),
            servers: servers.ok_or_else(shape)?,
            root: format!("/{root}"),
            ensemble: 3,
            timeout: Duration::from_secs(10),
            replace_after: Duration::from_secs(600),
            ..Url::default()
        };
        let mut store = format!("{}?", place.replace(';', ","));
        for option in options.split('&').filter(|option| !option.is_empty()) {
            if let Some(option) = option.strip_prefix("metadata_").filter(|_| !is_zookeeper) {
                store.extend([option, "&"]);
                continue;
            }
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            url.set(name, value).map_err(UrlError)?;
        }
        let store = (!is_zookeeper).then(|| store.parse::<StoreUrl>()).transpose();
        url.store = store.map_err(|error| UrlError(format!("for its metadata, {error}")))?;
        url.settle().map_err(UrlError)?;
        Ok(url)
    }
}

impl Url {
    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let number = || {
            let number = value.parse().ok().filter(|number| (1..=ENSEMBLE_MAX).contains(number));
            number.ok_or_else(|| {
                format!("{name} is {value:?}; write a number from 1 to {ENSEMBLE_MAX}")
            })
        };
        match name {
            "ensemble" => self.ensemble = number()?,
            "write_quorum" => self.write_quorum = number()?,
            "ack_quorum" => self.ack_quorum = number()?,
            "timeout" => {
                let allowed = Duration::from_secs(1)..=Duration::from_secs(600);
                let time = thetis_types::quantity::duration(value).ok();
                self.timeout = time
                    .filter(|it| allowed.contains(it))
                    .ok_or_else(|| format!("timeout is {value:?}; write 1s to 600s"))?;
            }
            "tls" => {
                (self.bookie_tls, self.zookeeper_tls) = match value {
                    "bookies" => (true, false),
                    "zookeeper" => (false, true),
                    "all" => (true, true),
                    _ => return Err(format!("tls is {value:?}; write bookies, zookeeper or all")),
                }
            }
            "ca" => self.ca = Some(value.into()),
            "certificate" => self.certificate = Some(value.into()),
            "key" => self.key = Some(value.into()),
            "login_file" => self.login_file = Some(value.into()),
            "zookeeper_login_file" => self.zookeeper_login_file = Some(value.into()),
            "racks_file" => self.racks_file = Some(value.into()),
            "replace_after" => {
                let allowed = Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
                let time = thetis_types::quantity::duration(value).ok();
                self.replace_after = time
                    .filter(|it| allowed.contains(it))
                    .ok_or_else(|| format!("replace_after is {value:?}; write 1s to 365d"))?;
            }
            "accept_loss" => self.accepted_losses.push(value.parse().map_err(|_| {
                format!("accept_loss is {value:?}; write the number that the fault names")
            })?),
            _ => return Err(format!("there is no option {name:?}; use {OPTIONS}")),
        }
        Ok(())
    }

    /// Fills in the defaults that depend on other options, and checks that all fit together.
    fn settle(&mut self) -> Result<(), String> {
        if self.write_quorum == 0 {
            self.write_quorum = self.ensemble.min(3);
        }
        if self.ack_quorum == 0 {
            self.ack_quorum = self.write_quorum / 2 + 1;
        }
        let Url { ensemble, write_quorum, ack_quorum, .. } = *self;
        if ensemble < write_quorum || write_quorum < ack_quorum {
            return Err(format!(
                "ensemble is {ensemble}, write_quorum {write_quorum} and ack_quorum {ack_quorum}; none may be larger than the one before it"
            ));
        }
        if self.store.is_some() && (self.zookeeper_tls || self.zookeeper_login_file.is_some()) {
            return Err("there is no ZooKeeper; options of etcd and Oxia begin with metadata_, such as metadata_ca".into());
        }
        let has_tls = self.bookie_tls || self.zookeeper_tls;
        if has_tls != self.ca.is_some() {
            return Err("tls and ca belong together; set both or neither".into());
        }
        if self.certificate.is_some() != self.key.is_some() || self.key.is_some() && !has_tls {
            return Err("a client certificate needs tls, certificate and key; set all three".into());
        }
        Ok(())
    }

    /// The address without its options.
    pub(super) fn place(&self) -> &str {
        self.text.split_once('?').map_or(&self.text, |(place, _)| place)
    }

    /// Reads the files of TLS. That is done for each connection, because certificates are renewed while a node runs.
    pub(super) fn tls(&self) -> Result<Option<Arc<ClientConfig>>, Error> {
        let config = self.ca.as_ref().map(|ca| match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => tls::client_with_certificate(ca, certificate, key),
            _ => tls::client(ca),
        });
        config.transpose().map_err(|error| Error::Invalid(error.to_string()))
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_bookies_configuration_is_taken() {
        let url: Url = "zk+hierarchical://a:1;[::1]:2/pulsar/ledgers/?ensemble=5".parse().unwrap();
        assert_eq!(url.servers, [("a".to_owned(), 1), ("::1".to_owned(), 2)]);
        assert_eq!(
            (&*url.root, url.ensemble, url.write_quorum, url.ack_quorum),
            ("/pulsar/ledgers", 5, 3, 2)
        );
    }

    #[test]
    fn mistakes_are_named() {
        for (text, said) in [
            ("a:1", "write zk://"),
            ("zk://a/ledgers", "write zk://"),
            ("etcd://a:1/l?tls=all&ca=ca.pem", "metadata_ca"),
            ("oxia://a:1/l?metadata_name=x", "namespace"),
            ("zk://a:1/", "write zk://"),
            ("zk://me:secret@a:1/l", "login_file"),
            ("zk://a:1/l?password=secret", "no option \"password\""),
            ("zk://a:1/l?ensemble=0", "from 1 to 64"),
            ("zk://a:1/l?accept_loss=yes", "the number that the fault names"),
            ("zk://a:1/l?replace_after=soon", "1s to 365d"),
            ("zk://a:1/l?ack_quorum=4", "ack_quorum 4"),
            ("zk://a:1/l?ca=ca.pem", "set both"),
            ("zk://a:1/l?key=k&certificate=c", "set all three"),
        ] {
            let error = text.parse::<Url>().unwrap_err().to_string();
            assert!(error.contains(said) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
