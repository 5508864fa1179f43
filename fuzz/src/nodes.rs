//! What arrives at the port between nodes: the greeting, the metadata service's messages, reads of earlier parts,
//! and a leader's requests to a replica. The other services speak the clients' protocols.

use std::io::{self, IoSlice, Read as _};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use thetis_journal::Disk;
use thetis_journal::sim::SimDisk;
use thetis_replication::{Network, Peer, ReplicaService, Socket};
use thetis_types::ShardId;

use crate::input::Input;
use crate::seeds::{hex, lines};

/// The shard of the seeds.
const SHARD: ShardId = ShardId(7);
const DISK_BYTES: u64 = 256 << 10;

/// One byte that chooses the service, then its bytes.
pub fn between_nodes(data: &[u8]) {
    let mut input = Input::new(data);
    match input.byte() % 4 {
        0 => at_once(thetis_net::peer::fuzz_greeting(input.rest())),
        1 => at_once(thetis_raft::fuzz::connection(input.rest())),
        2 => {
            let message = input.rest();
            thetis_raft::fuzz::message(message);
            thetis_stream::fuzz_earlier(message);
        }
        _ => replica(input),
    }
}

fn at_once(future: impl Future<Output = ()>) {
    let polled = pin!(future).poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_ready(), "it waits although all bytes are there");
}

/// Requests, each behind the lengths of its fields and its data. A length of 0 begins a new connection.
fn replica(mut input: Input<'_>) {
    let disk = SimDisk::new(1);
    disk.set_capacity(DISK_BYTES);
    let service = service(&disk);
    while !input.is_empty() {
        let mut sent = Vec::new();
        while let length @ 1.. = input.byte() {
            let data_length = input.byte();
            let parts = [input.bytes(length.into()), input.bytes(data_length.into())];
            for part in parts {
                sent.extend(u32::try_from(part.len()).expect("below 256").to_le_bytes());
                sent.extend(crc32c::crc32c(part).to_le_bytes());
            }
            sent.extend(parts.concat());
        }
        let _ = service.answer(&Leader(Mutex::new(io::Cursor::new(sent))));
    }
    drop(service);
    // It may refuse what it was left with, but it responds.
    let _ = self::service(&disk.crash()).fence(SHARD, u64::MAX);
}

fn service(disk: &SimDisk) -> Arc<ReplicaService> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let directory = move |shard| match shard {
        SHARD => Ok(disk.clone()),
        _ => Err(io::ErrorKind::NotFound.into()),
    };
    ReplicaService::new(directory, Arc::new(Nowhere))
}

/// Sends its bytes and hangs up.
#[derive(Debug)]
struct Leader(Mutex<io::Cursor<Vec<u8>>>);

impl Socket for Leader {
    fn receive(&self, into: &mut [u8]) -> io::Result<usize> {
        self.0.lock().expect("one thread has it").read(into)
    }

    fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        Ok(parts.iter().map(|part| part.len()).sum())
    }

    fn set_timeout(&self, _: Duration) -> io::Result<()> {
        Ok(())
    }

    fn hang_up(&self) {}
}

struct Nowhere;

impl Network for Nowhere {
    fn connect(&self, _: &Peer) -> io::Result<Arc<dyn Socket>> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    fn is_refused(&self, _: &Peer) -> bool {
        true
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let messages = lines(include_str!("../../crates/storage/raft/golden/messages-v1.txt")).map(hex);
    let mut seeds: Vec<_> = messages.map(|message| [&[2], &message[..]].concat()).collect();
    for start in [&b"\0THPT\x01\x01\x02\0"[..], b"\0THPT\x01\0\0\x01", b"\x01THMD\x01\0\x01\0"] {
        seeds.push([start, &[0; 72]].concat());
    }
    seeds.push(leader());
    seeds
}

/// Attaches, stages a journal file, switches to it, changes it in every way, and reads it over another connection.
fn leader() -> Vec<u8> {
    let (replica, _) = service(&SimDisk::new(1)).fence(SHARD, 0).expect("an empty disk");
    let id = postcard::to_vec(&replica).expect("a number");
    let name = postcard::to_vec(&thetis_journal::SealedFile::name_of(1)).expect("a text");
    let requests = [
        [hex("01 02 07 01 05"), id].concat(),
        hex("02 01 8040 00 10"),
        [hex("03 01 01 01"), name, vec![0]].concat(),
        hex("04 02 00 02 0161 8020"),
        hex("04 03 01 01 8020 04 02"),
        hex("04 04 02 01"),
        hex("04 05 03 02 10"),
        hex("04 06 04 02 0162"),
        hex("04 07 05 02"),
        hex("04 08 06"),
        hex("05"),
    ];
    let mut seed = vec![3];
    for request in requests {
        seed.extend([u8::try_from(request.len()).expect("a short request"), 4]);
        seed.extend(request.iter().chain(b"data"));
    }
    [seed, hex("00 0500 0607010010 0300 070702")].concat()
}
