//! Which node serves which streams. The streams of a cluster lie in shards; one node at a time serves a shard, and
//! others have replicas of it. Here nodes find each other, take over the shards of nodes that are lost, hand over their
//! own when they leave, and keep up the number of replicas.
//!
//! ```text
//!  metadata:  node, alive, term, copies          topics
//!                       |                          |
//!  every change -> State::read -> follow the view, refresh the catalog
//!                       |
//!                       +-- a leader is gone        -> takeover: fence replicas, name the one that goes farthest
//!                       +-- this node is the leader -> server: replicated disk, journal, store, catalog
//!                       |                              balance: hand over to a better leader
//!                       +-- another one is          -> stop serving
//! ```
//!
//! No promise rests on time or on two nodes agreeing about who is there. Metadata gives each term of leadership to
//! one node, and replicas refuse the nodes that had earlier ones. Any number of nodes may try to take a shard over at
//! once.
//!
//! | module | contains |
//! |---|---|
//! | `records` | what metadata says of nodes and shards |
//! | `local` | this node, and what it last read of the others |
//! | `calls` | the calls between nodes, with their requests and responses |
//! | `presence` | the lease by which others see that a node is there |
//! | `standing`, `outage`, `announce` | whether this node knows the current rights; telling others of changes |
//! | `level` | which records and messages the nodes may use, and raising that |
//! | `registration` | the number and the record of a starting node |
//! | `drift` | nodes whose settings differ from those of the others |
//! | `twin` | another process that runs as this node |
//! | `directories` | whether the journals that a starting node finds belong to its cluster |
//! | `invariants` | what must hold before a term changes or a shard ends |
//! | `reboot` | distrusting a disk for a while after its machine has rebooted |
//! | `identity` | which node has which replica |
//! | `takeover` | finding a new leader |
//! | `reconciler` | the loop above |
//! | `server`, `served`, `storage` | serving shards, from opening to letting go; one such shard; its engines |
//! | `replaced`, `server/without_journal` | nodes that return empty, and a shard whose replicas were on them |
//! | `server/own_journal` | whether a replica has this cluster's journal, before its node leads |
//! | `server/unused_journal` | a shard without local records, on a node that lacks a quorum of its replicas |
//! | `moving` | calls to the leaders of shards from which partitions have moved |
//! | `jobs` | the background jobs: following topics, moving partitions |
//! | `objects` | the place of a shard in the object store |
//! | `recovered` | bringing up the shards of a cluster that was recovered from its bucket |
//! | `placement` | how many replicas a shard has, and where |
//! | `replicas` | what protocols may ask about the replicas of a shard that this node serves |
//! | `status`, `reached` | what a leader tells all nodes of its replicas |
//! | `confirmed` | which shards take new partitions, given that metadata may be from a backup |
//! | `balance` | which node should serve a shard that is served |
//! | `shards`, `retire`, `assign` | what a shard is for; founding and ending one; shards for reassignments |
//! | `load`, `planner`, `balancer` | measuring load; deciding what should move; the thread that does both |
//! | `fitness`, `bucket_reach` | whether this node should lead, given its disk and its network; whether only it lacks the bucket |
//! | `time` | the time that a majority of the nodes agrees on |
//! | `slow_disk` | whether its disk hangs, or is much slower than the others |
//! | `damage` | scrubbing this node's replicas, and reporting their damage |
//! | `health`, `overview` | what is wrong, and how all nodes and shards are, for operators |
//! | `caught_up` | whether this node's replicas are in sync, for rolling restarts |
//! | `operator`, `relocate`, `forced` | what operators can do; the ways back after too many nodes were lost |

mod announce;
mod assign;
mod balance;
mod balancer;
mod bucket_reach;
mod calls;
mod caught_up;
mod confirmed;
mod copies;
mod damage;
mod directories;
mod drift;
mod error;
mod fitness;
mod forced;
mod health;
mod host;
mod identity;
mod invariants;
mod jobs;
mod level;
mod load;
mod local;
mod moving;
mod objects;
mod operator;
mod outage;
mod overview;
mod placement;
mod planner;
mod presence;
mod probes;
mod reached;
mod reboot;
mod reconciler;
mod records;
mod recovered;
mod registration;
mod relapse;
mod relocate;
mod replaced;
mod replicas;
mod retire;
mod same_bucket;
mod served;
mod server;
mod shards;
mod slow_disk;
mod standing;
mod state_watch;
mod status;
mod storage;
mod takeover;
#[cfg(test)]
mod tests;
mod time;
mod twin;

use std::sync::Arc;
use std::time::Duration;

