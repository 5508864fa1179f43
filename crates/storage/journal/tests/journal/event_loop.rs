//! Flushes that an event loop carries out, and those that it leaves to the journal's threads.

use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::Bytes;
use thetis_journal::sim::{Call, Fault, SimDisk, append_next};
use thetis_journal::{Journal, Options};
use thetis_types::event_loop::{self, EventLoop, Flush};
use thetis_types::{Durability, StreamId};

use crate::hooked_disk::HookedDisk;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Keeps a flush until the test runs it.
#[derive(Default)]
struct Kept(Mutex<Option<Box<dyn Flush>>>);

impl EventLoop for Kept {
    fn is_free(&self) -> bool {
        self.0.lock().unwrap().is_none()
    }

    fn offer(&self, flush: Box<dyn Flush>) {
        *self.0.lock().unwrap() = Some(flush);
    }
}

struct Node {
    disk: SimDisk,
    clock: Arc<HookedDisk>,
    journal: Journal,
    kept: Arc<Kept>,
}

impl Node {
    /// The calling thread is its loop. Nothing is flushed in the background.
    fn new() -> Node {
        let (disk, kept) = (SimDisk::new(1), Arc::new(Kept::default()));
        event_loop::enter(kept.clone());
        let options = Options { os_flush_interval: 60 * WAIT_MAX, ..Options::default() };
        let clock = HookedDisk::new(disk.clone());
        let journal = Journal::open(clock.clone(), options).unwrap().0;
        // Until the first flush after an open, each append starts one in the background.
        let first = append_next(&journal.log(StreamId(9)), |_| Bytes::from_static(b"x")).unwrap();
        journal.wait(first, Durability::Disk).unwrap();
        Node { disk, clock, journal, kept }
    }

    /// Its callback sends whether it succeeded, and on which thread it ran.
    fn append(&self, stream: u64, bytes: usize) -> mpsc::Receiver<(bool, ThreadId)> {
        let log = self.journal.log(StreamId(stream));
        let at = append_next(&log, |_| Bytes::from(vec![7; bytes])).unwrap();
        let (tell, told) = mpsc::channel();
        let then = move |result: Result<(), _>| {
            let _ = tell.send((result.is_ok(), thread::current().id()));
        };
        self.journal.when(at, Durability::Disk, Box::new(then));
        told
    }

    fn take_flush(&self) -> Box<dyn Flush> {
        self.kept.0.lock().unwrap().take().expect("the loop was offered a flush")
    }
}

#[test]
fn the_loop_flushes_all_appends_of_its_turn_at_once() {
    let node = Node::new();
    let before = node.journal.stats().flushes;
    let appends = [1, 2, 3].map(|stream| node.append(stream, 100));
    assert!(appends.iter().all(|it| it.try_recv().is_err()));
    assert!(!node.take_flush().run());
    assert_eq!(appends.map(|it| it.try_recv()), [Ok((true, thread::current().id())); 3]);
    assert_eq!(node.journal.stats().flushes, before + 1);
}

#[test]
fn a_thread_takes_a_flush_that_the_loop_drops_or_that_has_grown_large() {
    for (bytes, is_run) in [(100, false), (1 << 20, true)] {
        let test = move || {
            let node = Node::new();
            let appends = [node.append(1, 100), node.append(2, bytes)];
            let mut flush = node.take_flush();
            assert!(!is_run || !flush.run());
            drop(flush);
            for append in appends {
                let (is_ok, thread) = append.recv_timeout(WAIT_MAX).unwrap();
                assert!(is_ok && thread != thread::current().id());
            }
        };
        thread::spawn(test).join().unwrap();
    }
}

#[test]
fn a_blocking_wait_does_not_depend_on_the_loop() {
    let node = Node::new();
    let first = node.append(1, 100);
    let at = append_next(&node.journal.log(StreamId(2)), |_| Bytes::from_static(b"x")).unwrap();
    node.journal.wait(at, Durability::Disk).unwrap();
    assert!(first.recv_timeout(WAIT_MAX).unwrap().0);
    assert!(!node.take_flush().run());
}

#[test]
fn a_flush_that_fails_in_the_loop_fails_its_appends() {
    let node = Node::new();
    let append = node.append(1, 100);
    node.disk.fail(Some(Fault { call: Call::Write, after: 0, sticky: true }));
    assert!(!node.take_flush().run());
    assert!(!append.recv_timeout(WAIT_MAX).unwrap().0);
}

#[test]
fn an_append_on_another_thread_does_not_wait_for_a_long_turn() {
    let node = Node::new();
    let first = node.append(1, 100);
    *node.clock.now.lock().unwrap() += Duration::from_millis(1);
    let second = thread::scope(|scope| scope.spawn(|| node.append(2, 100)).join().unwrap());
    assert!([first, second].iter().all(|it| it.recv_timeout(WAIT_MAX).unwrap().0));
    assert!(!node.take_flush().run());
}
