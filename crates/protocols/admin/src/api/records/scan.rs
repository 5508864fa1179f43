//! A leader's part of a read or a search: goes through offsets in small steps, until the page is full or the time is used up.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thetis_catalog::Topic;
use thetis_net::Presence;
use thetis_pattern::Finder;
use thetis_schema_records::Record as Visited;
use thetis_stream::{Read, Stream};
use thetis_types::{Offset, StoredEntry};

use super::budget::{self, STEP_BYTES, now, stored_bytes};
use super::decode::{self, Decoder, Viewer};
use super::filter::{Filter, Matcher};
use super::found::{Found, PAGE_BYTES_MAX, Shape};
use super::leaders::{self, ByPartition, Reply, TopicRef};
use super::pace::Pace;
use super::{Record, SkippedOffsets};
use crate::Backend;
use crate::api::{Call, Error};

pub(super) static SCAN: Call<Scan, Found> = Call::new("records.scan", scan).waiting(REPLY_WAIT_MAX);
/// The same with conditions. A node of 0.3.0 would ignore them, so it must not recognise the call.
pub(super) static SCAN_WHERE: Call<Scan, Found> =
    Call::new("records.scan-where", scan).waiting(REPLY_WAIT_MAX);

/// How long one request searches, and how long one reads. A read needs that long only to pass aborted records.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(1);
const READ_TIME_MAX: Duration = Duration::from_secs(5);

/// How long one step looks at records. It takes at least one, so that a request always gets further.
const STEP_TIME_MAX: Duration = Duration::from_millis(100);

/// How long a leader may take, with its waits for a turn, for memory and for the last step.
pub(super) const REPLY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Pages that are in memory at a time: of a step, of its partition, and of all partitions.
const PAGES_HELD: usize = 3;

/// What is wanted of every partition.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Wanted {
    pub(super) shape: Shape,
    pub(super) preview_bytes: usize,
    pub(super) filter: Option<Filter>,
    pub(super) viewer: Viewer,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Scan {
    topic: TopicRef,
    offsets: ByPartition<Range<u64>>,
    wanted: Wanted,
}

pub(super) fn ask(
    backend: &Backend,
    topic: &Topic,
    mut offsets: ByPartition<Range<u64>>,
    wanted: &Wanted,
) -> Vec<Reply<Found>> {
    offsets.retain(|_, it| !it.is_empty());
    let has_conditions = wanted.filter.as_ref().is_some_and(Filter::has_conditions);
    let call = if has_conditions { &SCAN_WHERE } else { &SCAN };
    leaders::ask_each(backend, topic, offsets, |node, offsets| {
        call.on(
            backend,
            node,
            &Scan { topic: TopicRef::of(topic), offsets, wanted: wanted.clone() },
        )
    })
}

fn scan(backend: &Backend, Scan { topic, offsets, wanted }: Scan) -> Result<Found, Error> {
    let Wanted { shape, preview_bytes, filter, viewer } = wanted;
    let rights = viewer.rights(backend);
    let mut all = Found::new(offsets.clone());
    let (mut pace, time_max, finder_bytes) = match filter.as_ref().map(|_| Pace::turn()) {
        Some(None) => return Ok(all),
        Some(pace) => (pace, SEARCH_TIME_MAX, Finder::BYTES_MAX),
        None => (None, READ_TIME_MAX, 0),
    };
    let _held = budget::hold(backend, PAGES_HELD * PAGE_BYTES_MAX + finder_bytes)?;
    let search = filter.as_ref().zip(pace.as_mut());
    let mut matcher = search.map(|(it, pace)| pace.step(backend, || it.compile())).transpose()?;
    let deadline = now(backend) + time_max;
    let found_topic = topic.find(backend)?;
    // The offsets were committed before the request, so their schemas are older than this.
    let decoder = &mut Decoder::new(backend, &found_topic, &rights);
    let goes_on = || now(backend) < deadline && Presence::current().is_connected();
    for (partition, left) in offsets {
        let stream = &topic.stream(backend, partition)?;
        let width = shape.limit as u64;
        let matcher = matcher.as_mut();
        let mut reader = Reader {
            backend,
            stream,
            partition,
            shape,
            preview_bytes,
            matcher,
            decoder,
            width,
            spent: Duration::ZERO,
        };
        let mut found = Found::new([(partition, left)].into());
        while !found.left[&partition].is_empty() && !found.is_full(shape) && goes_on() {
            let left = found.left[&partition].clone();
            let step = match &mut pace {
                Some(pace) => pace.step(backend, || reader.step(left)),
                None => reader.step(left),
            };
            found.merge(step?, shape);
        }
        all.merge(found, shape);
        // A read goes on, because the next partition may have records that come first.
        if filter.is_some() && all.is_full(shape) {
            break;
        }
    }
    Ok(all)
}

/// [`Stream::scan`] up to the visible end and the first open transaction, with aborted entries emptied.
pub(super) fn read_committed(
    backend: &Backend,
    stream: &Stream,
    from: u64,
    bytes_max: usize,
) -> Result<Read, Error> {
    let mut read = stream.scan(Offset(from), bytes_max).map_err(|it| Error::new(it.kind(), it))?;
    if let Read::Entries(entries) = &mut read {
        let end = stream.visible_end();
        entries.retain(|it| it.range().end <= end);
        backend.committed.keep(stream, entries).map_err(|it| Error::new(it.kind(), it))?;
        if entries.is_empty() {
            read = Read::End(Offset(from));
        }
    }
    // A later leader may have more.
    if let Read::End(_) = read {
        backend.catalog.partition(stream).confirm().map_err(Error::unavailable)?;
    }
    Ok(read)
}

