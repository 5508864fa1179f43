//! A process at work: its clients, whoever gives back space, and whoever makes devices fail. Owns its
//! ends: closed, killed, or without power.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_journal::sim::{Call, Fault, SimDisk};
use thetis_types::thread::{self, JoinHandle};
use thetis_types::{Durability, Profile, schedule};

use crate::chance::{Tally, below, once_in, one_of, time_below};
use crate::client::Client;
use crate::node::Node;
use crate::oracle::Death;
use crate::world::World;

/// What a history allows its clients.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) profiles: &'static [Profile],
    pub(crate) levels: &'static [Durability],
    /// Another process may be at work on the same streams: what is read may be old.
    pub(crate) is_shared: bool,
}

impl Rules {
    /// A process has its disk and metadata for itself.
    pub(crate) const ALONE: Rules = Rules {
        profiles: &Profile::BUILT_IN,
        levels: &[Durability::Disk, Durability::Disk, Durability::Os, Durability::Memory],
        is_shared: false,
    };
    /// Several machines share streams that live in objects.
    pub(crate) const SHARED: Rules = Rules {
        profiles: &[Profile::ObjectWalSyncObject],
        levels: &[Durability::Disk],
        is_shared: true,
    };
}

/// A process at work.
pub(crate) struct Crew {
    world: Arc<World>,
    pub(crate) node: Arc<Node>,
    ends: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

fn start(name: &str, run: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    let started = thread::Builder::new().name(name.into()).spawn(run);
    started.expect("the machine has room for a thread")
}

impl Crew {
    pub(crate) fn start(world: &Arc<World>, node: Node, rules: Rules) -> Crew {
        let mut crew = Crew::idle(world, node);
        for _ in 0..2 + below(4) {
            let client = Client {
                world: Arc::clone(world),
                node: Arc::clone(&crew.node),
                ends: Arc::clone(&crew.ends),
                rules,
            };
            crew.threads.push(start("client", move || client.work()));
        }
        crew.disturb();
        crew
    }

    /// A process without clients and faults.
    pub(crate) fn idle(world: &Arc<World>, node: Node) -> Crew {
        Crew {
            world: Arc::clone(world),
            node: Arc::new(node),
            ends: Arc::default(),
            threads: Vec::new(),
        }
    }

    /// From now on space is given back, and devices fail.
    pub(crate) fn disturb(&mut self) {
        let Crew { world, node, ends, threads } = self;
        let (keeper, until, tally) = (node.clone(), ends.clone(), world.tally.clone());
        threads.push(start("keeper", move || keep(&keeper, &until, &tally)));
        let (victim, until, around) = (node.clone(), ends.clone(), world.clone());
        threads.push(start("faults", move || strike(&around, &victim, &until)));
    }

    /// A thread repeats `step` until the process ends, with pauses of about `pause`.
    pub(crate) fn repeat(&mut self, name: &str, pause: Duration, step: impl Fn() + Send + 'static) {
        let ends = self.ends.clone();
        self.threads.push(start(name, move || {
            while !ends.load(Ordering::Relaxed) {
                step();
                thread::sleep(pause / 2 + time_below(pause * 6));
            }
        }));
    }

    /// The process ends, by `death` or one like it; the world has what is left on its disk.
    pub(crate) fn end(self, death: Death) -> Death {
        let Crew { world, node, ends, threads } = self;
        let left = match death {
            Death::Closed => node.disk.clone(),
            Death::Killed => dies(&node, SimDisk::kill),
            Death::Power => dies(&node, SimDisk::crash),
        };
        ends.store(true, Ordering::Relaxed);
        if death != Death::Closed {
            // Nobody hears the answers; this only ends the threads.
            node.disk.stall(false);
            let _ = node.store.close();
        }
        for thread in threads {
            thread.join().expect("a panic ends the simulation");
        }
        let is_closed = death == Death::Closed && node.store.close().is_ok();
        drop(node);
        left.fail(None);
        left.set_capacity(u64::MAX);
        *world.disk.lock() = left;
        let (what, death) = match death {
            Death::Closed if is_closed => ("closed", Death::Closed),
            Death::Closed => ("close failed", Death::Killed),
            Death::Killed => ("process killed", Death::Killed),
            Death::Power => ("power failed", Death::Power),
        };
        schedule::note(format_args!("{what}"));
        world.tally.count(what);
        death
    }
}

/// From now on the process reaches nothing. Returns what the next one finds.
fn dies(node: &Node, left: impl FnOnce(&SimDisk) -> SimDisk) -> SimDisk {
    node.line.cut();
    left(&node.disk)
}

/// Gives back space, again and again.
fn keep(node: &Node, ends: &AtomicBool, tally: &Tally) {
    while !ends.load(Ordering::Relaxed) {
        thread::sleep(time_below(Duration::from_secs(1)));
        match node.store.reclaim() {
            Ok(_) => tally.count("reclaim"),
            Err(error) => {
                schedule::note(format_args!("reclaim: {error}"));
                tally.count("reclaim failed");
            }
        }
    }
}

/// Calls of a disk that fail.
const CALLS: [(Call, &str); 9] = [
    (Call::Sync, "disk: flush fails"),
    (Call::Write, "disk: write fails"),
    (Call::Create, "disk: create fails"),
    (Call::Open, "disk: open fails"),
    (Call::Read, "disk: read fails"),
    (Call::Rename, "disk: rename fails"),
    (Call::Remove, "disk: remove fails"),
    (Call::SyncDir, "disk: directory flush fails"),
    (Call::Truncate, "disk: truncate fails"),
];

/// Faults of devices, one after the other.
fn strike(world: &World, node: &Node, ends: &AtomicBool) {
    let is_quiet = once_in(3);
    while !ends.load(Ordering::Relaxed) {
        thread::sleep(time_below(Duration::from_secs(3)));
        if is_quiet || ends.load(Ordering::Relaxed) {
            continue;
        }
        let disk = &node.disk;
        let name = match below(9) {
            0 => {
                let (call, name) = one_of(&CALLS);
                disk.fail(Some(Fault { call, after: below(10), sticky: once_in(3) }));
                name
            }
            1 => {
                disk.set_capacity(disk.used() + below(60_000));
                thread::sleep(time_below(Duration::from_secs(2)));
                disk.set_capacity(u64::MAX);
                "disk: full"
            }
            2 => {
                disk.stall(true);
                thread::sleep(time_below(Duration::from_secs(2)));
                disk.stall(false);
                "disk: stalls"
            }
            3 | 4 => {
                node.objects.set_away(true);
                thread::sleep(time_below(Duration::from_secs(10)));
                node.objects.set_away(false);
                "objects: away"
            }
            5 => {
                let hours = i64::try_from(below(60)).expect("small") - 30;
                world.time.set_wall(hours * 60 * 60 * 1000);
                "wall clock jumps"
            }
            6 => {
                node.line.hold(time_below(Duration::from_secs(10)));
                "process pauses"
            }
            _ => {
                world.settle();
                "late requests arrive"
            }
        };
        schedule::note(format_args!("{name}"));
        world.tally.count(name);
    }
}
