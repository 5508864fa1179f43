//! A node of a cluster: its part of the cluster's metadata, and the shards that it serves. Owns the order in which
//! they start and stop, and what the settings mean to them.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis::{SystemClock, SystemEntropy};
use thetis_admin::{ClusterMember, Verified};
use thetis_catalog::Level;
use thetis_catalog::{Defaults, Environment, Node};
use thetis_cluster::{
    Claimant, Cluster, DiskState, Objects, Options, ReplicaService, Serving, SharedSettings, Tcp,
    Tenure,
};
use thetis_journal::{Disk, OsDisk};
use thetis_meta::MetaError;
use thetis_net::Suspension;
use thetis_net::peer::{Names, Peers, Service};
use thetis_os::Directory;
use thetis_types::clock::Clock;
use thetis_types::measure::Samples;
use thetis_types::{Fault, FaultCode, ShardId};

use super::forming::{cause, failed};
use super::host::{NodeHost, balancing};
use super::journals;
use super::local::{journal_options, materializing, object_options, topic_defaults};
use super::metadata::Metadata;
use super::origin::Origin;
use super::racks::{self, Racks};
use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::{Address, Listen, OptionalUrl};
use crate::port::NodePort;
use crate::startup::Startup;
use crate::supervisor::blocking;

/// How long `/health` warns of a call from another cluster.
const FOREIGN_CALL_SHOWN: Duration = Duration::from_secs(60);

/// How long clients stay connected to a node whose disk hangs: about the time of a takeover. They would find no new leader
/// before, and each failed attempt doubles their backoff.
const DISCONNECT_AFTER: Duration = Duration::from_secs(2);

/// How often a node looks in memory whether another process has taken its place.
const TENURE_CHECK_EVERY: Duration = Duration::from_millis(500);

/// How often it looks whether its data directory has moved.
const MOVE_CHECK_EVERY: Duration = Duration::from_millis(500);

/// What the cluster is to know of a node whose first Kafka listener is at `kafka`. The other listeners add themselves.
pub(crate) fn describe(settings: &Settings, kafka: &Address) -> Node {
    let kafka = (kafka.host.clone(), kafka.port);
    Node { id: settings.cluster_node_id, kafka, rack: rack(settings), ..Node::default() }
}

/// A node that is part of a cluster.
pub struct Clustered {
    // In the order in which they are dropped.
    cluster: Cluster,
    pub(crate) racks: Racks,
    _replicas: Serving,
    pub(crate) metadata: Arc<Metadata>,
    warning: Option<String>,
    data: Arc<Directory>,
    peers: Peers,
}

