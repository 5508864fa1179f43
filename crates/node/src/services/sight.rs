//! What operators see of a node: the words of the admin front for what the parts beneath know. Owns no
//! figure and no route.

use std::sync::Arc;

use thetis_admin::{
    Cluster, Cost, Entry, Form, GivenBack, LAG_SERIES_MAX, Lag, Lags, NodeAct, NodeNumber,
    RecordName, Segment, Space, TopicName, Unexplained, Whereabouts,
};
use thetis_catalog::Topic;
use thetis_kafka::{Broker, GroupLag};
use thetis_net::Clients;
use thetis_stream::{ExplainError, Explained};
use thetis_types::measure::{Figure, Samples};
use thetis_types::{Fault, Home, Offset, ShardId};
use thetis_wal::FormState;

use super::space;
use crate::config::settings::Settings;
use crate::config::value::Address;
use crate::storage::Storage;

/// The name of the admin listener among those that a node tells its cluster of.
pub(crate) const ADMIN_LISTENER: &str = "admin://";

/// A node, to look at.
pub(crate) struct Sight {
    pub(crate) storage: Storage,
    pub(crate) settings: Settings,
    pub(crate) broker: Arc<Broker>,
    pub(crate) services: Vec<Arc<dyn crate::service::Service>>,
    pub(crate) clients: Clients,
}

impl Sight {
    /// Where to ask about a shard that this node does not serve.
    fn elsewhere(&self, shard: ShardId) -> Unexplained {
        let view = self.storage.catalog().view();
        let owner = view.owner(shard).filter(|it| i32::try_from(it.id) != Ok(self.storage.node()));
        let Some(owner) = owner else {
            return Unexplained::Failed("no node serves the partition now; ask again".to_owned());
        };
        match owner.listeners.get(ADMIN_LISTENER).cloned() {
            Some((host, port)) => Unexplained::Elsewhere(Address { host, port }.to_string()),
            None => Unexplained::Failed(format!(
                "node {} serves the partition; start it with --admin HOST:PORT",
                owner.id
            )),
        }
    }
}

impl thetis_admin::Node for Sight {
    fn faults(&self) -> Vec<Fault> {
        self.storage.faults()
    }

    fn samples(&self) -> Samples {
        let mut samples = Samples::default();
        self.services.iter().for_each(|service| service.metrics(&mut samples));
        measure_clients(&self.clients, &mut samples);
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        samples.add("build_info", "The program that runs; always 1", &version, Figure::Gauge(1.0));
        samples
    }

    fn lags(&self) -> Lags {
        let (lags, omitted) = self.broker.group_lags(LAG_SERIES_MAX);
        let lag = |GroupLag { group, topic, partition, records }| Lag {
            group,
            topic,
            partition,
            records,
        };
        Lags { shown: lags.into_iter().map(lag).collect(), omitted }
    }

    fn explain(&self, record: &RecordName) -> Result<Whereabouts, Unexplained> {
        let RecordName { topic: name, partition, offset } = record;
        let topic = topic_of(&self.storage, name)?;
        let partition = partition_of(&topic, *partition).map_err(Unexplained::Unknown)?;
        let place = &topic.partitions[partition as usize];
        let stream = place.here().ok_or_else(|| self.elsewhere(place.id().shard()))?;
        let explained = stream.explain(Offset(*offset)).map_err(|error| {
            let why = format!("{name}/{partition}@{offset}: {error}");
            match error {
                ExplainError::Trimmed { .. } | ExplainError::End { .. } => {
                    Unexplained::Unknown(why)
                }
                ExplainError::Record(_) => Unexplained::Failed(why),
            }
        })?;
        Ok(whereabouts(name, partition, *offset, explained))
    }

    fn space(&self) -> Result<Space, Unexplained> {
        space::space(&self.storage).map_err(Unexplained::Failed)
    }

    fn reclaim(&self) -> Result<GivenBack, Unexplained> {
        space::reclaim(&self.storage).map_err(Unexplained::Failed)
    }

    fn cluster(&self) -> Cluster {
        self.storage.cluster()
    }

    fn act(&self, act: NodeAct, node: NodeNumber) -> Result<Cluster, Unexplained> {
        self.storage.clustered()?.act(act, node.node)?;
        Ok(self.storage.cluster())
    }

