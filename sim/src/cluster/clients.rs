//! The clients of a cluster, and the checks of what they see. They use every node that believes it serves a partition, also
//! one that was replaced long ago.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::Catalog;
use thetis_stream::{Append, Read, Stream};
use thetis_types::{Entry, EntryFormat, Epoch, Offset, Outcome, StreamId, schedule, thread};

use crate::chance::{Tally, below, one_of};
use crate::disk::Line;

pub(super) const TOPIC: &str = "orders";
/// Bytes of a record that travels to the replicas in several changes, since most of it is zeros.
pub(super) const LARGE: usize = 140_000;
const WRITERS: usize = 2;
/// How often, and with what pause, the last reader tries to reach the shards of earlier parts.
const LAST_READS_MAX: usize = 50;
const LAST_READ_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Clients {
    /// Whether they write by themselves; they always read.
    pub(super) are_writing: AtomicBool,
    /// Not a lock of the simulation: nobody else runs while it is held.
    known: Mutex<BTreeMap<StreamId, Known>>,
    tally: Arc<Tally>,
}

/// What clients know of a partition. A record is known by the number it begins with.
#[derive(Default)]
struct Known {
    /// The sizes of all that were sent, by number.
    sent: Vec<usize>,
    refused: BTreeSet<usize>,
    /// What was acknowledged or read.
    records: BTreeMap<Offset, usize>,
    offsets: BTreeMap<usize, Offset>,
    /// The lowest end that each owner has shown.
    ends: BTreeMap<Epoch, Offset>,
    /// The highest trim offset that was asked for, and the highest that was confirmed.
    trim_asked: Offset,
    trim_confirmed: Offset,
}

fn payload(number: usize, bytes: usize) -> Vec<u8> {
    let mut payload = vec![0; bytes];
    payload[..size_of::<usize>()].copy_from_slice(&number.to_le_bytes());
    payload[bytes - 1] = 1;
    payload
}

impl Known {
    /// A record that the owner of `epoch` has appended is acknowledged or read.
    fn found(&mut self, offset: Offset, number: usize, epoch: Epoch) {
        let before = *self.records.entry(offset).or_insert(number);
        assert_eq!(before, number, "ONE-HEAD: two records at offset {offset}");
        let before = *self.offsets.entry(number).or_insert(offset);
        assert_eq!(before, offset, "DENSE: record {number} is there twice");
        assert!(!self.refused.contains(&number), "CERTAIN: record {number} was refused");
        let denied = self.ends.iter().find(|(later, end)| **later > epoch && **end <= offset);
        assert!(
            denied.is_none(),
            "FENCE: a record of {epoch:?} at {offset}, after the end {denied:?}"
        );
    }
}

impl Clients {
    pub(super) fn new(tally: Arc<Tally>) -> Clients {
        Clients { are_writing: AtomicBool::new(false), known: Mutex::default(), tally }
    }

    fn know<T>(&self, stream: &Stream, learn: impl FnOnce(&mut Known) -> T) -> T {
        let id = stream.id();
        learn(self.known.lock().entry(id).or_default())
    }

    /// Starts clients of a process, which end with it.
    pub(super) fn attend(self: &Arc<Clients>, catalog: &Arc<Catalog>, line: &Arc<Line>) {
        for client in 0..=WRITERS {
            let (clients, catalog, line) = (self.clone(), catalog.clone(), line.clone());
            thread::spawn(move || {
                let mut positions = BTreeMap::new();
                while !line.is_cut() {
                    for stream in served(&catalog) {
                        if client == WRITERS {
                            let from = positions.entry((stream.id(), stream.epoch())).or_default();
                            *from = clients.read(&stream, *from).unwrap_or(*from);
                        } else if clients.are_writing.load(Ordering::Relaxed) {
                            let bytes =
                                if below(100) == 0 { LARGE } else { one_of(&[20, 900, 9_000]) };
                            clients.write(&stream, bytes);
                        }
                    }
                    thread::sleep(Duration::from_millis(below(500)));
                }
            });
        }
    }

    /// Appends a record; whether it was acknowledged.
    pub(super) fn write(&self, stream: &Stream, bytes: usize) -> bool {
        self.write_as(Append::of, stream, bytes)
    }

