//! Whether the node starts, runs or stops. The listener responds to probes in all three phases, and has operations only
//! in the second.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::Backend;

/// How long `/health` waits for a node that starts. Most starts are over by then, so a script that takes any response
/// for "ready" goes on working; and it is below the second that Kubernetes allows a probe.
const START_WAIT_MAX: Duration = Duration::from_millis(750);

/// What the admin listener serves. Clones share it.
#[derive(Clone)]
pub struct Phase(watch::Sender<Current>);

#[derive(Clone)]
pub(crate) enum Current {
    Unready(Unready),
    Running(Arc<Backend>),
}

/// A node that accepts no clients.
#[derive(Clone)]
pub(crate) enum Unready {
    Starting { waits_for: String },
    Stopping,
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unready::Starting { waits_for } => {
                write!(f, "the node is starting; it waits for {waits_for}")
            }
            Unready::Stopping => f.write_str("the node is stopping"),
        }
    }
}

impl Default for Phase {
    /// The node starts.
    fn default() -> Phase {
        let waits_for = "its listeners".to_owned();
        Phase(watch::Sender::new(Current::Unready(Unready::Starting { waits_for })))
    }
}

impl Phase {
    /// The node starts, and waits for `what`.
    pub fn wait_for(&self, what: &str) {
        self.0.send_replace(Current::Unready(Unready::Starting { waits_for: what.to_owned() }));
    }

    /// The node accepts clients.
    pub fn run(&self, backend: Arc<Backend>) {
        backend.catalog.tables.set_flusher(Arc::<Backend>::downgrade(&backend));
        self.0.send_replace(Current::Running(backend));
    }

    /// The node stops. Drops the backend.
    pub fn stop(&self) {
        self.0.send_replace(Current::Unready(Unready::Stopping));
    }

    /// The backend, if the node runs now or within a moment.
    pub(crate) async fn backend_soon(&self) -> Option<Arc<Backend>> {
        let mut phase = self.0.subscribe();
        let started =
            phase.wait_for(|it| !matches!(it, Current::Unready(Unready::Starting { .. })));
        match &*tokio::time::timeout(START_WAIT_MAX, started).await.ok()?.ok()? {
            Current::Running(backend) => Some(backend.clone()),
            Current::Unready(_) => None,
        }
    }

    /// `None` unless the node runs.
    pub(crate) fn backend(&self) -> Option<Arc<Backend>> {
        match &*self.0.borrow() {
            Current::Running(backend) => Some(backend.clone()),
            Current::Unready(_) => None,
        }
    }

    /// Waits until the node begins to stop. Cancel safe.
    pub(crate) async fn stopped(&self) {
        // It cannot fail: this is the sender.
        let _ = self
            .0
            .subscribe()
            .wait_for(|it| matches!(it, Current::Unready(Unready::Stopping)))
            .await;
    }

    pub(crate) fn current(&self) -> Current {
        self.0.borrow().clone()
    }
}
