//! One history: lives of processes, one after the other or one beside the other, and the questions that
//! each new one is asked. What comes at the end is `healing`'s.

use std::sync::Arc;
use std::time::Duration;

use thetis_journal::sim::SimDisk;
use thetis_journal::{Journal, OpenError};
use thetis_stream::Stream;
use thetis_types::{Offset, Profile, schedule, thread};

use crate::chance::{Tally, below, once_in, one_of, time_below};
use crate::crew::{Crew, Rules};
use crate::healing::heal;
use crate::node::{Node, Trouble};
use crate::oracle::Death;
use crate::regrouping::regroup;
use crate::world::World;

/// How often a process that does not start is started again.
const STARTS_MAX: usize = 100;

/// Appends of a stream whose fate a new process is asked for.
const FATES_MAX: usize = 20;

/// Plays one history; what breaks an invariant panics.
pub(crate) fn play(tally: Arc<Tally>) {
    let rules = if once_in(4) { Rules::SHARED } else { Rules::ALONE };
    play_by(tally, rules, |_| {});
}

/// The same with streams in the journal, which regroups.
pub(crate) fn play_regrouping(tally: Arc<Tally>) {
    let rules = Rules { profiles: &[Profile::WalOnly], ..Rules::ALONE };
    play_by(Arc::clone(&tally), rules, |crew| {
        let (journal, tally) = (crew.node.journal.clone(), Arc::clone(&tally));
        crew.repeat("regrouping", Duration::from_millis(100), move || regroup(&journal, &tally));
    });
}

/// `equip` is called with each process that has its disk for itself.
fn play_by(tally: Arc<Tally>, rules: Rules, equip: impl Fn(&mut Crew)) {
    let world = Arc::new(World::new(tally, rules.is_shared));
    let trouble = Trouble { objects: one_of(&[0, 5, 50]), meta: one_of(&[0, 20, 200]) };
    let mut death = Death::Closed;
    for _ in 0..2 + below(4) {
        let node = begin(&world, &mut death, trouble);
        look(&world, &node, death);
        let mut crew = Crew::start(&world, node, rules);
        equip(&mut crew);
        thread::sleep(time_below(Duration::from_secs(10)));
        death = match rules.is_shared {
            true => replace(&world, crew, trouble, rules),
            false => crew.end(one_of(&DEATHS)),
        };
    }
    heal(&world, death);
}

pub(crate) const DEATHS: [Death; 5] =
    [Death::Closed, Death::Killed, Death::Killed, Death::Power, Death::Power];

/// Another machine goes on with the streams while the first still lives, or is paused.
fn replace(world: &Arc<World>, first: Crew, trouble: Trouble, rules: Rules) -> Death {
    if once_in(2) {
        first.node.line.hold(time_below(Duration::from_secs(20)));
    }
    *world.disk.lock() = SimDisk::new(schedule::draw());
    let node = begin(world, &mut Death::Closed, trouble);
    let second = Crew::start(world, node, rules);
    world.tally.count("taken over");
    thread::sleep(time_below(Duration::from_secs(10)));
    first.end(one_of(&DEATHS));
    thread::sleep(time_below(Duration::from_secs(10)));
    second.end(one_of(&DEATHS)).max(Death::Killed)
}

/// Starts a process after `death`, which may become another when that goes wrong.
pub(crate) fn begin(world: &World, death: &mut Death, trouble: Trouble) -> Node {
    for _ in 0..STARTS_MAX {
        let disk = world.disk.lock().clone();
        if once_in(6) {
            disk.crash_after(below(60));
        }
        let started = Node::start(world, disk.clone(), trouble);
        if disk.crashed() {
            drop(started);
            world.tally.count("power fails while opening");
            *world.disk.lock() = disk.crash();
            *death = Death::Power;
            continue;
        }
        disk.crash_after(u64::MAX);
        match started {
            Ok(node) => return node,
            Err(why) => {
                schedule::note(format_args!("did not start: {why}"));
                world.tally.count("start failed");
                thread::sleep(Duration::from_secs(1));
            }
        }
    }
    panic!("a store did not open in {STARTS_MAX} tries");
}

/// Compares all streams of a store that was just opened, by nobody else, with what was promised.
pub(crate) fn look(world: &World, node: &Node, death: Death) {
    let oracle = &world.oracle;
    let damage = &node.found.damage;
    assert!(damage.is_empty(), "ACK-DURABLE: a crash left damage: {damage:?}");
    let locked = Journal::open(Arc::new(node.disk.clone()), Default::default());
    assert!(matches!(locked, Err(OpenError::Held)), "ONE-AUTHORITY: a second owner of the disk");
    for id in oracle.streams() {
        let Some(stream) = node.store.get(id) else {
            assert!(!oracle.must_exist(id), "ACK-DURABLE: {id} is gone, and nobody deleted it");
            oracle.deleted(id);
            continue;
        };
        let end = stream.committed_end();
        schedule::note(format_args!("{id} ends at {end} after {death:?}"));
        oracle.reopened(id, death, end);
        scan(world, &stream);
        if world.is_under_way() {
            continue;
        }
        let mut settled = oracle.scanned(id);
        while settled.len() > FATES_MAX {
            settled.swap_remove(usize::try_from(below(settled.len() as u64)).expect("a length"));
        }
        for (value, attempt, seen) in settled {
            if let Ok(fate) = stream.recover_append(attempt) {
                oracle.fate(id, value, seen, fate);
            }
        }
    }
}

/// Reads all of a stream, however often it has to ask.
pub(crate) fn scan(world: &World, stream: &Stream) {
    let mut from = Offset(0);
    let mut tries = 0;
    loop {
        let before = world.oracle.before_read(stream.id());
        match stream.scan(from, 10_000) {
            Ok(read) => match world.oracle.read(stream.id(), from, before, &read) {
                Some(next) => from = next,
                None => return,
            },
            Err(error) => {
                tries += 1;
                assert!(tries < 1_000, "SAME-VIEW: {} cannot be read: {error}", stream.id());
                thread::sleep(Duration::from_secs(1));
            }
        }
    }
}
