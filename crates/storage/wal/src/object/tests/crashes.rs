//! Histories drawn from a seed, over stores that refuse, answer late or not at all, with engines that
//! are gone from one moment to the next: what was acknowledged is there, densely, and was written once.

use std::collections::BTreeMap;

use thetis_meta::keyspace;
use thetis_object::Cause;
use thetis_types::testing::eventually;

use super::*;

/// Logs of one history.
const LOGS: u64 = 3;

/// Seeds of one run; more with `OBJECT_LOG_SEEDS`.
fn seeds() -> u64 {
    std::env::var("OBJECT_LOG_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(60)
}

/// Merges what it can, and keeps the sources no longer than it must.
fn eager() -> Options {
    let sources_kept = Duration::ZERO;
    let sizes = Options { object_bytes: 60, object_bytes_max: 120, ..at_once() };
    Options { merged_bytes_max: 1_000, sources_kept, erase_within: Duration::ZERO, ..sizes }
}

impl World {
    fn set_faults(&self, objects: FaultRates, meta: MetaFaults) {
        self.faulty_objects.set_rates(objects);
        self.faulty_meta.set_rates(meta);
    }

    fn draw(&self, below: u64) -> u64 {
        self.entropy.next_u64() % below
    }

    /// Opens, however often that is refused.
    fn reopen(&self, fencing: Fencing) -> ObjectWal {
        loop {
            let opened = match fencing {
                Fencing::Heads => self.open_with(eager()),
                Fencing::Terms => self.lead_in_some_form(),
            };
            match opened {
                Ok(wal) => return wal,
                Err(OpenError::Meta(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Most leaders write commit records: at once, or after some objects, as when the level of a cluster rises.
    fn lead_in_some_form(&self) -> Result<ObjectWal, OpenError> {
        let head_pieces_max = 1 + usize::try_from(self.draw(3)).unwrap();
        let wal = self.lead_with(Options { head_pieces_max, ..eager() })?;
        let from = [0, 0, 0, 5, usize::MAX][usize::try_from(self.draw(5)).unwrap()];
        let objects = AtomicUsize::new(0);
        Ok(wal.with_commit_records(move || objects.fetch_add(1, Ordering::Relaxed) >= from))
    }
}

/// What keeps an engine out that does not know that it was followed.
#[derive(Clone, Copy)]
enum Fencing {
    /// The version of each log's head.
    Heads,
    /// A term that guards all its writes, so that it may write commit records.
    Terms,
}

/// An engine with an owner of each log, and what they have appended and not heard of.
struct Run {
    wal: ObjectWal,
    owners: Vec<Owner>,
    unheard: Vec<Vec<(Position, Offset, u64)>>,
}

/// What must hold of a log, whoever owns it: from where it may be read, and the nonce of each entry
/// that was acknowledged.
#[derive(Default)]
struct Truth {
    start: Offset,
    acknowledged: BTreeMap<Offset, u64>,
}

impl Run {
    fn new(world: &World, epoch: u32, fencing: Fencing) -> Run {
        let wal = world.reopen(fencing);
        let owners = (1..=LOGS).map(|log| Owner::new(&wal, log, epoch)).collect();
        Run { wal, owners, unheard: vec![Vec::new(); usize::try_from(LOGS).unwrap()] }
    }

    fn step(&mut self, world: &World, truths: &mut [Truth]) {
        let which = usize::try_from(world.draw(LOGS)).unwrap();
        let (owner, truth) = (&mut self.owners[which], &mut truths[which]);
        let unheard = &mut self.unheard[which];
        match world.draw(10) {
            0 => {
                if let Some(last) = truth.acknowledged.keys().next_back() {
                    truth.start = truth.start.max(Offset(world.draw(last.0 + 1)));
                }
                if truth.start <= owner.head.end {
                    owner.log.trim(truth.start);
                }
            }
            1 => drop(self.wal.reclaim()),
            2 => {
                let Some((at, ..)) = unheard.last() else { return };
                if owner.log.wait(*at, Durability::Disk).is_ok() {
                    for (_, base, nonce) in unheard.drain(..) {
                        let other = truth.acknowledged.insert(base, nonce);
                        assert_eq!(other, None, "{base} was acknowledged twice");
                    }
                }
                unheard.clear();
            }
            _ => {
                let (base, nonce) = (owner.head.end, world.entropy.next_u64());
                if let Ok(at) = owner.put_as(1 + u32::try_from(world.draw(3)).unwrap(), nonce) {
                    unheard.push((at, base, nonce));
                }
            }
        }
    }
}

/// Opens over stores that answer, and looks for everything that was acknowledged.
fn check_all(world: &World, truths: &[Truth]) {
    let wal = world.open();
    for (log, truth) in (1..).zip(truths) {
        let owner = Owner::new(&wal, log, 99);
        let from = truth.start.min(owner.head.end);
        owner.check(from.0);
        let found: BTreeMap<Offset, u64> = owner
            .log
            .headers(from, owner.head.end, usize::MAX)
            .unwrap()
            .iter()
            .map(|header| (header.base_offset, header.attempt.nonce))
            .collect();
        for (base, nonce) in truth.acknowledged.range(truth.start..) {
            assert_eq!(found.get(base), Some(nonce), "log {log} lost what it had at {base}");
        }
    }
}

/// After a while, what is stored is what an index names, and nothing else.
fn check_nothing_leaks(world: &World, truths: &[Truth]) {
    let wal = world.open();
    for (log, truth) in (1..).zip(truths) {
        wal.log(LogId(log), StreamId(log)).trim(truth.start);
    }
    world.collect_all(&wal.shared).unwrap();
    world.check_tidy(LOGS);
    assert_eq!(world.records(keyspace::OBJECT_COMMITS.key()), 0);
}

#[test]
#[ignore = "ci: slow"]
fn what_was_acknowledged_survives_every_crash_and_fault() {
    play_histories(Fencing::Heads);
}

#[test]
#[ignore = "ci: slow"]
fn what_commit_records_acknowledged_survives_every_crash_and_fault() {
    play_histories(Fencing::Terms);
}

fn play_histories(fencing: Fencing) {
    for seed in 0..seeds() {
        println!("OBJECT_LOG_SEEDS={} shows it", seed + 1);
        let world = World::new(seed);
        let trouble = FaultRates { refuse: 50, lose_answer: 50, lose_request: 50, late: 50 };
        let meta = MetaFaults { refuse: 50, lose_answer: 50, lose_request: 50, delay: 50 };
        let mut truths: Vec<Truth> = (0..LOGS).map(|_| Truth::default()).collect();
        // Of the engines before some are gone at once, others do not know that they were followed.
        let mut runs: Vec<Run> = Vec::new();
        for epoch in 0..6 {
            world.set_faults(trouble, meta);
            if world.draw(2) == 0 {
                runs.clear();
            }
            runs.push(Run::new(&world, epoch, fencing));
            for _ in 0..world.draw(80) {
                let which = match fencing {
                    // A former leader stops at its first write.
                    Fencing::Terms if world.draw(8) > 0 => runs.len() as u64 - 1,
                    _ => world.draw(runs.len() as u64),
                };
                runs[usize::try_from(which).unwrap()].step(&world, &mut truths);
            }
            world.set_faults(FaultRates::default(), MetaFaults::default());
            check_all(&world, &truths);
        }
        runs.clear();
        world.faulty_objects.settle().unwrap();
        world.faulty_meta.settle().unwrap();
        check_all(&world, &truths);
        if let Fencing::Terms = fencing {
            world.check_verified();
        }
        check_nothing_leaks(&world, &truths);
    }
}

#[test]
fn a_lost_answer_is_found_again_and_nothing_is_written_twice() {
    let world = World::new(3);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    let lost = FaultRates { lose_answer: 500, ..FaultRates::default() };
    world.set_faults(lost, MetaFaults { lose_answer: 300, ..MetaFaults::default() });
    (0..40).for_each(|_| owner.put_safely(1));
    world.set_faults(FaultRates::default(), MetaFaults::default());
    assert_eq!(world.stored().len(), 40);
    assert!(wal.shared.figures.adopted.load(Ordering::Relaxed) > 0);
    owner.check(0);
}

#[test]
fn while_a_store_is_away_nothing_is_acknowledged_and_nothing_lost() {
    let world = World::new(1);
    let wal = world.open();
    let mut owners: Vec<Owner> = (1..=5).map(|log| Owner::new(&wal, log, 0)).collect();
    owners[0].put_safely(1);
    world.faulty_objects.set_away(true);
    let mut last = Position::default();
    for _ in 0..20 {
        for owner in &mut owners {
            last = owner.put(1).unwrap();
        }
    }
    eventually("a fault is reported", || wal.fault().is_some());
    assert!(wal.fault().is_some_and(|fault| fault.is_transient()), "a restart would not help");
    assert!(!owners[0].log.reached(last, Durability::Disk));
    assert!(!owners[0].log.reached(last, Durability::Memory), "what waits has a limit");
    assert!(wal.reclaim().is_err());
    world.faulty_objects.set_away(false);
    owners[0].log.wait(last, Durability::Disk).unwrap();
    assert_eq!(wal.fault(), None);
    owners.iter().for_each(|owner| owner.check(0));
}

#[test]
fn commits_that_wait_for_the_metadata_do_not_blame_the_bucket() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    owner.put_safely(1);
    world.faulty_meta.set_rates(MetaFaults { refuse: 1_000, ..MetaFaults::default() });
    let at = owner.put(1).unwrap();
    let fault = eventually("a fault is reported", || wal.fault());
    assert_eq!(fault.code, thetis_types::FaultCode::MetadataUnavailable);
    world.faulty_meta.set_rates(MetaFaults::default());
    owner.log.wait(at, Durability::Disk).unwrap();
}

/// A supervisor restarts the node then, with new credentials.
#[test]
fn expired_credentials_are_a_lasting_fault() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    world.faulty_objects.set_cause(Cause::Expired);
    world.faulty_objects.set_away(true);
    let at = owner.put(1).unwrap();
    let fault = eventually("a fault is reported", || wal.fault());
    assert!(!fault.is_stopped(), "a cluster would reopen the shard again and again");
    assert!(!fault.is_transient() && fault.what.contains("injected fault"), "{fault:?}");
    world.faulty_objects.set_away(false);
    owner.log.wait(at, Durability::Disk).unwrap();
    assert_eq!(wal.fault(), None);
}

#[test]
fn closing_while_a_store_is_away_ends_and_says_so() {
    let world = World::new(1);
    let wal = world.open();
    let mut owner = Owner::new(&wal, 1, 0);
    owner.put_safely(1);
    world.faulty_objects.set_away(true);
    let at = owner.put(1).unwrap();
    assert!(wal.close().unwrap_err().detail.contains("unavailable"));
    assert!(owner.log.wait(at, Durability::Disk).is_err());
    world.faulty_objects.set_away(false);
    assert_eq!(world.open().recovered()[0].head.end, Offset(1));
}
