//! Memory for what clients send and for what is sent to them: one budget for the connections of all protocols.
//! Owns how much a connection gets and whether it waits; what the memory is used for is the sessions' business.
//!
//! Several parts, so that clients of one kind do not hold up those of another:
//!
//! | part | for | share |
//! |---|---|---|
//! | requests | requests larger than a read buffer | an eighth |
//! | large requests | those over [`USUAL_REQUEST_BYTES_MAX`] | an eighth |
//! | decoded | requests of many elements, with their responses | a thirty-second |
//! | large decoded | those over [`USUAL_REQUEST_BYTES_MAX`] | a sixteenth |
//! | work | expansion, conversion | a thirty-second |
//! | large work | that over [`USUAL_REQUEST_BYTES_MAX`] | an eighth |
//! | answers | records on their way to readers | a half |
//!
//! A caller that holds one part waits only for parts further down, so two callers never wait for each other.
//!
//! Beside it each connection may always have [`SMALL_BYTES`] each way, so small requests and answers never wait.
//!
//! Half of the memory for answers is for clients that take theirs quickly: many slow ones would otherwise hold all of
//! it, and the others would have to ask again and again for little. Likewise slow senders keep only half of the
//! memory for requests while others wait ([`Held::check_pace`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Bytes of a request or an answer that need no room in the budget.
pub const SMALL_BYTES: usize = 64 << 10;

/// Bytes of a request that does not count as large: some batches of the usual largest size.
pub const USUAL_REQUEST_BYTES_MAX: usize = 4 << 20;

/// An answer takes at most this part of what is free, so that something is left for the next reader.
const ANSWER_PART: usize = 8;

/// A client that takes an answer within this time is a quick one.
const QUICK_MAX: Duration = Duration::from_secs(1);

/// How often the pace of a request that holds memory is judged.
pub const PACE_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of such a request that must arrive in each [`PACE_INTERVAL`] while others wait for memory.
const PACE_BYTES_MIN: usize = 16 << 10;

/// Intervals in a row for which a sender may be too slow: a lost packet or a busy node is not its fault.
const LAPSES_MAX: u32 = 2;

/// A sender is not slow if each [`PACE_INTERVAL`] brings so many bytes, or a quarter of its request.
const STEADY_BYTES_MIN: usize = 1 << 20;

/// While others wait for memory: how long a request that holds some may take to arrive, and how long a client may take
/// no byte of an answer.
pub const STALL_MAX: Duration = Duration::from_secs(30);

/// What is counted together, in bytes.
const UNIT: usize = 1 << 10;

/// Of a node that says nothing.
pub const BYTES_DEFAULT: usize = 512 << 20;

/// The budget. Clones share it.
#[derive(Clone, Debug)]
pub struct Memory {
    requests: SplitPart,
    decoded: SplitPart,
    work: SplitPart,
    answers: Part,
}

/// A part for usual sizes and one for large ones, so that neither waits for the other.
#[derive(Clone, Debug)]
struct SplitPart([Part; 2]);

impl SplitPart {
    fn for_size(&self, bytes: usize) -> &Part {
        let [usual, large] = &self.0;
        if bytes > USUAL_REQUEST_BYTES_MAX { large } else { usual }
    }
}

#[derive(Clone, Debug)]
struct Part {
    units_max: usize,
    free: Arc<Semaphore>,
    /// Counts what slow senders hold of it, up to half.
    for_slow: Arc<Semaphore>,
}

/// A request on its way that holds memory.
#[derive(Debug)]
struct Arrival {
    part: Part,
    since: Instant,
    /// When its pace was last judged, and the bytes that had arrived by then.
    judged: (Instant, usize),
    as_slow: Option<OwnedSemaphorePermit>,
    /// Intervals in a row in which it was too slow.
    lapses: u32,
}

/// Why a connection is closed that holds memory for a request.
#[derive(Debug, thiserror::Error)]
#[error(
    "others wait for memory (clients.memory), and a large request arrives too slowly: the limits are \
     {PACE_BYTES_MIN} bytes in {PACE_INTERVAL:?}, {STALL_MAX:?} in all, and half of the memory for slow senders"
)]
pub struct TooSlow;

/// How quickly the client of one connection takes its answers. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Pace {
    /// Twice the largest answer since it was slow; zero for a slow or a new client.
    answer_bytes_max: Arc<AtomicUsize>,
}

