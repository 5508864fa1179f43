//! Keeps a connection going while the metadata does not respond. A new producer or consumer reads it several times, and the
//! connection would stand still for each read. So such commands wait here until one read on another thread has ended, and so do
//! the later commands of these producers and consumers, and other commands that need the metadata.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_types::Currency;
use tokio::sync::watch;

use super::input::LIGHT_BYTES_MAX;
use super::prefetch::{Awaited, consumer_of, refuse};
use super::{Session, SessionError};
use crate::error::Refused;
use crate::lookup;
use crate::policies::Kind;
use crate::runtime;
use crate::wire::{Command, Frame};

/// When the commands that have waited have taken so long, the rest wait for another read.
const TURN_MAX: Duration = Duration::from_millis(200);

/// The pause after a read that has failed.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a command waits for the metadata. By then its client has given up, so it gets no response.
const HOLD_MAX: Duration = Duration::from_secs(60);

/// A producer or consumer, by the client's number.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Endpoint {
    Producer(u64),
    Consumer(u64),
}

struct Waiting {
    frame: Frame,
    bytes: usize,
    /// By the monotonic clock.
    since: Option<Duration>,
}

/// The commands of one connection that wait for the metadata. A read is under way while there are any.
#[derive(Default)]
pub(super) struct Openings {
    commands: Vec<Waiting>,
    endpoints: BTreeSet<Endpoint>,
    pub(super) bytes: usize,
}

impl Openings {
    /// Keeps a command of `bytes` if it has to wait, and otherwise returns it.
    pub(super) fn keep(session: &mut Session, frame: Frame, bytes: usize) -> Option<Frame> {
        Openings::keep_waiting(session, Waiting { frame, bytes, since: None })
    }

    fn keep_waiting(session: &mut Session, mut waiting: Waiting) -> Option<Frame> {
        let frame = &waiting.frame;
        // A heavy command is charged to the node's memory only until its turn ends.
        let needs_metadata = (opens(frame) || is_held(session, frame))
            && waiting.bytes <= LIGHT_BYTES_MAX
            && session.caller.is_some();
        let endpoint = frame.command.as_ref().and_then(endpoint_of);
        let is_behind = endpoint.as_ref().is_some_and(|it| session.openings.endpoints.contains(it));
        if !needs_metadata && !is_behind {
            return Some(waiting.frame);
        }
        if session.openings.commands.is_empty() {
            begin_read(session);
        }
        waiting.since.get_or_insert(session.now());
        session.openings.endpoints.extend(endpoint);
        session.openings.bytes += waiting.bytes;
        session.openings.commands.push(waiting);
        None
    }

    /// Executes the commands that have waited for a read with this `outcome`. False if the server stops first.
    pub(super) async fn resume(
        session: &mut Session,
        outcome: Result<(), Refused>,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, SessionError> {
        let began = session.now();
        for waiting in std::mem::take(&mut session.openings).commands {
            tokio::task::coop::consume_budget().await;
            let (now, bytes) = (session.now(), waiting.bytes);
            let is_outdated = waiting.since.is_some_and(|it| now >= it + HOLD_MAX);
            let frame = match (&outcome, &waiting.frame.command) {
                (Err(refused), Some(command)) if opens(&waiting.frame) => {
                    refuse(session, command, refused.clone());
                    None
                }
                (Err(_), _) if is_outdated && is_held(session, &waiting.frame) => None,
                (Ok(()), _) if now < began + TURN_MAX => Some(waiting.frame),
                _ => Openings::keep_waiting(session, waiting),
            };
            if let Some(frame) = frame
                && !session.take_opened(frame, bytes, stop).await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn begin_read(session: &Session) {
    let (front, ended) = (session.front.clone(), session.waiting.ended.clone());
    runtime::spawn(async move {
        let read = runtime::spawn_blocking(move || front.policies.get(Kind::Namespace, ""));
        let outcome = read.join().await.transpose().map(drop);
        if outcome.is_err() {
            runtime::sleep(RETRY_DELAY).await;
        }
        let _ = ended.send((Awaited::Metadata, outcome));
    });
}

/// Whether a command waits until the metadata is back, for the sake of the connection's producers and consumers. Clients close
/// the connection when a lookup fails, and those could not come back. It does not wait if another node would serve them better.
fn is_held(session: &Session, frame: &Frame) -> bool {
    let front = &session.front;
    let currency = || front.settings.access.currency();
    let needs_metadata = match &frame.command {
        Some(Command::LookupTopic(it)) => lookup::needs_metadata(front, &it.topic),
        Some(Command::PartitionMetadata(it)) => lookup::needs_metadata(front, &it.topic),
        Some(Command::NewTransaction(_)) => true,
        // These are too frequent for a read of their own, or may work without one.
        Some(
            Command::AddPartitions(_)
            | Command::AddSubscriptions(_)
            | Command::EndTransaction(_)
            | Command::Seek(_)
            | Command::Unsubscribe(_),
        ) => currency() == Currency::Unsure,
        _ => false,
    };
    needs_metadata
        && !(session.producers.is_empty() && session.consumers.is_empty())
        && !front.catalog.leadership.is_cut_off()
        && !matches!(currency(), Currency::CutOff | Currency::Behind)
}

fn opens(frame: &Frame) -> bool {
    matches!(frame.command, Some(Command::Producer(_) | Command::Subscribe(_)))
}

fn endpoint_of(command: &Command) -> Option<Endpoint> {
    match command {
        Command::Producer(it) => Some(Endpoint::Producer(it.producer_id)),
        Command::Send(it) => Some(Endpoint::Producer(it.producer_id)),
        Command::CloseProducer(it) => Some(Endpoint::Producer(it.id)),
        other => consumer_of(other).map(Endpoint::Consumer),
    }
}
