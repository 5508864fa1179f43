//! Keeps a connection going while a consumer's command needs records from remote storage. The records are read on another
//! thread first, which puts them into the caches. Meanwhile that command waits here, and so do the later ones of its consumer.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;

use thetis_access::{Caller, Operation, Resource};
use thetis_stream::Medium;
use tokio::sync::mpsc;

use super::consume::{first_offset, is_position_stored, last_ids, seek_cursor};
use super::requests::{name_of, note_outcome, refuse_subscribe};
use super::rights::row_of;
use super::{Session, SessionError};
use crate::error::Refused;
use crate::front::Front;
use crate::partition::Partition;
use crate::runtime;
use crate::wire::{AckResponse, Command, Frame, ServerError, Subscribe};

/// Bytes of the commands that may wait on one connection. With more, it is not read.
const WAITING_BYTES_MAX: usize = 256 << 10;

/// Reads what a command will need.
type Prefetch = Pin<Box<dyn Future<Output = Result<(), Refused>> + Send>>;

/// What was read on another thread.
pub(super) enum Awaited {
    /// For the consumer with this number of the client's.
    Records(u64),
    /// For `opening`.
    Metadata,
}

/// A read on another thread, and how it has ended.
pub(super) type Prefetched = (Awaited, Result<(), Refused>);

/// The commands of one connection that wait for a prefetch.
pub(super) struct WaitingCommands {
    /// For each consumer, with their bytes. The prefetch is for the first.
    by_consumer: BTreeMap<u64, VecDeque<(Frame, usize)>>,
    bytes: usize,
    pub(super) ended: mpsc::UnboundedSender<Prefetched>,
}

impl WaitingCommands {
    pub(super) fn new() -> (WaitingCommands, mpsc::UnboundedReceiver<Prefetched>) {
        let (ended, receiver) = mpsc::unbounded_channel();
        (WaitingCommands { by_consumer: BTreeMap::new(), bytes: 0, ended }, receiver)
    }

    pub(super) fn is_full(session: &Session) -> bool {
        session.waiting.bytes + session.openings.bytes > WAITING_BYTES_MAX
    }

    /// Keeps a command of `bytes` if it has to wait, and otherwise returns it.
    pub(super) fn keep(session: &mut Session, frame: Frame, bytes: usize) -> Option<Frame> {
        let Some(consumer) = frame.command.as_ref().and_then(consumer_of) else {
            return Some(frame);
        };
        if !session.waiting.by_consumer.contains_key(&consumer) {
            let Some(prefetch) = prefetch_for(session, consumer, &frame) else {
                return Some(frame);
            };
            let ended = session.waiting.ended.clone();
            runtime::spawn(async move {
                tokio::select! {
                    biased;
                    () = ended.closed() => {}
                    outcome = prefetch => drop(ended.send((Awaited::Records(consumer), outcome))),
                }
            });
        }
        session.waiting.bytes += bytes;
        session.waiting.by_consumer.entry(consumer).or_default().push_back((frame, bytes));
        None
    }

    /// Executes the commands that have waited for a prefetch.
    pub(super) async fn resume(
        session: &mut Session,
        consumer: u64,
        outcome: Result<(), Refused>,
    ) -> Result<(), SessionError> {
        let mut outcome = Some(outcome);
        for (frame, bytes) in session.waiting.by_consumer.remove(&consumer).unwrap_or_default() {
            session.waiting.bytes -= bytes;
            let frame = match outcome.take() {
                Some(Err(refused)) if refused.error != ServerError::NotAllowedError => {
                    frame.command.iter().for_each(|it| refuse(session, it, refused.clone()));
                    None
                }
                Some(_) => Some(frame),
                None => WaitingCommands::keep(session, frame, bytes),
            };
            if let Some(frame) = frame {
                session.submit_before(frame.command.as_ref()).await;
                session.take(frame).await?;
            }
        }
        Ok(())
    }
}

