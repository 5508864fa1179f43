//! Calls to brokers, from clients and from other nodes. A request travels over the simulated network, so it may arrive long
//! after its sender has given up or died.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_cluster::Cluster;
use thetis_types::sync::{Condvar, Mutex, MutexGuard, mpsc};
use thetis_types::{schedule, thread};

use super::Broker;
use crate::chance::{Tally, below};
use crate::cluster::network::Net;
use crate::disk::Line;

/// The node number of clients. They reach every node, also one that is cut off.
pub(in crate::cluster) const CLIENT: u32 = 0;
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a worker waits for another job.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The simulated time at which a caller gives up.
#[derive(Clone, Copy)]
pub(in crate::cluster) struct Deadline(Duration);

impl Deadline {
    pub(super) fn of_call() -> Deadline {
        Deadline(schedule::elapsed() + RESPONSE_WAIT_MAX)
    }

    pub(super) fn left(self) -> Duration {
        self.0.saturating_sub(schedule::elapsed())
    }
}

/// The brokers of all nodes.
pub(in crate::cluster) struct Brokers {
    pub(in crate::cluster) tally: Arc<Tally>,
    net: Arc<Net>,
    /// Whether they compact a partition.
    compacts: bool,
    /// Not a lock of the simulation: nobody else runs while it is held.
    by_node: parking_lot::Mutex<BTreeMap<u32, Weak<Broker>>>,
    workers: Mutex<Workers>,
    has_jobs: Condvar,
}

#[derive(Default)]
struct Workers {
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    idle: usize,
}

impl Brokers {
    pub(in crate::cluster) fn new(net: Arc<Net>, tally: Arc<Tally>, compacts: bool) -> Brokers {
        Brokers {
            tally,
            net,
            compacts,
            by_node: parking_lot::Mutex::default(),
            workers: Mutex::default(),
            has_jobs: Condvar::new(),
        }
    }

    /// Starts the broker of a process, which ends with it.
    pub(in crate::cluster) fn start(self: &Arc<Self>, cluster: &Cluster, line: &Arc<Line>) {
        let broker = Arc::new(Broker {
            node: cluster.node(),
            line: line.clone(),
            catalog: cluster.catalog().clone(),
            brokers: self.clone(),
            partitions: Mutex::default(),
            transactions: Default::default(),
            groups: Default::default(),
            cursor_logs: Mutex::default(),
            subscription: Mutex::default(),
        });
        broker.catalog.hooks.register(Arc::<Broker>::downgrade(&broker));
        self.by_node.lock().insert(broker.node, Arc::downgrade(&broker));
        if self.compacts {
            let broker = broker.clone();
            thread::spawn(move || broker.compact());
        }
        thread::spawn(move || broker.maintain());
    }

    pub(in crate::cluster) fn get(&self, node: u32) -> Option<Arc<Broker>> {
        let broker = self.by_node.lock().get(&node)?.upgrade();
        broker.filter(|broker| !broker.line.is_cut())
    }

    /// Any broker that believes it serves a partition, also one that was replaced long ago.
    pub(in crate::cluster) fn serving(&self, topic: &str, index: usize) -> Option<Arc<Broker>> {
        let nodes: Vec<u32> = self.by_node.lock().keys().copied().collect();
        let all = nodes.into_iter().filter_map(|node| self.get(node));
        let serving: Vec<_> = all.filter(|it| it.stream(topic, index).is_some()).collect();
        let chosen = below(serving.len().max(1) as u64);
        serving.into_iter().nth(usize::try_from(chosen).expect("there are few"))
    }

    /// Has `broker` handle a request of the node `from`. `None` if no response comes in time.
    pub(in crate::cluster) fn call<T: Send + 'static>(
        self: &Arc<Self>,
        from: u32,
        broker: Arc<Broker>,
        handle: impl FnOnce(&Arc<Broker>, Deadline) -> T + Send + 'static,
    ) -> Option<T> {
        let (net, deadline) = (self.net.clone(), Deadline::of_call());
        let (responder, response) = mpsc::sync_channel(1);
        self.run(move || {
            let (to, line) = (broker.node, &broker.line);
            // A process that is paused stops at each call of its line.
            let is_alive = || line.call(Duration::ZERO).is_ok();
            if (from == to || net.carry((from, to), || !line.is_cut())) && is_alive() {
                let response = handle(&broker, deadline);
                if is_alive()
                    && (from == to || net.carry((to, from), || !deadline.left().is_zero()))
                {
                    // The caller may have given up.
                    let _ = responder.try_send(response);
                }
            }
        });
        response.recv_timeout(deadline.left()).ok()
    }

    /// Begins `job` at once. Threads are used again, because each one costs a real one.
    pub(super) fn run(self: &Arc<Self>, job: impl FnOnce() + Send + 'static) {
        let mut workers = self.workers.lock();
        workers.jobs.push_back(Box::new(job));
        let has_worker = workers.jobs.len() <= workers.idle;
        drop(workers);
        if has_worker {
            self.has_jobs.notify_one();
        } else {
            let brokers = self.clone();
            thread::spawn(move || brokers.work());
        }
    }

    fn work(&self) {
        let mut workers = self.workers.lock();
        loop {
            while let Some(job) = workers.jobs.pop_front() {
                MutexGuard::unlocked(&mut workers, job);
            }
            workers.idle += 1;
            let waited = self.has_jobs.wait_for(&mut workers, IDLE_MAX);
            workers.idle -= 1;
            if waited.timed_out() && workers.jobs.is_empty() {
                return;
            }
        }
    }
}
