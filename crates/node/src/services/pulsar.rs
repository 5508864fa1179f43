//! The Pulsar service: its listeners, what the settings mean to it, and its maintenance.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis_access::TokenSecret;
use thetis_catalog::Node;
use thetis_net::http::Sites;
use thetis_net::tls::Tls;
use thetis_pulsar::Front;
use thetis_types::clock::Clock;
use thetis_types::measure::Samples;
use tokio::net::TcpListener;

use crate::Error;
use crate::config::settings::Settings;
use crate::config::sites::sites;
use crate::config::value::{Address, Listen};
use crate::reload::Reloads;
use crate::service::{Context, Listening, Protocol, Service};
use crate::socket::{ClientCertificates, advertisable, bind_if, host_of, tls};
use crate::supervisor::Tasks;

/// How long a client may send nothing before it is pinged.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Connections to one listener at a time.
const CONNECTIONS_MAX: usize = 10_000;

/// What a listener speaks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Plain,
    Tls,
    Http,
    Https,
}

impl Scheme {
    /// What addresses begin with.
    fn prefix(self) -> &'static str {
        match self {
            Scheme::Plain => thetis_pulsar::PLAIN,
            Scheme::Tls => thetis_pulsar::ENCRYPTED,
            Scheme::Http => "http://",
            Scheme::Https => "https://",
        }
    }

    fn is_encrypted(self) -> bool {
        matches!(self, Scheme::Tls | Scheme::Https)
    }
}

/// The listeners, bound.
pub(crate) struct Sockets {
    all: Vec<(Scheme, TcpListener, SocketAddr)>,
    /// The host of `kafka.advertised`.
    kafka_host: String,
    tls: Option<Tls>,
    sites: Sites,
}

impl Sockets {
    pub(crate) fn listeners(&self) -> impl Iterator<Item = &TcpListener> {
        self.all.iter().map(|it| &it.1)
    }

    pub(crate) async fn bind(
        settings: &Settings,
        kafka: &Address,
        reloads: &Reloads,
    ) -> Result<Sockets, Error> {
        check_cluster_name(settings)?;
        let wanted: [(Scheme, &Listen, &str); 4] = [
            (Scheme::Plain, &settings.pulsar_listen, "pulsar"),
            (Scheme::Tls, &settings.pulsar_tls_listen, "pulsar-tls"),
            (Scheme::Http, &settings.pulsar_http_listen, "pulsar-http"),
            (Scheme::Https, &settings.pulsar_https_listen, "pulsar-https"),
        ];
        let mut all = Vec::new();
        for (scheme, listen, flag) in wanted {
            if let Some((socket, bound)) = bind_if(listen, flag).await? {
                all.push((scheme, socket, bound));
            }
        }
        let tls = certificate(settings, reloads)?;
        let sockets = Sockets { all, kafka_host: kafka.host.clone(), tls, sites: sites(settings) };
        if let Some((host, _)) = sockets.advertised(settings, Scheme::Tls) {
            reloads.note_host(sockets.tls.as_ref(), &host);
        }
        Ok(sockets)
    }

    pub(crate) fn has_listeners(&self) -> bool {
        !self.all.is_empty()
    }

    pub(crate) fn publish(&self, settings: &Settings, node: &mut Node) {
        for scheme in [Scheme::Plain, Scheme::Tls] {
            if let Some(address) = self.advertised(settings, scheme) {
                node.listeners.insert(scheme.prefix().to_owned(), address);
            }
        }
    }

    /// Where clients of this listener are told to connect.
    fn advertised(&self, settings: &Settings, of: Scheme) -> Option<(String, u16)> {
        let (_, _, bound) = self.all.iter().find(|(scheme, ..)| *scheme == of)?;
        let own = host_of(*bound, &self.kafka_host);
        let host = match &settings.pulsar_advertised_host[..] {
            "" => own,
            host => advertisable("pulsar.advertised_host", host, &own),
        };
        Some((host, bound.port()))
    }