/// Reads one partition.
struct Reader<'a, 'b> {
    backend: &'a Backend,
    stream: &'a Stream,
    partition: u32,
    shape: Shape,
    preview_bytes: usize,
    matcher: Option<&'a mut Matcher>,
    decoder: &'a mut Decoder<'b>,
    /// Offsets of the next step backward.
    width: u64,
    /// The time that this step has taken for records.
    spent: Duration,
}

impl Reader<'_, '_> {
    /// Reads some offsets at one end of those that are `left`.
    fn step(&mut self, left: Range<u64>) -> Result<Found, Error> {
        self.spent = Duration::ZERO;
        if self.shape.is_backward { self.step_backward(left) } else { self.step_forward(left) }
    }

    fn step_forward(&mut self, left: Range<u64>) -> Result<Found, Error> {
        let mut found = Found::default();
        let next = self.read(left.clone(), &mut found)?;
        let rest = next.map_or(left.start..left.start, |next| next..left.end);
        // A record that did not fit has set the start already.
        found.left.entry(self.partition).or_insert(rest.clone()).end = rest.end;
        Ok(found)
    }

    /// Streams are read only forward, so this reads a window of offsets whole, and keeps its last records. Windows grow
    /// to pass gaps, and shrink to about the bytes and the time of a step.
    fn step_backward(&mut self, left: Range<u64>) -> Result<Found, Error> {
        let start_of = |width| left.end.saturating_sub(width).max(left.start);
        let bytes_of = |width| stored_bytes(self.stream, start_of(width), left.end);
        let bytes_max = 2 * bytes_of(1).max(STEP_BYTES);
        while self.width > 1 && bytes_of(self.width) > bytes_max {
            self.width /= 2;
        }
        let mut at = start_of(self.width);
        if at < self.stream.trim_offset().0 {
            at = left.start;
        }
        let start = start_of(self.width);
        let mut found = Found::new([(self.partition, left.start..at)].into());
        while at < left.end {
            if self.spent >= STEP_TIME_MAX && self.width > 1 {
                self.width = (at.saturating_sub(start).min(self.width) / 4).max(1);
                return self.step(left);
            }
            at = self.read(at..left.end, &mut found)?.unwrap_or(left.end);
        }
        if 2 * self.spent < STEP_TIME_MAX {
            self.width = self.width.saturating_mul(2);
        }
        Ok(found)
    }

    /// Reads the first entries of `offsets`. Returns where to go on; `None` if nothing is committed there.
    fn read(&mut self, offsets: Range<u64>, found: &mut Found) -> Result<Option<u64>, Error> {
        let Range { start: mut at, end } = offsets;
        budget::reading(self.backend, self.stream, at, || {
            let entries = match read_committed(self.backend, self.stream, at, STEP_BYTES)? {
                Read::Entries(entries) => entries,
                Read::End(_) => return Ok(None),
                Read::Trimmed(start) => {
                    let next = start.0.min(end);
                    found.skipped.push(self.skipped(at..next, "they were trimmed".to_owned()));
                    return Ok(Some(next));
                }
            };
            for entry in &entries {
                // If this fails, a second call goes on at `at`.
                self.take(entry, &mut at, entry.range().end.0.min(end), found)?;
                if at == end || self.has_enough(found) || self.spent >= STEP_TIME_MAX {
                    break;
                }
            }
            Ok(Some(at))
        })
    }

    /// Takes the wanted records of an entry from `at` to `end`, and moves `at` past those that it has looked at.
    fn take(
        &mut self,
        entry: &StoredEntry,
        at: &mut u64,
        end: u64,
        found: &mut Found,
    ) -> Result<(), Error> {
        let began = now(self.backend);
        // From the first record on: reaching that in a large entry may take longer than a step.
        let mut deadline = None;
        let stopped = decode::visit(self.stream, entry, |record| {
            let offset = record.offset.0;
            if offset < *at {
                return ControlFlow::Continue(());
            }
            *at = offset.min(end);
            let now = now(self.backend);
            if offset >= end || now >= *deadline.get_or_insert(now + STEP_TIME_MAX) {
                return ControlFlow::Break(Ok(()));
            }
            match self.shown(record) {
                Ok(Some(record)) => found.push(record, self.shape),
                Ok(None) => {}
                Err(error) => return ControlFlow::Break(Err(error)),
            }
            *at += 1;
            if self.has_enough(found) {
                ControlFlow::Break(Ok(()))
            } else {
                ControlFlow::Continue(())
            }
        })?;
        self.spent += now(self.backend) - began;
        found.scanned_bytes += entry.payload.len() as u64;
        match stopped {
            Ok(Some(result)) => return result,
            Err(error) if *at < end => {
                found.skipped.push(self.skipped(*at..end, format!("they are malformed: {error}")));
            }
            Ok(None) | Err(_) => {}
        }
        *at = end;
        Ok(())
    }

    /// None if it is not what is searched for.
    fn shown(&mut self, mut record: Visited) -> Result<Option<Record>, Error> {
        self.decoder.schemas.split(&mut record)?;
        if let Some(matcher) = &mut self.matcher
            && !matcher.matches(&record, self.decoder)?
        {
            return Ok(None);
        }
        Record::of(self.partition, &record, self.decoder, self.preview_bytes).map(Some)
    }

    fn has_enough(&self, found: &Found) -> bool {
        !self.shape.is_backward && found.is_full(self.shape)
    }

    fn skipped(&self, Range { start, end }: Range<u64>, why: String) -> SkippedOffsets {
        SkippedOffsets { partition: self.partition, start, end, why }
    }
}
