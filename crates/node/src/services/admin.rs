//! The admin service: its listener, and what the admin routes get from the node.

use std::net::SocketAddr;
use std::sync::Arc;

use thetis_admin::api::session::Sessions;
use thetis_admin::api::settings::NodeSetting;
use thetis_admin::{
    Backend, ClusterMember, DEFAULT_ADDRESS, LAG_SERIES_MAX, Lag, Lags, Options, PUBLISHED_AS,
    PUBLISHED_WITH_TLS_AS, Phase, Prices, Reclaimed, Traffic,
};
use thetis_catalog::Node;
use thetis_kafka::{Broker, GroupLag};
use thetis_net::Clients;
use thetis_types::Fault;
use thetis_types::jobs::{JobReport, Jobs};
use thetis_types::measure::{Figure, Samples};
use tokio::net::TcpListener;

use super::disk::DiskHealth;
use super::producer::BrokerProducer;
use crate::config::settings::Settings;
use crate::config::shared::authenticates_anywhere;
use crate::config::sites::sites;
use crate::config::value::Listen;
use crate::reload::Reloads;
use crate::service::{Context, Listening, Protocol, Service};
use crate::socket::{ClientCertificates, bind, tls};
use crate::storage::Storage;
use crate::storage::clustered::is_clustered;
use crate::supervisor::Tasks;
use crate::{Error, Process};

/// The listener. It responds to probes from the start of the node to its end.
pub(crate) struct Admin {
    bound: SocketAddr,
    /// As `admin.listen` has it.
    host: String,
    has_tls: bool,
}

/// The protocol servers, on which the admin routes report.
pub(crate) struct Servers {
    pub(crate) broker: Arc<Broker>,
    pub(crate) links: Arc<thetis_link::Service>,
    pub(crate) pulsar: Arc<thetis_pulsar::Front>,
    pub(crate) text: Option<Arc<thetis_text::Front>>,
}

impl Admin {
    /// `None` if the node has none.
    pub(crate) async fn listen(
        settings: &Settings,
        process: &Process,
        clients: Clients,
        phase: Phase,
        reloads: &Reloads,
        tasks: &mut Tasks,
    ) -> Result<Option<Admin>, Error> {
        let provider = crate::access::console::provider(settings)?;
        let (socket, bound, host) = match &settings.admin_listen {
            Listen::At(listen) => {
                let (socket, bound) = bind(listen, "admin").await?;
                (socket, bound, listen.host.clone())
            }
            Listen::Off if !process.has_default_admin => return Ok(None),
            Listen::Off => match bind_default(settings, "admin", DEFAULT_ADDRESS).await {
                Some((socket, bound)) => (socket, bound, bound.ip().to_string()),
                None => return Ok(None),
            },
        };
        let files = (&settings.admin_tls_certificate_file, &settings.admin_tls_key_file);
        let tls = tls(reloads, "the admin listener", files, ClientCertificates::None)?;
        let has_tls = tls.is_some();
        if exposes_passwords(settings, bound, has_tls) {
            tracing::warn!(
                "the admin listener at {bound} accepts passwords without TLS: set admin.tls_certificate_file and \
                 admin.tls_key_file, or listen on a loopback address"
            );
        }
        let authenticates = settings.admin_authenticate;
        let options = Options { authenticates, tls, sites: sites(settings), provider, clients };
        let served = thetis_admin::serve(phase, options, socket, tasks.stop());
        tasks.spawn("the admin listener", served);
        let scheme = if has_tls { "https://" } else { "http://" };
        tasks.listeners.push(Listening::new(Protocol::Admin, scheme, bound));
        Ok(Some(Admin { bound, host, has_tls }))
    }

    pub(crate) fn publish(&self, node: &mut Node) {
        let host = match self.bound.ip() {
            ip if ip.to_canonical().is_unspecified() => node.kafka.0.clone(),
            // The certificate may name the host and not its address.
            _ if self.has_tls => self.host.clone(),
            ip => ip.to_string(),
        };
        let name = if self.has_tls { PUBLISHED_WITH_TLS_AS } else { PUBLISHED_AS };
        node.listeners.insert(name.to_owned(), (host, self.bound.port()));
    }