/// A part of the budget, given back when dropped.
#[derive(Debug)]
pub struct Held {
    permit: Option<OwnedSemaphorePermit>,
    /// Of an answer: to whom it goes.
    pace: Option<Pace>,
    /// Since when it is sent, and its bytes.
    sent: Option<(Instant, usize)>,
    /// Of a request.
    arrival: Option<Box<Arrival>>,
}

impl Default for Memory {
    fn default() -> Memory {
        Memory::new(BYTES_DEFAULT)
    }
}

impl Memory {
    /// A budget of about `bytes`.
    #[must_use]
    pub fn new(bytes: usize) -> Memory {
        let split = |usual, large| SplitPart([Part::new(usual), Part::new(large)]);
        Memory {
            requests: split(bytes / 8, bytes / 8),
            decoded: split(bytes / 32, bytes / 16),
            work: split(bytes / 32, bytes / 8),
            answers: Part::new(bytes / 2),
        }
    }

    /// Waits for room for a request of `bytes`; one that is larger than its whole part gets all of that.
    /// Cancel safe.
    pub async fn request(&self, bytes: usize) -> Held {
        let part = self.requests.for_size(bytes);
        let mut held = part.take(units(bytes)).await;
        let since = Instant::now();
        let arrival =
            Arrival { part: part.clone(), since, judged: (since, 0), as_slow: None, lapses: 0 };
        held.arrival = Some(Box::new(arrival));
        held
    }

    /// Waits for room for a decoded request and its response; more than its whole part gets all of that. Cancel safe.
    pub async fn decoded(&self, bytes: usize) -> Held {
        self.decoded.for_size(bytes).take(units(bytes)).await
    }

    /// As [`Memory::decoded`], if there is room at once.
    #[must_use]
    pub fn try_decoded(&self, bytes: usize) -> Option<Held> {
        self.decoded.for_size(bytes).try_take(units(bytes))
    }

    /// Waits for room for `bytes` that the node makes of what a client sent or asks for; more than its whole part gets all
    /// of that. The caller holds no other memory for work meanwhile, and waits for no client while it holds this. Cancel
    /// safe.
    pub async fn work(&self, bytes: usize) -> Held {
        self.work.for_size(bytes).take(units(bytes)).await
    }

    /// As [`Memory::work`], if there is room at once.
    #[must_use]
    pub fn try_work(&self, bytes: usize) -> Option<Held> {
        self.work.for_size(bytes).try_take(units(bytes))
    }

    /// Takes what is fair now of the `bytes` that an answer may have, at least [`SMALL_BYTES`].
    #[must_use]
    pub fn some_answer(&self, bytes: usize, pace: &Pace) -> Held {
        let free = self.answers.free.available_permits();
        let for_all = free.saturating_sub(self.answers.units_max / 2) / ANSWER_PART;
        // Grows from answer to answer: a slow client takes the first ones quickly, into its socket.
        let quick = units(pace.answer_bytes_max.load(Ordering::Relaxed)).min(free / ANSWER_PART);
        let fair = u32::try_from(units(bytes).min(for_all.max(quick))).unwrap_or(u32::MAX);
        // Another reader may have been faster.
        let permit = self.answers.free.clone().try_acquire_many_owned(fair).ok();
        Held { permit, pace: Some(pace.clone()), sent: None, arrival: None }
    }

    /// As [`Memory::whole_answer`], if there is room at once.
    #[must_use]
    pub fn try_whole_answer(&self, bytes: usize) -> Option<Held> {
        self.answers.try_take(units(bytes))
    }

    /// Waits for room for an answer of `bytes` that cannot be smaller; one that is larger than the whole part
    /// gets all of that. The caller gives back first what it holds for the answer: two callers that waited for
    /// each other would wait for ever. Cancel safe.
    pub async fn whole_answer(&self, bytes: usize) -> Held {
        self.answers.take(units(bytes)).await
    }

    /// The whole budget.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        2 * self.answers.units_max * UNIT
    }

    /// What is held at this moment, or promised to a client that waits for more.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let split = [&self.requests, &self.decoded, &self.work].into_iter().flat_map(|it| &it.0);
        let held = |part: &Part| part.units_max - part.free.available_permits();
        split.chain([&self.answers]).map(held).sum::<usize>() * UNIT
    }

    /// Whether a request waits for memory, or soon will.
    #[must_use]
    pub fn is_short_for_requests(&self) -> bool {
        self.requests.0.iter().chain(&self.decoded.0).any(Part::is_short)
    }

    /// Whether an answer waits for memory, or soon will.
    #[must_use]
    pub fn is_short_for_answers(&self) -> bool {
        self.answers.is_short()
    }
}

