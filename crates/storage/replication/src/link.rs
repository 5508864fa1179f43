//! A leader's connection to one follower: connects, catches it up, sends changes and receives acknowledgements.
//! Reconnects for as long as the replica belongs to the shard.

use std::cell::Cell;
use std::io::{self, BufReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_types::retry::DoublingBackoff;
use thetis_types::sync::MutexGuard;
use thetis_types::{planted, thread};

use crate::catch_up;
use crate::change_order::{Ended, Link, Sender};
use crate::ids::ReplicaId;
use crate::network::{SILENCE_MAX, Socket};
use crate::peer::Peer;
use crate::replicator::{Replicator, live};
use crate::request::{begin, unexpected};
use crate::space::Report;
use crate::wire::{self, Data, Outgoing, Receiver, Refusal, Request, Response, Sealed};

/// How often an idle replica is pinged.
const PING_EVERY: Duration = Duration::from_secs(1);
/// The backoff between attempts to reach a replica. It grows while a replica cannot catch up, for instance because its
/// disk is full.
const BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(200, 2_000);

/// Larger changes are sent by the links' threads, in parallel with the local write.
const AT_ONCE_BYTES_MAX: usize = 256 << 10;

/// Starts the thread that replicates to one follower.
pub(crate) fn start(replicator: &Arc<Replicator>, replica: ReplicaId) -> io::Result<()> {
    let kept = Arc::clone(replicator);
    let started = thread::Builder::new().name("mirror".into()).spawn(move || keep(&kept, replica));
    started.map(drop).inspect_err(|_| replicator.order.lock().end_thread(replica))
}

/// Replicates to one follower until it no longer belongs to the shard, or the leader stops.
fn keep(replicator: &Replicator, replica: ReplicaId) {
    let mut backoff = BACKOFF;
    // The shortest pause is only for a replica that was reached before.
    backoff.next_pause();
    loop {
        let Some(peer) = replicator.order.lock().next_attempt(replica) else { return };
        let outcome = follow(replicator, replica, &peer);
        let was_silent = outcome.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::TimedOut);
        let why = outcome
            .err()
            .map_or_else(|| "it closed the connection".to_owned(), |it| it.to_string());
        let now = replicator.local.elapsed();
        let mut order = replicator.order.lock();
        let Ok(link) = live(&mut order, replica) else { continue };
        link.socket = None;
        link.sender = Sender::Own;
        if link.away.is_none() {
            tracing::warn!(
                shard = replicator.shard.0,
                node = link.node,
                why,
                "a replica is unavailable"
            );
        }
        if link.follows || was_silent {
            backoff = BACKOFF;
        }
        let since = link.away.take().map_or(now, |(since, _)| since);
        link.away = Some((since, why));
        drop(order);
        thread::sleep(backoff.next_pause());
    }
}

/// A connection to a replica that has accepted this leader.
struct Attached {
    stream: Arc<dyn Socket>,
    /// The last change that the replica has applied, if it has already followed this leader session.
    applied: Option<u64>,
    /// The replica's sealed files, if it has not followed this leader session yet.
    sealed: Vec<(String, Sealed)>,
    /// The protocol version.
    version: u16,
}

fn attach(replicator: &Replicator, replica: ReplicaId, peer: &Peer) -> io::Result<Attached> {
    let spoken = Cell::new(0);
    let first = |version| {
        spoken.set(version);
        let Replicator { epoch, session, .. } = *replicator;
        Request::Attach { version, shard: replicator.shard.0, epoch, session, replica }
    };
    let (stream, response) = begin(peer, &*replicator.network, wire::VERSIONS, SILENCE_MAX, first)?;
    let mut order = replicator.order.lock();
    let link = live(&mut order, replica)?;
    link.socket = Some(Arc::clone(&stream));
    link.switch_at = 0;
    link.fetched.clear();
    drop(order);
    match response {
        Response::Attached { applied, sealed } => {
            Ok(Attached { stream, applied, sealed, version: spoken.get() })
        }
        Response::Refused(refusal) => Err(refused(replicator, replica, refusal)),
        response => Err(unexpected(&response)),
    }
}

