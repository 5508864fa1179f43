//! A connection between nodes for threads that block: one may read while another one writes, also under TLS.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::net::{SendAncillaryBuffer, SendFlags};
use thetis_types::resize_zeroed;
use tokio_rustls::TlsStream;

use crate::Connection;
use crate::connection::ByteCounts;

/// Bytes read from the socket at a time, under TLS.
const READ_BYTES: usize = 64 << 10;

/// A greeted connection, outside of any runtime.
#[derive(Debug)]
pub struct BlockingConnection {
    socket: TcpStream,
    tls: Option<Box<Session>>,
    counts: Arc<ByteCounts>,
    pub(super) node: Option<u32>,
}

#[derive(Debug)]
struct Session {
    /// Never held while the other side is waited for.
    state: Mutex<rustls::Connection>,
    /// What has arrived and is still encrypted. Held by the thread that reads.
    arrived: Mutex<Arrived>,
    /// Records that are to leave in their order. Held by the thread that writes.
    leaving: Mutex<Vec<u8>>,
}

#[derive(Debug, Default)]
struct Arrived {
    bytes: Vec<u8>,
    taken: usize,
}

impl BlockingConnection {
    pub(super) fn new(connection: Connection) -> io::Result<BlockingConnection> {
        let (socket, state) = match connection {
            Connection::Counted(inner, counts) => {
                return Ok(BlockingConnection { counts, ..BlockingConnection::new(*inner)? });
            }
            Connection::Plain(socket) => (socket, None),
            Connection::Tls(stream) => match *stream {
                TlsStream::Client(stream) => {
                    let (socket, state) = stream.into_inner();
                    (socket, Some(state.into()))
                }
                TlsStream::Server(stream) => {
                    let (socket, state) = stream.into_inner();
                    (socket, Some(state.into()))
                }
            },
        };
        let socket = socket.into_std()?;
        socket.set_nonblocking(false)?;
        let session = |state| {
            let state = Mutex::new(state);
            Box::new(Session { state, arrived: Mutex::default(), leaving: Mutex::default() })
        };
        Ok(BlockingConnection {
            socket,
            tls: state.map(session),
            counts: Arc::default(),
            node: None,
        })
    }

    /// The number that the called node has given; `None` for a node before 0.5.0, and at the accepting end.
    #[must_use]
    pub fn node(&self) -> Option<u32> {
        self.node
    }

    /// The socket below, to set limits and to cut the connection; not to read or write.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Writes as much of `parts` as needs no waiting. `None` if that was all. Otherwise the bytes that were taken: the caller
    /// writes the rest and flushes, which also reports a failure.
    pub fn try_write(&self, parts: &[IoSlice<'_>]) -> Option<usize> {
        let (taken, has_left) = match &self.tls {
            None => (try_send(&self.socket, parts), true),
            Some(session) => session.try_write(&self.socket, parts),
        };
        self.counts.add_sent(taken);
        (!has_left || taken < parts.iter().map(|part| part.len()).sum()).then_some(taken)
    }
}

/// The bytes that `socket` takes at once; none if it fails.
fn try_send(socket: &TcpStream, parts: &[IoSlice<'_>]) -> usize {
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    rustix::net::sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), flags).unwrap_or(0)
}

impl Read for &BlockingConnection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = match &self.tls {
            None => (&self.socket).read(buffer),
            Some(session) => session.read(&self.socket, buffer),
        };
        Ok(self.counts.add_received(read?))
    }
}

impl Write for &BlockingConnection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let written = match &self.tls {
            None => (&self.socket).write_vectored(parts),
            Some(session) => session.write(&self.socket, parts),
        };
        Ok(self.counts.add_sent(written?))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_ref().map_or(Ok(()), |it| send_all(&self.socket, &mut it.leaving.lock()))
    }
}

impl Session {
    fn read(&self, mut socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        let mut arrived = self.arrived.lock();
        let Arrived { bytes, taken } = &mut *arrived;
        loop {
            {
                let mut state = self.state.lock();
                loop {
                    match state.reader().read(buffer) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        read => return read,
                    }
                    if *taken == bytes.len() {
                        break;
                    }
                    *taken += state.read_tls(&mut &bytes[*taken..])?;
                    state.process_new_packets().map_err(io::Error::other)?;
                }
            }
            resize_zeroed(bytes, READ_BYTES);
            let read = socket.read(bytes);
            bytes.truncate(*read.as_ref().unwrap_or(&0));
            *taken = 0;
            if read? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Adds the records for some of `parts` to `leaving`. Returns for how many bytes.
    fn encrypt(&self, parts: &[IoSlice<'_>], leaving: &mut Vec<u8>) -> io::Result<usize> {
        let mut state = self.state.lock();
        let taken = state.writer().write_vectored(parts)?;
        while state.wants_write() {
            state.write_tls(leaving)?;
        }
        Ok(taken)
    }

    fn write(&self, socket: &TcpStream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut leaving = self.leaving.lock();
        let taken = self.encrypt(parts, &mut leaving)?;
        send_all(socket, &mut leaving).map(|()| taken)
    }

    /// The bytes that were taken, and whether all their records have left.
    fn try_write(&self, socket: &TcpStream, parts: &[IoSlice<'_>]) -> (usize, bool) {
        let mut leaving = self.leaving.lock();
        let (mut rest, mut taken) = (&mut parts.to_vec()[..], 0);
        while !rest.is_empty()
            && let Ok(more @ 1..) = self.encrypt(rest, &mut leaving)
        {
            IoSlice::advance_slices(&mut rest, more);
            taken += more;
        }
        let sent = try_send(socket, &[IoSlice::new(&leaving)]);
        leaving.drain(..sent);
        (taken, leaving.is_empty())
    }
}

fn send_all(mut socket: &TcpStream, leaving: &mut Vec<u8>) -> io::Result<()> {
    let sent = socket.write_all(leaving);
    leaving.clear();
    sent
}