impl Part {
    fn new(bytes: usize) -> Part {
        let units_max = bytes / UNIT;
        let semaphore = |units| Arc::new(Semaphore::new(units));
        Part { units_max, free: semaphore(units_max), for_slow: semaphore(units_max / 2) }
    }

    fn clamp(&self, units: usize) -> u32 {
        u32::try_from(units.min(self.units_max)).unwrap_or(u32::MAX)
    }

    async fn take(&self, units: usize) -> Held {
        let taken = self.free.clone().acquire_many_owned(self.clamp(units)).await;
        let permit = Some(taken.expect("the budget is never closed"));
        Held { permit, pace: None, sent: None, arrival: None }
    }

    fn try_take(&self, units: usize) -> Option<Held> {
        let permit = self.free.clone().try_acquire_many_owned(self.clamp(units)).ok()?;
        Some(Held { permit: Some(permit), pace: None, sent: None, arrival: None })
    }

    /// A waiting client is given what becomes free bit by bit, so nothing is free while one waits.
    fn is_short(&self) -> bool {
        self.free.available_permits() == 0
    }
}

impl Held {
    /// Bytes that may be used.
    #[must_use]
    pub fn bytes(&self) -> usize {
        SMALL_BYTES + self.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits) * UNIT
    }

    /// Judges the pace of a request of which `arrived` bytes are here. To be called after each read, and after each
    /// [`PACE_INTERVAL`] without one.
    ///
    /// # Errors
    /// Others wait for the memory, and the client is too slow to keep it.
    pub fn check_pace(&mut self, arrived: usize) -> Result<(), TooSlow> {
        self.check_pace_at(arrived, Instant::now())
    }

    fn check_pace_at(&mut self, arrived: usize, now: Instant) -> Result<(), TooSlow> {
        let (Some(arrival), Some(permit)) = (&mut self.arrival, &self.permit) else {
            return Ok(());
        };
        let (judged, before) = arrival.judged;
        if now.duration_since(judged) < PACE_INTERVAL {
            return Ok(());
        }
        arrival.judged = (now, arrived);
        let part = &arrival.part;
        let progress = arrived.saturating_sub(before);
        let is_steady = progress >= STEADY_BYTES_MIN.min(permit.num_permits() * UNIT / 4);
        if !is_steady && arrival.as_slow.is_none() {
            let units = part.clamp(permit.num_permits().min(part.units_max / 2));
            arrival.as_slow = part.for_slow.clone().try_acquire_many_owned(units).ok();
        }
        let is_tolerated = (is_steady || arrival.as_slow.is_some())
            && progress >= PACE_BYTES_MIN
            && now.duration_since(arrival.since) < STALL_MAX;
        arrival.lapses = if is_tolerated { 0 } else { arrival.lapses + 1 };
        if arrival.lapses <= LAPSES_MAX || !part.is_short() { Ok(()) } else { Err(TooSlow) }
    }

    /// Gives back all but `bytes`, which are sent from now on.
    pub fn keep(&mut self, bytes: usize) {
        if let Some(held) = &mut self.permit {
            drop(held.split(held.num_permits().saturating_sub(units(bytes))));
        }
        self.sent = Some((Instant::now(), bytes));
    }
}

impl Pace {
    /// The client has taken an answer of `bytes` in this time.
    fn took(&self, bytes: usize, time: Duration) {
        match time <= QUICK_MAX {
            true => self.answer_bytes_max.fetch_max(2 * bytes, Ordering::Relaxed),
            false => self.answer_bytes_max.swap(0, Ordering::Relaxed),
        };
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let (Some(pace), Some((since, bytes))) = (&self.pace, &self.sent) {
            pace.took(*bytes, since.elapsed());
        }
    }
}

