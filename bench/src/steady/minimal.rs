//! The minimal server, which shows what a load costs on this machine at least. One thread receives records, writes all that
//! have arrived with one durable direct write, responds, and passes them on. It checks nothing and keeps no index.
//!
//! A client first sends one byte: [`CONSUMER`], or any other. A producer then sends requests, each a length of four bytes and
//! so many bytes of records, and gets one byte for each. A consumer gets one byte, and then all records.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::Result;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::fs::OFlags;
use thetis_journal::disk::ReadBuffer;

/// What it prints when it listens.
pub(super) const READY: &str = "listening";

const CONSUMER: u8 = b'C';
const BLOCK: usize = 4096;
/// The file is written over and over, so no write allocates a block.
const FILE_BYTES: u64 = 64 << 20;
const READ_BYTES: usize = 256 << 10;
/// The listener, among the numbers of producers.
const LISTENER: u64 = u64::MAX;

struct Producer {
    socket: TcpStream,
    /// What has arrived of its next requests.
    received: Vec<u8>,
}

/// Serves until it is killed.
pub(crate) fn run(address: &str, dir: &Path) -> Result<()> {
    let mut log = Log::create(&dir.join("records"))?;
    let listener = TcpListener::bind(address)?;
    let poller = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&poller, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    println!("{READY}");
    let (mut producers, mut consumers) = (Vec::<Producer>::new(), Vec::<TcpStream>::new());
    let (mut events, mut records, mut owed) = (Vec::with_capacity(1024), Vec::new(), Vec::new());
    loop {
        epoll::wait(&poller, spare_capacity(&mut events), None)?;
        for event in events.drain(..) {
            if event.data.u64() != LISTENER {
                let number = usize::try_from(event.data.u64())?;
                match producers[number].receive(&mut records) {
                    Some(requests) => owed.push((number, requests)),
                    None => epoll::delete(&poller, &producers[number].socket)?,
                }
                continue;
            }
            let (mut socket, mut role) = (listener.accept()?.0, [0]);
            socket.set_nodelay(true)?;
            socket.read_exact(&mut role)?;
            if role == [CONSUMER] {
                socket.write_all(&role)?;
                consumers.push(socket);
            } else {
                let number = EventData::new_u64(producers.len() as u64);
                epoll::add(&poller, &socket, number, EventFlags::IN)?;
                producers.push(Producer { socket, received: Vec::new() });
            }
        }
        log.write(&records)?;
        for (number, requests) in owed.drain(..) {
            // A producer that has left needs no response.
            let _ = producers[number].socket.write_all(&vec![0; requests]);
        }
        consumers.retain_mut(|socket| socket.write_all(&records).is_ok());
        records.clear();
    }
}

impl Producer {
    /// Reads once, and adds the records of whole requests to `records`. Returns how many requests these were, or `None`
    /// at the end of the connection.
    fn receive(&mut self, records: &mut Vec<u8>) -> Option<usize> {
        self.received.reserve(READ_BYTES);
        let read = rustix::io::read(&self.socket, spare_capacity(&mut self.received));
        read.ok().filter(|bytes| *bytes > 0)?;
        let (mut rest, mut requests) = (&self.received[..], 0);
        while let Some((length, body)) = rest.split_first_chunk()
            && let Some((request, next)) =
                body.split_at_checked(u32::from_be_bytes(*length) as usize)
        {
            records.extend_from_slice(request);
            (rest, requests) = (next, requests + 1);
        }
        let taken = self.received.len() - rest.len();
        self.received.drain(..taken);
        Some(requests)
    }
}

struct Log {
    file: File,
    at: u64,
    /// A huge page, as the journal has them.
    buffer: ReadBuffer,
}

impl Log {
    fn create(path: &Path) -> Result<Log> {
        let flags = i32::try_from((OFlags::DIRECT | OFlags::DSYNC).bits())?;
        let file =
            OpenOptions::new().write(true).create_new(true).custom_flags(flags).open(path)?;
        let mut log = Log { file, at: 0, buffer: ReadBuffer::default() };
        log.write(&vec![0; usize::try_from(FILE_BYTES)?])?;
        Ok(log)
    }

    fn write(&mut self, records: &[u8]) -> Result<()> {
        for piece in records.chunks(ReadBuffer::BYTES) {
            self.buffer[..piece.len()].copy_from_slice(piece);
            let blocks = &self.buffer[..piece.len().next_multiple_of(BLOCK)];
            if self.at + blocks.len() as u64 > FILE_BYTES {
                self.at = 0;
            }
            self.file.write_all_at(blocks, self.at)?;
            self.at += blocks.len() as u64;
        }
        Ok(())
    }
}
