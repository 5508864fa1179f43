//! The admin service: its listener, and what the admin routes get from the node.

use std::net::SocketAddr;
use std::sync::Arc;

use thetis_admin::Doorkeeper;
use thetis_kafka::Broker;
use tokio::net::TcpListener;

use super::sight::{ADMIN_LISTENER, Sight};
use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::Address;
use crate::service::{Context, Listening, Protocol, Service};
use crate::socket::bind_if;
use crate::storage::clustered::Endpoints;
use crate::supervisor::Tasks;

/// The listener, bound.
pub(crate) struct Sockets {
    socket: TcpListener,
    bound: SocketAddr,
}

impl Sockets {
    /// `None` if `admin.listen` is empty.
    pub(crate) async fn bind(settings: &Settings) -> Result<Option<Sockets>, Error> {
        let bound = bind_if(&settings.admin_listen, "admin").await?;
        Ok(bound.map(|(socket, bound)| Sockets { socket, bound }))
    }

    pub(crate) fn publish(&self, endpoints: &mut Endpoints) {
        let host = match self.bound.ip() {
            ip if ip.is_unspecified() => endpoints.kafka.host.clone(),
            ip => ip.to_string(),
        };
        endpoints.add(ADMIN_LISTENER, Address { host, port: self.bound.port() });
    }

    /// `/metrics` reports on `services`.
    pub(crate) fn open(
        self,
        context: &Context<'_>,
        broker: Arc<Broker>,
        services: Vec<Arc<dyn Service>>,
    ) -> Admin {
        let sight = Sight {
            storage: context.storage.clone(),
            settings: context.settings.clone(),
            broker,
            services,
            clients: context.clients.clone(),
        };
        let authenticates = context.settings.admin_authenticate;
        let door = Doorkeeper { access: context.access.clone(), authenticates };
        Admin { sight: Arc::new(sight), door, bound: self.bound, socket: Some(self.socket) }
    }
}

pub(crate) struct Admin {
    sight: Arc<Sight>,
    door: Doorkeeper,
    socket: Option<TcpListener>,
    bound: SocketAddr,
}

impl Service for Admin {
    fn listeners(&self) -> Vec<Listening> {
        vec![Listening::new(Protocol::Admin, "http://", self.bound)]
    }

    fn run(&mut self, tasks: &mut Tasks) {
        let Some(socket) = self.socket.take() else { return };
        let clients = self.sight.clients.clone();
        let door = self.door.clone();
        let served =
            thetis_admin::serve(self.sight.clone(), door, None, clients, socket, tasks.stop());
        tasks.spawn("the admin listener", served);
    }
}
