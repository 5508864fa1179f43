//! The pool with real threads and a real clock.

use std::sync::atomic::AtomicUsize;
use std::sync::{Barrier, mpsc};

use super::*;
use crate::testing::{RunningClock, eventually};

fn pool() -> ThreadPool {
    ThreadPool::new(Arc::new(RunningClock::default()))
}

fn threads(pool: &ThreadPool) -> usize {
    pool.0.schedule.lock().threads()
}

#[test]
fn waiting_tasks_take_no_thread_and_the_last_one_ends_with_them() {
    let (pool, steps) = (pool(), Arc::new(AtomicUsize::new(0)));
    let task = |_| {
        let steps = steps.clone();
        let mut pauses = [Duration::from_millis(1), Duration::from_secs(3_600)].into_iter();
        let step = move || pauses.next().inspect(|_| _ = steps.fetch_add(1, Ordering::SeqCst));
        pool.task(Box::new(step)).unwrap()
    };
    let tasks = Vec::from_iter((0..200).map(task));
    tasks.iter().for_each(|it| _ = it.wake());
    eventually("each task has had two steps", || steps.load(Ordering::SeqCst) == 400);
    eventually("one thread watches the time", || threads(&pool) == 1);
    drop(tasks);
    assert_eq!(threads(&pool), 0);
}

#[test]
fn a_wake_during_a_step_causes_another() {
    let ((began, begins), (finish, finished)) = (mpsc::channel(), mpsc::channel::<()>());
    let step = move || {
        began.send(()).unwrap();
        let _ = finished.recv();
        None
    };
    let task = pool().task(Box::new(step)).unwrap();
    assert!(task.wake());
    begins.recv().unwrap();
    assert!(!task.wake());
    drop(finish);
    begins.recv().unwrap();
    task.stop();
    assert!(begins.recv().is_err(), "the step was dropped");
}

#[test]
fn steps_that_wait_for_each_other_get_more_threads() {
    let (pool, all) = (pool(), Arc::new(Barrier::new(BUSY_THREADS_MAX + 3)));
    for _ in 0..BUSY_THREADS_MAX + 2 {
        let all = all.clone();
        pool.run_once(Box::new(move || _ = all.wait())).unwrap();
    }
    all.wait();
}

#[test]
fn a_panic_ends_only_its_task() {
    let (pool, (done, is_done)) = (pool(), mpsc::channel());
    let task = pool.task(Box::new(|| panic!("on purpose"))).unwrap();
    task.wake();
    eventually("the task has ended", || pool.0.schedule.lock().tasks.is_empty());
    pool.run_once(Box::new(move || done.send(()).unwrap())).unwrap();
    is_done.recv().unwrap();
}

#[test]
fn stuck_steps_do_not_ration_the_others() {
    let mut schedule = Schedule { busy: BUSY_THREADS_MAX, ..Schedule::default() };
    let mut begins = |id: u64, now: Duration| {
        let (step, phase) = (Some(Box::new(|| None) as TaskStep), TaskPhase::Ready);
        let slot = TaskSlot { step, phase, is_woken: Arc::default(), is_stopped: false };
        schedule.tasks.insert(id, slot);
        schedule.ready = [id].into();
        let has_begun = schedule.begin_step(now).is_some();
        if has_begun {
            schedule.busy += 1;
            schedule.end_step(Duration::ZERO);
        }
        has_begun
    };
    assert!(!begins(0, STUCK_AFTER / 2));
    assert!((1..100).all(|id| begins(id, STUCK_AFTER)));
    schedule.end_step(STUCK_AFTER);
    assert_eq!((schedule.extra, schedule.stuck_since), (0, None));
}