pub use copies::CopyCheck;
pub use damage::ReplicaScrubber;
pub use directories::Directories;
pub use drift::SharedSettings;
pub use error::Error;
pub use forced::{Election, Loss, Survival, keep_only, survival};
pub use health::ClusterHealth;
pub use host::{BalancerHost, BalancerSettings};
pub use objects::Objects;
pub use operator::OperatorActions;
pub use overview::{ClusterOverview, NodeOverview, ShardOverview};
pub use planner::replicas::ReplicaMove;
pub use planner::votes::VOTERS_MAX;
pub use planner::{DiskUse, PlannedMove, Reason};
pub use probes::AddressProbe;
pub use reboot::Boot;
pub use records::Purpose;
pub use relocate::{MovePlanner, NodeLoad, Rebalancing};
pub use replaced::AbsenceTracker;
pub use server::ShardServer;
pub use slow_disk::{DiskState, DiskWatch};
pub use standing::Standing;
pub use storage::{BookKeeper, ShardStorage};
use thetis_catalog::{Catalog, Defaults, Environment, Node, View};
use thetis_meta::MetaStore;
pub use thetis_replication::{
    Limits as ReplicationLimits, ReplicaService, Serving, Tcp, make_room_to_start, verify_replica,
};
use thetis_types::clock::Clock as _;
use thetis_types::jobs::Jobs;
use thetis_types::map_of;
use thetis_types::sync::Mutex;
use thetis_types::thread::{self, JoinHandle};
pub use thetis_wal::ownership::Claimant;
pub use twin::{Tenure, TwinWatch};

use local::LocalNode;
use presence::Presence;
use reconciler::ShardReconciler;
use records::{NodeRecord, State};
use registration::{register, retry};

/// What a node needs to be part of a cluster.
pub struct Options {
    /// Metadata of the cluster, clock, randomness.
    pub environment: Environment,
    /// What topics take where they set nothing.
    pub defaults: Defaults,
    /// The settings that should be the same on all nodes.
    pub shared_settings: SharedSettings,
    /// Names the node for ever: the same at each start over the same directory.
    pub name: u64,
    /// Whether it has founded the cluster. Others wait until that node is known: the first shard has what it stored
    /// before.
    pub is_founder: bool,
    /// Whether the metadata outlives the disks of all nodes.
    pub has_external_metadata: bool,
    /// The boot of its machine, if the system tells it.
    pub boot: Option<Boot>,
    /// Its directory and its process, for the claims on a bucket and on BookKeeper.
    pub claimant: Claimant,
    /// What others are to know of it. With the number 0, the cluster chooses one.
    pub node: Node,
    /// Where other nodes reach the replicas that this one keeps, `host:port`.
    pub address: String,
    /// The replicas that this node keeps, its own shards among them.
    pub replica_service: Arc<ReplicaService>,
    /// How journals work.
    pub journal: thetis_journal::Options,
    /// Where shards keep records in objects, if they do. The same on all nodes.
    pub objects: Option<Objects>,
    /// Where shards keep records in ledgers, if they do. The same on all nodes.
    pub bookkeeper: Option<BookKeeper>,
}

/// A node of a cluster, and its components. Dropping it without [`Cluster::leave`] is what a crash is to the others.
#[expect(missing_docs, reason = "each type says what it is for")]
pub struct Cluster {
    local: Arc<LocalNode>,
    pub storage: Arc<ShardStorage>,
    pub absences: Arc<AbsenceTracker>,
    pub server: Arc<ShardServer>,
    pub disk_watch: Arc<DiskWatch>,
    pub twin_watch: Arc<TwinWatch>,
    pub scrubber: Arc<ReplicaScrubber>,
    pub overview: Arc<ClusterOverview>,
    pub operator: Arc<OperatorActions>,
    pub moves: Arc<MovePlanner>,
    pub health: ClusterHealth,
    pub standing: Arc<Standing>,
    reconciler: Arc<ShardReconciler>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    jobs: Jobs,
    presence: Mutex<Option<Presence>>,
}

impl Cluster {
    /// Joins the nodes that share `options.environment.meta`. Returns when others can see this node; it begins to serve
    /// soon after. Waits without end for a quorum of the metadata: all nodes may be starting.
    ///
    /// # Errors
    /// The cluster does not take this node, or its disk fails.
    pub fn join(options: Options) -> Result<Cluster, Error> {
        Cluster::join_while(options, &|_| true)
    }

