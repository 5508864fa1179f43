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
//!                       +-- this node is the leader -> served: replicated disk, journal, store, catalog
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
//! | `presence` | the lease by which others see that a node is there |
//! | `level` | which records and messages the nodes may use, and raising that |
//! | `registration` | the number and the record of a starting node |
//! | `twin` | another process that runs as this node |
//! | `directories` | whether the journals that a starting node finds belong to its cluster |
//! | `invariants` | what must hold before a term changes or a shard ends |
//! | `reboot` | distrusting a disk for a while after its machine has rebooted |
//! | `identity` | which node has which replica |
//! | `takeover` | finding a new leader |
//! | `served` | a shard that this node serves, from opening to letting go |
//! | `replaced`, `without_journal` | nodes that return empty, and a shard whose replicas were on them |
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
//! | `fitness` | whether this node should lead, given its disk and its network |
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
mod caught_up;
mod confirmed;
mod copies;
mod damage;
mod directories;
mod error;
mod fitness;
mod forced;
mod health;
mod identity;
mod invariants;
mod jobs;
mod level;
mod load;
mod local;
mod moving;
mod objects;
mod operator;
mod overview;
mod placement;
mod planner;
mod presence;
mod reached;
mod reboot;
mod records;
mod recovered;
mod registration;
mod relocate;
mod replaced;
mod replicas;
mod retire;
mod served;
mod shards;
mod slow_disk;
mod status;
mod takeover;
#[cfg(test)]
mod tests;
mod time;
mod twin;
mod without_journal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use balancer::{Balancing, Host};
pub use directories::Directories;
pub use error::Error;
pub use forced::{Election, Loss, Survival, keep_only, survival};
pub use objects::Objects;
pub use overview::{NodeOverview, ShardOverview};
pub use planner::replicas::ReplicaMove;
pub use planner::votes::VOTERS_MAX;
pub use planner::{DiskUse, PlannedMove, Reason};
pub use reboot::Boot;
pub use records::Purpose;
pub use relocate::{NodeLoad, Rebalancing};
pub use slow_disk::DiskState;
use thetis_catalog::{Catalog, Defaults, Environment, Node, View};
use thetis_meta::MetaStore;
pub use thetis_replication::{
    Limits as ReplicationLimits, ReplicaService, Serving, Tcp, make_room_to_start, verify_replica,
};
use thetis_types::ShardId;
use thetis_types::clock::Clock as _;
use thetis_types::jobs::Jobs;
use thetis_types::sync::Mutex;
use thetis_types::thread::{self, JoinHandle};
pub use thetis_wal::ownership::Claimant;
pub use twin::Tenure;

use local::LocalNode;
use presence::Presence;
use records::{NodeRecord, State};
use registration::{past_terms, register, retry};
use served::Served;

/// The longest time between two looks at the state of the cluster; a change wakes earlier.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What a node needs to be part of a cluster.
pub struct Options {
    /// Metadata of the cluster, clock, randomness.
    pub environment: Environment,
    /// What topics take where they set nothing.
    pub defaults: Defaults,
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
    /// Opens the journal that a shard has in BookKeeper, if they have one. The same on all nodes.
    pub bookkeeper: Option<thetis_wal::OpenWal>,
}

/// A node of a cluster. Dropping it without [`Cluster::leave`] is what a crash is to the others.
pub struct Cluster {
    node: Arc<Running>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    jobs: Jobs,
    presence: Mutex<Option<Presence>>,
}