impl Clustered {
    /// Founds a cluster, joins one, or comes back, as the settings and the data directory say. Blocks.
    pub(crate) fn start(
        settings: &Settings,
        (node, shared_settings): (Node, SharedSettings),
        port: &NodePort,
        startup: &Startup,
    ) -> Result<Clustered, Error> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let objects = objects(settings, &clock)?;
        let is_new = !settings.data_dir.join(thetis_meta::EMBEDDED_FILE).exists();
        let check_founding = || match &objects {
            Some(objects) if is_new => prepare_founding(settings, objects, startup),
            _ => Ok(()),
        };
        thetis::check_own_parts(&settings.data_dir).map_err(failed)?;
        make_room(&settings.data_dir);
        let kafka = Address { host: node.kafka.0.clone(), port: node.kafka.1 };
        let metadata = Metadata::start(settings, &kafka, port, &clock, startup, &check_founding)?;
        let data = Arc::new(Directory::hold(&settings.data_dir).map_err(failed)?);
        thetis::note_directory(data.path());
        let is_founder = settings.cluster_join.0.is_empty()
            || Origin::read(data.path())?.is_some_and(Origin::is_founder);
        port.peers.set_cluster(metadata.cluster());
        if let (Metadata::External(_), Some(objects)) = (&metadata, &objects) {
            check_objects(objects, &*metadata.store(), startup)?;
        }
        let replica_service = replica_service(settings, port, Arc::clone(&data));
        let defaults = Defaults::new(topic_defaults(settings));
        let rejoins = super::journals_in(data.path()).is_ok_and(|it| !it.is_empty());
        let bookies = super::bookies::Bookies::connect(settings, rejoins)?;
        let options = Options {
            environment: Environment {
                meta: metadata.store(),
                clock,
                entropy: Arc::new(SystemEntropy),
                durability: settings.durability,
            },
            defaults: defaults.map_err(failed)?,
            shared_settings,
            name: metadata.name(),
            is_founder,
            has_external_metadata: settings.metadata_url.is_some(),
            boot: boot(settings),
            claimant: Claimant::at(data.path(), &settings.data_restored),
            node,
            address: port.address.to_string(),
            replica_service: Arc::clone(&replica_service),
            journal: journal_options(settings),
            objects,
            bookkeeper: bookies.clone().map(|it| it.for_cluster(settings)),
        };
        let cluster = join(options, &metadata, &settings.data_dir, startup)?;
        let clock = &cluster.catalog().environment().clock;
        let racks = Racks::open(&replica_service, self::objects(settings, clock)?, clock)
            .map_err(failed)?;
        cluster.absences.set_replace_after(settings.cluster_replace_after);
        // Only now: joining has renewed the fences of replicas that went back in time.
        let serving = Tcp::serve(&replica_service, port.port.incoming(Service::Replication))
            .map_err(failed)?;
        // Only now: a node that the cluster refuses must not count for its quorum.
        take_vote(&metadata, &cluster, data.path())?;
        let metadata = Arc::new(metadata);
        let host = NodeHost { data: data.path().into(), metadata: Arc::clone(&metadata), bookies };
        cluster.start_balancing(balancing(settings), Arc::new(host)).map_err(failed)?;
        cluster.start_probing(thetis_net::probe).map_err(failed)?;
        port.follow(cluster.catalog());
        let peers = port.peers.clone();
        let warning = port.warning();
        Ok(Clustered { cluster, racks, _replicas: serving, metadata, warning, data, peers })
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// From now on, a slow disk ends this node's leadership of the metadata, and one that hangs suspends its `clients`.
    pub(crate) fn follow_disk_state(&self, clients: Arc<Suspension>) {
        let metadata = Arc::downgrade(&self.metadata);
        self.cluster.disk_watch.follow_state(move |state, age| {
            clients.set(state == DiskState::Hung && age >= DISCONNECT_AFTER);
            if let Some(Metadata::BuiltIn(member)) = metadata.upgrade().as_deref() {
                member.set_unfit(state != DiskState::Sound);
            }
        });
    }

    /// Waits until the node's part of the metadata has stopped, or another process runs as this node. The node must end
    /// then: it serves nothing any more, and others might go on giving it shards.
    pub(crate) async fn failed(&self) -> Error {
        tokio::select! {
            error = self.metadata.failed(self.data.path(), &self.peers) => error,
            error = until_moved(&self.data) => error,
            error = self.displaced() => error,
        }
    }

    /// Waits until another process has taken this node's place. Meanwhile records the node's address once in each tenure,
    /// because such a process may have written its own.
    async fn displaced(&self) -> Error {
        let mut recorded: Option<Tenure> = None;
        loop {
            match self.cluster.twin_watch.tenure() {
                Err(error) => return Error::failed(error.to_string()),
                Ok(tenure) if recorded != Some(tenure) => {
                    let metadata = Arc::clone(&self.metadata);
                    recorded =
                        blocking(move || metadata.record_address()).await.ok().map(|()| tenure);
                }
                Ok(_) => {}
            }
            tokio::time::sleep(TENURE_CHECK_EVERY).await;
        }
    }

    /// What keeps the cluster from its work, causes first.
    pub(crate) fn faults(&self) -> Vec<thetis_types::Fault> {
        self.metadata.faults().into_iter().chain(self.cluster.health.faults()).collect()
    }

