//! What a connection reads: frames, within the node's memory and as fast as the client takes the responses. Owns when a
//! command is decoded, and on which thread.

use std::time::Duration;

use bytes::BytesMut;
use thetis_net::memory::{Held, PACE_INTERVAL, SMALL_BYTES, STALL_MAX};
use thetis_net::{LOGIN_BYTES_MAX, told_to_stop};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::{mpsc, watch};
use tokio::task::block_in_place;

use super::opening::Openings;
use super::prefetch::{Awaited, Prefetched, WaitingCommands};
use super::{Session, SessionError};
use crate::error::Refused;
use crate::runtime;
use crate::wire::{Command, FRAME_BYTES_MAX, Frame, FrameError, Nothing, RawFrame, cut, missing};

/// Room made for arriving bytes at a time.
const READ_BYTES: usize = 64 << 10;

/// Bytes of a frame after which its buffer is given back, and not kept for the next one.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// Bytes of a command above which it is charged to the node's memory, and leaves the threads that serve others. The thousand
/// ids that clients acknowledge at a time need less.
pub(super) const LIGHT_BYTES_MAX: usize = 32 << 10;

/// Bytes of a command after which other connections have their turn.
const SHORT_BYTES_MAX: usize = 4 << 10;

/// Texts and messages in a command before the login. A token may happen to look like some.
const LOGIN_PARTS_MAX: usize = 1_000;

/// How long the rest of a frame that is too large is passed over.
const LINGER_MAX: Duration = Duration::from_secs(5);

impl Session {
    pub(super) async fn serve(
        &mut self,
        mut reader: impl AsyncRead + Unpin,
        prefetched: mpsc::UnboundedReceiver<Prefetched>,
        stop: watch::Receiver<bool>,
    ) -> Result<(), SessionError> {
        let served = self.take_all(&mut reader, prefetched, stop).await;
        self.submit().await;
        if let Err(SessionError::Frame(FrameError::TooLarge { bytes, .. })) = served {
            // A socket that is closed with bytes unread takes back the refusal.
            let (mut rest, mut sink) = (reader.take(bytes as u64), tokio::io::sink());
            let _ = runtime::timeout(LINGER_MAX, tokio::io::copy(&mut rest, &mut sink)).await;
        }
        served
    }

    async fn take_all(
        &mut self,
        mut reader: impl AsyncRead + Unpin,
        mut prefetched: mpsc::UnboundedReceiver<Prefetched>,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), SessionError> {
        let mut buffer = BytesMut::new();
        // For the rest of a frame that is larger than what is read at a time.
        let mut held: Option<Held> = None;
        let silence_max = self.front.settings.silence_max;
        let mut silence = Duration::ZERO;
        loop {
            self.check_proof()?;
            self.check_rights();
            self.check_reading()?;
            while let Some(frame) = self.next_frame(&mut buffer)? {
                let is_large = frame.bytes() > KEPT_BYTES_MAX;
                if !self.take_raw(frame, &mut stop).await? {
                    return Ok(());
                }
                held = None;
                if is_large {
                    buffer = BytesMut::from(&buffer[..]);
                }
            }
            self.submit().await;
            let missing = missing(&buffer);
            // Not for a length alone, which costs the client nothing.
            if held.is_none() && missing > READ_BYTES && buffer.len() >= SMALL_BYTES {
                let memory = &self.front.settings.clients.memory;
                held = Some(memory.request(buffer.len() + missing).await);
            }
            buffer.reserve(if held.is_some() { missing } else { READ_BYTES });
            let timeout = if held.is_some() { PACE_INTERVAL } else { silence_max };
            let arrived = tokio::select! {
                biased;
                () = told_to_stop(&mut stop) => return Ok(()),
                Some(ended) = prefetched.recv() => {
                    if !Box::pin(resume(self, ended, &mut stop)).await? {
                        return Ok(());
                    }
                    continue;
                }
                arrived = runtime::timeout(timeout, reader.read_buf(&mut buffer)), if !WaitingCommands::is_full(self) => arrived,
                never = self.watch_rights() => match never {},
            };
            match arrived {
                Ok(Ok(0)) => return Ok(()),
                Ok(read) => {
                    read?;
                    silence = Duration::ZERO;
                }
                Err(_) => self.note_silence(&mut silence, timeout)?,
            }
            held.iter_mut().try_for_each(|held| held.check_pace(buffer.len()))?;
        }
    }

    /// Asks a client that has been silent for long whether it is there, and gives up after as long again.
    fn note_silence(&self, silence: &mut Duration, more: Duration) -> Result<(), SessionError> {
        let silence_max = self.front.settings.silence_max;
        let was_asked = *silence >= silence_max;
        *silence += more;
        if *silence >= silence_max.saturating_mul(2) {
            return Err(SessionError::Silent(silence_max));
        }
        if !was_asked && *silence >= silence_max {
            self.outbox.send(&Command::Ping(Nothing {}));
        }
        Ok(())
    }

