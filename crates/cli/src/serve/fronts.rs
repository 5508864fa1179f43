//! What the settings mean to users, and to the Kafka and the text protocol. Owns no socket.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use thetis_access::{Access, Issuer};
use thetis_catalog::Environment;
use thetis_kafka::{Listener, Other};
use thetis_net::Clients;
use thetis_net::tls::{NodeTls, Tls};
use thetis_text::Front;

use super::storage::Storage;
use crate::config::listeners::KafkaListener;
use crate::config::settings::Settings;
use crate::config::value::{Address, OptionalFile};
use crate::exit::{Exit, Failure};
use crate::login::Login;

/// The users and rules of an opened directory, or of its cluster.
pub(super) fn access(storage: &Storage, settings: &Settings) -> Result<Arc<Access>, Failure> {
    let admin = settings.access_admin_file.0.as_deref().map(Login::read).transpose()?;
    let issuer = settings.access_token_keys_file.0.as_ref().map(|keys| Issuer {
        keys: keys.clone(),
        issuer: settings.access_token_issuer.clone(),
        audience: settings.access_token_audience.clone(),
        user_claim: settings.access_token_user_claim.clone(),
    });
    if let Some(Err(error)) = issuer.as_ref().map(Issuer::read_keys) {
        return Err(Failure::new(Exit::Failed, format!("access.token_keys_file: {error}")));
    }
    let catalog = storage.catalog();
    let Environment { meta, entropy, .. } = catalog.environment();
    let access = Access::open(
        meta.clone(),
        entropy.clone(),
        thetis_access::Settings {
            admin: admin.map(|it| (it.user, it.password)),
            issuer,
            super_users: settings.access_super_users.0.clone(),
            obeys_rules: settings.access_obey_rules,
            allows_without_rules: settings.access_allow_without_rules,
        },
    );
    let access = access
        .map_err(|error| Failure::new(Exit::Failed, format!("the users and rules: {error}")))?;
    let authenticates =
        [settings.kafka_authenticate, settings.text_authenticate, settings.admin_authenticate];
    if authenticates.contains(&true) && !access.has_users() {
        tracing::warn!("no client can log in, since there is no user: set access.admin_file");
    }
    if catalog.is_clustered() {
        access.follow();
    }
    Ok(access)
}

/// What the settings ask of Kafka clients.
fn kafka_listener(settings: &Settings) -> Result<Listener, Failure> {
    let lifetime = settings.kafka_session_lifetime;
    let tls = tls(&settings.kafka_tls_certificate_file, &settings.kafka_tls_key_file)?;
    Ok(Listener {
        tls: asking_clients(tls, settings.kafka_tls_client_ca_file.0.as_deref())?,
        authenticates: settings.kafka_authenticate,
        session_lifetime: (!lifetime.is_zero()).then_some(lifetime),
        is_for_nodes: false,
        other: None,
    })
}

/// The same for a further listener, whose clients are told to connect to `advertised`.
pub(super) fn further_listener(
    settings: &Settings,
    listener: &KafkaListener,
    advertised: &Address,
) -> Result<Listener, Failure> {
    let own = (&OptionalFile(listener.certificate.clone()), &OptionalFile(listener.key.clone()));
    let shared = (&settings.kafka_tls_certificate_file, &settings.kafka_tls_key_file);
    let (certificate, key) = if own.0.0.is_some() { own } else { shared };
    let tls = if listener.is_encrypted { tls(certificate, key)? } else { None };
    if listener.is_encrypted && tls.is_none() {
        let message = format!("kafka.listeners: {listener} has no certificate");
        let failure = Failure::new(Exit::Usage, message);
        return Err(
            failure.hint("add ?certificate=FILE&key=FILE, or set kafka.tls_certificate_file")
        );
    }
    let lifetime = settings.kafka_session_lifetime;
    Ok(Listener {
        tls: asking_clients(tls, listener.client_ca.as_deref())?,
        authenticates: listener.authenticates,
        session_lifetime: (!lifetime.is_zero()).then_some(lifetime),
        is_for_nodes: false,
        other: Some(Other {
            name: listener.name.clone(),
            advertised: (advertised.host.clone(), advertised.port),
        }),
    })
}

/// A certificate for a listener whose clients have to show one, too, if `authorities` says whose.
fn asking_clients(tls: Option<Tls>, authorities: Option<&Path>) -> Result<Option<Tls>, Failure> {
    let (Some(tls), Some(authorities)) = (tls.clone(), authorities) else { return Ok(tls) };
    let tls = tokio::task::block_in_place(|| tls.asking_clients(authorities));
    tls.map(Some).map_err(|error| Failure::new(Exit::Failed, error.to_string()))
}