    /// Adds what only a cluster has.
    pub(crate) fn measure(&self, into: &mut Samples) {
        self.cluster.health.measure(into);
        self.metadata.measure(into);
        let help = "Messages sent to other nodes about metadata and replicas";
        into.counter("cluster_messages", help, thetis_net::peer::messages_to_nodes());
        racks::measure(&self.cluster, &self.peers, into);
    }

    /// Removes the nodes at whose address this one has joined as a new member. A member that has moved removes none:
    /// addresses are reused, and the other node may come back elsewhere.
    pub(crate) fn remove_replaced(&self) -> Result<(), Error> {
        if Origin::read(self.data.path())? != Some(Origin::Joined) {
            return Ok(());
        }
        let remove = |name| {
            // The node first, because `succeed` refuses if it runs, or if a quorum or the last replica needs it. And
            // without the membership, another try would not find the node.
            if let Some(node) = self.cluster.operator.named(name)? {
                self.cluster.operator.succeed(node)?;
                tracing::info!(node, "removed a node that this node has replaced");
            }
            self.metadata.remove(name)?;
            self.metadata.take_vote();
            Ok::<_, thetis_cluster::Error>(())
        };
        let names = self.metadata.replaced().map_err(|error| Error::failed(error.to_string()))?;
        // One that has to stay does not keep the others.
        if let Some(error) =
            names.into_iter().filter_map(|name| remove(name).err()).reduce(|first, _| first)
        {
            return Err(Error::failed(error.to_string()));
        }
        Origin::remove(self.data.path())
    }
}

/// A new node takes over the vote of the one at whose address it has joined. Beside it, the quorum would grow, and the
/// loss of the new node would cost a cluster of three its majority. For the same reason it does not raise the quorum while a
/// voter is away; the balancer gives it a vote later.
fn take_vote(metadata: &Metadata, cluster: &Cluster, data: &Path) -> Result<(), Error> {
    if Origin::read(data)? == Some(Origin::Joined)
        && cluster.catalog().view().level >= Level::ONE_PORT
        && let Err(error) = metadata.demote_replaced()
    {
        tracing::warn!(%error, "the node that this one replaces keeps its vote until it is removed");
    }
    let voters = metadata.voters();
    let raises_quorum = voters.len() % 2 == 1;
    if !(raises_quorum && cluster.operator.is_any_away(&voters).unwrap_or(true)) {
        metadata.take_vote();
    }
    Ok(())
}

impl ClusterMember for Clustered {
    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn external_store(&self) -> Option<String> {
        self.metadata.place()
    }

    fn warnings(&self) -> Vec<Fault> {
        let call = *self.peers.foreign_calls().borrow();
        let call = call.filter(|call| call.at.elapsed() < FOREIGN_CALL_SHOWN).map(|call| {
            format!(
                "a node of another cluster, at {}, looks for a member at this node's address: stop it, or clients may \
                 reach both clusters",
                call.from
            )
        });
        let fault = |code, subject| move |what| Fault::new(code, subject, what);
        let setting = self.warning.iter().cloned().map(fault(FaultCode::UnsafeSetting, "cluster"));
        let changes = crate::port::secrets::unfinished(self.peers.credentials()).into_iter();
        let setting =
            setting.chain(changes.map(|(key, what)| fault(FaultCode::UnsafeSetting, key)(what)));
        let names =
            Names::default().troubles().into_iter().map(fault(FaultCode::DnsFailing, "dns"));
        let setting = setting.chain(self.cluster.health.warnings());
        setting.chain(call.map(fault(FaultCode::ForeignNode, "cluster"))).chain(names).collect()
    }

    fn verify_metadata(&self) -> Result<Verified, MetaError> {
        self.metadata.verify()
    }

    fn voters(&self) -> Vec<u64> {
        self.metadata.voters()
    }

    fn give_vote(&self, name: u64) -> Result<(), MetaError> {
        self.metadata.give_vote(name)
    }

