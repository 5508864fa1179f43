//! A leader's connection to one follower: connects, catches it up, sends changes and receives acknowledgements.
//! Reconnects for as long as the replica belongs to the shard.

use std::cell::Cell;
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
use crate::wire::{self, Data, Receiver, Refusal, Request, Response, Sealed};

/// How often a replica that has nothing to do is asked whether it is there.
const PING_EVERY: Duration = Duration::from_secs(1);
/// The backoff between attempts to reach a replica. It grows while a replica cannot catch up, for instance because its
/// disk is full.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Why a node's replica was not fenced, or perhaps was.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    /// It refuses.
    #[error(transparent)]
    Refused(Refusal),
    /// It was not reached, or its response was lost: it may be fenced.
    #[error("could not reach the node: {0}")]
    Unreached(#[source] io::Error),
}

/// Has the replica on another node refuse every epoch before `epoch` from now on. Says which replica it is and how far it
/// goes. A node without the shard makes an empty replica and fences that.
///
/// # Errors
/// [`FenceError`]. Fencing again does no harm.
pub fn fence(
    address: &str,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<(CopyId, Reach), FenceError> {
    ask_reach(address, network, |version| Request::Fence { version, shard: shard.0, epoch })
}

/// The same for a replica that has reported [`Reach::UNKNOWN`]. Says where its last frame is.
pub(crate) fn survey(
    address: &str,
    network: &dyn Network,
    shard: ShardId,
    epoch: u64,
) -> Result<Reach, FenceError> {
    Ok(ask_reach(address, network, |_| Request::Survey { shard: shard.0, epoch })?.1)
}

fn ask_reach(
    address: &str,
    network: &dyn Network,
    first: impl Fn(u16) -> Request,
) -> Result<(CopyId, Reach), FenceError> {
    // It may have to read the newest files first.
    let response = begin(address, network, wire::VERSIONS, 2 * SILENCE_MAX, first);
    match response.map_err(FenceError::Unreached)?.1 {
        Response::Fenced { replica, reach } => Ok((replica, reach)),
        Response::Refused(refusal) => Err(FenceError::Refused(refusal)),
        response => Err(FenceError::Unreached(unexpected(&response))),
    }
}

pub(crate) fn unexpected(response: &Response) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("a response to another request: {response:?}"),
    )
}

/// Connects to a node and sends the first request, in the highest of `versions` that the node speaks too. Returns the
/// response; nothing more arrives until the next request.
pub(crate) fn begin(
    address: &str,
    network: &dyn Network,
    versions: RangeInclusive<u16>,
    timeout: Duration,
    first: impl Fn(u16) -> Request,
) -> io::Result<(Arc<dyn Socket>, Response)> {
    let mut version = *versions.end();
    loop {
        let stream = network.connect(address)?;
        stream.set_patience(timeout)?;
        wire::send(&mut &*stream, &first(version), &Data::default())?;
        match Receiver::new(&*stream).receive()?.0 {
            Response::Refused(Refusal::Version { version: theirs })
                if theirs < version && versions.contains(&theirs) =>
            {
                version = theirs;
            }
            response => {
                stream.set_patience(SILENCE_MAX)?;
                return Ok((stream, response));
            }
        }
    }
}

/// Starts the thread that replicates to one follower.
pub(crate) fn start(mirror: &Arc<Mirror>, replica: CopyId) -> io::Result<()> {
    let mirror = Arc::clone(mirror);
    let keep = move || keep(&mirror, replica);
    thread::Builder::new().name("mirror".into()).spawn(keep).map(drop)
}

/// Replicates to one follower until it no longer belongs to the shard, or the leader stops.
fn keep(mirror: &Mirror, replica: CopyId) {
    let mut backoff = BACKOFF_MIN;
    loop {
        let address = match live(&mut mirror.order.lock(), replica) {
            Ok(link) => link.address.clone(),
            Err(_) => return,
        };
        let outcome = follow(mirror, replica, &address);
        let was_silent = outcome.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::TimedOut);
        let why = outcome
            .err()
            .map_or_else(|| "it closed the connection".to_owned(), |it| it.to_string());
        let now = mirror.local.elapsed();
        let mut order = mirror.order.lock();
        let Ok(link) = live(&mut order, replica) else { return };
        link.socket = None;
        if link.away.is_none() {
            tracing::warn!(shard = mirror.shard.0, node = link.node, why, "a replica is away");
        }
        backoff =
            if link.follows || was_silent { BACKOFF_MIN } else { (2 * backoff).min(BACKOFF_MAX) };
        let since = link.away.take().map_or(now, |(since, _)| since);
        link.away = Some((since, why));
        drop(order);
        thread::sleep(backoff);
    }
}

/// The link to a replica, unless the term has ended or the replica has left the shard.
pub(crate) fn live(order: &mut Order, replica: CopyId) -> io::Result<&mut Link> {
    if let Some(ended) = &order.ended {
        return Err(ended.error());
    }
    order.links.get_mut(&replica).ok_or_else(|| io::Error::other("the replica is no longer wanted"))
}

/// A replica that takes this leader's changes.
struct Attached {
    stream: Arc<dyn Socket>,
    /// The last change that it has applied, if it has followed this session.
    applied: Option<u64>,
    /// Its sealed files, if it has not.
    sealed: Vec<(String, Sealed)>,
    /// Of the protocol.
    version: u16,
}

