//! The clients of a process: how many are connected, by protocol, and how many may be. Owns the limit that all
//! listeners share, because the system counts open files for the process as a whole, and which
//! [newcomer](crate::Newcomer) makes room at a limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use thetis_types::account::{Account, Charge, Full, Purpose};
use thetis_types::share::{self, Share};
use tokio::sync::{Notify, Semaphore};

use crate::memory::{Memory, SMALL_BYTES, USUAL_REQUEST_BYTES_MAX};
use crate::newcomer::LOGINS_MAX;
use crate::outcomes::Outcomes;
use crate::presence::Presence;
use crate::suspension::Suspension;
use crate::turns::Turns;
use crate::usage::Usage;

/// File descriptors that clients never get, where there are enough: for files of the journal, the object store and
/// operators.
const DESCRIPTORS_RESERVED_MAX: usize = 512;

/// Bytes that a connection counts as: it may always have a small request and a small answer.
const CONNECTION_BYTES: usize = 2 * SMALL_BYTES;

/// Steps in the usual share of decoding: for any work, for each of its bytes, and at most. A million take some 10 ms.
const USUAL_STEPS_FREE: usize = 50_000;
const USUAL_STEPS_PER_BYTE: usize = 8;
const USUAL_STEPS_MAX: usize = 1_000_000;

/// About the memory to parse a byte of a schema, and the most that is counted: versions are compared one at a time.
const PARSED_PER_BYTE: usize = 64;
const PARSED_BYTES_MAX: usize = 64 << 20;

/// Counts the clients of all listeners that share it, and limits them.
#[derive(Clone, Debug)]
pub struct Clients {
    shared: Arc<Shared>,
    /// For their large requests, for work on them, and for answers.
    pub memory: Memory,
    /// For what they make the node keep.
    pub account: Account,
    /// For reading what answers contain, and for long work.
    pub turns: Turns,
    /// What each of them sends and receives.
    pub usage: Arc<Usage>,
    /// For disconnecting all of them.
    pub suspension: Arc<Suspension>,
    /// Which of their requests keep failing.
    pub outcomes: Arc<Outcomes>,
    /// The node's name in its cluster, for which other nodes [ask](crate::probe()) at its listeners.
    pub node_name: Arc<OnceLock<u64>>,
}

#[derive(Debug)]
struct Shared {
    max: usize,
    /// Clients that count towards `max`.
    open: AtomicUsize,
    protocols: Mutex<Vec<Arc<Counts>>>,
    /// Connections so far; orders them by age.
    places: AtomicU64,
    /// Held by the one request that parses large schemas.
    parser: Semaphore,
}

/// What a listener counts.
#[derive(Debug, Default)]
struct Counts {
    protocol: &'static str,
    open: AtomicUsize,
    accepted: AtomicUsize,
    refused: AtomicUsize,
    /// Its clients have reserved descriptors, and do not count towards the limit of all.
    is_reserved: bool,
    needs_login: bool,
    /// Its connections that are not admitted yet, the oldest first.
    newcomers: Mutex<BTreeMap<u64, Arc<Place>>>,
}

/// The clients of one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connected {
    /// What they speak.
    pub protocol: &'static str,
    /// Connections at this moment.
    pub open: usize,
    /// Connections accepted since the start.
    pub accepted: usize,
    /// Connections refused since the start, or closed before their login, because there were too many.
    pub refused: usize,
}

impl Default for Clients {
    /// Without a limit.
    fn default() -> Clients {
        Clients::at_most(usize::MAX)
    }
}

impl Clients {
    /// As many as there may be in a process that may open `files_max` files. Some of those are
    /// reserved for storage and operators, at most half.
    #[must_use]
    pub fn of_descriptors(files_max: usize) -> Clients {
        Clients::at_most(files_max - (files_max / 2).min(DESCRIPTORS_RESERVED_MAX))
    }

    fn at_most(max: usize) -> Clients {
        let shared = Shared {
            max,
            open: AtomicUsize::new(0),
            protocols: Mutex::default(),
            places: AtomicU64::new(0),
            parser: Semaphore::new(1),
        };
        Clients {
            shared: Arc::new(shared),
            memory: Memory::default(),
            account: Account::default(),
            turns: Turns::default(),
            usage: Arc::default(),
            suspension: Arc::default(),
            outcomes: Arc::default(),
            node_name: Arc::default(),
        }
    }

