//! Requests, bytes and metadata follow the data, however many logs share it.

use thetis_meta::keyspace;
use thetis_object::Request;

use super::*;

/// Requests and bytes of one kind, for all `logs`.
fn spent(wal: &ObjectWal, logs: u64, purpose: Purpose, request: Request) -> (u64, u64) {
    let all = (1..=logs).flat_map(|log| wal.shared.ledger.of(LogId(log)));
    let its = all.filter(|it| (it.purpose, it.request) == (purpose, request));
    let (millionths, bytes) = its.fold((0, 0), |sum, it| (sum.0 + it.millionths, sum.1 + it.bytes));
    (millionths / 1_000_000, bytes)
}

fn open(world: &World, options: Options) -> ObjectWal {
    let options = Options { linger: LINGER, head_pieces_max: 16, ..options };
    world.lead_with(options).unwrap().with_commit_records(|| true)
}

#[test]
fn a_merge_reads_each_object_once_and_writes_one_for_all_logs() {
    let world = World::new(1);
    let wal = open(&world, at_once());
    let mut owners = owners(&wal, 300);
    share_objects(&world, &mut owners, 20, 1);
    wal.reclaim().unwrap();
    // One more request checks the result.
    assert_eq!(spent(&wal, 300, Purpose::Merge, Request::Read).0, 21);
    assert_eq!(spent(&wal, 300, Purpose::Merge, Request::Create).0, 1);
    world.clock.advance(at_once().sources_kept);
    wal.reclaim().unwrap();
    assert_eq!((world.stored().len(), world.records(keyspace::INDEX_RECORDS.key())), (1, 300));
    owners.iter().for_each(|owner| owner.check(0));
    world.check_verified();
}

#[test]
fn a_merge_that_exceeds_its_memory_reads_no_byte_twice_and_survives_restarts() {
    let world = World::new(1);
    let options = Options { merged_bytes_max: 20_000, round_bytes_max: 1, ..at_once() };
    let mut wal = open(&world, options.clone());
    share_objects(&world, &mut owners(&wal, 40), 13, 10);
    let (_, written) = spent(&wal, 40, Purpose::Wal, Request::Create);
    let mut read = 0;
    for _ in 0..20 {
        wal.close().unwrap();
        wal = open(&world, options.clone());
        wal.reclaim().unwrap();
        read += spent(&wal, 40, Purpose::Merge, Request::Read).1;
        world.clock.advance(options.sources_kept);
    }
    assert!(written / 2 < read && read < written, "{read} of {written} bytes were read");
    owners(&wal, 40).iter().for_each(|owner| owner.check(0));
    world.check_tidy(40);
}

#[test]
fn the_index_does_not_grow_with_time() {
    let world = World::new(1);
    let wal = open(&world, at_once());
    let mut owners = owners(&wal, 2);
    for _ in 0..64 {
        share_objects(&world, &mut owners, 16, 1);
        wal.reclaim().unwrap();
        world.clock.advance(at_once().sources_kept);
    }
    wal.reclaim().unwrap();
    assert_eq!((world.stored().len(), world.records(keyspace::INDEX_RECORDS.key())), (2, 4));
    owners.iter().for_each(|owner| owner.check(0));
}

#[test]
fn the_readers_of_all_logs_share_requests_even_if_the_cache_has_room_for_few_objects() {
    let world = World::new(1);
    share_objects(&world, &mut owners(&open(&world, at_once()), 50), 60, 5);
    let cache_bytes_max = 16 * world.stored()[0].size;
    let wal = open(&world, Options { cache_bytes_max, ..at_once() });
    let mut readers = Vec::from_iter(owners(&wal, 50).into_iter().map(|owner| (owner, Offset(0))));
    while !readers.is_empty() {
        readers.retain_mut(|(owner, at)| {
            for found in owner.log.read(*at, owner.head.end, 1 << 20).unwrap() {
                assert_eq!(found.payload, entry(*at, 2).payload);
                *at = found.range().end;
            }
            *at < owner.head.end
        });
    }
    let (requests, _) = spent(&wal, 50, Purpose::Read, Request::Read);
    assert!(requests <= 3 * 60, "{requests} requests");
}

#[test]
fn the_reader_of_one_log_fetches_only_its_slices() {
    let world = World::new(1);
    share_objects(&world, &mut owners(&open(&world, at_once()), 50), 10, 1);
    let wal = open(&world, at_once());
    Owner::new(&wal, 7, 0).check(0);
    assert_eq!(
        spent(&wal, 50, Purpose::Read, Request::Read).1,
        wal.bill(LogId(7)).unwrap().stored_bytes
    );
}

#[test]
fn a_check_reads_each_object_once() {
    let world = World::new(1);
    let wal = open(&world, at_once());
    share_objects(&world, &mut owners(&wal, 50), 10, 1);
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    world.faulty_objects.watch(move |_, _| {
        counter.fetch_add(1, Ordering::Relaxed);
        None
    });
    assert_eq!(wal.check_files().unwrap().unwrap().files, 10);
    assert_eq!(calls.load(Ordering::Relaxed), 10);
}
