//! How storage hands a flush to the event loop that has appended, without knowing a runtime. `thetis_net::runtime` has the
//! loop; a thread that belongs to none, as in the library, is never asked to flush.

use std::cell::OnceCell;
use std::sync::Arc;

/// A flush that a loop has taken. Dropping it leaves what is not flushed to the threads of the storage.
pub trait Flush: Send {
    /// Flushes all that was appended so far, and tells the tasks that wait for it. Blocks, usually for less than a
    /// millisecond. Returns whether there is more to flush after the next turn.
    fn run(&mut self) -> bool;
}

/// An event loop.
pub trait EventLoop: Send + Sync {
    /// Whether it has no flush. It takes one at a time.
    fn is_free(&self) -> bool;
    /// Runs `flush` when the tasks that are ready have had their turn, or drops it if the loop is not free.
    fn offer(&self, flush: Box<dyn Flush>);
}

thread_local! {
    static CURRENT: OnceCell<Arc<dyn EventLoop>> = const { OnceCell::new() };
}

/// Makes the calling thread one of `event_loop`, for as long as the thread lives.
pub fn enter(event_loop: Arc<dyn EventLoop>) {
    CURRENT.with(|current| drop(current.set(event_loop)));
}

/// The loop of the calling thread, if it has one and that is free.
#[must_use]
pub fn if_free() -> Option<Arc<dyn EventLoop>> {
    CURRENT.try_with(|current| current.get().filter(|it| it.is_free()).cloned()).ok().flatten()
}
