//! A connection that one thread may take from the runtime. Owns the way there and back, and whether the
//! client has the node to itself; whether it waits for each answer, the session knows.
//!
//! PERF: a client that waits for each answer before it asks again is served by one thread that the socket
//! itself wakes. By way of the runtime another thread is woken first, and wakes the one that serves.

use std::io::{self, IoSlice, Read, Write};
use std::net;
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::RecvFlags;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::{block_in_place, consume_budget};

use crate::clients::{Clients, Waits};
use crate::connection::{ByteCounts, Connection};

/// How long a thread waits for the next request: longer than a client that asks again at once needs, and
/// short beside how long a stop may take. The system rounds it up to a tick of its clock.
const ATTENDED_MAX: Duration = Duration::from_millis(1);

/// Bytes a thread reads at a time: a usual request, such as one with a batch of the default size of Kafka producers.
const READ_BYTES: usize = 32 << 10;

/// A connection that may be attended to by one thread. Read and written through references, by one task:
/// while a thread has taken the connection, whoever reads makes the whole task wait.
#[derive(Debug)]
pub struct Attended {
    state: Mutex<State>,
    waits: Waits,
    /// Kept beside the connection, because a thread takes only its socket.
    counts: Arc<ByteCounts>,
}

#[derive(Debug)]
enum State {
    /// The runtime says when it can be read and written.
    Watched(Connection),
    /// The thread that runs the session waits for it.
    Taken(net::TcpStream),
    /// It failed on the way from one to the other.
    Lost,
}

impl State {
    /// Nothing changes for an encrypted one.
    fn take(&mut self) -> io::Result<()> {
        *self = match std::mem::replace(self, State::Lost) {
            State::Watched(Connection::Plain(socket)) => {
                let socket = socket.into_std()?;
                socket.set_nonblocking(false)?;
                socket.set_read_timeout(Some(ATTENDED_MAX))?;
                socket.set_write_timeout(Some(ATTENDED_MAX))?;
                State::Taken(socket)
            }
            other => other,
        };
        Ok(())
    }

    fn give_back(&mut self) -> io::Result<Pin<&mut Connection>> {
        *self = match std::mem::replace(self, State::Lost) {
            State::Taken(socket) => {
                socket.set_nonblocking(true)?;
                State::Watched(Connection::Plain(TcpStream::from_std(socket)?))
            }
            other => other,
        };
        match self {
            State::Watched(connection) => Ok(Pin::new(connection)),
            State::Taken(_) | State::Lost => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl Attended {
    /// The connection of one of `clients`, left to the runtime so far.
    #[must_use]
    pub fn new(connection: Connection, clients: &Clients) -> Attended {
        let (connection, counts) = match connection {
            Connection::Counted(inner, counts) => (*inner, counts),
            other => (other, Arc::default()),
        };
        Attended { state: Mutex::new(State::Watched(connection)), waits: clients.waits(), counts }
    }

    /// The client waits for an append. If it waits for each (`is_in_turn`), and no other client waited for one since
    /// its last, true: then its thread may wait for the device, and the connection is taken from the runtime until
    /// nothing arrives for a moment or it is given back. Otherwise it is given back: the appends of several clients
    /// are to share a flush, and handing a thread over costs more then.
    ///
    /// # Errors
    /// The socket failed, and is closed.
    pub fn attend(&self, is_in_turn: bool) -> io::Result<bool> {
        let is_alone = self.waits.are_alone() && is_in_turn;
        let mut state = self.state.lock();
        if is_alone {
            state.take()?;
        } else {
            state.give_back()?;
        }
        Ok(is_alone)
    }

    /// Gives the connection back to the runtime, if it was taken.
    ///
    /// # Errors
    /// The socket failed, and is closed.
    pub fn give_back(&self) -> io::Result<()> {
        self.state.lock().give_back()?;
        Ok(())
    }

    /// Whether more has arrived while a thread had the connection.
    #[must_use]
    pub fn has_more(&self) -> bool {
        let State::Taken(socket) = &*self.state.lock() else { return false };
        let now = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        rustix::net::recv(socket, &mut [0_u8], now).is_ok()
    }

    /// Has the system acknowledge what has arrived. A client that sends a length and a body in two
    /// pieces, and delays small packets, holds the body back until then: some 40 ms. For whoever
    /// waits for the rest of a request.
    pub fn acknowledge_at_once(&self) {
        let mut state = self.state.lock();
        let socket = match &mut *state {
            State::Watched(connection) => TcpStream::as_fd(connection.socket()),
            State::Taken(socket) => std::net::TcpStream::as_fd(socket),
            State::Lost => return,
        };
        // Without it the client is slower, not wrong.
        #[cfg(target_os = "linux")]
        let _ = rustix::net::sockopt::set_tcp_quickack(socket, true);
        #[cfg(not(target_os = "linux"))]
        let _ = socket;
    }
}

/// Needs tokio's runtime of several threads.
impl AsyncRead for &Attended {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if let State::Taken(socket) = &mut *state {
            // What is always ready must let others run now and then.
            ready!(pin!(consume_budget()).poll(context));
            let room = buffer.remaining().min(READ_BYTES);
            let room = buffer.initialize_unfilled_to(room);
            if let Some(read) = unless_late(block_in_place(|| socket.read(room)))? {
                buffer.advance(self.counts.add_received(read));
                return Poll::Ready(Ok(()));
            }
        }
        let before = buffer.filled().len();
        ready!(state.give_back()?.poll_read(context, buffer))?;
        self.counts.add_received(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

/// Needs tokio's runtime of several threads.
impl AsyncWrite for &Attended {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state.lock();
        if let State::Taken(socket) = &mut *state
            && let Some(written) = unless_late(block_in_place(|| socket.write_vectored(slices)))?
        {
            return Poll::Ready(Ok(self.counts.add_sent(written)));
        }
        state
            .give_back()?
            .poll_write_vectored(context, slices)
            .map_ok(|it| self.counts.add_sent(it))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self.state.lock() {
            State::Watched(connection) => Pin::new(connection).poll_flush(context),
            State::Taken(_) | State::Lost => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.state.lock().give_back()?.poll_shutdown(context)
    }
}

/// `None` when the time was up, or a signal cut it short.
fn unless_late(done: io::Result<usize>) -> io::Result<Option<usize>> {
    use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    match done {
        Err(error) if matches!(error.kind(), Interrupted | TimedOut | WouldBlock) => Ok(None),
        done => done.map(Some),
    }
}