    /// How many there are, of all protocols.
    #[must_use]
    pub fn open(&self) -> usize {
        self.shared.open.load(Ordering::Relaxed)
    }

    /// How many there may be at a time.
    #[must_use]
    pub fn max(&self) -> usize {
        self.shared.max
    }

    /// Who is connected, by listener.
    #[must_use]
    pub fn connected(&self) -> Vec<Connected> {
        let of = |counts: &Arc<Counts>| Connected {
            protocol: counts.protocol,
            open: counts.open.load(Ordering::Relaxed),
            accepted: counts.accepted.load(Ordering::Relaxed),
            refused: counts.refused.load(Ordering::Relaxed),
        };
        self.shared.protocols.lock().iter().map(of).collect()
    }

    /// Does work that needs about `bytes` of memory while it runs: expanding, converting, compiling. Waits for the memory
    /// and for a turn, and leaves the runtime's threads to others. Work of up to [`USUAL_REQUEST_BYTES_MAX`] never waits
    /// behind larger work. Needs tokio's runtime of several threads. Cancel safe.
    pub async fn work<T>(&self, bytes: usize, work: impl FnOnce() -> T) -> T {
        let _held = self.memory.work(bytes).await;
        match bytes > USUAL_REQUEST_BYTES_MAX {
            true => self.turns.long(work).await,
            false => self.turns.read(work).await,
        }
    }

    /// [`Clients::work`] that decodes `bytes` of records, within a [`share`]. Work that exceeds the usual one is called again,
    /// as large work, which ends if its client leaves.
    pub async fn decode<T>(&self, bytes: usize, mut work: impl FnMut() -> T) -> T {
        if bytes <= USUAL_REQUEST_BYTES_MAX {
            let usual = Share::Usual(
                (USUAL_STEPS_FREE + USUAL_STEPS_PER_BYTE * bytes).min(USUAL_STEPS_MAX),
            );
            if let (outcome, false) = self.work(bytes, || share::within(usual, &mut work)).await {
                return outcome;
            }
        }
        let large = Share::Large(|| Presence::current().is_connected());
        self.work(bytes.max(2 * USUAL_REQUEST_BYTES_MAX), || share::within(large, work).0).await
    }

    /// Parses and compares `bytes` of schemas, one request at a time. A turn alone would end at the first read of metadata.
    pub async fn parse_schemas<T>(&self, bytes: usize, work: impl FnOnce() -> T) -> T {
        let _parser = self.shared.parser.acquire().await;
        let _charge =
            self.account.count(Purpose::Decoding, (bytes * PARSED_PER_BYTE).min(PARSED_BYTES_MAX));
        let work = || {
            let outcome = work();
            if bytes > SMALL_BYTES {
                thetis_types::heap::trim();
            }
            outcome
        };
        self.turns.long(work).await
    }

    /// The gate of one listener, which lets in `max` clients, and no more than there may be of all.
    pub(crate) fn gate(&self, protocol: &'static str, max: usize, kind: Kind) -> Gate {
        let Kind { is_reserved, needs_login } = kind;
        let counts = Arc::new(Counts { protocol, is_reserved, needs_login, ..Counts::default() });
        self.shared.protocols.lock().push(Arc::clone(&counts));
        Gate { shared: Arc::clone(&self.shared), account: self.account.clone(), counts, max }
    }
}

impl Shared {
    /// Closes the oldest newcomer of the listeners that `is_among` selects; false if they have none.
    fn evict_oldest(&self, is_among: impl Fn(&Counts) -> bool) -> bool {
        let protocols = self.protocols.lock();
        let first = |counts: &Arc<Counts>| counts.newcomers.lock().values().next().cloned();
        let firsts = protocols.iter().filter(|counts| is_among(counts)).filter_map(first);
        let Some(oldest) = firsts.min_by_key(|place| place.number) else { return false };
        oldest.evict();
        true
    }

    /// Connections that are logging in.
    fn logins(&self) -> usize {
        let protocols = self.protocols.lock();
        protocols.iter().filter(|it| it.needs_login).map(|it| it.newcomers.lock().len()).sum()
    }
}

