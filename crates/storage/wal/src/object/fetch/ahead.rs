//! Readahead: detects sequential readers and chooses the ranges to prefetch, including those in
//! later pieces. The caller supplies the function that fetches.

use std::cmp::Ordering as Order;
use std::hash::BuildHasher as _;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use thetis_object::billing::Payer;
use thetis_types::Offset;
use thetis_types::clock::FixedHasher;
use thetis_types::sync::Mutex;
use thetis_types::sync::mpsc::{Receiver, SyncSender, sync_channel};
use thetis_types::thread;

use super::{Later, REQUEST_BYTES_MAX};
use crate::LogId;
use crate::object::piece::Piece;

/// Maximum prefetch threads, shared by all readers. They start on demand.
const THREADS_MAX: usize = 16;
/// After each such time without a job, one of them ends.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Maximum queued prefetch jobs. A range that does not fit in the queue is fetched when it is read.
const JOBS_MAX: usize = 64;
/// Maximum pieces prefetched for one reader, however small they are.
const PIECES_MAX: usize = THREADS_MAX;
/// The number of readers tracked. A new reader may replace an older one.
const TRAILS: usize = 512;
/// The initial and the maximum size of a reader's prefetch window, in bytes.
const WINDOW_MIN: u64 = 256 << 10;
const WINDOW_MAX: u64 = 64 << 20;
/// Between its minimum and its maximum, the prefetch window is this multiple of the bytes read so
/// far. That bounds wasted prefetching.
const WINDOW_PER_BYTE_READ: u64 = 4;
/// This many consecutive reads mark a sequential reader. Two are not enough: a caller may only be
/// checking whether more data fits.
const READS_MIN: u32 = 3;

/// A range to prefetch.
pub(super) struct Job {
    pub(super) piece: Piece,
    /// A byte range within the piece's frames. A block belongs to the job that has its last byte.
    /// `None` for the chunk in which the piece begins.
    pub(super) bytes: Option<Range<u64>>,
}

/// A read that has just ended.
pub(super) struct Read<'a> {
    pub(super) piece: &'a Piece,
    pub(super) range: Range<Offset>,
    pub(super) payload_bytes: u64,
    /// Bytes of the piece's frames up to the end of the last block that it fetched.
    pub(super) fetched_bytes: u64,
}

/// The state of one sequential reader, found by the offset at which its last read ended.
#[derive(Clone, Copy)]
pub(super) struct Trail {
    log: LogId,
    next: Offset,
    /// The number of consecutive reads so far, and their bytes.
    reads: u32,
    bytes: u64,
    /// Bytes read recently by this reader, and by all readers.
    own_bytes: u64,
    all_bytes: u64,
    /// [`Ahead::read_bytes`] at its last read.
    seen_bytes: u64,
    /// How far prefetching was requested: the end offset of a piece, and a byte count within its
    /// frames.
    asked: (Offset, u64),
}

impl Trail {
    /// Counts a read of `bytes`; `read_bytes` is the new total of all readers. Returns this
    /// reader's share of `room`, the prefetch budget in bytes, so that its prefetched blocks stay
    /// cached while the others read too.
    fn share(&mut self, bytes: u64, read_bytes: u64, room: u64) -> u64 {
        self.own_bytes += bytes;
        self.all_bytes += read_bytes.saturating_sub(self.seen_bytes).max(bytes);
        self.seen_bytes = read_bytes;
        let share =
            u128::from(room) * u128::from(self.own_bytes) / u128::from(self.all_bytes.max(1));
        if self.all_bytes > room {
            (self.own_bytes, self.all_bytes) = (self.own_bytes / 2, self.all_bytes / 2);
        }
        u64::try_from(share).unwrap_or(room)
    }
}

/// What the threads share.
struct Work {
    waiting: Mutex<Receiver<(Job, Payer)>>,
    fetch: Box<dyn Fn(&Job) + Send + Sync>,
    /// Jobs that wait or are being done.
    unfinished: AtomicUsize,
    threads: AtomicUsize,
}

pub(super) struct Ahead {
    trails: Box<[Mutex<Option<Trail>>]>,
    hasher: FixedHasher,
    /// Total bytes returned to all readers.
    read_bytes: AtomicU64,
    jobs: SyncSender<(Job, Payer)>,
    work: Arc<Work>,
}

impl Ahead {
    /// `fetch` runs on threads of its own until this is dropped.
    pub(super) fn new(fetch: impl Fn(&Job) + Send + Sync + 'static) -> Ahead {
        let (jobs, waiting) = sync_channel(JOBS_MAX);
        let work = Work {
            waiting: Mutex::new(waiting),
            fetch: Box::new(fetch),
            unfinished: AtomicUsize::new(0),
            threads: AtomicUsize::new(0),
        };
        Ahead {
            trails: (0..TRAILS).map(|_| Mutex::default()).collect(),
            hasher: FixedHasher::default(),
            read_bytes: AtomicU64::new(0),
            jobs,
            work: Arc::new(work),
        }
    }

