//! The frames that wait for a socket, in batches of one write. Commands are encoded into the buffer of their batch, and messages
//! are not copied. The outbox owns the limits.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use crate::wire::Command;

/// Bytes of memory for a frame that waits, besides its own.
const FRAME_OVERHEAD_BYTES: usize = 96;

/// Frames, and bytes of commands, at which a batch takes no more.
const BATCH_FRAMES_MAX: usize = 256;
const BATCH_COMMAND_BYTES_MAX: usize = 16 << 10;

/// Bytes of a buffer for commands above which it is freed after its write.
const KEPT_BYTES_MAX: usize = 4 << 10;

/// The memory that frames take.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) bytes: usize,
    /// Those among them of commands without a message.
    pub(super) response_bytes: usize,
}

/// The frames of one write.
#[derive(Default)]
pub(super) struct Batch {
    commands: Vec<u8>,
    /// Each with the position in `commands` that it follows.
    messages: Vec<(usize, Bytes)>,
    frames: usize,
    size: Size,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.frames >= BATCH_FRAMES_MAX || self.commands.len() >= BATCH_COMMAND_BYTES_MAX
    }

    fn push(&mut self, command: &Command, message: Bytes) -> Size {
        let start = self.commands.len();
        command.put_frame(message.len(), &mut self.commands);
        let bytes = FRAME_OVERHEAD_BYTES + self.commands.len() - start + message.len();
        let response_bytes = if message.is_empty() { bytes } else { 0 };
        if !message.is_empty() {
            self.messages.push((self.commands.len(), message));
        }
        self.frames += 1;
        self.size.bytes += bytes;
        self.size.response_bytes += response_bytes;
        Size { bytes, response_bytes }
    }

    pub(super) async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut slices = Vec::with_capacity(2 * self.messages.len() + 1);
        let mut start = 0;
        for (end, message) in &self.messages {
            slices.extend([IoSlice::new(&self.commands[start..*end]), IoSlice::new(message)]);
            start = *end;
        }
        if start < self.commands.len() {
            slices.push(IoSlice::new(&self.commands[start..]));
        }
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match to.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
        // Encrypted bytes may wait behind the writer.
        to.flush().await
    }

    /// Drops its frames, and returns their size.
    pub(super) fn clear(&mut self) -> Size {
        if self.commands.capacity() > KEPT_BYTES_MAX {
            return std::mem::take(self).size;
        }
        self.commands.clear();
        self.messages.clear();
        self.frames = 0;
        std::mem::take(&mut self.size)
    }
}

/// Has many senders and one writer.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    full: VecDeque<Batch>,
    /// Empty only if `full` is.
    last: Batch,
    is_closed: bool,
}

impl Queue {
    /// Adds a frame. Calls `charge` before the writer can take it.
    pub(super) fn push(&self, command: &Command, message: Bytes, charge: impl FnOnce(Size)) {
        let mut state = self.state.lock();
        let was_empty = state.last.frames == 0;
        if state.last.is_full() {
            let full = std::mem::take(&mut state.last);
            state.full.push_back(full);
        }
        charge(state.last.push(command, message));
        if state.is_closed {
            // The client is gone. The charge stays, so that subscriptions stop sending to it.
            state.last.clear();
        }
        drop(state);
        if was_empty {
            self.changed.notify_one();
        }
    }

    /// False if the queue is empty and closed.
    pub(super) async fn wait_for_frames(&self) -> bool {
        loop {
            {
                let state = self.state.lock();
                if state.last.frames > 0 || state.is_closed {
                    return state.last.frames > 0;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Takes the oldest batch. The buffers of `empty` are used for later frames.
    pub(super) fn exchange(&self, empty: Batch) -> Batch {
        let mut state = self.state.lock();
        state.full.pop_front().unwrap_or_else(|| std::mem::replace(&mut state.last, empty))
    }

    /// No more frames will be added.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// No more frames will be written.
    pub(super) fn discard(&self) {
        *self.state.lock() = State { is_closed: true, ..State::default() };
    }
}