/// How the clients of a listener are counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Kind {
    /// They have reserved descriptors, and do not count towards the limit of all.
    pub(crate) is_reserved: bool,
    pub(crate) needs_login: bool,
}

/// Lets clients of one listener in.
#[derive(Debug)]
pub(crate) struct Gate {
    shared: Arc<Shared>,
    account: Account,
    counts: Arc<Counts>,
    max: usize,
}

/// Why a client is not let in.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoPlace {
    #[error("there are {0} connections, and no more are allowed")]
    Connections(usize),
    #[error(transparent)]
    Memory(Full),
}

impl Gate {
    /// A place for one more client, for which the oldest newcomer may lose its own; or the limit that it would exceed.
    pub(crate) fn enter(&self) -> Result<Entered, NoPlace> {
        let (counts, shared) = (&self.counts, &self.shared);
        let refused = |why| {
            counts.refused.fetch_add(1, Ordering::Relaxed);
            Err(why)
        };
        if counts.needs_login && shared.logins() >= LOGINS_MAX {
            shared.evict_oldest(|listener| listener.needs_login);
        }
        while !counts.is_reserved
            && let Err(full) = self.account.check(Purpose::Connections, CONNECTION_BYTES)
        {
            if !shared.evict_oldest(|listener| !listener.is_reserved) {
                return refused(NoPlace::Memory(full));
            }
        }
        while !take(&counts.open, self.max) {
            if !shared.evict_oldest(|listener| std::ptr::eq(listener, Arc::as_ptr(counts))) {
                return refused(NoPlace::Connections(self.max));
            }
        }
        while !counts.is_reserved && !take(&shared.open, shared.max) {
            if !shared.evict_oldest(|listener| !listener.is_reserved) {
                counts.open.fetch_sub(1, Ordering::Relaxed);
                return refused(NoPlace::Connections(shared.max));
            }
        }
        counts.accepted.fetch_add(1, Ordering::Relaxed);
        let place = Arc::new(Place {
            number: shared.places.fetch_add(1, Ordering::Relaxed),
            counts: Arc::clone(counts),
            shared: Arc::clone(shared),
            is_new: AtomicBool::new(true),
            is_vacated: AtomicBool::new(false),
            charge: Mutex::new(self.account.count(Purpose::Connections, CONNECTION_BYTES)),
            settled: Notify::new(),
        });
        counts.newcomers.lock().insert(place.number, Arc::clone(&place));
        Ok(Entered(place))
    }
}

fn take(open: &AtomicUsize, max: usize) -> bool {
    let more = |open| (open < max).then_some(open + 1);
    open.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
}

/// The place of a connected client.
pub(crate) struct Place {
    number: u64,
    counts: Arc<Counts>,
    shared: Arc<Shared>,
    /// Until the session admits the client.
    is_new: AtomicBool,
    /// Whether it is no longer counted.
    is_vacated: AtomicBool,
    charge: Mutex<Charge>,
    /// Notified when it leaves the newcomers.
    settled: Notify,
}

/// By hand, because a place and its listener refer to each other.
impl std::fmt::Debug for Place {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Place").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Place {
    pub(crate) fn admit(&self) {
        if self.is_new.load(Ordering::Relaxed) && self.leave_newcomers() {
            self.is_new.store(false, Ordering::Release);
            self.settled.notify_one();
        }
    }

    pub(crate) fn has_to_log_in(&self) -> bool {
        self.counts.needs_login && self.is_new.load(Ordering::Acquire)
    }

    /// Waits until the client is admitted, true, or has to make room, false. For one caller.
    pub(crate) async fn is_admitted(&self) -> bool {
        self.settled.notified().await;
        !self.is_new.load(Ordering::Acquire)
    }

    /// The place is free at once; the socket is closed when its task next runs.
    fn evict(&self) {
        if self.leave_newcomers() {
            self.counts.refused.fetch_add(1, Ordering::Relaxed);
            self.vacate();
            self.settled.notify_one();
        }
    }

    /// True for only one caller, so a client is either admitted or evicted.
    fn leave_newcomers(&self) -> bool {
        self.counts.newcomers.lock().remove(&self.number).is_some()
    }