    /// What the operations work on. `/metrics` reports on `services`.
    pub(crate) fn backend(
        context: &Context<'_>,
        process: Process,
        Servers { broker, links, pulsar, text }: Servers,
        services: Vec<Arc<dyn Service>>,
        jobs: Vec<Jobs>,
    ) -> Backend {
        let settings = context.settings;
        let storage = context.storage.clone();
        let clients = context.clients.clone();
        let reloads = context.reloads.clone();
        let data_dir = settings.data_dir.clone();
        let traffic = Traffic::new(storage.catalog().clone(), clients.usage.clone(), data_dir);
        Backend {
            catalog: storage.catalog().clone(),
            member: storage.clustered().map(|it| it.clone() as Arc<dyn ClusterMember>),
            access: context.access.clone(),
            prices: Prices {
                create: settings.price_create.amount(),
                read: settings.price_read.amount(),
                list: settings.price_list.amount(),
                delete: settings.price_delete.amount(),
                stored: settings.price_stored.amount(),
                transferred: settings.price_transferred.amount(),
            },
            peers: context.peers.clone(),
            requires_login: authenticates_anywhere(settings),
            sessions: Sessions::default(),
            listings: Default::default(),
            events: process.events.clone(),
            clients: clients.clone(),
            committed: context.committed.clone(),
            producer: Box::new(BrokerProducer(broker.clone())),
            tables: None,
            links,
            known_faults: Default::default(),
            has_caught_up: false.into(),
            topic_in_namespace: {
                let pulsar = pulsar.clone();
                Box::new(move |name, partitions| pulsar.new_topic(name, partitions))
            },
            spaces: pulsar.clone(),
            sources: thetis_admin::api::readers::Sources {
                kafka: broker.clone(),
                pulsar: pulsar.clone(),
                text: Arc::new(thetis_text::Readers {
                    catalog: storage.catalog().clone(),
                    front: text,
                }),
            },
            registry: context.registry.clone(),
            resolver: context.resolver.clone(),
            schema_policies: pulsar.schema_policies(),
            #[cfg(feature = "tables")]
            warehouse: None,
            traffic: Arc::new(traffic),
            default_partitions: settings.topic_partitions,
            node: Box::new(WholeNode {
                jobs,
                reloads,
                pulsar,
                process,
                services,
                broker,
                clients,
                storage,
                disk: DiskHealth::of(context),
            }),
        }
    }
}

/// The listener of a node that was started with defaults. A node that asks any client who it is opens no port unasked.
pub(super) async fn bind_default(
    settings: &Settings,
    flag: &str,
    address: &str,
) -> Option<(TcpListener, SocketAddr)> {
    if authenticates_anywhere(settings) || is_clustered(settings) {
        return None;
    }
    let socket = TcpListener::bind(address).await.inspect_err(|error| {
        tracing::warn!(
            "no {flag} listener at {address}: {error}; choose one with --{flag} HOST:PORT"
        );
    });
    socket.and_then(|socket| socket.local_addr().map(|bound| (socket, bound))).ok()
}

/// Whether passwords may cross a network unencrypted.
pub(super) fn exposes_passwords(settings: &Settings, bound: SocketAddr, has_tls: bool) -> bool {
    authenticates_anywhere(settings) && !has_tls && !bound.ip().to_canonical().is_loopback()
}

/// Collects from all parts of the node.
struct WholeNode {
    jobs: Vec<Jobs>,
    reloads: Reloads,
    process: Process,
    services: Vec<Arc<dyn Service>>,
    broker: Arc<Broker>,
    pulsar: Arc<thetis_pulsar::Front>,
    clients: Clients,
    storage: Storage,
    disk: DiskHealth,
}

