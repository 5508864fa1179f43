//! Histories of a copied partition: the product's follower on the real core, while processes die, devices fail, and the
//! source compacts, trims and loses records. `source` is a model of that partition, `judge` has the promises.

mod judge;
mod source;

use std::sync::Arc;
use std::time::Duration;

use thetis_kafka::partition::Partition;
use thetis_kafka::wire::ErrorCode;
use thetis_link::follow::{Follower, Obstacle};
use thetis_report::links::LinkStop;
use thetis_stream::StreamSpec;
use thetis_types::schedule::note;
use thetis_types::sync::Mutex;
use thetis_types::{Durability, Profile, StreamId, thread};

use self::source::Source;
use crate::chance::{Tally, below, once_in, one_of};
use crate::crew::Crew;
use crate::history::{DEATHS, begin};
use crate::kafka::front::EXPIRATION;
use crate::node::Trouble;
use crate::oracle::Death;
use crate::world::World;
use crate::{Outcome, Setting, run};

/// The faults that are planted in the code of links.
pub const FAULTS: [&str; 7] = [
    "link: a batch that is there is appended",
    "link: a diverging epoch is ignored",
    "link: a failover aborts nothing",
    "link: gaps are closed",
    "link: the last record is not compared",
    "link: transactions are not followed",
    "link: trimmed records are skipped",
];

/// Fetches within which the last process, whose devices do not fail, must have caught up or stopped.
const FINAL_FETCHES: usize = 300;

/// The link in one process.
struct Copier {
    partition: Arc<Partition>,
    follower: Follower,
    source: Arc<Mutex<Source>>,
    tally: Arc<Tally>,
    /// As the source counts them.
    connection: u64,
    stopped: Option<LinkStop>,
}

/// Plays one history.
#[must_use]
pub fn play(setting: Setting) -> Outcome {
    run(setting, |tally| {
        let world = &Arc::new(World::new(tally, false));
        let (stream, source) = (create(world), Arc::new(Mutex::new(Source::new())));
        let trouble = Trouble { objects: one_of(&[0, 50]), meta: one_of(&[0, 20]) };
        for _ in 0..3 + below(3) {
            let mut crew = Crew::idle(world, begin(world, &mut Death::Closed, trouble));
            let copier = Mutex::new(Copier::new(world, &crew, stream, &source));
            crew.repeat("fetcher", Duration::from_millis(20), move || copier.lock().step());
            let (changed, tally) = (source.clone(), world.tally.clone());
            crew.repeat("source", Duration::from_millis(10), move || {
                tally.count(changed.lock().step())
            });
            crew.disturb();
            thread::sleep(Duration::from_millis(below(1_500)));
            crew.end(one_of(&DEATHS));
        }
        let crew = Crew::idle(world, begin(world, &mut Death::Closed, Trouble::default()));
        Copier::new(world, &crew, stream, &source).finish();
        crew.end(Death::Closed);
    })
}

fn create(world: &Arc<World>) -> StreamId {
    let crew = Crew::idle(world, begin(world, &mut Death::Closed, Trouble::default()));
    let spec = StreamSpec {
        profile: if once_in(2) { Profile::WalOnly } else { one_of(&Profile::BUILT_IN) },
        durability: Some(Durability::Disk),
        label: "simulated".into(),
        ..StreamSpec::default()
    };
    let stream = crew.node.store.create(&[spec]).expect("nothing fails yet")[0].id();
    crew.end(Death::Closed);
    stream
}

impl Copier {
    fn new(world: &World, crew: &Crew, stream: StreamId, source: &Arc<Mutex<Source>>) -> Copier {
        let store = &crew.node.store;
        let stream = store.get(stream).expect("it is never deleted");
        let partition = Arc::new(Partition::new(stream, store.meta().clone(), EXPIRATION));
        let mut follower = Follower::new(partition.clone(), None);
        follower.is_compacted = source.lock().is_compacted;
        let (source, tally) = (source.clone(), world.tally.clone());
        Copier { partition, follower, source, tally, connection: 0, stopped: None }
    }

    /// A fetch, or an operator's act.
    fn step(&mut self) {
        match self.stopped {
            Some(LinkStop::Trimmed) if once_in(5) => {
                (self.stopped, self.follower.skips_trimmed) = (None, true);
            }
            Some(_) => {}
            None if once_in(20) => drop(self.partition.save()),
            None => self.fetch(),
        }
    }

    fn fetch(&mut self) {
        let Err(Obstacle { stop, message }) = self.try_fetch() else { return };
        note(format_args!("link: {message}"));
        if let Some(stop) = stop {
            judge::stop(&self.source.lock(), self.partition.stream(), stop, &message);
            self.tally.count(if stop == LinkStop::Trimmed {
                "link: trimmed"
            } else {
                "link: diverged"
            });
        }
        self.stopped = stop;
    }

    fn try_fetch(&mut self) -> Result<(), Obstacle> {
        let wanted = self.follower.wanted()?;
        let (response, connection, start) = {
            let source = self.source.lock();
            (source.fetch(wanted), source.connection, source.start)
        };
        if std::mem::replace(&mut self.connection, connection) != connection {
            self.follower.lose_place();
        } else if response.error_code == ErrorCode::None {
            self.follower.take(wanted, &response, 0)?;
        } else {
            // Before the follower acts: it may write markers, and fail.
            if self.follower.skips_trimmed {
                self.source.lock().skipped_until = start;
            }
            self.follower.out_of_range(wanted, start, 0)?;
        }
        Ok(())
    }

    /// Catches up with a source that stands still, and fails over.
    fn finish(mut self) {
        // Before the state is saved or loaded again, so that what this process learns while it copies is judged, too.
        for _ in 0..20 {
            self.source.lock().write();
        }
        for _ in 0..FINAL_FETCHES {
            if self.stopped.is_none() {
                self.fetch();
            }
        }
        self.follower.settle().expect("nothing fails");
        let source = self.source.lock().clone();
        judge::copy(&source, &self.partition, self.stopped.is_none());
        self.follower.abort_open(0).expect("nothing fails");
        let end = self.partition.stream().committed_end();
        assert_eq!(
            self.partition.stable_end().ok(),
            Some(end),
            "a transaction outlives the failover"
        );
    }
}
