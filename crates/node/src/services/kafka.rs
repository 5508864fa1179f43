//! The Kafka service: its listeners, and what the settings mean to the broker.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{CatalogError, Node, View};
use thetis_kafka::{Broker, ConsumerTimes, Listener, Other, group, transaction};
use thetis_types::measure::Samples;
use tokio::net::TcpListener;

use crate::config::listeners::KafkaListener;
use crate::config::settings::Settings;
use crate::config::shared::OFFSETS_RETENTION_MS;
use crate::config::value::{Address, Advertised, ByteSize, OptionalFile};
use crate::reload::Reloads;
use crate::service::{Context, Listening, Protocol, Service};
use crate::socket::{ClientCertificates, advertisable, bind, host_of, tls};
use crate::storage::{Storage, clustered, quorum};
use crate::supervisor::Tasks;
use crate::{Error, Process};

/// How often, at least, expired offsets are looked for within their retention.
const CHECKS_PER_RETENTION_MIN: u32 = 10;

/// The listeners, bound.
pub(crate) struct Sockets {
    /// Where clients of the first listener are told to connect.
    pub(crate) advertised: Address,
    /// That of `kafka.listen`, then those of `kafka.listeners`.
    all: Vec<(Listener, TcpListener, SocketAddr)>,
}

impl Sockets {
    pub(crate) fn listeners(&self) -> impl Iterator<Item = &TcpListener> {
        self.all.iter().map(|it| &it.1)
    }

    pub(crate) async fn bind(settings: &Settings, reloads: &Reloads) -> Result<Sockets, Error> {
        let (socket, bound) = bind(&settings.kafka_listen, "kafka").await?;
        let mut advertised = match &settings.kafka_advertised {
            Advertised::At(address) => address.clone(),
            Advertised::Listen => Address { port: bound.port(), ..settings.kafka_listen.clone() },
        };
        advertised.host =
            advertisable("kafka.advertised", &advertised.host, &host_of(bound, "localhost"));
        let mut all = vec![(kafka_listener(settings, reloads)?, socket, bound)];
        for further in &settings.kafka_listeners.0 {
            let (socket, bound) = bind(&further.listen, "kafka-listeners").await?;
            let Address { host, port } = further.advertised.as_ref().unwrap_or(&further.listen);
            let advertised = Address {
                host: advertisable("kafka.listeners", host, &host_of(bound, &advertised.host)),
                port: if *port == 0 { bound.port() } else { *port },
            };
            all.push((further_listener(settings, further, &advertised, reloads)?, socket, bound));
        }
        for (listener, ..) in &all {
            let host = listener.other.as_ref().map_or(&advertised.host, |it| &it.advertised.0);
            reloads.note_host(listener.tls.as_ref(), host);
        }
        Ok(Sockets { advertised, all })
    }

    pub(crate) fn publish(&self, node: &mut Node) {
        let further = self.all.iter().filter_map(|(listener, ..)| listener.other.clone());
        node.listeners.extend(further.map(|it| (it.name, it.advertised)));
    }

    pub(crate) fn open(self, context: &Context<'_>, process: &Process) -> Result<Kafka, Error> {
        let Context { storage, startup, .. } = context;
        let principal_mapping = principal_mapping(context.settings)?;
        let settings = || thetis_kafka::Settings {
            principal_mapping: principal_mapping.clone(),
            ..self.settings(context, process)
        };
        let broker = startup.retry(
            "the Kafka service",
            |error: &CatalogError| storage.is_worth_waiting(error.kind()),
            || Broker::open(storage.catalog().clone(), settings()),
        )?;
        broker.join_compaction(&context.compactor);
        Ok(Kafka { broker, sockets: self.all })
    }

    fn settings(&self, context: &Context<'_>, process: &Process) -> thetis_kafka::Settings {
        let Context { settings, storage, .. } = context;
        let racks = storage.clustered().map(|node| &node.racks);
        thetis_kafka::Settings {
            node_id: match storage {
                Storage::Alone(_) => settings.kafka_node_id.cast_signed(),
                Storage::Clustered(_) => storage.node(),
            },
            // Tools show it to people in other directories.
            directory: std::path::absolute(&settings.data_dir).unwrap_or(settings.data_dir.clone()),
            advertised: (self.advertised.host.clone(), self.advertised.port),
            rack: clustered::rack(settings),
            default_partitions: settings.topic_partitions,
            auto_create_topics: settings.topic_auto_create,
            clients: context.clients.clone(),
            listener: self.all[0].0.clone(),
            peers: context.peers.clone(),
            quorum: storage.clustered().and_then(quorum::of),
            loggers: process.loggers.clone(),
            aliases_max: settings.kafka_aliases_max as usize,
            legal_names_for: settings
                .kafka_legal_names_for
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
            resolver: racks.map(|racks| racks.resolver.clone()),
            staging: racks.and_then(|racks| racks.staging.clone()),
            staging_linger: settings.objects_linger,
            access: Some(context.access.clone()),
            committed: Some(context.committed.clone()),
            ..limits(settings, &storage.catalog().view())
        }
    }
}

pub(crate) fn principal_mapping(
    settings: &Settings,
) -> Result<thetis_kafka::PrincipalMapping, Error> {
    let rules = &settings.kafka_tls_principal_mapping_rules;
    let has_authority =
        settings.kafka_tls_client_ca_file.0.is_some() || !settings.kafka_listeners.0.is_empty();
    if !rules.is_empty() && !has_authority {
        let why = "kafka.tls_principal_mapping_rules is set, but no listener asks for certificates";
        return Err(Error::settings(why).hint("set kafka.tls_client_ca_file"));
    }
    rules
        .parse()
        .map_err(|why| Error::settings(format!("kafka.tls_principal_mapping_rules: {why}")))
}