    fn balance(&self) -> Result<Cluster, Unexplained> {
        let asked = self.storage.clustered()?.cluster().balance();
        asked.map_err(|error| Unexplained::Failed(error.to_string()))?;
        Ok(self.storage.cluster())
    }

    fn cost(&self, topic: &TopicName) -> Result<Cost, Unexplained> {
        let topic = topic_of(&self.storage, &topic.topic)?;
        space::cost(&topic, &self.settings).map_err(Unexplained::Failed)
    }
}

fn measure_clients(clients: &Clients, samples: &mut Samples) {
    if clients.max() < usize::MAX {
        let help = "Clients that may be connected at a time, as the limit of open files allows";
        samples.gauge("connections_max", help, clients.max() as u64);
    }
    let help = "Memory held for large requests of clients and for answers to them";
    samples.gauge("client_memory_bytes", help, clients.memory.held_bytes() as u64);
    for connected in clients.connected() {
        let protocol = [("protocol", connected.protocol)];
        // Never near 2^53.
        #[expect(clippy::cast_precision_loss, reason = "a figure for people")]
        let open = Figure::Gauge(connected.open as f64);
        samples.add("connections", "Open connections", &protocol, open);
        let accepted = Figure::Counter(connected.accepted as u64);
        samples.add("connections_accepted", "Connections accepted", &protocol, accepted);
        let help = "Connections refused because there were too many";
        let refused = Figure::Counter(connected.refused as u64);
        samples.add("connections_refused", help, &protocol, refused);
    }
}

fn topic_of(storage: &Storage, name: &str) -> Result<Arc<Topic>, Unexplained> {
    let found = storage.catalog().find(name);
    found.map_err(|error| Unexplained::Failed(error.to_string()))?.ok_or_else(|| {
        let why = format!("there is no topic {name:?}; `thetis topic list` shows all");
        Unexplained::Unknown(why)
    })
}

/// The partition that was named, or the only one.
fn partition_of(topic: &Topic, named: Option<u32>) -> Result<u32, String> {
    let (name, count) = (&topic.name, topic.partition_count());
    match named {
        None if count > 1 => {
            Err(format!("topic {name:?} has {count} partitions; name one, such as {name}/0@OFFSET"))
        }
        Some(partition) if partition >= count => {
            Err(format!("topic {name:?} has no partition {partition}; its last is {}", count - 1))
        }
        named => Ok(named.unwrap_or_default()),
    }
}

fn whereabouts(topic: &str, partition: u32, offset: u64, explained: Explained) -> Whereabouts {
    let Explained { stream, profile, durability, segment, segment_end, entry, forms } = explained;
    let home = match segment.home {
        Home::Journal => "journal",
        Home::Object => "object",
        Home::BookKeeper => "bookkeeper",
    };
    let (entry, flaw) = match entry {
        Err(error) => (None, Some(error.to_string())),
        Ok(entry) => {
            let entry = Entry {
                start: entry.base_offset.0,
                end: entry.base_offset.0 + u64::from(entry.record_count),
                epoch: entry.epoch.0,
                version: entry.version.0,
                bytes: entry.payload_bytes,
                max_timestamp: entry.max_timestamp,
            };
            (Some(entry), None)
        }
    };
    Whereabouts {
        topic: topic.to_owned(),
        partition,
        offset,
        stream: stream.0,
        profile: profile.to_string(),
        durability: durability.name().to_owned(),
        segment: Segment {
            log: segment.log.0,
            home: home.to_owned(),
            start: segment.start.0,
            end: segment_end.map(|end| end.0),
        },
        entry,
        flaw,
        forms: forms.into_iter().map(form).collect(),
    }
}

fn form(form: thetis_wal::Form) -> Form {
    let state = match form.state {
        FormState::Waiting => "waiting",
        FormState::Read => "read",
        FormState::Spare => "spare",
        FormState::Quarantined => "quarantined",
    };
    Form {
        engine: form.engine.to_owned(),
        state: state.to_owned(),
        generation: form.generation,
        place: form.place,
        at: form.bytes.start,
        bytes: form.bytes.end - form.bytes.start,
        start: form.range.start.0,
        end: form.range.end.0,
        checksum: form.checksum,
        readers: form.readers,
    }
}
