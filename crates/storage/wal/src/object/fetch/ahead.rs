//! Readahead: who goes on where a read ended, and what to fetch for them meanwhile, also of the pieces that follow. Decides
//! what, not how: that is handed in.

use std::cmp::Ordering as Order;
use std::hash::BuildHasher as _;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use thetis_types::Offset;
use thetis_types::clock::FixedHasher;
use thetis_types::sync::Mutex;
use thetis_types::sync::mpsc::{Receiver, SyncSender, sync_channel};
use thetis_types::thread;

use super::{Later, REQUEST_BYTES_MAX};
use crate::LogId;
use crate::object::piece::Piece;

/// Threads that fetch ahead, for all readers together. They start when they are needed.
const THREADS_MAX: usize = 16;
/// Requests that wait for them. What does not fit is fetched when it is read.
const JOBS_MAX: usize = 64;
/// Pieces that one reader has ahead of it, however small they are.
const PIECES_MAX: usize = THREADS_MAX;
/// Readers that are remembered; a newer one may take the place of an older.
const TRAILS: usize = 512;
/// Bytes fetched ahead of a reader: at first, and after it has gone on for a while.
const WINDOW_MIN: u64 = 256 << 10;
const WINDOW_MAX: u64 = 64 << 20;
/// In between, the window is so many times what the reader has read. That bounds what is fetched in vain.
const WINDOW_PER_BYTE_READ: u64 = 4;
/// So many reads in a row are a reader who goes on. Two may be one who sees whether more fits.
const READS_MIN: u32 = 3;

/// A part of a piece that somebody will soon want.
pub(super) struct Job {
    pub(super) piece: Piece,
    /// Among its frames. A block belongs to the job that has its last byte.
    pub(super) bytes: Range<u64>,
}

/// A read that has just ended.
pub(super) struct Read<'a> {
    pub(super) piece: &'a Piece,
    pub(super) range: Range<Offset>,
    pub(super) payload_bytes: u64,
    /// Bytes of the piece's frames up to the end of the last block that it fetched.
    pub(super) fetched_bytes: u64,
}

/// Where a read ended.
#[derive(Clone, Copy)]
pub(super) struct Trail {
    log: LogId,
    next: Offset,
    /// Reads in a row so far, and their bytes.
    reads: u32,
    bytes: u64,
    /// What this reader, and all readers, have read lately.
    own_bytes: u64,
    all_bytes: u64,
    /// [`Ahead::read_bytes`] at its last read.
    seen_bytes: u64,
    /// Up to where everything was asked for: the end of a piece, and bytes of its frames.
    asked: (Offset, u64),
}

impl Trail {
    /// Counts a read, after which all readers have had `read_bytes`. Returns the reader's share of `room`: what is fetched
    /// for it must stay in the cache while the others read too.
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
    waiting: Mutex<Receiver<Job>>,
    fetch: Box<dyn Fn(&Job) + Send + Sync>,
    /// Jobs that wait or are being done.
    unfinished: AtomicUsize,
}

pub(super) struct Ahead {
    trails: Box<[Mutex<Option<Trail>>]>,
    hasher: FixedHasher,
    /// Bytes that all readers have got so far.
    read_bytes: AtomicU64,
    jobs: SyncSender<Job>,
    work: Arc<Work>,
    threads: AtomicUsize,
}

impl Ahead {
    /// `fetch` runs on threads of its own until this is dropped.
    pub(super) fn new(fetch: impl Fn(&Job) + Send + Sync + 'static) -> Ahead {
        let (jobs, waiting) = sync_channel(JOBS_MAX);
        let work = Work {
            waiting: Mutex::new(waiting),
            fetch: Box::new(fetch),
            unfinished: AtomicUsize::new(0),
        };
        Ahead {
            trails: (0..TRAILS).map(|_| Mutex::default()).collect(),
            hasher: FixedHasher::default(),
            read_bytes: AtomicU64::new(0),
            jobs,
            work: Arc::new(work),
            threads: AtomicUsize::new(0),
        }
    }

    fn trail(&self, log: LogId, next: Offset) -> &Mutex<Option<Trail>> {
        let hash = self.hasher.hash_one((log, next));
        &self.trails[usize::try_from(hash % TRAILS as u64).expect("a small number")]
    }

    /// The trail of a read that ended at `from`, if there was one.
    pub(super) fn follow(&self, log: LogId, from: Offset) -> Option<Trail> {
        self.trail(log, from).lock().filter(|trail| (trail.log, trail.next) == (log, from))
    }

    /// Fetches ahead for who goes on, as the trail says; for who began with the piece, within that. `room` is for all readers.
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

    /// Asks for what lacks of the `window` bytes behind `read`.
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
                // A short rest is not worth a request.
                let bytes = if left <= step + step / 4 { left } else { step };
                if bytes > room
                    || !self.send(Job { piece: piece.clone(), bytes: asked..asked + bytes })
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

    /// False if too many jobs wait.
    fn send(&self, job: Job) -> bool {
        let unfinished = self.work.unfinished.fetch_add(1, Ordering::Relaxed) + 1;
        if self.jobs.try_send(job).is_err() {
            self.work.unfinished.fetch_sub(1, Ordering::Relaxed);
            return false;
        }
        let one_more = |threads| (threads < unfinished.min(THREADS_MAX)).then_some(threads + 1);
        if self.threads.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok() {
            let work = Arc::clone(&self.work);
            let run = move || loop {
                let job = work.waiting.lock().recv();
                let Ok(job) = job else { break };
                (work.fetch)(&job);
                work.unfinished.fetch_sub(1, Ordering::Relaxed);
            };
            // Without it reads are slower, not wrong.
            let _ = thread::Builder::new().name("object-ahead".into()).spawn(run);
        }
        true
    }
}
