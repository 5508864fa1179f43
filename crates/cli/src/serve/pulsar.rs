//! The Pulsar front of a node, its listeners, and its share of the upkeep.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thetis_access::{Access, TokenSecret};
use thetis_kafka::Broker;
use thetis_pulsar::Front;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::clustered;
use super::fronts::{node_tls, tls};
use super::node::{bind, bind_if, is_clustered};
use super::storage::Storage;
use crate::config::settings::Settings;
use crate::config::value::{Address, Listen};
use crate::exit::{Exit, Failure};

/// How long a client may say nothing before it is asked whether it is there.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The task of the listeners, the front, and the addresses as clients write them.
type Served = (JoinHandle<()>, Arc<Front>, Vec<String>);

/// What is spoken at an address.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Speaks {
    Plain,
    Tls,
    Http,
    Https,
    /// Admin requests that other nodes forward.
    Nodes,
}

impl Speaks {
    /// What addresses begin with.
    fn scheme(self) -> &'static str {
        match self {
            Speaks::Plain => thetis_pulsar::PLAIN,
            Speaks::Tls => thetis_pulsar::ENCRYPTED,
            Speaks::Http => "http://",
            Speaks::Https => "https://",
            Speaks::Nodes => thetis_pulsar::NODES,
        }
    }

    fn is_encrypted(self) -> bool {
        matches!(self, Speaks::Tls | Speaks::Https)
    }
}

/// The listeners, bound.
pub(super) struct Listeners(Vec<(Speaks, TcpListener, SocketAddr)>);

impl Listeners {
    pub(super) async fn bind(settings: &Settings) -> Result<Listeners, Failure> {
        let wanted: [(Speaks, &Listen, &str); 4] = [
            (Speaks::Plain, &settings.pulsar_listen, "pulsar"),
            (Speaks::Tls, &settings.pulsar_tls_listen, "pulsar-tls"),
            (Speaks::Http, &settings.pulsar_http_listen, "pulsar-http"),
            (Speaks::Https, &settings.pulsar_https_listen, "pulsar-https"),
        ];
        let mut listeners = Vec::new();
        for (speaks, listen, flag) in wanted {
            if let Some((listener, bound)) = bind_if(listen, flag).await? {
                listeners.push((speaks, listener, bound));
            }
        }
        if !listeners.is_empty() && is_clustered(settings) {
            let any_port = Address { port: 0, ..clustered::listen(settings) };
            let (listener, bound) = bind(&any_port, "cluster").await?;
            listeners.push((Speaks::Nodes, listener, bound));
        }
        Ok(Listeners(listeners))
    }

    /// Where clients and other nodes are told to connect, by what the addresses begin with.
    pub(super) fn advertised_all(
        &self,
        settings: &Settings,
    ) -> impl Iterator<Item = (String, (String, u16))> {
        let place =
            |speaks| Some((Speaks::scheme(speaks).to_owned(), self.advertised(settings, speaks)?));
        [Speaks::Plain, Speaks::Tls, Speaks::Nodes]
            .into_iter()
            .filter_map(place)
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// Where clients of this listener are told to connect.
    fn advertised(&self, settings: &Settings, of: Speaks) -> Option<(String, u16)> {
        let (_, _, bound) = self.0.iter().find(|(speaks, ..)| *speaks == of)?;
        let host = match &settings.pulsar_advertised_host[..] {
            _ if of == Speaks::Nodes => clustered::listen(settings).host,
            "" => bound.ip().to_string(),
            host => host.to_owned(),
        };
        Some((host, bound.port()))
    }

    /// Serves Pulsar clients until told to stop.
    pub(super) fn serve(
        self,
        settings: &Settings,
        storage: &Storage,
        access: &Arc<Access>,
        broker: Arc<Broker>,
        stopped: &watch::Receiver<bool>,
    ) -> Result<Served, Failure> {
        let all = self.0.iter().filter(|(speaks, ..)| *speaks != Speaks::Nodes);
        let bound = all.map(|(speaks, _, bound)| format!("{}{bound}", speaks.scheme())).collect();
        let tls = tls(&settings.pulsar_tls_certificate_file, &settings.pulsar_tls_key_file)?;
        if tls.is_none() && self.0.iter().any(|(speaks, ..)| speaks.is_encrypted()) {
            let message = "pulsar.tls_listen and pulsar.https_listen need a certificate";
            let failure = Failure::new(Exit::Usage, message);
            return Err(failure.hint("set pulsar.tls_certificate_file and pulsar.tls_key_file"));
        }
        let failed = |error: &dyn std::fmt::Display| Failure::new(Exit::Failed, error.to_string());
        let tls = match (tls, &settings.pulsar_tls_client_ca_file.0) {
            (Some(tls), Some(file)) => {
                Some(tls.accepting_certificates(file).map_err(|it| failed(&it))?)
            }
            (tls, _) => tls,
        };
        let secret = settings.pulsar_token_secret_file.0.as_deref().map(TokenSecret::read);
        let front = Front::new(
            storage.catalog().clone(),
            thetis_pulsar::Settings {
                advertised: self.advertised(settings, Speaks::Plain),
                advertised_tls: self.advertised(settings, Speaks::Tls),
                nodes: node_tls(settings)?,
                access: access.clone(),
                authenticates: settings.pulsar_authenticate,
                token_secret: secret.transpose().map_err(|it| failed(&it))?,
                message_bytes_max: settings.pulsar_message_size_max.0,
                auto_create_topics: settings.topic_auto_create,
                connections_max: 10_000,
                clients: broker.settings().clients.clone(),
                silence_max: SILENCE_MAX,
            },
            broker.committed().clone(),
        );
        let mut served = JoinSet::new();
        if !self.0.is_empty() {
            served.spawn(keep_up(front.clone(), settings.upkeep_interval, stopped.clone()));
        }
        for (speaks, listener, _) in self.0 {
            let tls = tls.clone().filter(|_| speaks.is_encrypted());
            let (front, stopped) = (front.clone(), stopped.clone());
            match speaks {
                Speaks::Plain | Speaks::Tls => {
                    served.spawn(thetis_pulsar::serve(front, listener, tls, stopped));
                }
                Speaks::Nodes => {
                    drop(served.spawn(thetis_pulsar::serve_nodes(front, listener, stopped)))
                }
                Speaks::Http | Speaks::Https => {
                    served.spawn(thetis_pulsar::serve_http(front, listener, tls, stopped));
                }
            }
        }
        let served = tokio::spawn(async move { while served.join_next().await.is_some() {} });
        Ok((served, front, bound))
    }
}

/// Does the front's share of the upkeep every `interval`.
async fn keep_up(front: Arc<Front>, interval: Duration, mut stopped: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(interval) => {}
        }
        let front = front.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || front.keep_up()).await {
            tracing::error!(%error, "a round of upkeep ended badly");
        }
    }
}
