//! The flags that say where a link copies from, and what. Files are read here, and their contents go to the node.

mod client_file;
mod properties;

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use thetis_admin::api::links::{LinkMechanism, LinkSettings};
use thetis_admin::api::topics::stored_name;
use thetis_input::{encoding, secret};
use thetis_link::SYSTEM_AUTHORITIES;
use thetis_net::tls;
use thetis_node::config::seeds::Seeds;
use thetis_types::quantity;

use crate::exit::Failure;
use crate::{output, server};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mechanism {
    /// SCRAM-SHA-512, or else SCRAM-SHA-256.
    Scram,
    /// PLAIN, which sends the password itself.
    Plain,
    /// OAUTHBEARER, with the token endpoint in --source-login.
    Oauthbearer,
    /// IAM of Amazon MSK, with the AWS credentials of each node.
    AwsMskIam,
}

/// The settings of a link.
#[derive(Args, Debug)]
pub(super) struct SettingArgs {
    /// Some brokers of the cluster to copy from, separated by commas.
    #[arg(long, alias = "from", value_name = "HOST:PORT", value_parser = server::addresses)]
    source: Option<Seeds>,
    /// The topics to copy, separated by commas; * stands for any text [default: all but those that begin with _].
    #[arg(long, alias = "topic", value_name = "NAMES", value_delimiter = ',')]
    topics: Option<Vec<String>>,
    /// The topics to leave out, in the same form.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    exclude: Option<Vec<String>>,
    /// The most bytes a second that all nodes together fetch, such as 50MB; 0 for no limit [default: 0].
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    rate: Option<u64>,
    /// Whether ACLs are copied [default: on].
    #[arg(long, value_name = "on|off", value_parser = quantity::switch)]
    acls: Option<bool>,
    /// File with the line NAME:PASSWORD of a user at the source, or the client.properties of a Kafka client.
    #[arg(long, value_name = "FILE")]
    source_login: Option<PathBuf>,
    /// How the link logs in [default: scram].
    #[arg(long, value_name = "NAME", ignore_case = true)]
    source_mechanism: Option<Mechanism>,
    /// Use TLS to the source, and trust the certificates in this PEM file; "system" for those of the nodes' systems.
    #[arg(long, value_name = "FILE")]
    source_tls_ca: Option<PathBuf>,
    /// PEM file with the link's own certificate, if the source asks for one.
    #[arg(long, value_name = "FILE", requires = "source_tls_key")]
    source_tls_certificate: Option<PathBuf>,
    /// PEM file with the key of that certificate.
    #[arg(long, value_name = "FILE", requires = "source_tls_certificate")]
    source_tls_key: Option<PathBuf>,
    /// The source's schema registry, whose schemas are copied with their ids; "" for none.
    #[arg(long, value_name = "URL")]
    registry: Option<String>,
    /// File with the line NAME:PASSWORD of a user of that registry, or a client.properties with basic.auth.user.info.
    #[arg(long, value_name = "FILE")]
    registry_login: Option<PathBuf>,
    /// PEM file with the certificates to trust for that registry [default: those of the system].
    #[arg(long, value_name = "FILE")]
    registry_tls_ca: Option<PathBuf>,
}

impl SettingArgs {
    /// Those that are given, as the API takes them.
    pub(super) fn body(&self) -> Result<LinkSettings, Failure> {
        let is_system = |file: &&Path| *file == Path::new(SYSTEM_AUTHORITIES) && !file.is_file();
        let system = self.source_tls_ca.as_deref().filter(is_system);
        let authorities = self.source_tls_ca.as_deref().filter(|_| system.is_none());
        // Here, so that an error names the file.
        for file in authorities.into_iter().chain(self.registry_tls_ca.as_deref()) {
            tls::client(file).map_err(Failure::usage)?;
        }
        let names = |all: &Vec<String>| {
            Vec::from_iter(
                all.iter().map(|it| stored_name(it.trim()).to_owned()).filter(|it| !it.is_empty()),
            )
        };
        let mut link = LinkSettings {
            source: self.source.as_ref().map(|it| it.0.iter().map(ToString::to_string).collect()),
            mechanism: self.source_mechanism.map(|it| match it {
                Mechanism::Scram => LinkMechanism::Scram,
                Mechanism::Plain => LinkMechanism::Plain,
                Mechanism::Oauthbearer => LinkMechanism::Oauthbearer,
                Mechanism::AwsMskIam => LinkMechanism::AwsMskIam,
            }),
            tls_authorities: text(authorities)?.or(system.map(|_| SYSTEM_AUTHORITIES.to_owned())),
            tls_certificate: text(self.source_tls_certificate.as_deref())?,
            tls_key: text(self.source_tls_key.as_deref())?,
            registry_url: self.registry.clone(),
            registry_tls_authorities: text(self.registry_tls_ca.as_deref())?,
            topics: self.topics.as_ref().map(names),
            exclude: self.exclude.as_ref().map(names),
            bytes_per_second: self.rate,
            copies_acls: self.acls,
            ..LinkSettings::default()
        };
        self.read_logins(&mut link)?;
        Ok(link)
    }

    /// Each file is read once, since it may be a pipe.
    fn read_logins(&self, link: &mut LinkSettings) -> Result<(), Failure> {
        let unusable = |file: &Path, why| Failure::usage(format!("{}: {why}", file.display()));
        if let Some(file) = &self.registry_login {
            let text = secret::read(file)?;
            if secret::has_settings(&text) {
                client_file::registry(&text, link).map_err(|why| unusable(file, why))?;
            } else {
                let login = secret::login_of(file, &text, output::warn)?;
                link.registry_user = Some(login.user);
                link.registry_password = Some(login.password);
            }
        }
        let Some(file) = &self.source_login else { return Ok(()) };
        let text = secret::read(file)?;
        if secret::has_settings(&text) {
            let ignored = client_file::source(&text, link).map_err(|why| unusable(file, why))?;
            if !ignored.is_empty() {
                let lines = Vec::from_iter(ignored.iter().map(usize::to_string)).join(", ");
                output::warn(format!(
                    "the link does not use these lines of {}: {lines}",
                    file.display()
                ));
            }
        } else {
            let login = secret::login_of(file, &text, output::warn)?;
            link.user = Some(login.user);
            link.password = Some(login.password);
        }
        Ok(())
    }
}

fn rate(text: &str) -> Result<u64, quantity::QuantityError> {
    match quantity::is_unlimited(text) {
        true => Ok(0),
        false => quantity::bytes(text.strip_suffix("/s").unwrap_or(text)),
    }
}

fn text(file: Option<&Path>) -> Result<Option<String>, Failure> {
    let read = |file: &Path| {
        encoding::read(file).map_err(|error| {
            let failure = Failure::usage(format!("could not read {}: {error}", file.display()));
            failure.hint("name a file in PEM; `openssl x509` and `openssl pkey` convert DER")
        })
    };
    file.map(read).transpose()
}