/// What the settings mean to the Kafka front.
pub(super) fn kafka_settings(
    settings: &Settings,
    advertised: &Address,
    clients: &Clients,
) -> Result<thetis_kafka::Settings, Failure> {
    let mut front = thetis_kafka::Settings {
        node_id: settings.kafka_node_id.cast_signed(),
        // Tools show it to people in other directories.
        directory: std::path::absolute(&settings.data_dir).unwrap_or(settings.data_dir.clone()),
        advertised: (advertised.host.clone(), advertised.port),
        rack: super::clustered::rack(settings),
        default_partitions: settings.topic_partitions,
        auto_create_topics: settings.topic_auto_create,
        clients: clients.clone(),
        listener: kafka_listener(settings)?,
        ..thetis_kafka::Settings::default()
    };
    front.groups.initial_rebalance_delay = settings.group_rebalance_delay;
    let session_timeout_min = settings.group_session_timeout_min.as_millis();
    front.groups.session_timeout_ms_min = i32::try_from(session_timeout_min).unwrap_or(i32::MAX);
    Ok(front)
}

/// What the settings mean to the text front.
pub(super) fn text_settings(
    settings: &Settings,
    clients: &Clients,
    nodes: Option<NodeTls>,
) -> Result<thetis_text::Settings, Failure> {
    Ok(thetis_text::Settings {
        token: token(settings)?,
        authenticates: settings.text_authenticate,
        clients: clients.clone(),
        tls: tls(&settings.text_tls_certificate_file, &settings.text_tls_key_file)?,
        nodes,
        segment_records: settings.text_segment_records.into(),
        ..thetis_text::Settings::default()
    })
}

/// The text front over the topics of an opened directory.
pub(super) fn text_front(
    storage: &Storage,
    access: &Arc<Access>,
    broker: &thetis_kafka::Broker,
    bound: SocketAddr,
    settings: thetis_text::Settings,
) -> Result<Arc<Front>, Failure> {
    let access = Some(Arc::clone(access));
    let node_id = storage.node().unsigned_abs();
    let settings = thetis_text::Settings {
        address: bound.to_string(),
        node_id,
        access,
        committed: Some(broker.committed().clone()),
        ..settings
    };
    let opened = tokio::task::block_in_place(|| Front::open(storage.catalog().clone(), settings));
    opened.map_err(|error| Failure::new(Exit::Failed, format!("the text front: {error}")))
}

/// What text clients must say, from the first line of its file.
fn token(settings: &Settings) -> Result<Option<String>, Failure> {
    let OptionalFile(Some(path)) = &settings.text_token_file else { return Ok(None) };
    let at = path.display();
    let failed = |why: String| Failure::new(Exit::Failed, format!("text.token_file {at}: {why}"));
    let text = crate::encoding::read(path).map_err(|error| failed(error.to_string()))?;
    let token = text.lines().next().unwrap_or_default().trim();
    if token.is_empty() || token.contains(char::is_whitespace) {
        let fault = failed("its first line is no token: one word without spaces".to_owned());
        return Err(fault.hint("write one, such as: openssl rand -hex 32 > FILE"));
    }
    Ok(Some(token.to_owned()))
}

/// A listener's certificate, if it has one.
pub(super) fn tls(certificate: &OptionalFile, key: &OptionalFile) -> Result<Option<Tls>, Failure> {
    let (OptionalFile(Some(certificate)), OptionalFile(Some(key))) = (certificate, key) else {
        return Ok(None);
    };
    let tls = tokio::task::block_in_place(|| Tls::from_files(certificate, key));
    tls.map(Some).map_err(|error| Failure::new(Exit::Failed, error.to_string()))
}

/// What this node shows the other nodes of its cluster, if it has a certificate for that.
pub(super) fn node_tls(settings: &Settings) -> Result<Option<NodeTls>, Failure> {
    let files = [
        &settings.cluster_tls_certificate_file,
        &settings.cluster_tls_key_file,
        &settings.cluster_tls_ca_file,
    ];
    let [Some(certificate), Some(key), Some(authorities)] = files.map(|file| file.0.as_ref())
    else {
        return Ok(None);
    };
    let tls = tokio::task::block_in_place(|| NodeTls::from_files(certificate, key, authorities));
    tls.map(Some).map_err(|error| Failure::new(Exit::Failed, error.to_string()))
}