    fn vacate(&self) {
        if !self.is_vacated.swap(true, Ordering::Relaxed) {
            self.charge.lock().set(0);
            self.counts.open.fetch_sub(1, Ordering::Relaxed);
            if !self.counts.is_reserved {
                self.shared.open.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }
}

/// Gives a place back when dropped.
#[derive(Debug)]
pub(crate) struct Entered(pub(crate) Arc<Place>);

impl Drop for Entered {
    fn drop(&mut self) {
        self.0.leave_newcomers();
        self.0.vacate();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(gate: &Gate) -> Entered {
        let entered = gate.enter().unwrap();
        entered.0.admit();
        entered
    }

    fn is_evicted(entered: &Entered) -> bool {
        entered.0.is_vacated.load(Ordering::Relaxed)
    }

    #[test]
    fn the_oldest_newcomer_makes_room_on_its_listener_and_for_others() {
        let clients = Clients::at_most(4);
        let kafka = clients.gate("kafka", 3, Kind::default());
        let text = clients.gate("text", 9, Kind::default());
        let of_text = text.enter().unwrap();
        let user = admitted(&kafka);
        let [old, young, next] = [(); 3].map(|()| kafka.enter().unwrap());
        assert_eq!([&of_text, &user, &old, &young].map(is_evicted), [false, false, true, false]);
        let others = [admitted(&text), admitted(&text)];
        assert_eq!([&of_text, &user, &young, &next].map(is_evicted), [true, false, true, false]);
        drop((of_text, user, old, young, next, others));
        assert_eq!(clients.shared.open.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn without_memory_a_newcomer_makes_room_and_only_operators_get_in_besides() {
        let clients = Clients { account: Account::new(3 * CONNECTION_BYTES), ..Clients::default() };
        let kafka = clients.gate("kafka", 9, Kind::default());
        let admin = clients.gate("admin", 9, Kind { is_reserved: true, needs_login: false });
        let silent = kafka.enter().unwrap();
        let users = [admitted(&kafka), admitted(&kafka)];
        assert!(is_evicted(&silent));
        assert!(matches!(kafka.enter(), Err(NoPlace::Memory(_))));
        drop((admitted(&admin), users));
        assert_eq!(clients.account.used_bytes(Purpose::Connections), 0);
    }

    #[test]
    fn only_so_many_log_in_at_a_time() {
        let clients = Clients::default();
        let open = clients.gate("text", usize::MAX, Kind::default());
        let silent = open.enter().unwrap();
        let kind = Kind { is_reserved: false, needs_login: true };
        let gate = clients.gate("kafka", usize::MAX, kind);
        let all: Vec<_> = (0..=LOGINS_MAX).map(|_| gate.enter().unwrap()).collect();
        assert_eq!([&silent, &all[0], &all[1]].map(is_evicted), [false, true, false]);
    }

    #[test]
    fn storage_keeps_its_share_of_descriptors() {
        let max = |files_max| Clients::of_descriptors(files_max).max();
        assert_eq!([max(64), max(1024), max(1 << 20)], [32, 512, (1 << 20) - 512]);
    }

    #[test]
    fn listeners_share_a_limit_that_operators_do_not_count_towards() {
        let clients = Clients::at_most(3);
        let kafka = clients.gate("kafka", 2, Kind::default());
        let text = clients.gate("text", 9, Kind::default());
        let admin = clients.gate("admin", 1, Kind { is_reserved: true, needs_login: false });
        let (first, second) = (admitted(&kafka), admitted(&kafka));
        assert_eq!(kafka.enter().unwrap_err(), NoPlace::Connections(2), "the listener's own limit");
        let third = admitted(&text);
        assert_eq!(text.enter().unwrap_err(), NoPlace::Connections(3), "the limit of all");
        let operator = admitted(&admin);
        drop(first);
        let fourth = admitted(&text);
        let connected =
            |protocol, open, accepted, refused| Connected { protocol, open, accepted, refused };
        let expected =
            [connected("kafka", 1, 2, 1), connected("text", 2, 2, 1), connected("admin", 1, 1, 0)];
        assert_eq!(clients.connected(), expected);
        drop((second, third, fourth, operator));
        assert!(clients.connected().iter().all(|connected| connected.open == 0));
        assert_eq!(clients.shared.open.load(Ordering::Relaxed), 0);
    }
}
