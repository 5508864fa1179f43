//! An owner's connection to one copy: finds it, brings it up, sends what changes and hears what counts. Tries again
//! for as long as the copy belongs to the shard.

use std::io::{self, BufReader};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_types::{ShardId, planted, thread};

use crate::catch_up;
use crate::change_order::{Ended, Link, Order};
use crate::disk::Mirror;
use crate::ids::{CopyId, Reach};
use crate::network::{Network, SILENCE_MAX, Socket};
use crate::wire::{self, Answer, Data, Receiver, Refusal, Request};

/// How often a copy that has nothing to do is asked whether it is there.
const PING_EVERY: Duration = Duration::from_secs(1);
/// Pause before the next try to reach a copy, and the longest: a copy that cannot be brought up, perhaps for lack of
/// room, is tried more and more rarely.
const RETRY: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Why a node's copy was not fenced, or perhaps was.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    /// It refuses.
    #[error(transparent)]
    Refused(Refusal),
    /// It was not reached, or its answer was lost: it may be fenced.
    #[error("could not reach the node: {0}")]
    Unreached(#[source] io::Error),
}

/// Has the copy on another node refuse every epoch before `epoch` from now on. Says which copy it is and how far it
/// goes. A node without the shard makes an empty copy and fences that.
///
/// # Errors
/// [`FenceError`]. Fencing again does no harm.
pub fn fence(
    address: &str,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<(CopyId, Reach), FenceError> {
    fence_in(wire::VERSIONS, address, network, shard, epoch)
}

/// The same in one of `versions`.
pub(crate) fn fence_in(
    versions: RangeInclusive<u16>,
    address: &str,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<(CopyId, Reach), FenceError> {
    let first = |version| Request::Fence { version, shard: shard.0, epoch };
    // It may have to read the newest files first.
    let answer = begin(address, network, versions, 2 * SILENCE_MAX, first);
    match answer.map_err(FenceError::Unreached)?.1 {
        Answer::Fenced { copy, reach } => Ok((copy, reach)),
        Answer::Refused(refusal) => Err(FenceError::Refused(refusal)),
        answer => Err(FenceError::Unreached(unexpected(&answer))),
    }
}

pub(crate) fn unexpected(answer: &Answer) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("an answer to another question: {answer:?}"))
}

/// Connects to a node and says the first thing, in the highest of `versions` that the node speaks as well. Returns what
/// it answers. Nothing arrives behind that unless it is asked for.
pub(crate) fn begin(
    address: &str,
    network: &dyn Network,
    versions: RangeInclusive<u16>,
    patience: Duration,
    first: impl Fn(u16) -> Request,
) -> io::Result<(Arc<dyn Socket>, Answer)> {
    let mut version = *versions.end();
    loop {
        let stream = network.connect(address)?;
        stream.set_patience(patience)?;
        wire::send(&mut &*stream, &first(version), &Data::default())?;
        match Receiver::new(&*stream).receive()?.0 {
            Answer::Refused(Refusal::Version { version: theirs })
                if theirs < version && versions.contains(&theirs) =>
            {
                version = theirs;
            }
            answer => {
                stream.set_patience(SILENCE_MAX)?;
                return Ok((stream, answer));
            }
        }
    }
}

/// Begins to keep up one copy.
pub(crate) fn start(mirror: &Arc<Mirror>, copy: CopyId) -> io::Result<()> {
    let mirror = Arc::clone(mirror);
    let keep = move || keep(&mirror, copy);
    thread::Builder::new().name("mirror".into()).spawn(keep).map(drop)
}

/// Keeps up one copy until it no longer belongs to the shard, or the owner stops.
fn keep(mirror: &Mirror, copy: CopyId) {
    let mut pause = RETRY;
    loop {
        let address = match live(&mut mirror.order.lock(), copy) {
            Ok(link) => link.address.clone(),
            Err(_) => return,
        };
        let outcome = follow(mirror, copy, &address);
        let was_silent = outcome.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::TimedOut);
        let why = outcome
            .err()
            .map_or_else(|| "it closed the connection".to_owned(), |it| it.to_string());
        let now = mirror.local.elapsed();
        let mut order = mirror.order.lock();
        let Ok(link) = live(&mut order, copy) else { return };
        link.socket = None;
        if link.away.is_none() {
            tracing::warn!(shard = mirror.shard.0, node = link.node, why, "a copy is away");
        }
        pause = if link.follows || was_silent { RETRY } else { (2 * pause).min(RETRY_MAX) };
        let since = link.away.take().map_or(now, |(since, _)| since);
        link.away = Some((since, why));
        drop(order);
        thread::sleep(pause);
    }
}