    fn trail(&self, log: LogId, next: Offset) -> &Mutex<Option<Trail>> {
        let hash = self.hasher.hash_one((log, next));
        &self.trails[usize::try_from(hash % TRAILS as u64).expect("a small number")]
    }

    /// The state of the reader whose last read ended at `from`, if there is one.
    pub(super) fn follow(&self, log: LogId, from: Offset) -> Option<Trail> {
        self.trail(log, from).lock().filter(|trail| (trail.log, trail.next) == (log, from))
    }

    /// Records a read and starts prefetching. For a sequential reader, prefetching crosses into
    /// later pieces. For any other reader that began at the start of a piece, prefetching stays
    /// within that piece. All readers share the prefetch budget `room`.
    pub(super) fn leave<'a>(
        &self,
        read: &Read<'a>,
        trail: Option<Trail>,
        room: u64,
        later: Later<'a>,
    ) {
        let Read { piece, payload_bytes, .. } = *read;
        let before = self.read_bytes.fetch_add(payload_bytes, Ordering::Relaxed);
        let mut trail = trail.unwrap_or(Trail {
            log: piece.log,
            next: read.range.start,
            reads: 0,
            bytes: 0,
            own_bytes: 0,
            all_bytes: 0,
            seen_bytes: before,
            asked: (Offset(0), 0),
        });
        trail.next = read.range.end;
        trail.reads = trail.reads.saturating_add(1);
        trail.bytes += payload_bytes;
        let share = trail.share(payload_bytes, before + payload_bytes, room);
        let window = (trail.bytes * WINDOW_PER_BYTE_READ).clamp(WINDOW_MIN, WINDOW_MAX).min(share);
        if trail.reads >= READS_MIN {
            self.ask(read, &mut trail, window, later);
        } else if read.range.start == piece.range.start || trail.asked.0 == piece.range.end {
            self.ask(read, &mut trail, window, &|_| None);
        }
        *self.trail(trail.log, trail.next).lock() = Some(trail);
    }

    /// Requests the part of the `window` bytes after `read` that was not requested yet.
    fn ask<'a>(&self, read: &Read<'a>, trail: &mut Trail, window: u64, later: Later<'a>) {
        let step = (window / 2).clamp(WINDOW_MIN / 2, REQUEST_BYTES_MAX);
        let (mut room, mut from) = (window, read.fetched_bytes);
        let pieces = std::iter::successors(Some(read.piece), |piece| later(piece.range.end));
        for piece in pieces.take(1 + PIECES_MAX) {
            let mut asked = match piece.range.end.cmp(&trail.asked.0) {
                Order::Less => piece.frames_bytes,
                Order::Equal => trail.asked.1.clamp(from, piece.frames_bytes),
                Order::Greater => from,
            };
            room = room.saturating_sub(asked - from);
            while asked < piece.frames_bytes {
                let left = piece.frames_bytes - asked;
                // Include a short remainder, which is not worth its own request.
                let bytes = if left <= step + step / 4 { left } else { step };
                if bytes > room
                    || !self.send(Job { piece: piece.clone(), bytes: Some(asked..asked + bytes) })
                {
                    return;
                }
                room -= bytes;
                asked += bytes;
                trail.asked = (piece.range.end, asked);
            }
            from = 0;
        }
    }

    /// Requests the chunks of up to `count` pieces after `piece`.
    pub(super) fn fetch_chunks<'a>(&self, piece: &'a Piece, count: u64, later: Later<'a>) {
        let pieces = std::iter::successors(later(piece.range.end), |it| later(it.range.end));
        for (_, piece) in (0..count).zip(pieces).take(PIECES_MAX) {
            self.send(Job { piece: piece.clone(), bytes: None });
        }
    }

    /// Queues a job. Returns false if the queue is full.
    fn send(&self, job: Job) -> bool {
        let unfinished = self.work.unfinished.fetch_add(1, Ordering::Relaxed) + 1;
        if self.jobs.try_send((job, Payer::current())).is_err() {
            self.work.unfinished.fetch_sub(1, Ordering::Relaxed);
            return false;
        }
        let one_more = |threads| (threads < unfinished.min(THREADS_MAX)).then_some(threads + 1);
        if self.work.threads.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok() {
            let work = Arc::clone(&self.work);
            let run = move || loop {
                let job = work.waiting.lock().recv_timeout(IDLE_MAX);
                let Ok((job, payer)) = job else {
                    work.threads.fetch_sub(1, Ordering::Relaxed);
                    break;
                };
                payer.pays(|| (work.fetch)(&job));
                work.unfinished.fetch_sub(1, Ordering::Relaxed);
            };
            // If the thread cannot be started, reads are only slower.
            let _ = thread::Builder::new().name("object-ahead".into()).spawn(run);
        }
        true
    }
}
