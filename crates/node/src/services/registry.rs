//! The listener of the schema registry.

use std::net::SocketAddr;
use std::sync::Arc;

use thetis_net::tls::Tls;
use thetis_registry::{DEFAULT_ADDRESS, Options, Server};
use thetis_types::measure::Samples;
use tokio::net::TcpListener;

use super::admin::{bind_default, exposes_passwords};
use crate::config::settings::Settings;
use crate::config::shared::authenticates_anywhere;
use crate::config::sites::sites;
use crate::reload::Reloads;
use crate::service::{Context, Listening, Protocol, Service};
use crate::socket::{ClientCertificates, bind_if, tls};
use crate::supervisor::Tasks;
use crate::{Error, Process};

/// The bound listener.
pub(crate) struct Sockets {
    pub(crate) socket: TcpListener,
    bound: SocketAddr,
    options: Options,
}

pub(crate) fn certificate(settings: &Settings, reloads: &Reloads) -> Result<Option<Tls>, Error> {
    let files = (&settings.registry_tls_certificate_file, &settings.registry_tls_key_file);
    tls(reloads, "the schema registry", files, ClientCertificates::None)
}

impl Sockets {
    /// `None` if the node has no such listener.
    pub(crate) async fn bind(
        settings: &Settings,
        process: &Process,
        reloads: &Reloads,
    ) -> Result<Option<Sockets>, Error> {
        let tls = certificate(settings, reloads)?;
        let listener = match process.has_default_registry {
            true => bind_default(settings, "registry", DEFAULT_ADDRESS).await,
            false => bind_if(&settings.registry_listen, "registry").await?,
        };
        let Some((socket, bound)) = listener else { return Ok(None) };
        let requires_login = authenticates_anywhere(settings);
        if exposes_passwords(settings, bound, tls.is_some()) {
            tracing::warn!(
                "the schema registry at {bound} accepts passwords without TLS: set registry.tls_certificate_file and \
                 registry.tls_key_file, or listen on a loopback address"
            );
        }
        Ok(Some(Sockets {
            socket,
            bound,
            options: Options { requires_login, tls, sites: sites(settings) },
        }))
    }

    pub(crate) fn open(self, context: &Context<'_>, cluster_id: &str) -> RegistryApi {
        let server = Server::new(
            context.registry.clone(),
            context.access.clone(),
            context.clients.clone(),
            cluster_id,
        );
        RegistryApi { server: Arc::new(server), sockets: Some(self) }
    }
}

pub(crate) struct RegistryApi {
    server: Arc<Server>,
    /// Until it runs.
    sockets: Option<Sockets>,
}

impl Service for RegistryApi {
    fn run(&mut self, tasks: &mut Tasks) {
        if let Some(Sockets { socket, bound, options }) = self.sockets.take() {
            let scheme = if options.tls.is_some() { "https://" } else { "http://" };
            tasks.listeners.push(Listening::new(Protocol::Registry, scheme, bound));
            let served = self.server.clone().serve(socket, options, tasks.stop());
            tasks.spawn("the schema registry", served);
        }
    }

    fn metrics(&self, into: &mut Samples) {
        self.server.measure(into);
    }
}
