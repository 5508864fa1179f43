//! The operators of a history: they move, trim and delete at random while faults strike.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, Format, MoveRequest, Topic, TopicId, TopicSpec};
use thetis_stream::{Append, Stream};
use thetis_types::{Entry, Offset, schedule, thread};

use super::undo::Mistakes;
use crate::chance::{Tally, below, once_in, one_of};
use crate::cluster::clients::{Clients, served};
use crate::disk::Line;

/// Topics that are created, moved and deleted, again and again under the same names.
const SCRATCH: [&str; 2] = ["scratch-a", "scratch-b"];

const PAUSE_MS_MAX: u64 = 700;

/// One on each node. Its locks are not the simulation's: nobody else runs while one is held.
pub(in crate::cluster) struct Operators {
    clients: Arc<Clients>,
    tally: Arc<Tally>,
    pub(in crate::cluster) are_working: AtomicBool,
    /// The processes whose operator is in the middle of something.
    busy: Mutex<Vec<Arc<Line>>>,
    /// The topics whose deletion was confirmed.
    deleted: Mutex<BTreeSet<TopicId>>,
    pub(super) mistakes: Mistakes,
}

impl Operators {
    pub(super) fn new(clients: Arc<Clients>, tally: Arc<Tally>) -> Operators {
        Operators {
            clients,
            tally,
            are_working: AtomicBool::new(false),
            busy: Mutex::default(),
            deleted: Mutex::default(),
            mistakes: Mistakes::default(),
        }
    }

    /// Whether no operator that runs is in the middle of something.
    pub(super) fn are_idle(&self) -> bool {
        self.busy.lock().iter().all(|line| line.is_cut())
    }

    /// Starts the operator of a process, who ends with it.
    pub(in crate::cluster) fn attend(self: &Arc<Self>, catalog: &Arc<Catalog>, line: &Arc<Line>) {
        let (operators, catalog, line) = (self.clone(), catalog.clone(), line.clone());
        thread::spawn(move || {
            while !line.is_cut() {
                if operators.are_working.load(Ordering::Relaxed) {
                    operators.busy.lock().push(line.clone());
                    operators.act(&catalog);
                    operators.busy.lock().retain(|it| !Arc::ptr_eq(it, &line));
                }
                if once_in(4) {
                    reclaim(&catalog);
                }
                thread::sleep(Duration::from_millis(below(PAUSE_MS_MAX)));
            }
        });
    }

    fn act(&self, catalog: &Catalog) {
        match below(13) {
            0..5 => _ = self.move_any(catalog),
            5 => self.trim_any(catalog),
            6 => self.create_or_delete(catalog),
            10.. => _ = self.mistakes.act(catalog, &self.clients, &self.tally),
            _ => {
                for topic in SCRATCH.iter().filter_map(|name| catalog.get(name)) {
                    topic.here().for_each(|stream| self.write_scratch(&topic, stream));
                }
            }
        }
    }

    fn move_any(&self, catalog: &Catalog) -> Option<()> {
        let mut topics = catalog.list();
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        let topic = any_of(topics)?;
        let partition = any_of(topic.partitions.iter().collect())?;
        let view = catalog.view();
        let (to, shard) = any_of(view.shards.iter().collect())?;
        let replicas = if once_in(8) { shard.replicas.clone() } else { Vec::new() };
        let request = MoveRequest { to: *to, drains: once_in(3), replicas };
        let done = match partition.here() {
            // Beside the node's own thread, which may be moving the same partition.
            Some(stream) if once_in(2) => catalog.moves.move_now(&topic, stream, &request),
            _ => catalog.moves.request(&[(partition.id(), request.clone())]),
        };
        schedule::note(format_args!("{} {}: {request:?}: {done:?}", topic.name, partition.id()));
        done.ok()
    }

    fn trim_any(&self, catalog: &Catalog) {
        if let Some(stream) = any_of(served(catalog)) {
            self.clients.trim(&stream, Offset(below(stream.committed_end().0 / 2 + 1)));
        }
    }

    fn create_or_delete(&self, catalog: &Catalog) {
        let name = one_of(&SCRATCH);
        if catalog.get(name).is_none() {
            let (name, format) = (name.to_owned(), Format::Kafka);
            let spec = TopicSpec { name, partitions: 2, format, configs: Default::default() };
            // Another node may have been faster.
            let _ = catalog.create(spec);
        } else if let Ok(topic) = catalog.delete(name) {
            self.tally.count("topic: deleted");
            self.deleted.lock().insert(topic.id);
        }
    }

    fn write_scratch(&self, topic: &Topic, stream: &Stream) {
        let is_deleted = self.deleted.lock().contains(&topic.id);
        assert!(!(takes_record(stream) && is_deleted), "a deleted topic takes a record");
    }
}

pub(super) fn any_of<T>(mut all: Vec<T>) -> Option<T> {
    let chosen = usize::try_from(below(all.len().max(1) as u64)).expect("below a length");
    (!all.is_empty()).then(|| all.swap_remove(chosen))
}

pub(super) fn takes_record(stream: &Stream) -> bool {
    let appending = stream.append(&Append::of(Entry::of_record("scratch".into(), 0)));
    appending.and_then(|it| it.wait()).is_ok()
}

/// Maintenance, without which a part that was collected keeps its record and its files.
pub(super) fn reclaim(catalog: &Catalog) {
    // The next round makes up for one that fails.
    catalog.stores().iter().for_each(|store| drop(store.reclaim()));
}
