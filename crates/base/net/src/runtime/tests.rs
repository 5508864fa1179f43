//! A real runtime with made-up flushes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread;

use thetis_types::event_loop::Flush;
use thetis_types::testing::eventually;
use tokio::net::TcpListener;

use super::*;

const WORKERS: usize = 4;
const WAIT_MAX: Duration = Duration::from_secs(60);

struct Calls<F>(F);

impl<F: FnMut() -> bool + Send> Flush for Calls<F> {
    fn run(&mut self) -> bool {
        self.0()
    }
}

/// Has a task offer a flush as soon as the loop is free.
fn offer(runtime: &Runtime, flush: impl FnMut() -> bool + Send + 'static) {
    runtime.spawn(async move {
        loop {
            match event_loop::if_free() {
                Some(event_loop) => return event_loop.offer(Box::new(Calls(flush))),
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    });
}

/// Flushes now and then, until all workers but one rest: they neither sleep nor wake up any more.
fn flush_until_resting(runtime: &Runtime) {
    let metrics = runtime.metrics();
    let steps = || Vec::from_iter((0..WORKERS).map(|it| metrics.worker_park_unpark_count(it)));
    eventually("all workers but one rest", || {
        let before = steps();
        for _ in 0..10 {
            let (flushed, is_flushed) = mpsc::channel();
            offer(runtime, move || flushed.send(()).is_err());
            is_flushed.recv_timeout(WAIT_MAX).unwrap();
            thread::sleep(Duration::from_millis(2));
        }
        let rests = |(now, before): &(u64, u64)| now == before && now.is_multiple_of(2);
        steps().into_iter().zip(before).filter(rests).count() == WORKERS - 1
    });
}

/// A client of a task that sends back what it gets.
fn echo(runtime: &Runtime) -> impl FnMut() + use<> {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    client.set_read_timeout(Some(WAIT_MAX)).unwrap();
    runtime.spawn(async move {
        let (mut reader, mut writer) = listener.accept().await.unwrap().0.into_split();
        tokio::io::copy(&mut reader, &mut writer).await
    });
    move || {
        client.write_all(b"x").unwrap();
        client.read_exact(&mut [0]).expect("the client is served");
    }
}

#[test]
fn a_flush_or_a_task_that_hangs_holds_up_no_other_client() {
    let runtime = start_with(WORKERS, WAIT_MAX).unwrap();
    let mut is_served = echo(&runtime);
    for (is_resting, is_flush) in [(false, true), (true, true), (true, false)] {
        if is_resting {
            flush_until_resting(&runtime);
        }
        is_served();
        let ((began, has_begun), (end, has_ended)) = (mpsc::channel(), mpsc::channel::<()>());
        let hang = move || began.send(()).is_ok() && has_ended.recv().is_ok();
        if is_flush {
            offer(&runtime, hang);
        } else {
            runtime.spawn(async move { hang() });
        }
        has_begun.recv_timeout(WAIT_MAX).unwrap();
        (0..3).for_each(|_| is_served());
        drop(end);
    }
}

#[test]
fn one_flush_follows_all_tasks_of_a_turn_and_a_second_one_is_dropped() {
    let runtime = start_with(1, WAIT_MAX).unwrap();
    let (note, notes) = mpsc::channel();
    runtime.spawn(async move {
        for _ in 0..3 {
            let note = note.clone();
            tokio::spawn(async move { note.send("task") });
        }
        let event_loop = event_loop::if_free().unwrap();
        for name in ["flush", "second flush"] {
            let (note, mut runs) = (note.clone(), 0..1);
            event_loop
                .offer(Box::new(Calls(move || note.send(name).is_ok() && runs.next().is_some())));
        }
    });
    assert_eq!(Vec::from_iter(notes), ["task", "task", "task", "flush", "flush"]);
}

#[test]
fn a_runtime_ends_while_its_workers_rest() {
    let runtime = start_with(WORKERS, WAIT_MAX).unwrap();
    flush_until_resting(&runtime);
    let event_loop = runtime.block_on(runtime.spawn(async {
        loop {
            match event_loop::if_free() {
                Some(event_loop) => return event_loop,
                None => give_way().await,
            }
        }
    }));
    drop(runtime);
    assert!(!event_loop.unwrap().is_free(), "nothing would run a flush");
}

#[test]
fn a_flush_that_waits_behind_a_long_task_is_withdrawn() {
    let runtime = start_with(1, TURN_MAX).unwrap();
    let long_task = runtime.spawn(async {
        let (flushed, is_flushed) = mpsc::channel();
        event_loop::if_free().unwrap().offer(Box::new(Calls(move || flushed.send(()).is_err())));
        assert_eq!(is_flushed.recv_timeout(WAIT_MAX), Err(mpsc::RecvTimeoutError::Disconnected));
        assert!(event_loop::if_free().is_none(), "the next flush would wait too");
    });
    runtime.block_on(long_task).unwrap();
    eventually("the loop takes flushes again", || {
        runtime.block_on(runtime.spawn(async { event_loop::if_free().is_some() })).unwrap()
    });
}