    /// [`Cluster::join`], which tells `keep_waiting` why an attempt has failed.
    ///
    /// # Errors
    /// As [`Cluster::join`]; the last failure if `keep_waiting` returns false.
    pub fn join_while(
        options: Options,
        keep_waiting: &dyn Fn(&Error) -> bool,
    ) -> Result<Cluster, Error> {
        let Options { mut environment, defaults, name, node, address, replica_service, .. } =
            options;
        let directory = options.claimant.directory();
        let copies = copies::CopyCheck::new(&environment, options.claimant);
        let objects =
            options.objects.map(|it| objects::Bucket::open(it, &mut environment, &copies));
        let objects = objects.transpose()?;
        let clock = Arc::new(time::ClusterClock::new(environment.clock));
        environment.clock = clock.clone();
        let meta = Arc::clone(&environment.meta);
        let (boot, reboot_wait) = options.boot.map(|it| (it.id, it.wait)).unzip();
        let record = NodeRecord {
            settings: options.shared_settings.values,
            retention: map_of(
                defaults.retention().into_iter().chain(options.shared_settings.retention),
            ),
            has_bucket: objects.is_some(),
            bookkeeper: options.bookkeeper.as_ref().and_then(|it| it.instance.clone()),
            reaches_bookkeeper: options.bookkeeper.as_ref().map(|it| (it.is_reachable)()),
            ..NodeRecord::new(node, name, address).at_start(boot, directory, clock.wall_ms())
        };
        retry(keep_waiting, || identity::refuse_clone(&*meta, name, &replica_service))?;
        let read_state = || retry(keep_waiting, || State::read(&*meta));
        let at_start = read_state()?;
        drift::check_guards(name, &options.shared_settings.omitted_guards, &at_start)?;
        let at_start = options.has_external_metadata.then_some(at_start);
        let record = retry(keep_waiting, || register(&*meta, record.clone(), options.is_founder))?;
        let me = record.node.id;
        replica_service.network().identify(me);
        copies.identify(me);
        objects.iter().for_each(|it| copies.refresh(&it.objects, &defaults));
        let presence = retry(keep_waiting, || Ok(Presence::begin(&environment, me)?))?;
        let state = read_state()?;
        // It may have risen while this node registered.
        level::check_known(&state)?;
        let open = || Ok(Catalog::open_clustered(environment.clone(), defaults.clone())?);
        let catalog = Arc::new(retry(keep_waiting, open)?);
        let local = Arc::new(LocalNode::new(me, &environment, &replica_service, state));
        let time_keeper = Arc::new(time::TimeKeeper::new(local.clone(), clock));
        objects.iter().for_each(|it| it.check.watch(&local));
        let watched = Arc::downgrade(&local);
        catalog.leadership.watch_metadata(Box::new(move || {
            watched.upgrade().is_some_and(|it| it.lacks_metadata())
        }));
        let storage = Arc::new(ShardStorage {
            local,
            catalog,
            journal: options.journal,
            objects,
            bookkeeper: options.bookkeeper,
            copies,
            has_external_metadata: options.has_external_metadata,
            reclaimer: Arc::default(),
        });
        let reboot_wait = reboot_wait.unwrap_or_default();
        let cluster =
            Cluster::assemble(storage, time_keeper, presence, record, at_start, reboot_wait);
        cluster.start(keep_waiting)?;
        Ok(cluster)
    }

    /// Builds the components. Each can use only those that are built before it.
    fn assemble(
        storage: Arc<ShardStorage>,
        time_keeper: Arc<time::TimeKeeper>,
        presence: Presence,
        record: NodeRecord,
        at_start: Option<State>,
        reboot_wait: Duration,
    ) -> Cluster {
        let ShardStorage { local, catalog, .. } = &*storage;
        let has_shared_storage = storage.objects.is_some() || storage.bookkeeper.is_some();
        let absences =
            AbsenceTracker::new(local, storage.has_external_metadata && has_shared_storage);
        let server = ShardServer::new(local, catalog, &storage, &absences);
        let disk_watch = Arc::new(DiskWatch::new(local.clone(), presence.control.clone()));
        let twin_watch = TwinWatch::new(local, &server, &presence.control, record);
        let reconciler = Arc::new(ShardReconciler {
            local: local.clone(),
            server: server.clone(),
            takeovers: takeover::TakeoverRunner::new(&storage, &absences, &presence.control),
            twin_watch: twin_watch.clone(),
            fitness: fitness::FitnessWatch::new(local, &server, &disk_watch, reboot_wait),
            time_keeper: time_keeper.clone(),
            openings: Arc::default(),
            standing: presence.standing.clone(),
            confirmed: at_start.map(confirmed::Confirmed::since),
        });
        let health = ClusterHealth {
            local: local.clone(),
            server: server.clone(),
            overview: ClusterOverview::new(local, &server),
            openings: reconciler.openings.clone(),
            time_keeper,
            disk_watch: disk_watch.clone(),
            scrubber: ReplicaScrubber::new(local),
            moves: MovePlanner::new(local, catalog),
        };
        Cluster {
            local: local.clone(),
            operator: OperatorActions::new(local, &absences),
            jobs: Jobs::new(local.environment.clock.clone()),
            scrubber: health.scrubber.clone(),
            overview: health.overview.clone(),
            moves: health.moves.clone(),
            storage,
            absences,
            server,
            disk_watch,
            twin_watch,
            health,
            reconciler,
            threads: Mutex::default(),
            standing: presence.standing.clone(),
            presence: Mutex::new(Some(presence)),
        }
    }