impl thetis_admin::Node for WholeNode {
    fn faults(&self) -> Vec<Fault> {
        // The other faults follow from a disk that hangs, and looking for them may wait for it.
        let faults = self.disk.hang().map_or_else(|| self.storage.faults(), |hang| vec![hang]);
        let log = Vec::from_iter(self.process.log_output.as_ref().and_then(|it| it.fault()));
        [self.reloads.certificate_faults(), faults, self.clients.outcomes.faults(), log].concat()
    }

    fn jobs(&self) -> Vec<JobReport> {
        let own = Vec::from_iter(self.services.iter().flat_map(|it| it.jobs()));
        self.jobs.iter().chain(&own).flat_map(Jobs::reports).collect()
    }

    fn metrics(&self) -> Samples {
        let mut samples = Samples::default();
        self.services.iter().for_each(|service| service.metrics(&mut samples));
        measure_clients(&self.clients, &mut samples);
        let dropped = self.process.log_output.as_ref().map_or(0, |it| it.dropped_lines());
        samples.counter(
            "log_lines_dropped",
            "Log lines that could not be written in time",
            dropped,
        );
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        samples.add("build_info", "The program that runs; always 1", &version, Figure::Gauge(1.0));
        samples
    }

    fn settings(&self) -> Vec<NodeSetting> {
        self.process.settings()
    }

    fn certificates(&self) -> Vec<(String, u64)> {
        self.reloads.expiries()
    }

    fn lags(&self) -> Lags {
        let (lags, omitted) = self.broker.group_lags(LAG_SERIES_MAX);
        let lag = |GroupLag { group, topic, partition, records }| Lag {
            group,
            topic,
            partition,
            records,
        };
        let backlogs = self.pulsar.backlogs();
        Lags { shown: lags.into_iter().map(lag).collect(), omitted, backlogs }
    }

    fn reclaim(&self) -> Result<Reclaimed, String> {
        self.storage.reclaim()
    }
}

fn measure_clients(clients: &Clients, samples: &mut Samples) {
    if clients.max() < usize::MAX {
        let help = "Clients that may be connected at a time, as the limit of open files allows";
        samples.gauge("connections_max", help, clients.max() as u64);
    }
    let help = "Memory held for large requests of clients and for responses to them";
    samples.gauge("client_memory_bytes", help, clients.memory.held_bytes() as u64);
    crate::memory::measure(&clients.account, samples);
    for connected in clients.connected() {
        let protocol = [("protocol", connected.protocol)];
        // Never near 2^53.
        #[expect(clippy::cast_precision_loss, reason = "a metric")]
        let open = Figure::Gauge(connected.open as f64);
        samples.add("connections", "Open connections", &protocol, open);
        let accepted = Figure::Counter(connected.accepted as u64);
        samples.add("connections_accepted", "Connections accepted", &protocol, accepted);
        let help = "Connections refused because there were too many";
        let refused = Figure::Counter(connected.refused as u64);
        samples.add("connections_refused", help, &protocol, refused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_exposed_without_tls_beyond_loopback() {
        let passwords = [("admin.authenticate", "true")];
        let tls = [passwords[0], ("admin.tls_certificate_file", "c"), ("admin.tls_key_file", "k")];
        for (values, bound, is_exposed) in [
            (&passwords[..], "0.0.0.0:1", true),
            (&passwords, "192.0.2.1:1", true),
            (&passwords, "127.0.0.1:1", false),
            (&passwords, "[::1]:1", false),
            (&tls, "0.0.0.0:1", false),
            (&[], "0.0.0.0:1", false),
        ] {
            let values = Vec::from_iter(values.iter().map(|(key, text)| (*key, text.to_string())));
            let settings = Settings::with(&values).unwrap();
            let has_tls = settings.admin_tls_certificate_file.0.is_some();
            assert_eq!(
                exposes_passwords(&settings, bound.parse().unwrap(), has_tls),
                is_exposed,
                "{bound}"
            );
        }
    }
}
