//! How many bytes a partition stores where. The local journal is always asked. Lists and metrics must not wait for the
//! object store or for other machines, so they estimate those bytes from the last measurement or the mean size of a record.

use std::collections::{HashMap, HashSet};
use std::ops::AddAssign;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, Topic};
use thetis_stream::{Extent, Stream};
use thetis_types::{Home, OffsetRange, StreamId};

use crate::api::topics::{StoragePlace, StoredRange, StoredSize};

/// After this time a request or a round of maintenance begins no further measurement.
const MEASURING_TIME_MAX: Duration = Duration::from_secs(2);
/// A measurement is outdated when one in this many offsets has come or gone.
const OUTDATED_SHARE: u64 = 10;

/// The bytes of an extent at some time.
#[derive(Clone, Copy)]
struct Measured {
    home: Option<Home>,
    range: OffsetRange,
    bytes: u64,
    /// [`Stream::rewrites`] then.
    rewrites: u64,
}

impl Measured {
    fn is_of(&self, extent: &Extent) -> bool {
        self.home == extent.home && self.range.contains(extent.range.start)
    }

    fn is_outdated(&self, stream: &Stream, now: OffsetRange) -> bool {
        let changed =
            now.start.0.abs_diff(self.range.start.0) + now.end.0.abs_diff(self.range.end.0);
        self.rewrites != stream.rewrites() || changed > self.range.count() / OUTDATED_SHARE
    }
}

/// The measurements of extents that are not in the local journal, by stream.
#[derive(Default)]
pub(crate) struct Sizes {
    measured: Mutex<HashMap<StreamId, Vec<Measured>>>,
    /// The streams of which a poor estimate was shown.
    wanted: Mutex<HashSet<StreamId>>,
}

impl Sizes {
    /// Which offsets of a partition are stored where.
    pub(crate) fn ranges(&self, topic: &Topic, stream: &Stream) -> Vec<StoredRange> {
        let range = |extent: Extent| {
            let local = is_local(&extent).then(|| extent.bytes().ok()).flatten();
            StoredRange {
                start: extent.range.start.0,
                end: extent.range.end.0,
                place: match extent.home {
                    Some(Home::Journal) => StoragePlace::Disk,
                    Some(Home::Object) => StoragePlace::Objects,
                    Some(Home::BookKeeper) => StoragePlace::Bookkeeper,
                    None => StoragePlace::EarlierShard,
                },
                bytes: local.unwrap_or_else(|| self.estimate(topic, stream, &extent)),
            }
        };
        stream.usage().extents().into_iter().map(range).collect()
    }

    /// The size of the partitions that this node leads.
    pub(crate) fn of_topic(&self, topic: &Topic) -> StoredSize {
        let mut size = StoredSize::default();
        for stream in topic.here() {
            size += StoredSize::of(stream, &self.ranges(topic, stream));
        }
        size
    }

    fn estimate(&self, topic: &Topic, stream: &Stream, extent: &Extent) -> u64 {
        let find = |all: &Vec<Measured>| all.iter().find(|it| it.is_of(extent)).copied();
        let measured = self.measured.lock().get(&stream.id()).and_then(find);
        let is_poor = match measured {
            Some(measured) => measured.is_outdated(stream, extent.range),
            // Otherwise the head's bytes are those of the stored records.
            None => stream.trim_offset().0 > 0 || topic.config().cleanup.compacts,
        };
        if is_poor {
            self.wanted.lock().insert(stream.id());
        }
        let head = stream.head();
        let (bytes, offsets) =
            measured.map_or((head.bytes, head.end.0), |it| (it.bytes, it.range.count()));
        share(bytes, extent.range.count(), offsets)
    }

    /// Measures streams until [`MEASURING_TIME_MAX`] has passed. May wait for other machines.
    pub(crate) fn measure(&self, catalog: &Catalog, streams: impl Iterator<Item = Stream>) {
        let clock = &catalog.environment().clock;
        let deadline = clock.monotonic() + MEASURING_TIME_MAX;
        for stream in streams.take_while(|_| clock.monotonic() < deadline) {
            let rewrites = stream.rewrites();
            let remote = stream.usage().extents().into_iter().filter(|it| !is_local(it));
            let measured = Vec::from_iter(remote.filter_map(|it| {
                Some(Measured { home: it.home, range: it.range, bytes: it.bytes().ok()?, rewrites })
            }));
            if !measured.is_empty() {
                self.measured.lock().insert(stream.id(), measured);
            }
        }
    }

    pub(super) fn measure_wanted(&self, catalog: &Catalog) {
        self.measured.lock().retain(|stream, _| catalog.stream(*stream).is_some());
        let wanted = std::mem::take(&mut *self.wanted.lock());
        self.measure(catalog, wanted.into_iter().filter_map(|it| catalog.stream(it)));
    }
}

fn is_local(extent: &Extent) -> bool {
    extent.home == Some(Home::Journal)
}

/// The bytes of `part` offsets, if `whole` offsets have `bytes`.
fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(share).unwrap_or(u64::MAX)
}

impl StoredSize {
    /// The sum of a stream's ranges, which are sorted by their start.
    pub(crate) fn of(stream: &Stream, ranges: &[StoredRange]) -> StoredSize {
        let profile = stream.profile();
        let mut size = StoredSize::default();
        let mut counted_end = 0;
        for &StoredRange { start, end, place, bytes } in ranges {
            let new = end.saturating_sub(start.max(counted_end));
            counted_end = counted_end.max(end);
            size.records += new;
            size.bytes += share(bytes, new, end - start);
            let sum = match place {
                StoragePlace::Objects => &mut size.object_bytes,
                StoragePlace::Bookkeeper => &mut size.bookkeeper_bytes,
                StoragePlace::EarlierShard if profile.needs_objects() => &mut size.object_bytes,
                StoragePlace::EarlierShard if profile.home() == Home::BookKeeper => {
                    &mut size.bookkeeper_bytes
                }
                StoragePlace::Disk | StoragePlace::EarlierShard => &mut size.disk_bytes,
            };
            *sum += bytes;
        }
        size
    }
}

impl AddAssign for StoredSize {
    fn add_assign(&mut self, other: StoredSize) {
        self.records = self.records.saturating_add(other.records);
        self.bytes += other.bytes;
        self.disk_bytes += other.disk_bytes;
        self.object_bytes += other.object_bytes;
        self.bookkeeper_bytes += other.bookkeeper_bytes;
    }
}