    pub(crate) fn open(self, context: &Context<'_>) -> Result<Pulsar, Error> {
        let settings = context.settings;
        let clock = context.storage.catalog().environment().clock.clone();
        // Such a node cannot know under which address and port its clients reach it.
        let keeps_service_url = context.storage.clustered().is_none()
            && settings.pulsar_advertised_host.is_empty()
            && self.all.iter().any(|(.., bound)| bound.ip().is_unspecified());
        let server = Front::new(
            context.storage.catalog().clone(),
            thetis_pulsar::Settings {
                advertised: self.advertised(settings, Scheme::Plain),
                advertised_tls: self.advertised(settings, Scheme::Tls),
                keeps_service_url,
                cluster: settings.pulsar_cluster.clone(),
                peers: context.peers.clone(),
                access: context.access.clone(),
                authenticates: settings.pulsar_authenticate,
                token_secret: token_keys(settings, &context.reloads, clock)?,
                message_bytes_max: settings.pulsar_message_size_max.0,
                auto_create_topics: settings.topic_auto_create,
                connections_max: CONNECTIONS_MAX,
                clients: context.clients.clone(),
                silence_max: SILENCE_MAX,
            },
            context.committed.clone(),
            context.compactor.clone(),
        );
        server.set_resolver(context.resolver.clone());
        Ok(Pulsar { server, sockets: self })
    }
}

/// The name is a part of paths.
pub(crate) fn check_cluster_name(settings: &Settings) -> Result<(), Error> {
    let name = &settings.pulsar_cluster;
    if name.is_empty() || !name.chars().all(|it| it.is_ascii_alphanumeric() || "-_=.".contains(it))
    {
        let error = Error::settings(format!("pulsar.cluster cannot be {name:?}"));
        return Err(error.hint("use letters, digits and -_=."));
    }
    Ok(())
}

/// The certificate of the listeners with TLS.
pub(crate) fn certificate(settings: &Settings, reloads: &Reloads) -> Result<Option<Tls>, Error> {
    let files = (&settings.pulsar_tls_certificate_file, &settings.pulsar_tls_key_file);
    let authorities = settings.pulsar_tls_client_ca_file.0.clone();
    let clients = authorities.map_or(ClientCertificates::None, ClientCertificates::Optional);
    let tls = tls(reloads, "Pulsar's listeners", files, clients)?;
    let encrypted = [&settings.pulsar_tls_listen, &settings.pulsar_https_listen];
    if tls.is_none() && encrypted.into_iter().any(|listen| *listen != Listen::Off) {
        let error = Error::settings("pulsar.tls_listen and pulsar.https_listen need a certificate");
        return Err(error.hint("set pulsar.tls_certificate_file and pulsar.tls_key_file"));
    }
    Ok(tls)
}

/// The secret and the public key of the operator's tokens. They follow their files while the node runs.
pub(crate) fn token_keys(
    settings: &Settings,
    reloads: &Reloads,
    clock: Arc<dyn Clock>,
) -> Result<Option<TokenSecret>, Error> {
    let secret = settings.pulsar_token_secret_file.0.as_deref();
    let public = settings.pulsar_token_public_key_file.0.as_deref();
    let files = Vec::from_iter(secret.into_iter().chain(public));
    if files.is_empty() {
        return Ok(None);
    }
    let (secret, public) = (secret.map(Path::to_owned), public.map(Path::to_owned));
    let read = move || {
        let keys = TokenSecret::read(secret.as_deref(), public.as_deref(), clock.clone());
        keys.map_err(|error| Error::failed(error.to_string()))
    };
    let replace = |in_use: &TokenSecret, found: TokenSecret| {
        in_use.replace(&found);
        Ok(())
    };
    reloads.watch("the keys of Pulsar's tokens", &files, read, replace).map(Some)
}

pub(crate) struct Pulsar {
    pub(crate) server: Arc<Front>,
    pub(crate) sockets: Sockets,
}

impl Service for Pulsar {
    fn run(&mut self, tasks: &mut Tasks) {
        for (scheme, socket, bound) in self.sockets.all.drain(..) {
            tasks.listeners.push(Listening::new(Protocol::Pulsar, scheme.prefix(), bound));
            let server = self.server.clone();
            let tls = self.sockets.tls.clone().filter(|_| scheme.is_encrypted());
            match scheme {
                Scheme::Plain | Scheme::Tls => {
                    let served = thetis_pulsar::serve(server, socket, tls, tasks.stop());
                    tasks.spawn("the Pulsar listener", served);
                }
                Scheme::Http | Scheme::Https => {
                    let sites = self.sockets.sites.clone();
                    let served =
                        thetis_pulsar::serve_http(server, socket, tls, sites, tasks.stop());
                    tasks.spawn("Pulsar's HTTP listener", served);
                }
            }
        }
    }

    fn metrics(&self, into: &mut Samples) {
        self.server.measure(into);
    }
}