    /// Ends the session of a client that takes nothing of what waits for it, while others need that memory.
    fn check_reading(&mut self) -> Result<(), SessionError> {
        let Some(written) = self.outbox.written_while_short() else {
            self.stalled = None;
            return Ok(());
        };
        let now = self.now();
        self.stalled.take_if(|(before, _)| *before != written);
        let (_, since) = *self.stalled.get_or_insert((written, now));
        if now.saturating_sub(since) >= STALL_MAX { Err(SessionError::Stalled) } else { Ok(()) }
    }

    fn next_frame(&self, buffer: &mut BytesMut) -> Result<Option<RawFrame>, SessionError> {
        let bytes_max = if self.caller.is_some() { FRAME_BYTES_MAX } else { LOGIN_BYTES_MAX };
        cut(buffer, bytes_max).map_err(|error| self.refuse_frame(error))
    }

    /// Tells the client why its connection ends. Which request it was is not known.
    fn refuse_frame(&self, error: FrameError) -> SessionError {
        if matches!(error, FrameError::TooLarge { .. } | FrameError::TooManyParts) {
            let refused = Refused::not_allowed(error.to_string());
            self.outbox.refuse(u64::MAX, refused);
        }
        error.into()
    }

    /// Decodes a frame and does what it says. False if the server stops first.
    async fn take_raw(
        &mut self,
        frame: RawFrame,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, SessionError> {
        // One read may bring thousands of commands.
        tokio::task::coop::consume_budget().await;
        if !self.await_reader(stop).await? {
            return Ok(false);
        }
        if self.caller.is_none() && !frame.has_parts_within(LOGIN_PARTS_MAX) {
            return Err(SessionError::Unconnected);
        }
        if self.caller.is_some() && frame.command_bytes() > LIGHT_BYTES_MAX {
            return self.take_heavy(frame, stop).await;
        }
        let is_long = frame.command_bytes() > SHORT_BYTES_MAX;
        let bytes = frame.bytes();
        let goes_on = self.take_in_turn(frame.decode()?, bytes, stop).await;
        if is_long {
            tokio::task::yield_now().await;
        }
        goes_on
    }

    async fn take_heavy(
        &mut self,
        frame: RawFrame,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, SessionError> {
        self.submit().await;
        let clients = self.front.settings.clients.clone();
        let bytes = clients.turns.long(|| frame.decoded_bytes()).await;
        let bytes = bytes.map_err(|error| self.refuse_frame(error))?;
        let held = clients.memory.work(bytes).await;
        let frame = block_in_place(|| frame.decode())?;
        // Other commands are small once they are checked, and may need memory for work themselves.
        let keeps_ids = matches!(frame.command, Some(Command::Ack(_) | Command::Redeliver(_)));
        let _held = keeps_ids.then_some(held);
        runtime::off_thread(self.take_in_turn(frame, bytes, stop)).await
    }

    async fn take_in_turn(
        &mut self,
        frame: Frame,
        bytes: usize,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, SessionError> {
        let Some(frame) = Openings::keep(self, frame, bytes) else { return Ok(true) };
        self.take_opened(frame, bytes, stop).await
    }

    /// Takes a command that need not wait for the metadata.
    pub(super) async fn take_opened(
        &mut self,
        frame: Frame,
        bytes: usize,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, SessionError> {
        let Some(frame) = WaitingCommands::keep(self, frame, bytes) else { return Ok(true) };
        self.submit_before(frame.command.as_ref()).await;
        if let Some(Command::Send(send)) = &frame.command
            && !self.await_turn(send.producer_id, stop).await
        {
            return Ok(false);
        }
        self.take(frame).await.map(|()| true)
    }

    /// Waits while the client has not read the responses to its earlier requests. False if the server stops first.
    async fn await_reader(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, SessionError> {
        if self.outbox.takes_responses() {
            return Ok(true);
        }
        self.submit().await;
        tokio::select! {
            biased;
            () = told_to_stop(stop) => Ok(false),
            room = runtime::timeout(STALL_MAX, self.outbox.room_for_responses()) => {
                room.map(|()| true).map_err(|_| SessionError::Unread)
            }
        }
    }
}

/// Goes on with the commands that have waited for a read. False if the server stops first.
async fn resume(
    session: &mut Session,
    (awaited, outcome): Prefetched,
    stop: &mut watch::Receiver<bool>,
) -> Result<bool, SessionError> {
    match awaited {
        Awaited::Metadata => Openings::resume(session, outcome, stop).await,
        Awaited::Records(consumer) => {
            WaitingCommands::resume(session, consumer, outcome).await.map(|()| true)
        }
    }
}