/// What the threads of a node share.
struct Running {
    me: u32,
    claim: twin::OwnRecord,
    environment: Environment,
    local: Arc<LocalNode>,
    time_keeper: time::TimeKeeper,
    catalog: Arc<Catalog>,
    replica_service: Arc<ReplicaService>,
    journal: thetis_journal::Options,
    objects: Option<objects::Bucket>,
    copies: Arc<copies::CopyCheck>,
    bookkeeper: Option<thetis_wal::OpenWal>,
    /// Whether the metadata is outside the nodes, and records can be.
    is_disposable: bool,
    /// Only with external metadata.
    confirmed: Option<confirmed::Confirmed>,
    absences: replaced::Absences,
    /// The last term of each shard that this node has begun, perhaps in an earlier process. Whatever ended it, the node
    /// does not begin it again: it takes the shard over, as from a lost node.
    past: Mutex<BTreeMap<ShardId, u64>>,
    /// The last term of each shard that this node has given to a leader, and when by the monotonic clock.
    given: Mutex<BTreeMap<ShardId, (u64, Duration)>>,
    /// The epoch in which each shard was found without a leader, and when by the monotonic clock.
    lost: Mutex<BTreeMap<ShardId, (u64, Duration)>>,
    served: Mutex<BTreeMap<ShardId, Arc<Served>>>,
    unopened: health::Unopened,
    opening_failure: health::OpeningFailure,
    /// Told when the journal of a shard has much to reclaim.
    reclaimer: Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>,
    /// Shards that a thread is busy with.
    busy: Mutex<BTreeSet<ShardId>>,
    /// Nodes whose lease this node has ended, and which it has not reached since.
    missed: Mutex<BTreeSet<u32>>,
    failures: fitness::TermFailures,
    disk_watch: Arc<slow_disk::DiskWatch>,
    /// See [`Cluster::set_replace_after`].
    replace_after: Mutex<Duration>,
    /// When [`Boot::wait`] has passed, by the monotonic clock.
    reboot_wait_ends: Duration,
    balancing: Mutex<balancer::Shared>,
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
        let has_shared_storage = objects.is_some() || options.bookkeeper.is_some();
        let clock = Arc::new(time::ClusterClock::new(environment.clock));
        environment.clock = clock.clone();
        let meta = Arc::clone(&environment.meta);
        let (boot, reboot_wait) = options.boot.map(|it| (it.id, it.wait)).unzip();
        let record =
            NodeRecord::new(node, name, address).at_start(boot, directory, clock.wall_ms());
        retry(keep_waiting, || identity::refuse_clone(&*meta, name, &replica_service))?;
        let read_state = || retry(keep_waiting, || State::read(&*meta));
        let at_start = options.has_external_metadata.then(read_state).transpose()?;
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
        let node = Arc::new(Running {
            me,
            claim: twin::OwnRecord::new(record),
            environment,
            catalog,
            replica_service,
            journal: options.journal,
            objects,
            copies,
            bookkeeper: options.bookkeeper,
            is_disposable: options.has_external_metadata && has_shared_storage,
            confirmed: at_start.map(confirmed::Confirmed::since),
            absences: replaced::Absences::default(),
            past: Mutex::new(past_terms(&local.state(), me)),
            given: Mutex::default(),
            lost: Mutex::default(),
            served: Mutex::default(),
            unopened: health::Unopened::default(),
            opening_failure: health::OpeningFailure::default(),
            reboot_wait_ends: clock.monotonic() + reboot_wait.unwrap_or_default(),
            time_keeper: time::TimeKeeper::new(local.clone(), clock.clone()),
            reclaimer: Arc::default(),
            busy: Mutex::default(),
            missed: Mutex::default(),
            failures: fitness::TermFailures::new(clock),
            disk_watch: Arc::new(slow_disk::DiskWatch::new(
                local.clone(),
                presence.control.clone(),
            )),
            replace_after: Mutex::new(placement::REPLACED_AFTER),
            balancing: Mutex::default(),
            local,
        });
        Cluster::start(node, presence, keep_waiting)
    }

    /// Starts the threads and jobs of a node that has registered.
    fn start(
        node: Arc<Running>,
        presence: Presence,
        keep_waiting: &dyn Fn(&Error) -> bool,
    ) -> Result<Cluster, Error> {
        node.prepare();
        retry(keep_waiting, || node.found_shards())?;
        let threads = node.start_threads()?;
        let jobs = Jobs::new(node.environment.clock.clone());
        let (threads, presence) = (Mutex::new(threads), Mutex::new(Some(presence)));
        let cluster = Cluster { node, threads, jobs, presence };
        cluster.start_jobs()?;
        Ok(cluster)
    }

    /// The number of this node.
    #[must_use]
    pub fn node(&self) -> u32 {
        self.node.me
    }

    /// All topics, with the streams that this node serves.
    #[must_use]
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.node.catalog
    }

    /// Calls `notify` whenever one of the [journals](Cluster::journals) has much to reclaim. Only the first call counts.
    pub fn when_worth_reclaiming(&self, notify: impl Fn() + Send + Sync + 'static) {
        let _ = self.node.reclaimer.set(Box::new(notify));
    }

    /// The journals of the shards that this node serves.
    #[must_use]
    pub fn journals(&self) -> Vec<thetis_journal::Journal> {
        self.node.served.lock().values().filter_map(|it| it.journal.lock().clone()).collect()
    }

    /// Hands over what this node serves, so that its partitions pause only for a moment, and goes.
    pub fn leave(&self) {
        self.end();
        let served = self.node.all_served();
        let state = State::read(&*self.node.environment.meta).ok().map(|mut state| {
            state.alive.remove(&self.node.me);
            state
        });
        let (node, state) = (&self.node, &state);
        // Side by side: each may wait for replicas that are gone.
        thread::scope(|scope| {
            for served in &served {
                scope.spawn(move || match state {
                    Some(state) => node.hand_over(served, served.better_leader(node.me, state)),
                    None => {
                        node.flush(served, false);
                        node.let_go(served.shard, served);
                    }
                });
            }
        });
        drop(self.presence.lock().take());
    }

    /// For a node that stops: fails all that waits for a shard without a quorum, which would otherwise wait for ever.
    pub fn stop_shards_without_quorum(&self) {
        let stuck = self.node.all_served().into_iter().filter(|it| !it.disk.reaches_quorum());
        stuck.for_each(|served| served.disk.stop());
    }

    fn end(&self) {
        self.node.local.end();
        self.jobs.signal_stop();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            let _ = thread.join();
        }
        self.jobs.stop();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.node.local.end();
        // First: a thread that moves or drains a partition may be waiting for a quorum that never comes.
        self.node.all_served().iter().for_each(|served| served.disk.stop());
        self.end();
        for served in std::mem::take(&mut *self.node.served.lock()).into_values() {
            served.stop();
        }
    }
}