/// Makes a replica forget how far it has followed, by sending it an empty `Stage` request. Only then does it list its
/// sealed files. Without that list, a follower that lags slightly too far would be sent the whole shard.
fn end_following(
    replicator: &Replicator,
    replica: ReplicaId,
    mut stream: &dyn Socket,
) -> io::Result<()> {
    let nothing = Request::Stage { file: 0, len: 4096, at: 0, zeros: 0 };
    wire::send(&mut stream, &nothing, &Data::default())?;
    wire::send(&mut stream, &Request::Ping, &Data::default())?;
    let response = Receiver::new(stream).receive()?.0;
    stream.hang_up();
    match response {
        Response::Alive => Ok(()),
        Response::Refused(refusal) => Err(refused(replicator, replica, refusal)),
        response => Err(unexpected(&response)),
    }
}

/// One connection, from the first message to its end.
fn follow(replicator: &Replicator, replica: ReplicaId, peer: &Peer) -> io::Result<()> {
    let mut attached = attach(replicator, replica, peer)?;
    let resumed = attached.applied.filter(|applied| resumes(replicator, replica, *applied));
    if attached.applied.is_some() && resumed.is_none() {
        end_following(replicator, replica, &*attached.stream)?;
        attached = attach(replicator, replica, peer)?;
    }
    let Attached { stream, sealed, version, .. } = attached;
    let mut responses = Receiver::new(BufReader::new(&*stream));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let receive_acks = || {
            let outcome = receive_acks(replicator, replica, &mut responses);
            stream.hang_up();
            // Set the flag under the lock: the sender holds the lock while it checks the flag and goes to sleep.
            let order = replicator.order.lock();
            is_over.store(true, Ordering::Release);
            drop(order);
            replicator.work.notify_all();
            outcome
        };
        let receiver =
            thread::Builder::new().name("mirror-acks".into()).spawn_scoped(scope, receive_acks)?;
        let send = || {
            let sent = match resumed {
                Some(applied) => applied + u64::from(planted("copy: changes may be missing")),
                None => catch_up::bring_up(replicator, replica, &*stream, sealed, version)?,
            };
            send_changes(replicator, replica, &*stream, sent, &is_over)
        };
        let sent = send();
        stream.hang_up();
        // Prefer the receiver's error: the replica's last response says more than a broken connection.
        let received = receiver.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        received.and(sent)
    })
}

/// Resumes replication if all changes after `applied` are still queued. Returns whether it did.
fn resumes(replicator: &Replicator, replica: ReplicaId, applied: u64) -> bool {
    let mut order = replicator.order.lock();
    let last = order.last;
    let Ok(link) = live(&mut order, replica) else { return false };
    if !link.follows || (applied < last && link.next(applied).is_none()) {
        return false;
    }
    link.away = None;
    link.heard = replicator.local.elapsed();
    link.touched = None;
    replicator.count_ack(&mut order, replica, applied);
    drop(order);
    replicator.progressed.notify_all();
    true
}

/// Sends change `number` from the calling thread to each follower that has been sent all earlier changes. Never blocks
/// on a socket: the links' threads send whatever remains.
///
/// PERF: waking a link's thread costs as much as sending the change.
pub(crate) fn send_at_once(replicator: &Replicator, number: u64) {
    let (mut taken, mut is_any_left) = (Vec::new(), false);
    let now = replicator.local.elapsed();
    let mut order = replicator.order.lock();
    let all_needed_until = order.all_needed_until;
    for (replica, link) in &mut order.links {
        if link.held_for(now, all_needed_until).is_some() {
            is_any_left |= !link.bundle.is_timed;
            continue;
        }
        let is_free = matches!(link.sender, Sender::Free(sent) if sent + 1 == number);
        let change =
            link.next(number - 1).filter(|it| is_free && it.data.len() <= AT_ONCE_BYTES_MAX);
        match (change.and_then(|it| it.outgoing().ok()), link.socket.clone()) {
            (Some(message), Some(socket)) => {
                (link.sender, link.bundle.sent_at) = (Sender::Writer, Some(now));
                taken.push((*replica, socket, message));
            }
            (_, socket) => is_any_left |= socket.is_some(),
        }
    }
    drop(order);
    for (replica, socket, message) in taken {
        let rest = message.try_send(&*socket);
        let mut order = replicator.order.lock();
        // The link may have a new connection by now.
        let is_same =
            |link: &&mut Link| link.socket.as_ref().is_some_and(|it| Arc::ptr_eq(it, &socket));
        if let Some(link) = order.links.get_mut(&replica).filter(is_same) {
            is_any_left |= rest.is_some() || link.next(number).is_some();
            link.sender = rest.map_or(Sender::Free(number), |it| Sender::Unfinished(number, it));
        }
    }
    if is_any_left {
        replicator.work.notify_all();
    }
}

