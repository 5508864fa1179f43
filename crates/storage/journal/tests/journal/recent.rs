//! Reads from the write buffer without a plan.

use std::sync::Arc;

use thetis_journal::sim::{SimDisk, append_next};
use thetis_journal::{Journal, Options};
use thetis_types::{Durability, Offset, StreamId};

#[test]
fn a_recent_read_equals_an_ordinary_one_until_its_chunk_is_evicted() {
    let disk = SimDisk::new(1);
    disk.set_may_map(false);
    let (file_bytes, tail_cache_bytes) = (8 << 20, 4 << 20);
    let options = Options {
        file_bytes,
        first_file_bytes: file_bytes,
        tail_cache_bytes,
        ..Options::default()
    };
    let journal = Journal::open(Arc::new(disk), options).unwrap().0;
    let log = journal.log(StreamId(1));
    let mut declined = 0;
    for last in 0..70_u8 {
        let at = append_next(&log, |_| vec![last; 100_000].into()).unwrap();
        journal.wait(at, Durability::Disk).unwrap();
        let (from, end) = (Offset(last.saturating_sub(2).into()), Offset(u64::from(last) + 1));
        declined += usize::from(log.read_recent(Offset(last.into()), end, 0).is_none());
        for (until, bytes_max) in
            [(end, 0), (end, 200_000), (end, 1 << 20), (from.plus(1), 1 << 20)]
        {
            let read = log.read(from, until, bytes_max).unwrap();
            assert!(log.read_recent(from, until, bytes_max).is_none_or(|it| it == read));
        }
        assert!(log.read_recent(from, from, 1).is_none() && log.read_recent(end, end, 1).is_none());
    }
    assert_eq!(declined, 3, "the entries that lie in two chunks");
    assert!(log.read_recent(Offset(0), Offset(1), 1).is_none());
}
