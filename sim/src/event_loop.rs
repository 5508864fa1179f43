//! What flushes in place of a node's event loop: a thread for each flush, which runs whenever the seed says.

use std::sync::Arc;

use thetis_types::event_loop::{self, EventLoop, Flush};
use thetis_types::thread;

use crate::chance::below;

struct Loop;

/// Has the flushes that this thread starts offered to such a loop.
pub(crate) fn enter() {
    event_loop::enter(Arc::new(Loop));
}

impl EventLoop for Loop {
    fn is_free(&self) -> bool {
        below(4) > 0
    }

    fn offer(&self, mut flush: Box<dyn Flush>) {
        // Another journal may have taken the loop since it was free.
        if below(8) > 0 {
            thread::spawn(move || while flush.run() {});
        }
    }
}
