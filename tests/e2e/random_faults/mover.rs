//! Moves random partitions to random nodes in the background, so that other faults meet moves at any step.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp};
use thetis_e2e::seed::Dice;

use super::nodes::{Supervisor, request};

/// Moves at a time. One that waits for a paused node does not stop the others.
const THREADS: usize = 3;
/// The pause of a thread between two moves. Clients have to make progress in between.
const MOVE_EVERY: Duration = Duration::from_millis(150);

/// How rarely a whole topic of Kafka's coordinators moves instead of one partition.
const COORDINATORS_ONCE_IN: u64 = 100;
const COORDINATORS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

const TOPICS: &str = "/admin/v2/persistent/public/default";

pub(super) struct Mover {
    /// Of each node, the listeners for Pulsar's clients, for Pulsar's admin API, and for operators.
    brokers: Vec<String>,
    webs: Vec<String>,
    admins: Vec<String>,
    until: Mutex<Instant>,
    done: AtomicU64,
    coordinators_done: AtomicU64,
}

impl Mover {
    /// It moves nothing yet. Its threads end when it is dropped.
    pub(super) fn start(nodes: &Supervisor, dice: &mut Dice) -> Arc<Mover> {
        let mover = Arc::new(Mover {
            brokers: nodes.cluster.addresses(Pulsar),
            webs: nodes.cluster.addresses(PulsarHttp),
            admins: nodes.cluster.addresses(Admin),
            until: Mutex::new(Instant::now()),
            done: AtomicU64::new(0),
            coordinators_done: AtomicU64::new(0),
        });
        for _ in 0..THREADS {
            let (mover, dice) = (Arc::downgrade(&mover), Dice::new(dice.next_u64()));
            thread::spawn(move || run(&mover, dice));
        }
        mover
    }

    /// Moves partitions for so long from now on.
    pub(super) fn move_for(&self, time: Duration) {
        *self.until.lock().expect("no holder panics") = Instant::now() + time;
    }

    /// How many moves were confirmed.
    pub(super) fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// The same for whole topics of coordinators, which [`Mover::done`] leaves out.
    pub(super) fn coordinators_done(&self) -> u64 {
        self.coordinators_done.load(Ordering::Relaxed)
    }

    fn move_coordinators(&self, dice: &mut Dice) -> Option<()> {
        let admin = &self.admins[dice.index(self.admins.len())];
        let (_, cluster) = request(admin, "GET", "/cluster")?;
        let topic = COORDINATORS[dice.index(COORDINATORS.len())];
        let path = format!("/cluster/move?topic={topic}&node={}", cluster["node"]);
        (request(admin, "POST", &path)?.1["pending"] == 0).then_some(())
    }

    /// Pulsar's admin API lists the partitions of all protocols. `None` if a request failed.
    fn move_one(&self, dice: &mut Dice) -> Option<()> {
        let web = &self.webs[dice.index(self.webs.len())];
        let (_, names) = request(web, "GET", TOPICS)?;
        let names = names.as_array().filter(|all| !all.is_empty())?;
        let name = names[dice.index(names.len())].as_str()?.rsplit('/').next()?;
        let lookup = format!("/lookup/v2/topic/persistent/public/default/{name}");
        let (_, found) = request(web, "GET", &lookup)?;
        let leader = found["brokerUrl"].as_str()?;
        let others: Vec<_> = self.brokers.iter().filter(|it| !leader.ends_with(*it)).collect();
        let target = others[dice.index(others.len())];
        let unload = format!("{TOPICS}/{name}/unload?destinationBroker={target}");
        (request(web, "PUT", &unload)?.0 == 204).then_some(())
    }
}

fn run(mover: &Weak<Mover>, mut dice: Dice) {
    while let Some(mover) = mover.upgrade() {
        let is_due = Instant::now() < *mover.until.lock().expect("no holder panics");
        let (moved, count) = match is_due {
            true if dice.once_in(COORDINATORS_ONCE_IN) => {
                (mover.move_coordinators(&mut dice), &mover.coordinators_done)
            }
            true => (mover.move_one(&mut dice), &mover.done),
            false => (None, &mover.done),
        };
        count.fetch_add(moved.is_some().into(), Ordering::Relaxed);
        drop(mover);
        thread::sleep(MOVE_EVERY);
    }
}
