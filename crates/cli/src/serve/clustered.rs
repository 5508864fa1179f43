//! A node of a cluster: its part of the cluster's metadata, and the shards that it serves. Owns the order in which
//! they start and stop, and what the settings mean to them.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use thetis::{SystemClock, SystemEntropy};
use thetis_admin::{ClusterCopy, ClusterNode, ClusterShard, NodeAct, Unexplained};
use thetis_catalog::{Defaults, Environment, Node};
use thetis_cluster::{Cluster, Copies, Objects, Options, Serving};
use thetis_journal::{Disk, OsDisk};
use thetis_net::tls::NodeTls;
use thetis_raft::{Member, MemberId, Peer, Tcp};
use thetis_types::ShardId;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::measure::Samples;

use super::store::{journal_options, materializing, object_options, topic_defaults};
use crate::config::settings::Settings;
use crate::config::value::{Address, Listen, OptionalUrl};
use crate::exit::{Exit, Failure};

/// Members that vote. More would make each change slower and no node safer.
const VOTERS_MAX: usize = 5;

/// How far the port for other nodes is above that for Kafka clients, unless cluster.listen says something else.
const PORT_ABOVE: u16 = 1000;

/// A node that is part of a cluster.
pub(crate) struct Clustered {
    // In the order in which they go.
    cluster: Cluster,
    _copies: Serving,
    member: Arc<Member>,
}

