//! Keeps a connection going while the metadata does not respond. A new producer or consumer reads it several times, and the
//! connection would stand still for each read. So such commands wait here until one read on another thread has ended, and so do
//! the later commands of these producers and consumers.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;

use super::input::LIGHT_BYTES_MAX;
use super::prefetch::{Awaited, consumer_of, refuse};
use super::{Session, SessionError};
use crate::error::Refused;
use crate::policies::Kind;
use crate::runtime;
use crate::wire::{Command, Frame};

/// After a command that took so long, the others wait for another read.
const SLOW: Duration = Duration::from_secs(1);

/// A producer or consumer, by the client's number.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Endpoint {
    Producer(u64),
    Consumer(u64),
}

/// The commands of one connection that wait for the metadata. A read is under way while there are any.
#[derive(Default)]
pub(super) struct Openings {
    /// In their order, with their bytes.
    frames: Vec<(Frame, usize)>,
    endpoints: BTreeSet<Endpoint>,
    pub(super) bytes: usize,
}

impl Openings {
    /// Keeps a command of `bytes` if it has to wait, and otherwise returns it.
    pub(super) fn keep(session: &mut Session, frame: Frame, bytes: usize) -> Option<Frame> {
        // A heavy command is charged to the node's memory only until its turn ends.
        let needs_metadata = opens(&frame) && bytes <= LIGHT_BYTES_MAX && session.caller.is_some();
        if !needs_metadata && session.openings.frames.is_empty() {
            return Some(frame);
        }
        let endpoint = frame.command.as_ref().and_then(endpoint_of);
        let waits = |it: &Endpoint| needs_metadata || session.openings.endpoints.contains(it);
        let Some(endpoint) = endpoint.filter(waits) else { return Some(frame) };
        if session.openings.frames.is_empty() {
            let (front, ended) = (session.front.clone(), session.waiting.ended.clone());
            runtime::spawn_blocking(move || {
                let outcome = front.policies.get(Kind::Namespace, "").map(drop);
                let _ = ended.send((Awaited::Metadata, outcome));
            });
        }
        session.openings.endpoints.insert(endpoint);
        session.openings.frames.push((frame, bytes));
        session.openings.bytes += bytes;
        None
    }

    /// Executes the commands that have waited for a read with this `outcome`. False if the server stops first.
    pub(super) async fn resume(
        session: &mut Session,
        outcome: Result<(), Refused>,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, SessionError> {
        let mut is_slow = false;
        for (frame, bytes) in std::mem::take(&mut session.openings).frames {
            tokio::task::coop::consume_budget().await;
            let frame = match &outcome {
                Err(refused) if opens(&frame) => {
                    frame.command.iter().for_each(|it| refuse(session, it, refused.clone()));
                    None
                }
                _ if is_slow => Openings::keep(session, frame, bytes),
                _ => Some(frame),
            };
            let (Some(frame), began) = (frame, session.now()) else { continue };
            if !session.take_opened(frame, bytes, stop).await? {
                return Ok(false);
            }
            is_slow |= session.now().saturating_sub(began) >= SLOW;
        }
        Ok(true)
    }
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