/// The broker's limits and times.
fn limits(settings: &Settings, view: &View) -> thetis_kafka::Settings {
    let millis = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    let bytes = |size: ByteSize| usize::try_from(size.0).unwrap_or(usize::MAX);
    let defaults = group::Settings::default();
    let of_nodes = view.retention.get(OFFSETS_RETENTION_MS).map_or(0, |it| it.unsigned_abs());
    let offsets_retention = settings.group_offsets_retention.max(Duration::from_millis(of_nodes));
    thetis_kafka::Settings {
        offsets_partitions: settings.kafka_internal_partitions,
        producer_expiration: settings.kafka_producer_id_expiration,
        connection_idle_max: settings.kafka_connection_idle_max,
        connections_max: settings.kafka_connections_max as usize,
        request_bytes_max: bytes(settings.kafka_request_bytes_max),
        fetch_bytes_max: bytes(settings.kafka_fetch_bytes_max),
        coordinator_bytes_max: bytes(settings.kafka_coordinator_memory),
        checks_compressed_timestamps: settings.kafka_check_compressed_timestamps,
        consumer_times: ConsumerTimes {
            heartbeat_interval_ms: millis(settings.group_consumer_heartbeat_interval),
            session_timeout_ms: millis(settings.group_consumer_session_timeout),
            session_timeout_ms_min: millis(settings.group_consumer_session_timeout_min),
            session_timeout_ms_max: millis(settings.group_consumer_session_timeout_max),
        },
        groups: group::Settings {
            initial_rebalance_delay: settings.group_rebalance_delay,
            session_timeout_ms_min: millis(settings.group_session_timeout_min),
            session_timeout_ms_max: millis(settings.group_session_timeout_max),
            group_size_max: settings.group_size_max as usize,
            offsets_retention,
            skips_lost_offsets: settings.group_skip_lost_offsets,
            retention_check_interval: defaults
                .retention_check_interval
                .min(offsets_retention / CHECKS_PER_RETENTION_MIN),
            offset_metadata_bytes_max: bytes(settings.group_offset_metadata_bytes_max),
            ..defaults
        },
        transactions: transaction::Settings {
            timeout_max: settings.kafka_transaction_timeout_max,
            expiration: settings.kafka_transactional_id_expiration,
        },
        ..thetis_kafka::Settings::default()
    }
}

pub(crate) struct Kafka {
    pub(crate) broker: Arc<Broker>,
    sockets: Vec<(Listener, TcpListener, SocketAddr)>,
}

impl Service for Kafka {
    fn run(&mut self, tasks: &mut Tasks) {
        for (listener, socket, bound) in self.sockets.drain(..) {
            let name = listener.other.as_ref().map_or("", |it| &it.name);
            tasks.listeners.push(Listening::new(Protocol::Kafka, name, bound));
            let served = thetis_kafka::serve(self.broker.clone(), listener, socket, tasks.stop());
            tasks.spawn("the Kafka listener", served);
        }
    }

    fn metrics(&self, into: &mut Samples) {
        self.broker.measure(into);
    }

    fn close(&self) {
        self.broker.close();
    }
}

/// What the settings ask of Kafka clients.
pub(crate) fn kafka_listener(settings: &Settings, reloads: &Reloads) -> Result<Listener, Error> {
    let lifetime = settings.kafka_session_lifetime;
    let files = (&settings.kafka_tls_certificate_file, &settings.kafka_tls_key_file);
    let authorities = settings.kafka_tls_client_ca_file.0.clone();
    let clients = authorities.map_or(ClientCertificates::None, ClientCertificates::Required);
    Ok(Listener {
        tls: tls(reloads, "the Kafka listener", files, clients)?,
        authenticates: settings.kafka_authenticate,
        session_lifetime: (!lifetime.is_zero()).then_some(lifetime),
        is_for_nodes: false,
        other: None,
    })
}

/// The same for a further listener, whose clients are told to connect to `advertised`.
pub(crate) fn further_listener(
    settings: &Settings,
    listener: &KafkaListener,
    advertised: &Address,
    reloads: &Reloads,
) -> Result<Listener, Error> {
    let own = (&OptionalFile(listener.certificate.clone()), &OptionalFile(listener.key.clone()));
    let files = match listener.certificate {
        None if listener.is_encrypted => {
            (&settings.kafka_tls_certificate_file, &settings.kafka_tls_key_file)
        }
        _ => own,
    };
    let clients =
        listener.client_ca.clone().map_or(ClientCertificates::None, ClientCertificates::Required);
    let tls = tls(reloads, &format!("the Kafka listener {}", listener.name), files, clients)?;
    if listener.is_encrypted && tls.is_none() {
        let message = format!("kafka.listeners: {listener} has no certificate");
        let failure = Error::settings(message);
        return Err(
            failure.hint("add ?certificate=FILE&key=FILE, or set kafka.tls_certificate_file")
        );
    }
    let lifetime = settings.kafka_session_lifetime;
    Ok(Listener {
        tls,
        authenticates: listener.authenticates,
        session_lifetime: (!lifetime.is_zero()).then_some(lifetime),
        is_for_nodes: false,
        other: Some(Other {
            name: listener.name.clone(),
            advertised: (advertised.host.clone(), advertised.port),
        }),
    })
}