impl Clustered {
    /// Founds a cluster, joins one, or comes back, as the settings and the data directory say. Clients come back to
    /// `kafka`, or to that of `listeners` which they use. Other nodes forward text requests to `text`, and ask in the
    /// Kafka protocol at the port `kafka_nodes`.
    pub(super) fn start(
        settings: &Settings,
        kafka: &Address,
        listeners: BTreeMap<String, (String, u16)>,
        text: Option<Address>,
        kafka_nodes: u16,
        tls: Option<&NodeTls>,
    ) -> Result<Clustered, Failure> {
        let failed = |error: String| {
            Failure::new(Exit::Failed, format!("could not become part of the cluster: {error}"))
        };
        let listen = listen(settings);
        if listen.is_unspecified() {
            let failure = failed(format!("other nodes cannot reach {listen}"));
            return Err(failure.hint("name an address of this machine with --cluster HOST:PORT"));
        }
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let objects = objects(settings, &clock)?;
        let entropy: Arc<dyn Entropy> = Arc::new(SystemEntropy);
        let bind = |port| {
            let listener = TcpListener::bind((listen.host.as_str(), port));
            let bound = listener.and_then(|it| Ok((it.local_addr()?.port(), it)));
            bound.map_err(|error| failed(format!("could not listen on {listen}: {error}")))
        };
        let at = |port| Address { host: listen.host.clone(), port }.to_string();
        let (port, listener) = bind(listen.port)?;
        let options = thetis_raft::Options {
            listener,
            address: at(port),
            network: Arc::new(Tcp { tls: tls.cloned() }),
            tls: tls.cloned(),
            clock: Arc::clone(&clock),
            entropy: Arc::clone(&entropy),
            silence: thetis_raft::Options::SILENCE,
        };
        let member = Arc::new(member(settings, options).map_err(failed)?);
        let (copies_port, listener) = bind(0)?;
        let (copies, serving) =
            copies(settings, tls, listener).map_err(|it| failed(it.to_string()))?;
        let defaults = Defaults::new(topic_defaults(settings));
        let node = Node {
            id: 0,
            kafka: (kafka.host.clone(), kafka.port),
            kafka_nodes: Some((listen.host.clone(), kafka_nodes)),
            text: text.map(|text| (text.host, text.port)),
            rack: rack(settings),
            listeners,
            is_draining: false,
        };
        let cluster = Cluster::join(Options {
            environment: Environment {
                meta: Arc::clone(&member) as Arc<dyn thetis_meta::MetaStore>,
                clock,
                entropy,
                durability: settings.durability,
            },
            defaults: defaults.map_err(|error| failed(error.to_string()))?,
            name: member.status().member.0,
            is_founder: settings.cluster_join == Listen::Off,
            node,
            address: at(copies_port),
            copies,
            journal: journal_options(settings),
            objects,
        });
        let cluster = cluster.map_err(|error| failed(error.to_string()))?;
        Ok(Clustered { cluster, _copies: serving, member })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The cluster as this node sees it.
    pub(super) fn seen(&self) -> thetis_admin::Cluster {
        let view = self.cluster.catalog().view();
        let mut states = self.cluster.copies();
        let files = self.cluster.underreplicated_files();
        let members = self.member.status().members;
        let node = |node: &Node| ClusterNode {
            node: node.id,
            kafka: Address { host: node.kafka.0.clone(), port: node.kafka.1 }.to_string(),
            draining: node.is_draining,
            votes: members
                .iter()
                .any(|it| it.votes && Some(it.member.0) == self.cluster.name(node.id)),
        };
        let shards = view.shards.iter().map(|(id, shard)| {
            let mut states = states.remove(id).unwrap_or_default();
            let copy = |node: &u32| ClusterCopy { node: *node, state: states.remove(node) };
            ClusterShard {
                shard: id.0,
                owner: shard.owner,
                moves_to: self.cluster.moves_to(*id),
                epoch: shard.epoch,
                copies: shard.copies.iter().map(copy).collect(),
                underreplicated_files: files.get(id).copied(),
            }
        });
        thetis_admin::Cluster {
            node: Some(self.cluster.node()),
            shards: shards.collect(),
            nodes: view.nodes.values().map(node).collect(),
        }
    }

    /// Waits until the node's part of the metadata has stopped. The node must end then: it hears of no change any more, and
    /// others would go on giving it shards.
    pub(super) async fn failed(&self) -> Failure {
        let why = self.member.failed().await;
        Failure::new(
            Exit::Failed,
            format!("the cluster's metadata cannot be kept on this node: {why}"),
        )
        .hint("the other nodes go on; make room on its disk or replace that, and start it again")
    }

    /// Adds what only a cluster has.
    pub(super) fn measure(&self, into: &mut Samples) {
        self.cluster.measure(into);
        let help = "Messages sent to other nodes about metadata and copies";
        into.counter("cluster_messages", help, thetis_net::messages_to_nodes());
    }

    pub(super) fn act(&self, act: NodeAct, node: u32) -> Result<(), Unexplained> {
        let is_known = match act {
            NodeAct::Add => self.add(node),
            NodeAct::Drain => self.cluster.drain(node, true),
            NodeAct::Resume => self.cluster.drain(node, false),
            NodeAct::Remove => self.remove(node),
        };
        match is_known {
            Ok(true) => Ok(()),
            Ok(false) => {
                let why = format!(
                    "there is no node {node}; `thetis cluster status` shows all, and `thetis serve --join` starts a new one"
                );
                Err(Unexplained::Unknown(why))
            }
            Err(error) => Err(Unexplained::Failed(error.to_string())),
        }
    }

    /// Has a node that has joined take its full part.
    fn add(&self, node: u32) -> Result<bool, thetis_cluster::Error> {
        let Some(name) = self.cluster.name(node) else { return Ok(false) };
        give_vote(&self.member, MemberId(name))?;
        self.cluster.drain(node, false)
    }

    /// Removes a node that is gone for good: its vote first, so that another try finds its name again.
    fn remove(&self, node: u32) -> Result<bool, thetis_cluster::Error> {
        let Some(name) = self.cluster.lost(node)? else { return Ok(false) };
        self.member.remove(MemberId(name))?;
        self.cluster.forget(node)?;
        Ok(true)
    }

    /// Removes the nodes that were where others reach this one. Their directory is gone, or this one would be them.
    pub(super) fn remove_replaced(&self) -> Result<(), thetis_cluster::Error> {
        let status = self.member.status();
        let is_here = |peer: &&Peer| peer.member == status.member;
        let Some(here) = status.members.iter().find(is_here) else { return Ok(()) };
        for peer in &status.members {
            if peer.address == here.address && peer.member != here.member {
                // The vote last: without it, another try would not find the node.
                if let Some(node) = self.cluster.named(peer.member.0)? {
                    self.cluster.forget(node)?;
                    tracing::info!(node, "removed a node that this one has taken the place of");
                }
                self.member.remove(peer.member)?;
            }
        }
        Ok(())
    }

    /// Hands over what the node serves.
    pub(super) fn leave(&self) {
        self.cluster.leave();
    }
}

/// The node's part in the metadata.
fn member(settings: &Settings, options: thetis_raft::Options) -> Result<Member, String> {
    std::fs::create_dir_all(&settings.data_dir).map_err(|error| error.to_string())?;
    let member = match &settings.cluster_join {
        Listen::At(known) => Member::join(&settings.data_dir, options, vec![known.to_string()]),
        Listen::Off => Member::open_or_found(&settings.data_dir, options),
    };
    let member = member.map_err(|error| error.to_string())?;
    if let Err(error) = give_vote(&member, member.status().member) {
        tracing::warn!(%error, "this node has no vote on metadata; `thetis cluster add` gives it one");
    }
    Ok(member)
}

/// Where the node stands, if that was said.
pub(super) fn rack(settings: &Settings) -> Option<String> {
    Some(settings.cluster_rack.clone()).filter(|rack| !rack.is_empty())
}

/// The copies that the node keeps, which others reach through `listener`.
fn copies(
    settings: &Settings,
    tls: Option<&NodeTls>,
    listener: TcpListener,
) -> io::Result<(Arc<Copies>, Serving)> {
    let network = Arc::new(thetis_cluster::Tcp { tls: tls.cloned() });
    let copies = Copies::new(shard_directory(settings.data_dir.clone()), network.clone());
    let serving = network.serve(&copies, listener)?;
    Ok((copies, serving))
}

/// The directory of a shard's journal.
fn shard_directory(data: PathBuf) -> impl Fn(ShardId) -> io::Result<Arc<dyn Disk>> + Send + Sync {
    move |shard| {
        // That of the first shard may be older than the cluster.
        let name = match shard {
            ShardId(0) => "journal".to_owned(),
            ShardId(number) => format!("journal-{number}"),
        };
        Ok(Arc::new(OsDisk::new(data.join(name))?))
    }
}

/// The object store, if there is one. Checked once here, because a shard that cannot be opened later only says so in the
/// log.
fn objects(settings: &Settings, clock: &Arc<dyn Clock>) -> Result<Option<Objects>, Failure> {
    let OptionalUrl(Some(url)) = &settings.objects_url else { return Ok(None) };
    let failed = |why: String| Failure::new(Exit::Failed, format!("objects.url: {why}"));
    if url.starts_with("memory:") {
        let failure = failed("the memory of one node is no object store of a cluster".to_owned());
        return Err(failure.hint("name a bucket, or a directory that all nodes share"));
    }
    let (url, clock) = (url.clone(), Arc::clone(clock));
    let place = move |shard| {
        let defaults = thetis_object::Settings::default();
        thetis_object::open(&place_of(&url, shard), &defaults, &clock).map_err(io::Error::other)
    };
    let first = place(ShardId(0)).map_err(|error| failed(error.to_string()))?;
    let is_new = !settings.data_dir.join(thetis_meta::EMBEDDED_FILE).exists();
    if is_new && settings.cluster_join == Listen::Off && !is_unused(&*first) {
        let failure = failed("it has the objects of another node or cluster".to_owned());
        return Err(
            failure.hint("name another prefix, or mount the data directory that belongs to it")
        );
    }
    let (options, materializing) = (object_options(settings), materializing(settings));
    Ok(Some(Objects { place: Box::new(place), options, materializing }))
}

/// Whether nobody keeps objects there, as far as the store says.
fn is_unused(store: &dyn thetis_object::ObjectStore) -> bool {
    thetis_wal::object::marker::is_unused(store).unwrap_or(true)
}

/// The address of a shard's part of the store. The first one has what its node stored when it ran alone.
fn place_of(url: &str, shard: ShardId) -> String {
    let (place, parameters) = url.split_at(url.find('?').unwrap_or(url.len()));
    match shard {
        ShardId(0) => url.to_owned(),
        shard => format!("{}/{shard}{parameters}", place.trim_end_matches('/')),
    }
}

/// Where other nodes reach this one: the same place at each start, since they remember it.
pub(super) fn listen(settings: &Settings) -> Address {
    match &settings.cluster_listen {
        Listen::At(address) => address.clone(),
        Listen::Off => {
            let Address { host, port } = settings.kafka_listen.clone();
            Address { host, port: if port == 0 { 0 } else { port.saturating_add(PORT_ABOVE) } }
        }
    }
}

/// A member that joined gets a vote, unless there are enough.
fn give_vote(here: &Member, to: MemberId) -> Result<(), thetis_meta::MetaError> {
    let members = here.status().members;
    let voters: Vec<MemberId> = members.iter().filter(|it| it.votes).map(|it| it.member).collect();
    if voters.contains(&to) || voters.len() >= VOTERS_MAX { Ok(()) } else { here.promote(to) }
}