    fn remove_member(&self, name: u64) -> Result<(), MetaError> {
        self.metadata.remove(name)
    }
}

/// Claims the journals in `data` and registers the node. Waits for that as long as its member runs and the start is not
/// cancelled.
fn join(
    options: Options,
    metadata: &Metadata,
    data: &Path,
    startup: &Startup,
) -> Result<Cluster, Error> {
    const QUORUM: &str = "a quorum of the cluster's metadata";
    startup.phase.wait_for(QUORUM);
    let keep_waiting = |error: &thetis_cluster::Error| {
        let what = match error {
            thetis_cluster::Error::Meta(error) => format!("{QUORUM}: {}", cause(error)),
            other => format!("the cluster: {other}"),
        };
        metadata.check_running().is_ok() && startup.keep_waiting(&what)
    };
    let (directories, cluster) = (journals::look(data), metadata.cluster());
    // The metadata files may be those of a cluster that is gone, whose quorum never comes. The only voter needs no quorum,
    // and may be that of a forced new cluster.
    let check_marks = || match metadata.voters().len() {
        0 | 1 => Ok(()),
        _ => directories.check_marks(cluster),
    };
    let may_wait = |error: &thetis_cluster::Error| check_marks().is_ok() && keep_waiting(error);
    let (meta, names) = (metadata.store(), (cluster, metadata.name()));
    directories
        .claim(&options.replica_service, &*meta, names, &may_wait)
        .map_err(|error| check_marks().err().filter(|_| error.is_retryable()).unwrap_or(error))
        .and_then(|()| Cluster::join_while(options, &keep_waiting))
        .map_err(|error| {
            metadata.check_running().err().unwrap_or_else(|| journals::refused(data, error))
        })
}

/// A shard whose storage has stopped is given up and opened again, here or elsewhere, so a restart is no remedy.
pub(super) fn without_restart(fault: Fault) -> Fault {
    if fault.code != FaultCode::StorageStopped || fault.subject == "metadata" {
        return fault;
    }
    let what = format!("this node gives up a shard: {}", fault.what.trim_end_matches("; restart"));
    Fault::new(FaultCode::ShardUnserved, fault.subject, what)
}

/// Whether the settings make the node part of a cluster.
pub(crate) fn is_clustered(settings: &Settings) -> bool {
    settings.cluster_listen != Listen::Off
        || !settings.cluster_join.0.is_empty()
        || settings.metadata_url.is_some()
}

/// Where the node stands, if that was said.
pub(crate) fn rack(settings: &Settings) -> Option<String> {
    Some(settings.cluster_rack.clone()).filter(|rack| !rack.is_empty())
}

fn boot(settings: &Settings) -> Option<thetis_cluster::Boot> {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(thetis_cluster::Boot { id: id.trim().to_owned(), wait: settings.cluster_reboot_wait })
}

fn replica_service(
    settings: &Settings,
    port: &NodePort,
    data: Arc<Directory>,
) -> Arc<ReplicaService> {
    let network = Arc::new(Tcp(port.peers.clone()));
    let replica_service = ReplicaService::new(shard_directory(data), network);
    replica_service.set_scrub_rate(settings.cluster_scrub_rate.0);
    replica_service.set_limits(thetis_cluster::ReplicationLimits {
        copied_bytes_per_second: settings.cluster_rebuild_rate.0,
        queue_bytes_max: settings.cluster_replica_queue.0,
    });
    replica_service
}

/// On a full disk, frees the space that the replicas do not use, because the metadata cannot start without room.
fn make_room(data: &Path) {
    for shard in super::journals_in(data).unwrap_or_default() {
        let disk = OsDisk::existing(data.join(super::journal_of(shard)));
        if let Err(error) = disk.and_then(|disk| thetis_cluster::make_room_to_start(&disk)) {
            // Opening the replica fails too, and reports it.
            tracing::debug!(%shard, %error, "could not free the unused space of a replica");
        }
    }
}