fn attach(mirror: &Mirror, replica: CopyId, address: &str) -> io::Result<Attached> {
    let spoken = Cell::new(0);
    let first = |version| {
        spoken.set(version);
        let Mirror { epoch, session, .. } = *mirror;
        Request::Attach { version, shard: mirror.shard.0, epoch, session, replica }
    };
    let (stream, response) = begin(address, &*mirror.network, wire::VERSIONS, SILENCE_MAX, first)?;
    let mut order = mirror.order.lock();
    let link = live(&mut order, replica)?;
    link.socket = Some(Arc::clone(&stream));
    link.switch_at = 0;
    link.fetched.clear();
    drop(order);
    match response {
        Response::Attached { applied, sealed } => {
            Ok(Attached { stream, applied, sealed, version: spoken.get() })
        }
        Response::Refused(refusal) => Err(refused(mirror, replica, refusal)),
        response => Err(unexpected(&response)),
    }
}

/// Has a replica forget how far it has followed, which any staging does. It names its sealed files only then; without
/// them, a follower that is a little too far behind would be sent the whole shard.
fn end_following(mirror: &Mirror, replica: CopyId, mut stream: &dyn Socket) -> io::Result<()> {
    let nothing = Request::Stage { file: 0, len: 4096, at: 0, zeros: 0 };
    wire::send(&mut stream, &nothing, &Data::default())?;
    wire::send(&mut stream, &Request::Ping, &Data::default())?;
    let response = Receiver::new(stream).receive()?.0;
    stream.hang_up();
    match response {
        Response::Alive => Ok(()),
        Response::Refused(refusal) => Err(refused(mirror, replica, refusal)),
        response => Err(unexpected(&response)),
    }
}

/// One connection, from the first message to its end.
fn follow(mirror: &Mirror, replica: CopyId, address: &str) -> io::Result<()> {
    let mut attached = attach(mirror, replica, address)?;
    let resumed = attached.applied.filter(|applied| resumes(mirror, replica, *applied));
    if attached.applied.is_some() && resumed.is_none() {
        end_following(mirror, replica, &*attached.stream)?;
        attached = attach(mirror, replica, address)?;
    }
    let Attached { stream, sealed, version, .. } = attached;
    let mut responses = Receiver::new(BufReader::new(&*stream));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let receive_acks = || {
            let outcome = receive_acks(mirror, replica, &mut responses);
            stream.hang_up();
            // Under the lock: the sender checks the flag and goes to sleep under it.
            let order = mirror.order.lock();
            is_over.store(true, Ordering::Release);
            drop(order);
            mirror.work.notify_all();
            outcome
        };
        let receiver =
            thread::Builder::new().name("mirror-acks".into()).spawn_scoped(scope, receive_acks)?;
        let send = || {
            let sent = match resumed {
                Some(applied) => applied + u64::from(planted("copy: changes may be missing")),
                None => catch_up::bring_up(mirror, replica, &*stream, sealed, version)?,
            };
            send_changes(mirror, replica, &*stream, sent, &is_over)
        };
        let sent = send();
        stream.hang_up();
        // What the replica said last tells more than a broken connection.
        let received = receiver.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        received.and(sent)
    })
}

/// Whether the changes behind `applied` are all still here.
fn resumes(mirror: &Mirror, replica: CopyId, applied: u64) -> bool {
    let mut order = mirror.order.lock();
    let last = order.last;
    let Ok(link) = live(&mut order, replica) else { return false };
    if !link.follows || (applied < last && link.next(applied).is_none()) {
        return false;
    }
    link.away = None;
    link.heard = mirror.local.elapsed();
    link.touched = None;
    order.acked(replica, applied);
    drop(order);
    mirror.progressed.notify_all();
    true
}

/// Sends changes as they come, from the one behind `sent` on.
fn send_changes(
    mirror: &Mirror,
    replica: CopyId,
    stream: &dyn Socket,
    mut sent: u64,
    is_over: &AtomicBool,
) -> io::Result<()> {
    loop {
        let next = {
            let mut order = mirror.order.lock();
            loop {
                let link = live(&mut order, replica)?;
                if !link.follows && !link.is_switching() {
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

/// Receives a follower's acknowledgements until the connection ends.
fn receive_acks(
    mirror: &Mirror,
    replica: CopyId,
    responses: &mut Receiver<BufReader<&dyn Socket>>,
) -> io::Result<()> {
    loop {
        let response = responses.receive()?.0;
        let mut order = mirror.order.lock();
        let now = mirror.local.elapsed();
        order.note_time(now);
        if let Some(link) = order.links.get_mut(&replica) {
            link.heard = now;
        }
        match response {
            Response::Done { number } => {
                order.acked(replica, number);
                drop(order);
                mirror.progressed.notify_all();
            }
            Response::Alive => {}
            Response::Fetched { file, is_sound } => {
                live(&mut order, replica)?.fetched.push((file, is_sound));
            }
            Response::Refused(refusal) => {
                drop(order);
                return Err(refused(mirror, replica, refusal));
            }
            response => return Err(unexpected(&response)),
        }
    }
}

/// Acts on a refusal, and turns it into an error.
fn refused(mirror: &Mirror, replica: CopyId, refusal: Refusal) -> io::Error {
    match refusal {
        Refusal::Fenced { epoch } => mirror.end(Ended::Fenced { epoch }),
        Refusal::OtherCopy { .. } => {
            // What it had is gone.
            if let Ok(link) = live(&mut mirror.order.lock(), replica) {
                link.acked = 0;
            }
        }
        _ => {}
    }
    io::Error::other(refusal)
}

#[cfg(test)]
mod tests;