/// Sends the changes after `sent` as they arrive, except those that [`send_at_once`] sends.
fn send_changes(
    replicator: &Replicator,
    replica: ReplicaId,
    mut stream: &dyn Socket,
    mut sent: u64,
    is_over: &AtomicBool,
) -> io::Result<()> {
    let (mut order, mut is_ping_due) = (replicator.order.lock(), false);
    loop {
        let (now, all_needed_until) = (replicator.local.elapsed(), order.all_needed_until);
        let link = live(&mut order, replica)?;
        if !link.follows && !link.is_switching() {
            return Err(io::Error::other("it was too slow; it catches up by copying files"));
        }
        if is_over.load(Ordering::Acquire) {
            return Ok(());
        }
        if let Sender::Free(number) = link.sender {
            (sent, link.sender) = (number, Sender::Own);
        }
        let held = link.held_for(now, all_needed_until);
        link.bundle.is_timed = held.is_some();
        let message = match (std::mem::take(&mut link.sender), link.next(sent)) {
            (Sender::Unfinished(number, rest), _) => {
                sent = number;
                rest
            }
            (Sender::Own, Some(_)) if held.is_none() => {
                let (messages, last) = link.take_bundle(sent)?;
                (sent, link.bundle.sent_at) = (last, Some(now));
                messages
            }
            (Sender::Own, None) if is_ping_due => Outgoing::new(&Request::Ping, &Data::default())?,
            (sender, _) => {
                link.sender = if let Sender::Own = sender { Sender::Free(sent) } else { sender };
                let waited = replicator.work.wait_for(&mut order, held.unwrap_or(PING_EVERY));
                is_ping_due = waited.timed_out() && held.is_none();
                if waited.timed_out() {
                    live(&mut order, replica)?.bundle.sent_at = None;
                }
                continue;
            }
        };
        is_ping_due = false;
        MutexGuard::unlocked(&mut order, || message.send(&mut stream))?;
    }
}

/// Receives a follower's acknowledgements until the connection ends.
fn receive_acks(
    replicator: &Replicator,
    replica: ReplicaId,
    responses: &mut Receiver<BufReader<&dyn Socket>>,
) -> io::Result<()> {
    loop {
        let (response, data) = responses.receive()?;
        let mut order = replicator.order.lock();
        let now = replicator.local.elapsed();
        order.note_time(now);
        if let Some(link) = order.links.get_mut(&replica) {
            link.heard = now;
            link.space = Report::decode(data).or(link.space);
        }
        match response {
            Response::Done { number } => {
                replicator.count_ack(&mut order, replica, number);
                drop(order);
                replicator.progressed.notify_all();
            }
            Response::Alive => {}
            Response::Fetched { file, is_sound } => {
                live(&mut order, replica)?.fetched.push((file, is_sound));
            }
            Response::Refused(refusal) => {
                drop(order);
                return Err(refused(replicator, replica, refusal));
            }
            response => return Err(unexpected(&response)),
        }
    }
}

/// Acts on a refusal, and turns it into an error.
fn refused(replicator: &Replicator, replica: ReplicaId, refusal: Refusal) -> io::Error {
    match refusal {
        Refusal::Fenced { epoch } => replicator.end(Ended::Fenced { epoch }),
        Refusal::OtherReplica { .. } => {
            // The node has a different replica now, so the acknowledged changes are gone.
            if let Ok(link) = live(&mut replicator.order.lock(), replica) {
                link.acked = 0;
            }
        }
        _ => {}
    }
    io::Error::other(refusal)
}

#[cfg(test)]
mod tests;