    /// Makes a node that has registered ready for the calls of other nodes, and starts its threads and jobs.
    fn start(&self, keep_waiting: &dyn Fn(&Error) -> bool) -> Result<(), Error> {
        let state = self.local.state();
        self.catalog().set_view(self.reconciler.view_of(&state));
        takeover::fence_own(&self.local, &state);
        self.reconciler.time_keeper.share_time();
        server::share_stamps(&self.local);
        moving::share_parts(&self.local, self.catalog());
        announce::share_announcements(&self.local, self.catalog());
        retry(keep_waiting, || recovered::found_shards(&self.local))?;
        self.spawn("cluster", &self.reconciler, ShardReconciler::run)?;
        self.spawn("cluster-fitness", &self.reconciler.fitness, |it| it.run())?;
        self.spawn("cluster-time", &self.reconciler.time_keeper, |it| it.keep_time())?;
        self.spawn("cluster-disk", &self.disk_watch, DiskWatch::run)?;
        jobs::start_catalog_jobs(&self.jobs, self.catalog())?;
        Ok(self.scrubber.start(&self.jobs)?)
    }

    fn spawn<T: Send + Sync + 'static>(
        &self,
        name: &str,
        component: &Arc<T>,
        run: fn(&Arc<T>),
    ) -> Result<(), Error> {
        let component = Arc::clone(component);
        let work = thetis_types::boxed_fn(move || run(&component));
        let thread = thread::Builder::new().name(name.into()).spawn(work)?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Begins to balance, and to close, found and retire shards. Nothing of that happens at level 0. Call it once.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start_balancing(
        &self,
        settings: BalancerSettings,
        host: Arc<dyn BalancerHost>,
    ) -> Result<(), Error> {
        balancer::start(&self.jobs, self.server.clone(), self.moves.clone(), settings, host)
    }

    /// Begins to try other nodes as their clients would. Call it once.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start_probing(&self, probe: AddressProbe) -> Result<(), Error> {
        let prober =
            probes::Prober { local: self.local.clone(), server: self.server.clone(), probe };
        self.spawn("cluster-probes", &Arc::new(prober), |it| it.run())
    }

    /// Begins to ask other nodes whenever this one lacks metadata. [`Standing::currency`] needs that. Call it once.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start_watching_outages(&self) -> Result<(), Error> {
        let watch =
            outage::OutageWatch { local: self.local.clone(), standing: self.standing.clone() };
        self.spawn("cluster-outage", &Arc::new(watch), |it| it.run())
    }

    /// Its background jobs.
    #[must_use]
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// The number of this node.
    #[must_use]
    pub fn node(&self) -> u32 {
        self.local.me
    }

    /// All topics, with the streams that this node serves.
    #[must_use]
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.server.catalog
    }

    /// Hands over what this node serves, so that its partitions pause only for a moment, and goes.
    pub fn leave(&self) {
        self.end();
        let served = self.server.all_served();
        let state = self.local.read_state().ok().map(|mut state| {
            state.alive.remove(&self.local.me);
            state
        });
        let (server, state) = (&self.server, &state);
        // Side by side: each may wait for replicas that are gone.
        thread::scope(|scope| {
            for served in &served {
                scope.spawn(move || match state {
                    Some(state) => {
                        server.hand_over(served, served.better_leader(server.local.me, state))
                    }
                    None => {
                        server.flush(served, false);
                        server.let_go(served);
                    }
                });
            }
        });
        drop(self.presence.lock().take());
    }

    fn end(&self) {
        self.local.end();
        self.jobs.signal_stop();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            let _ = thread.join();
        }
        self.jobs.stop();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.local.end();
        // First: a thread that moves or drains a partition may be waiting for a quorum that never comes.
        self.server.all_served().iter().for_each(|served| served.disk.stop());
        self.end();
        self.server.stop_all();
    }
}

/// The nodes and shards that metadata names now.
///
/// # Errors
/// Metadata failed or cannot be understood.
pub fn view(meta: &dyn MetaStore) -> Result<View, Error> {
    Ok(State::read(meta)?.view())
}