/// The nodes and shards that metadata names now.
///
/// # Errors
/// Metadata failed or cannot be understood.
pub fn view(meta: &dyn MetaStore) -> Result<View, Error> {
    Ok(State::read(meta)?.view())
}

impl Running {
    fn start_threads(self: &Arc<Running>) -> std::io::Result<Vec<JoinHandle<()>>> {
        let spawn = |name: &str, work: fn(&Arc<Running>)| {
            let node = Arc::clone(self);
            thread::Builder::new().name(name.into()).spawn(move || work(&node))
        };
        Ok(vec![
            spawn("cluster", Running::keep_up)?,
            spawn("cluster-fitness", Running::watch_fitness)?,
            spawn("cluster-time", |it| it.time_keeper.keep_time())?,
            spawn("cluster-disk", |it| it.disk_watch.run())?,
        ])
    }

    fn keep_up(self: &Arc<Running>) {
        self.local.follow(&records::all(), || {
            match State::read(&*self.environment.meta) {
                Ok(state) => {
                    let state = Arc::new(state);
                    let seen = (Arc::clone(&state), self.environment.clock.monotonic());
                    let (before, _) = std::mem::replace(&mut *self.local.seen.lock(), seen);
                    self.note_twin(&state);
                    self.act(&state);
                    self.settle_twin(&state);
                    self.miss_others(&before, &state);
                }
                Err(error) => {
                    tracing::warn!(%error, "could not read the state of the cluster");
                    self.let_go_of_fenced();
                }
            }
            // Replicas are brought up, and nodes are missed for a while, without a change in metadata.
            false
        });
    }

