//! A bit flipped at places spread over every file, and a file cut at every border of its frames: what is read
//! is right or an error, and a stream ends early only where nobody could know better.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use thetis_journal::sim::{SimDisk, append_next};
use thetis_journal::verify::verify;
use thetis_journal::{Disk as _, Journal, Log, Options, ReadError, inspect};
use thetis_types::{Durability, Offset, StreamId};

const STREAMS: [StreamId; 2] = [StreamId(1), StreamId(2)];
const ENTRIES: u64 = 60;
/// Places in each file where a bit is flipped.
const PLACES: u64 = 64;

fn open(disk: &SimDisk) -> Journal {
    let options = Options { file_bytes: 32 << 10, tail_cache_bytes: 0, ..Options::default() };
    Journal::open(Arc::new(disk.clone()), options).unwrap().0
}

fn payload(n: u64) -> Bytes {
    // Cut from one pattern, because each of thousands of opens compares all records.
    static PATTERN: LazyLock<Bytes> = LazyLock::new(|| (1..=250).cycle().take(750).collect());
    let start = usize::try_from(n * 7 % 250).unwrap();
    PATTERN.slice(start..start + 500)
}

fn append_durably(journal: &Journal, log: &Log) {
    let at = append_next(log, payload).unwrap();
    journal.wait(at, Durability::Disk).unwrap();
}

/// Several files with two streams in each, as an end in order leaves them and as a loss of power does.
fn images() -> [SimDisk; 2] {
    let disk = SimDisk::new(1);
    let journal = open(&disk);
    for _ in 0..ENTRIES {
        for id in STREAMS {
            append_durably(&journal, &journal.log(id));
        }
    }
    let crashed = disk.crash();
    journal.close().unwrap();
    // The name of the last spare need not be durable yet.
    disk.sync_dir().unwrap();
    [disk, crashed]
}

/// Reads a stream up to `end`, each entry for itself; how many were answered with an error.
fn refused(log: &Log, end: u64, context: &str) -> usize {
    let mut refused = 0;
    for n in 0..end {
        match log.read(Offset(n), Offset(n + 1), 1) {
            Ok(read) => {
                assert_eq!((read.len(), read[0].base_offset.0), (1, n), "{context}");
                assert!(read[0].payload == payload(n), "wrong bytes at {n}, {context}");
            }
            Err(ReadError::Damaged { .. } | ReadError::Missing { .. }) => refused += 1,
            Err(error) => panic!("{n}, {context}: {error}"),
        }
    }
    refused
}

#[test]
fn a_bit_flipped_wherever_is_never_served_and_ends_nothing() {
    for image in images() {
        let mut errors = 0;
        for name in image.list().unwrap() {
            let bytes = image.open(&name).unwrap().len().unwrap();
            for place in 0..PLACES.min(bytes) {
                let at = (bytes * place + bytes / 2) / PLACES.min(bytes);
                let context = format!("a bit of byte {at} of {bytes} in {name}");
                let damaged = image.crash();
                damaged.flip(&name, at, u32::try_from(place % 8).unwrap()).unwrap();
                let journal = open(&damaged);
                for id in STREAMS {
                    let log = journal.log(id);
                    assert_eq!(log.head().unwrap().end, Offset(ENTRIES), "{context}");
                    errors += refused(&log, ENTRIES, &context);
                    append_durably(&journal, &log);
                    assert_eq!(
                        refused(&log, ENTRIES + 1, &context),
                        refused(&log, ENTRIES, &context)
                    );
                }
            }
        }
        assert!(errors > 0, "no bit of an entry was flipped");
    }
}

#[test]
fn a_file_cut_between_frames_ends_a_stream_only_if_it_was_in_use() {
    for image in images() {
        let files = inspect::files(&image).unwrap();
        let used = |file: &&inspect::FileInfo| {
            inspect::frames(&image, file.sequence).is_ok_and(|frames| !frames.is_empty())
        };
        let last = files.iter().rfind(used).unwrap().sequence;
        for file in files.iter().filter(used) {
            // Nobody knows where a file ended that was never sealed.
            let in_use = file.sequence == last && file.footer.is_err();
            for frame in inspect::frames(&image, file.sequence).unwrap() {
                let context = format!("{} cut at {}", file.name, frame.at);
                let cut = image.crash();
                cut.set_len(&file.name, frame.at).unwrap();
                let report = verify(&cut, |_| {}).unwrap();
                assert_eq!(report.is_sound(), in_use, "{context}: {report:?} {files:?}");
                let journal = open(&cut);
                for id in STREAMS {
                    let log = journal.log(id);
                    let end = log.head().unwrap().end.0;
                    let refused = refused(&log, end, &context);
                    if in_use {
                        assert_eq!(refused, 0, "{context}");
                    } else {
                        assert_eq!(end, ENTRIES, "{context}");
                    }
                    append_durably(&journal, &log);
                }
                let ends = STREAMS.map(|id| journal.log(id).head().unwrap().end);
                let again = cut.crash();
                drop(journal);
                let journal = open(&again);
                for (id, end) in STREAMS.into_iter().zip(ends) {
                    let log = journal.log(id);
                    assert_eq!(log.head().unwrap().end, end, "{context}, opened again");
                    assert!(log.read(Offset(end.0 - 1), end, 1).is_ok(), "{context}");
                }
            }
        }
    }
}
