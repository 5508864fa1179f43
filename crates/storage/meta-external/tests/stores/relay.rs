//! A way to a server that breaks a connection in place of one answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use thetis_e2e::lossy::{Framing, relay};

pub(crate) struct Relay {
    pub(crate) address: String,
    countdown: Arc<AtomicI64>,
}

impl Relay {
    pub(crate) fn start(server: &str) -> Relay {
        let countdown = Arc::new(AtomicI64::new(-1));
        let left = countdown.clone();
        let address =
            relay(server, Framing::Grpc, move |_| left.fetch_sub(1, Ordering::SeqCst) == 0);
        Relay { address, countdown }
    }

    /// Lets so many answers pass, and loses the next; none if negative.
    pub(crate) fn lose_after(&self, answers: i64) {
        self.countdown.store(answers, Ordering::SeqCst);
    }
}
