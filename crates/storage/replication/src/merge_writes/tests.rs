//! A follower that finds several changes waiting on its connection.

use std::io::{self, IoSlice, Read as _};
use std::sync::Arc;
use std::time::Duration;

use thetis_journal::Disk;
use thetis_journal::sim::SimDisk;
use thetis_types::ShardId;
use thetis_types::sync::Mutex;

use super::*;
use crate::network::Socket;
use crate::service::ReplicaService;
use crate::tcp::Tcp;
use crate::wire::{self, Data, Receiver, Response};

const BLOCK: usize = 4096;

/// All that the leader sends has arrived at once.
#[derive(Debug)]
struct Arrived {
    requests: Mutex<io::Cursor<Vec<u8>>>,
    responses: Mutex<Vec<u8>>,
}

impl Socket for Arrived {
    fn receive(&self, into: &mut [u8]) -> io::Result<usize> {
        self.requests.lock().read(into)
    }

    fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        io::Write::write_vectored(&mut *self.responses.lock(), parts)
    }

    fn set_timeout(&self, _: Duration) -> io::Result<()> {
        Ok(())
    }

    fn hang_up(&self) {}
}

/// Sends writes, each a number, a first block and a count of blocks, which it fills with its number. Returns the
/// acknowledged numbers, and what each block of the file holds after a loss of power.
fn follow(writes: &[(u8, usize, usize)]) -> (Vec<u64>, Vec<u8>) {
    let disk = SimDisk::new(1);
    let shared = disk.clone();
    let open = move |_| Ok(Arc::new(shared.clone()) as Arc<dyn Disk>);
    let service = ReplicaService::new(open, Arc::new(Tcp::default()));
    let replica = service.replica(ShardId(1)).unwrap().id();
    let create = Change::Create { file: 1, name: "a".to_owned(), bytes: 6 * BLOCK as u64 };
    let mut requests = Vec::new();
    for request in [
        Request::Attach { version: 2, shard: 1, epoch: 1, session: 1, replica },
        Request::Switch { number: 1, files: Vec::new() },
        Request::Change { number: 2, change: create },
        Request::Change { number: 3, change: Change::Sync { file: 1 } },
        Request::Change { number: 4, change: Change::SyncDir },
    ] {
        wire::send(&mut requests, &request, &Data::default()).unwrap();
    }
    for &(number, first, count) in writes {
        let at = (first * BLOCK) as u64;
        let change = Change::Write { file: 1, at, zeros: 0, level: Promise::Durable };
        let request = Request::Change { number: number.into(), change };
        wire::send(&mut requests, &request, &Data::new(vec![number; count * BLOCK])).unwrap();
    }
    let socket =
        Arrived { requests: Mutex::new(io::Cursor::new(requests)), responses: Mutex::default() };
    // It ends with the requests, or with a refusal.
    let _ = service.answer(&socket);
    let responses = socket.responses.lock();
    let mut responses = Receiver::new(&responses[..]);
    let responses = std::iter::from_fn(|| Some(responses.receive().ok()?.0));
    let done = responses.filter_map(|it| match it {
        Response::Done { number: number @ 5.. } => Some(number),
        _ => None,
    });
    let file = disk.crash().open("a").unwrap().read_vec(0, 6 * BLOCK).unwrap();
    (done.collect(), file.chunks(BLOCK).map(|block| block[BLOCK - 1]).collect())
}

#[test]
fn writes_that_continue_each_other_are_written_and_acknowledged_once() {
    let writes = [(5, 0, 2), (6, 1, 1), (7, 1, 2), (8, 3, 1)];
    assert_eq!(follow(&writes), (vec![8], vec![5, 7, 7, 8, 0, 0]));
}

#[test]
fn a_write_elsewhere_in_the_file_is_applied_by_itself() {
    let ahead = [(5, 0, 1), (6, 1, 1), (7, 4, 1)];
    assert_eq!(follow(&ahead), (vec![6, 7], vec![5, 6, 0, 0, 7, 0]));
    let within = [(5, 1, 3), (6, 2, 1), (7, 0, 1)];
    assert_eq!(follow(&within), (vec![5, 6, 7], vec![7, 5, 6, 5, 0, 0]));
}

#[test]
fn a_gap_in_the_numbers_is_not_merged_over() {
    assert_eq!(follow(&[(5, 0, 1), (7, 1, 1)]), (vec![5], vec![5, 0, 0, 0, 0, 0]));
    assert_eq!(follow(&[(6, 0, 1), (7, 1, 1)]), (vec![], vec![0; 6]));
}