    /// The same for another kind of append.
    pub(super) fn write_as(
        &self,
        kind: fn(Entry) -> Append,
        stream: &Stream,
        bytes: usize,
    ) -> bool {
        let number = self.know(stream, |known| {
            known.sent.push(bytes);
            known.sent.len() - 1
        });
        let (payload, epoch) = (payload(number, bytes).into(), stream.epoch());
        let entry =
            Entry { record_count: 1, max_timestamp: 1, format: EntryFormat::Record, payload };
        let receipt = stream.append(&kind(entry)).and_then(|appending| appending.wait());
        let offset = receipt.map(|receipt| receipt.range.start).map_err(|error| error.outcome());
        schedule::note(format_args!("{} {epoch:?}: record {number}: {offset:?}", stream.id()));
        self.tally.count(if offset.is_ok() { "append: acknowledged" } else { "append: failed" });
        self.know(stream, |known| match offset {
            Ok(offset) => known.found(offset, number, epoch),
            Err(Outcome::NotCommitted) => drop(known.refused.insert(number)),
            Err(_) => {}
        });
        offset.is_ok()
    }

    /// Trims the records below `before`.
    pub(super) fn trim(&self, stream: &Stream, before: Offset) {
        self.know(stream, |known| known.trim_asked = known.trim_asked.max(before));
        let trimmed = stream.trim(before);
        schedule::note(format_args!("{}: trim to {before}: {trimmed:?}", stream.id()));
        if let Ok(trim) = trimmed {
            self.tally.count("stream: trimmed");
            self.know(stream, |known| known.trim_confirmed = known.trim_confirmed.max(trim));
        }
    }

    /// Reads to the end, and returns that.
    fn read(&self, stream: &Stream, mut from: Offset) -> Result<Offset, String> {
        let epoch = stream.epoch();
        loop {
            let entries = match stream.read(from, 1 << 20).map_err(|error| error.to_string())? {
                Read::Entries(entries) => entries,
                Read::End(end) => {
                    self.know(stream, |known| {
                        known.ends.entry(epoch).or_insert(end);
                    });
                    return Ok(end);
                }
                Read::Trimmed(start) => {
                    let asked = self.know(stream, |known| known.trim_asked);
                    assert!(start <= asked, "ACK-IS-NOT-TRIM: it begins at {start}");
                    from = start;
                    continue;
                }
            };
            for entry in entries {
                assert_eq!(entry.base_offset, from, "DENSE");
                let number = usize::from_le_bytes(*entry.payload.first_chunk().expect("SAME-VIEW"));
                self.know(stream, |known| {
                    assert!(entry.payload == payload(number, known.sent[number]), "SAME-VIEW");
                    known.found(from, number, entry.epoch);
                });
                from = entry.range().end;
            }
        }
    }

    /// Checks that the last owner has everything that was ever acknowledged or read, and is not trimmed.
    pub(super) fn check(&self, mut stream: Stream, find_again: impl Fn() -> Option<Stream>) {
        let last = self.know(&stream, |known| known.records.keys().last().copied());
        let mut read = self.read(&stream, Offset(0));
        // The shard of an earlier part may be on its way home, and a balancer may move the partition.
        for _ in 0..LAST_READS_MAX {
            if read.is_ok() || (stream.part() == stream.id() && !stream.has_left()) {
                break;
            }
            thread::sleep(LAST_READ_PAUSE);
            stream = find_again().unwrap_or(stream);
            read = self.read(&stream, Offset(0));
        }
        let end = read.expect("SAME-VIEW");
        assert!(last < Some(end), "ACK-DURABLE: {} ends at {end}, and had {last:?}", stream.id());
        let confirmed = self.know(&stream, |known| known.trim_confirmed);
        assert!(stream.trim_offset() >= confirmed, "the trim to {confirmed} is undone");
    }
}

/// The partitions that a node believes it serves.
pub(super) fn served(catalog: &Catalog) -> Vec<Stream> {
    catalog.get(TOPIC).map(|topic| topic.here().cloned().collect()).unwrap_or_default()
}