/// What `bytes` take of the budget.
fn units(bytes: usize) -> usize {
    bytes.saturating_sub(SMALL_BYTES).div_ceil(UNIT)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const MIB: usize = 1 << 20;

    /// What the future gives at once; `None` if it waits.
    fn now<T>(future: impl Future<Output = T>) -> Option<T> {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ready) => Some(ready),
            Poll::Pending => None,
        }
    }

    #[test]
    fn readers_that_take_nothing_leave_something_for_the_next() {
        let memory = Memory::new(64 * MIB);
        let slow: Vec<Held> =
            (0..100).map(|_| memory.some_answer(50 * MIB, &Pace::default())).collect();
        assert_eq!(slow[0].bytes(), 2 * MIB + SMALL_BYTES);
        assert!(slow.iter().all(|held| held.bytes() >= SMALL_BYTES));
        let held: usize = slow.iter().map(|held| held.bytes() - SMALL_BYTES).sum();
        assert_eq!(held, memory.held_bytes());
        assert!(held <= 16 * MIB && !memory.is_short_for_answers(), "{held}");
    }

    #[test]
    fn a_quick_client_has_a_share_that_slow_ones_do_not_get() {
        let memory = Memory::new(64 * MIB);
        let (quick, slow) = (Pace::default(), Pace::default());
        let some = |pace: &Pace| memory.some_answer(MIB, pace);
        let _others: Vec<Held> = (0..100).map(|_| some(&Pace::default())).collect();
        for expected in [1, 2, 4, 8, 16] {
            let bytes = some(&quick).bytes();
            assert_eq!(bytes / SMALL_BYTES, expected, "it grows while the client is quick");
            quick.took(bytes, QUICK_MAX);
            assert_eq!(some(&slow).bytes() / SMALL_BYTES, 1);
            slow.took(bytes, QUICK_MAX * 2);
        }
        quick.took(MIB, QUICK_MAX * 2);
        assert_eq!(some(&quick).bytes() / SMALL_BYTES, 1, "it is slow now");
    }

    #[test]
    fn large_requests_wait_for_each_other_and_nobody_for_them() {
        let memory = Memory::new(64 * MIB);
        let all = now(memory.request(100 * MIB)).expect("alone, it gets all there is");
        assert!(now(memory.request(5 * MIB)).is_none());
        assert!(memory.is_short_for_requests());
        assert!(now(memory.request(MIB)).is_some());
        assert!(now(memory.whole_answer(MIB)).is_some());
        drop(all);
        assert!(now(memory.request(5 * MIB)).is_some());
        assert!(!memory.is_short_for_requests());
    }

    #[test]
    fn slow_senders_lose_memory_only_while_others_wait() {
        let memory = Memory::new(32 * MIB);
        let mut senders = [(); 4].map(|()| now(memory.request(MIB)).unwrap());
        let start = Instant::now();
        let mut kept = |seconds, arrived: [usize; 4]| {
            let at = start + PACE_INTERVAL * seconds;
            [0, 1, 2, 3].map(|it| senders[it].check_pace_at(arrived[it], at).is_ok())
        };
        // The first is slow, the second silent, the third slow and late for its half, the fourth steady.
        let arrived = |seconds| [PACE_BYTES_MIN, 0, PACE_BYTES_MIN, MIB / 4].map(|it| it * seconds);
        for seconds in 1..=3 {
            assert_eq!(kept(seconds, arrived(seconds as usize)), [true; 4], "nobody waits");
        }
        let mut waiting = pin!(memory.request(MIB));
        assert!(now(&mut waiting).is_none());
        assert_eq!(kept(4, arrived(4)), [true, false, false, true]);
        assert!(kept(31, arrived(31))[0] && kept(32, arrived(32))[0]);
        assert_eq!(kept(33, arrived(33)), [false; 4], "nobody keeps it for long");
    }

    #[test]
    fn large_work_holds_up_no_usual_work() {
        let memory = Memory::new(64 * MIB);
        let all = now(memory.work(100 * MIB)).expect("alone, it gets all there is");
        assert!(memory.try_work(5 * MIB).is_none());
        assert!(memory.try_work(MIB).is_some());
        assert_eq!(memory.held_bytes(), 8 * MIB);
        drop(all);
        assert!(memory.try_work(5 * MIB).is_some());
    }

    #[test]
    fn what_an_answer_did_not_need_is_given_back() {
        let memory = Memory::new(16 * MIB);
        let mut held = memory.some_answer(50 * MIB, &Pace::default());
        assert_eq!(held.bytes(), MIB / 2 + SMALL_BYTES);
        held.keep(SMALL_BYTES + 10);
        assert_eq!(held.bytes(), SMALL_BYTES + UNIT);
        held.keep(MIB);
        assert_eq!(held.bytes(), SMALL_BYTES + UNIT, "never more than was taken");
        assert!(now(memory.whole_answer(9 * MIB)).is_none());
        drop(held);
        assert!(now(memory.whole_answer(9 * MIB)).is_some());
    }
}