/// The directory of a shard's journal.
fn shard_directory(
    data: Arc<Directory>,
) -> impl Fn(ShardId) -> io::Result<Arc<dyn Disk>> + Send + Sync {
    move |shard| {
        if data.has_moved() {
            return Err(io::Error::other("the data directory was moved"));
        }
        Ok(Arc::new(OsDisk::of_replica(data.path().join(super::journal_of(shard)))?))
    }
}

/// Returns when the data directory has moved. Repairs would otherwise build a second one at its path, and leave the first
/// behind as an older copy.
async fn until_moved(data: &Arc<Directory>) -> Error {
    loop {
        tokio::time::sleep(MOVE_CHECK_EVERY).await;
        let held = Arc::clone(data);
        if blocking(move || held.has_moved()).await {
            let path = data.path().display();
            return Error::failed(format!(
                "the data directory was moved away from {path} while the node ran"
            ))
            .hint("it is complete; move it back, or start the node with its new path");
        }
    }
}

/// The object store, if there is one. Checked once here, because a shard that cannot be opened later only says so in the
/// log.
fn objects(settings: &Settings, clock: &Arc<dyn Clock>) -> Result<Option<Objects>, Error> {
    let OptionalUrl(Some(url)) = &settings.objects_url else { return Ok(None) };
    let failed = |why: String| Error::failed(format!("objects.url: {why}"));
    if url.starts_with("memory:") {
        let failure = failed("the memory of one node is no object store of a cluster".to_owned());
        return Err(failure.hint("name a bucket, or a directory that all nodes share"));
    }
    let (url, clock) = (url.clone(), Arc::clone(clock));
    let place = move |shard| {
        let defaults = thetis_object::Settings::default();
        thetis_object::open(&place_of(&url, shard), &defaults, &clock).map_err(io::Error::other)
    };
    place(ShardId(0)).map_err(|error| failed(error.to_string()))?;
    let (options, materializing) = (object_options(settings), materializing(settings));
    Ok(Some(Objects { place: Box::new(place), options, materializing }))
}

/// Refuses a used object store for a cluster that has no shard yet. With external metadata, no setting says which node
/// is the first. The objects are looked at first, because another node may found its shard and write some meanwhile.
fn check_objects(
    objects: &Objects,
    meta: &dyn thetis_meta::MetaStore,
    startup: &Startup,
) -> Result<(), Error> {
    if !is_used(objects) {
        return Ok(());
    }
    let view = startup.retry("the list of shards", thetis_cluster::Error::is_retryable, || {
        thetis_cluster::view(meta)
    })?;
    if view.shards.is_empty() { Err(objects_of_another()) } else { Ok(()) }
}

/// Before a cluster is created in an empty directory: restores the bucket's cluster if that is asked for, or else refuses
/// a used bucket.
fn prepare_founding(
    settings: &Settings,
    objects: &Objects,
    startup: &Startup,
) -> Result<(), Error> {
    if !settings.cluster_restore.is_empty() {
        return super::restore::restore(settings, objects, startup);
    }
    if is_used(objects) { Err(objects_of_another()) } else { Ok(()) }
}

fn objects_of_another() -> Error {
    Error::failed("objects.url: it has the objects of another node or cluster")
        .hint("name another prefix, or mount the data directory that belongs to it; if all disks are lost, set cluster.restore or run `thetis recover`")
}

/// Whether some node keeps objects in the first shard's part, as far as the store says.
fn is_used(objects: &Objects) -> bool {
    let first = (objects.place)(ShardId(0));
    first.is_ok_and(|first| !thetis_wal::object::marker::is_unused(&*first).unwrap_or(true))
}

/// The address of a shard's part of the store. The first one has what its node stored when it ran alone.
fn place_of(url: &str, shard: ShardId) -> String {
    let (place, parameters) = url.split_at(url.find('?').unwrap_or(url.len()));
    match shard {
        ShardId(0) => url.to_owned(),
        shard => format!("{}/{shard}{parameters}", place.trim_end_matches('/')),
    }
}