    /// Stops serving the shards whose replicas have told this node of a later leader. Metadata would, if it responded.
    fn let_go_of_fenced(self: &Arc<Running>) {
        let state = self.local.state();
        let (fenced, others): (Vec<_>, Vec<_>) =
            self.all_served().into_iter().partition(|served| served.disk.is_stopped());
        // An opening that has failed for lack of metadata leaves nothing to fence, and clients would keep coming here.
        let has_given_up = state.terms.iter().any(|(shard, (term, _))| {
            term.owner == Some(self.me)
                && !term.without_journal
                && self.past.lock().get(shard) >= Some(&term.epoch)
        });
        if (has_given_up || !fenced.is_empty())
            && others.is_empty()
            && let Some(view) = self.view_of(&state).abandoned_by(self.me)
        {
            self.catalog.set_view(view);
        }
        for served in fenced {
            self.begin(served.shard, &state, move |node, _| {
                node.let_go(served.shard, &served);
                Ok(())
            });
        }
    }

    fn all_served(&self) -> Vec<Arc<Served>> {
        self.served.lock().values().cloned().collect()
    }

    fn act(self: &Arc<Running>, state: &Arc<State>) {
        self.catalog.set_view(self.view_of(state));
        let now = self.environment.clock.monotonic();
        self.absences.follow(state, now);
        // A later leader may have retired a shard while this node was cut off.
        let is_barred = self.is_fenced() || self.is_displaced();
        let is_ended = |it: &Arc<Served>| is_barred || state.retired.contains_key(&it.shard);
        for served in self.all_served().into_iter().filter(is_ended) {
            served.disk.stop();
            self.begin(served.shard, state, move |node, _| {
                node.let_go(served.shard, &served);
                Ok(())
            });
        }
        let (mut unopened, mut leaderless) = (Vec::new(), Vec::new());
        for (&shard, (term, version)) in state.terms.iter().filter(|_| !is_barred) {
            let is_mine = term.owner == Some(self.me);
            let served = self.served.lock().get(&shard).cloned();
            let is_open = served.as_ref().is_some_and(|it| it.is_open.load(Ordering::Relaxed));
            if is_mine && !is_open && !term.without_journal {
                unopened.push(shard);
            } else if term.owner.is_none() {
                leaderless.push(shard);
            }
            if let Some(served) = served {
                let is_current = is_mine && served.epoch == term.epoch;
                if is_current && !served.has_stopped() && !served.is_to_reopen(state) {
                    served.readdress(state);
                    self.offer(served, state);
                } else {
                    if is_current && served.has_stopped() {
                        self.failures.note(shard, term.epoch);
                        self.local.stop_replica_if_broken(&served);
                    }
                    // SUBTLE: an opening under way ends first. Otherwise it could give its streams to the catalog after
                    // they were taken out.
                    served.disk.stop();
                    self.begin(shard, state, move |node, _| {
                        node.let_go(shard, &served);
                        Ok(())
                    });
                }
                continue;
            }
            let is_past = self.past.lock().get(&shard).is_some_and(|past| term.epoch <= *past);
            let is_due = self.is_due_to_take_over(shard, term, state);
            if is_mine && !is_past {
                let (term, version) = (term.clone(), *version);
                self.begin(shard, state, move |node, state| {
                    node.time_keeper.seek_agreed_time(state);
                    let served = node.serve(shard, &term, version, state);
                    node.opening_failure.note(shard, &served);
                    served.inspect_err(|_| node.failures.note(shard, term.epoch))
                });
            } else if (is_mine && is_past) || is_due {
                self.begin(shard, state, move |node, state| node.take_over(shard, state));
            }
        }
        self.unopened.follow(&unopened, &leaderless, now);
    }

    /// Does something about a shard in a thread of its own, one thing at a time.
    fn begin(
        self: &Arc<Running>,
        shard: ShardId,
        state: &Arc<State>,
        act: impl FnOnce(&Arc<Running>, &State) -> Result<(), Error> + Send + 'static,
    ) {
        if !self.busy.lock().insert(shard) {
            return;
        }
        let (node, state) = (Arc::clone(self), Arc::clone(state));
        let work = move || {
            if let Err(error) = act(&node, &state) {
                tracing::warn!(%shard, %error, "a shard is not served yet");
            }
            node.busy.lock().remove(&shard);
        };
        if let Err(error) = thread::Builder::new().name("cluster-shard".into()).spawn(work) {
            tracing::warn!(%shard, %error, "no thread to look after a shard");
            self.busy.lock().remove(&shard);
        }
    }
}
