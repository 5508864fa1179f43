//! A connection that was accepted, or made to another node: bytes in and out, encrypted or not.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::unconstrained;
use tokio_rustls::TlsStream;

use crate::tls::subject;

/// What a session talks over.
#[derive(Debug)]
pub enum Connection {
    /// The socket as it is.
    Plain(TcpStream),
    /// The socket under TLS, its handshake done.
    Tls(Box<TlsStream<TcpStream>>),
    /// One of the others, whose bytes are counted before they are encrypted.
    Counted(Box<Connection>, Arc<ByteCounts>),
}

/// Bytes that have passed over some connections.
#[derive(Debug, Default)]
pub struct ByteCounts {
    pub(crate) sent: AtomicU64,
    pub(crate) received: AtomicU64,
}

impl ByteCounts {
    pub(crate) fn add_sent(&self, bytes: usize) -> usize {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }

    pub(crate) fn add_received(&self, bytes: usize) -> usize {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }
}

impl Connection {
    /// The socket below.
    pub(crate) fn socket(&mut self) -> &mut TcpStream {
        match self {
            Connection::Plain(socket) => socket,
            Connection::Tls(stream) => stream.get_mut().0,
            Connection::Counted(inner, _) => inner.socket(),
        }
    }

    /// Whom the certificate is about that the other side has shown, such as `CN=alice,O=Example`.
    #[must_use]
    pub fn subject(&self) -> Option<String> {
        match self {
            Connection::Plain(_) => None,
            Connection::Tls(stream) => subject(stream.get_ref().1.peer_certificates()?.first()?),
            Connection::Counted(inner, _) => inner.subject(),
        }
    }

    /// Has the system acknowledge what has arrived. A client that sends a length and a body in two pieces, and delays small
    /// packets, holds the body back until then: some 40 ms. For a session that waits for the rest of a request.
    pub fn acknowledge_at_once(&mut self) {
        // Without it the client is slower, not wrong.
        #[cfg(target_os = "linux")]
        let _ = rustix::net::sockopt::set_tcp_quickack(&*self.socket(), true);
    }

    /// Whether the other side has neither ended the connection nor said something unasked.
    pub fn is_open(&mut self) -> bool {
        let mut byte = [0];
        // Otherwise a task that has done much already hears of nothing.
        let read = pin!(unconstrained(self.read(&mut byte)));
        read.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Connection::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
            Connection::Counted(inner, counts) => {
                let before = buffer.filled().len();
                let read = Pin::new(inner).poll_read(context, buffer);
                counts.add_received(buffer.filled().len() - before);
                read
            }
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Connection::Plain(socket) => Pin::new(socket).poll_write(context, bytes),
            Connection::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            Connection::Counted(inner, counts) => {
                Pin::new(inner).poll_write(context, bytes).map_ok(|it| counts.add_sent(it))
            }
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Connection::Plain(socket) => Pin::new(socket).poll_write_vectored(context, slices),
            Connection::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Connection::Counted(inner, counts) => Pin::new(inner)
                .poll_write_vectored(context, slices)
                .map_ok(|it| counts.add_sent(it)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Connection::Plain(socket) => socket.is_write_vectored(),
            Connection::Tls(stream) => stream.is_write_vectored(),
            Connection::Counted(inner, _) => inner.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(socket) => Pin::new(socket).poll_flush(context),
            Connection::Tls(stream) => Pin::new(stream).poll_flush(context),
            Connection::Counted(inner, _) => Pin::new(inner).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Connection::Tls(stream) => Pin::new(stream).poll_shutdown(context),
            Connection::Counted(inner, _) => Pin::new(inner).poll_shutdown(context),
        }
    }
}