pub(super) fn consumer_of(command: &Command) -> Option<u64> {
    match command {
        Command::Subscribe(it) => Some(it.consumer_id),
        Command::Flow(it) => Some(it.consumer_id),
        Command::Ack(it) => Some(it.consumer_id),
        Command::Redeliver(it) => Some(it.consumer_id),
        Command::Seek(it) => Some(it.consumer_id),
        Command::CloseConsumer(it) => Some(it.id),
        Command::Unsubscribe(it) | Command::GetLastMessageId(it) => Some(it.consumer_id),
        _ => None,
    }
}

/// None if the command reads nothing from remote storage.
fn prefetch_for(session: &Session, consumer: u64, frame: &Frame) -> Option<Prefetch> {
    let (front, command) = (&session.front, frame.command.as_ref()?);
    if let Command::Subscribe(subscribe) = command {
        let caller = session.caller.as_ref().filter(|_| is_position_stored(subscribe))?;
        return prefetch_start(front, caller, subscribe, session.now_ms());
    }
    let (id, subscription, _) = session.consumers.get(&consumer)?;
    let remote = || subscription.partition().ok().filter(|it| is_remote(it));
    match command {
        Command::Ack(ack) if subscription.needs_remote_read(ack) => {
            let (subscription, ack) = (subscription.clone(), ack.clone());
            Some(read_aside(front, subscription.partition().ok()?, move |_| {
                subscription.read_named(&ack)
            }))
        }
        Command::Seek(seek) => {
            let (partition, id, it, seek) = (remote()?, *id, subscription.clone(), seek.clone());
            Some(read_aside(front, partition, move |partition| {
                seek_cursor(partition, &it, id, &seek).map(drop)
            }))
        }
        Command::GetLastMessageId(_) => {
            let (partition, id, it) = (remote()?, *id, subscription.clone());
            Some(read_aside(front, partition, move |partition| {
                last_ids(partition, &it, id).map(drop)
            }))
        }
        _ => None,
    }
}

/// Finds where a subscription begins. Whatever else may be wrong is left to the command.
fn prefetch_start(
    front: &Arc<Front>,
    caller: &Caller,
    subscribe: &Subscribe,
    now_ms: i64,
) -> Option<Prefetch> {
    let name = name_of(&subscribe.topic).ok()?;
    let name = caller.may(Operation::Read, Resource::Topic, &name.stored()).then_some(name)?;
    let partition = front.partitions.open(&name, false).ok().filter(|it| is_remote(it))?;
    let subscribe = subscribe.clone();
    Some(read_aside(front, partition, move |partition| {
        first_offset(partition, &partition.whole(), &subscribe, now_ms).map(drop)
    }))
}

fn is_remote(partition: &Partition) -> bool {
    partition.stream.medium() != Medium::Disk
}

fn read_aside(
    front: &Front,
    partition: Arc<Partition>,
    read: impl FnOnce(&Partition) -> Result<(), Refused> + Send + 'static,
) -> Prefetch {
    let turns = Arc::clone(&front.prefetches);
    Box::pin(async move {
        let own = Arc::clone(&partition.prefetches).acquire_owned().await;
        let turns = (own, turns.acquire_owned().await);
        let reading = runtime::spawn_blocking(move || {
            let _turns = turns;
            read(&partition)
        });
        reading.join().await.unwrap_or(Ok(()))
    })
}

/// Responds to a command for which a read has failed. Executing it would only repeat that.
pub(super) fn refuse(session: &Session, command: &Command, refused: Refused) {
    let outbox = &session.outbox;
    row_of(command).inspect(|row| note_outcome(&session.front, row, Some(&refused)));
    match command {
        Command::Subscribe(it) => refuse_subscribe(outbox, it.request_id, it.consumer_id, refused),
        Command::Producer(it) => outbox.refuse(it.request_id, refused),
        Command::Seek(it) => outbox.refuse(it.request_id, refused),
        Command::GetLastMessageId(it) => outbox.refuse(it.request_id, refused),
        Command::Ack(it) if it.request_id.is_some() => {
            outbox.send(&Command::AckResponse(AckResponse {
                consumer_id: it.consumer_id,
                txnid_least_bits: it.txnid_least_bits,
                txnid_most_bits: it.txnid_most_bits,
                error: Some(refused.error.into()),
                message: Some(refused.message),
                request_id: it.request_id,
            }));
        }
        _ => {}
    }
}