/// The copy, if anybody wants it to be kept up.
pub(crate) fn live(order: &mut Order, copy: CopyId) -> io::Result<&mut Link> {
    if let Some(ended) = &order.ended {
        return Err(ended.error());
    }
    order.links.get_mut(&copy).ok_or_else(|| io::Error::other("the copy is no longer wanted"))
}

/// One connection, from the first message to its end.
fn follow(mirror: &Mirror, copy: CopyId, address: &str) -> io::Result<()> {
    let first = |version| Request::Attach {
        version,
        shard: mirror.shard.0,
        epoch: mirror.epoch,
        session: mirror.session,
        copy,
    };
    let (stream, answer) = begin(address, &*mirror.network, wire::VERSIONS, SILENCE_MAX, first)?;
    live(&mut mirror.order.lock(), copy)?.socket = Some(Arc::clone(&stream));
    let (applied, sealed) = match answer {
        Answer::Attached { applied, sealed } => (applied, sealed),
        Answer::Refused(refusal) => return Err(refused(mirror, copy, refusal)),
        answer => return Err(unexpected(&answer)),
    };
    let mut answers = Receiver::new(BufReader::new(&*stream));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let hear = || {
            let outcome = hear(mirror, copy, &mut answers);
            stream.hang_up();
            // Under the lock: whoever sends looks and then sleeps under it.
            let order = mirror.order.lock();
            is_over.store(true, Ordering::Release);
            drop(order);
            mirror.work.notify_all();
            outcome
        };
        let hearing =
            thread::Builder::new().name("mirror-hear".into()).spawn_scoped(scope, hear)?;
        let send = || {
            let sent = match applied.filter(|applied| resumes(mirror, copy, *applied)) {
                Some(applied) => applied + u64::from(planted("copy: changes may be missing")),
                None => catch_up::bring_up(mirror, copy, &*stream, sealed)?,
            };
            send_changes(mirror, copy, &*stream, sent, &is_over)
        };
        let sent = send();
        stream.hang_up();
        // What the copy said last tells more than a broken connection.
        let heard = hearing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        heard.and(sent)
    })
}

/// Whether the changes behind `applied` are all still here.
fn resumes(mirror: &Mirror, copy: CopyId, applied: u64) -> bool {
    let mut order = mirror.order.lock();
    let last = order.last;
    let Ok(link) = live(&mut order, copy) else { return false };
    if !link.follows || (applied < last && link.next(applied).is_none()) {
        return false;
    }
    link.away = None;
    link.touched = None;
    order.acked(copy, applied);
    drop(order);
    mirror.answered.notify_all();
    true
}

/// Sends changes as they come, from the one behind `sent` on.
fn send_changes(
    mirror: &Mirror,
    copy: CopyId,
    stream: &dyn Socket,
    mut sent: u64,
    is_over: &AtomicBool,
) -> io::Result<()> {
    loop {
        let next = {
            let mut order = mirror.order.lock();
            loop {
                let link = live(&mut order, copy)?;
                if !link.follows {
                    return Err(io::Error::other("it was too slow; it is brought up by copying"));
                }
                if is_over.load(Ordering::Acquire) {
                    return Ok(());
                }
                if let Some(next) = link.next(sent) {
                    break Some(Arc::clone(next));
                }
                if mirror.work.wait_for(&mut order, PING_EVERY).timed_out() {
                    break None;
                }
            }
        };
        let Some(next) = next else {
            wire::send(&mut &*stream, &Request::Ping, &Data::default())?;
            continue;
        };
        let request = Request::Change { number: next.number, change: next.change.clone() };
        wire::send(&mut &*stream, &request, &next.data)?;
        sent = next.number;
    }
}

/// Hears what a copy has, until the connection ends.
fn hear(
    mirror: &Mirror,
    copy: CopyId,
    answers: &mut Receiver<BufReader<&dyn Socket>>,
) -> io::Result<()> {
    loop {
        match answers.receive()?.0 {
            Answer::Done { number } => {
                mirror.order.lock().acked(copy, number);
                mirror.answered.notify_all();
            }
            Answer::Alive => {}
            Answer::Refused(refusal) => return Err(refused(mirror, copy, refusal)),
            answer => return Err(unexpected(&answer)),
        }
    }
}

/// What follows from a refusal.
fn refused(mirror: &Mirror, copy: CopyId, refusal: Refusal) -> io::Error {
    match refusal {
        Refusal::Fenced { epoch } => mirror.end(Ended::Fenced { epoch }),
        Refusal::OtherCopy { .. } => {
            // What it had is gone.
            if let Ok(link) = live(&mut mirror.order.lock(), copy) {
                link.acked = 0;
            }
        }
        _ => {}
    }
    io::Error::other(refusal)
}

#[cfg(test)]
#[path = "versions_test.rs"]
mod tests;
