//! Whether a partition takes records. Its state holds for the writers of all protocols, whichever protocol has brought it about.
//! A protocol that restricts writers registers a [`Gate`]; the others ask before they append.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use thetis_stream::{Lifecycle, Stream};
use thetis_types::sync::RwLock;
use thetis_types::{ErrorKind, IdHashes, StreamId};

use crate::Topic;

/// Why a partition takes no records. Nothing was stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    /// It takes none ever again.
    #[error("the topic was terminated, and accepts no more records; write to another topic")]
    Terminated,
    /// One producer has it for itself.
    #[error("the Pulsar producer {producer:?} has exclusive access to the topic; close it first")]
    Exclusive {
        /// The producer's name.
        producer: String,
    },
    /// Only its link writes to it.
    #[error(
        "the topic is a read-only copy made by the link {link}; write to the source, or first run `thetis link promote {link}`"
    )]
    Copy {
        /// The link's name.
        link: String,
    },
    /// Its subscriptions are too far behind.
    #[error("the topic's backlog quota is exceeded; consume the backlog or raise the quota")]
    OverQuota,
}

impl Closed {
    /// What the writer should do. It is never told to try again.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Closed::Terminated => ErrorKind::Sealed,
            Closed::Exclusive { .. } | Closed::Copy { .. } | Closed::OverQuota => {
                ErrorKind::Invalid
            }
        }
    }

    /// The state in a few words, for operators.
    #[must_use]
    pub fn state(&self) -> String {
        match self {
            Closed::Terminated => "terminated".to_owned(),
            Closed::Exclusive { producer } => format!("exclusive to {producer:?}"),
            Closed::Copy { link } => format!("copy of the link {link}"),
            Closed::OverQuota => "over quota".to_owned(),
        }
    }
}

/// A protocol's restrictions on the writers of one partition.
pub trait Gate: Send + Sync {
    /// Why other protocols may not write now. Called before each append, on tokio's threads.
    fn closed(&self) -> Option<Closed>;
}

/// Decides whether a partition takes records.
pub struct Admission {
    /// Most nodes never have a gate, and their appends take no lock.
    has_any: AtomicBool,
    all: RwLock<HashMap<StreamId, Weak<dyn Gate>, IdHashes>>,
}

impl Admission {
    pub(crate) fn new() -> Arc<Admission> {
        Arc::new(Admission { has_any: AtomicBool::default(), all: RwLock::default() })
    }

    /// Has [`Admission::check_open`] ask `gate` about a stream, for as long as the gate exists.
    pub fn set_gate(&self, stream: StreamId, gate: Weak<dyn Gate>) {
        let mut all = self.all.write();
        if all.len() == all.capacity() {
            all.retain(|_, it| it.strong_count() > 0);
        }
        all.insert(stream, gate);
        self.has_any.store(true, Ordering::Release);
    }

    /// Whether a partition takes records. Not for segments, which are sealed one after the other.
    ///
    /// # Errors
    /// Why not.
    pub fn check_open(&self, topic: &Topic, stream: &Stream) -> Result<(), Closed> {
        if let Some(origin) = topic.origin() {
            return Err(Closed::Copy { link: origin.link.to_owned() });
        }
        if stream.lifecycle() == Lifecycle::Sealed {
            return Err(Closed::Terminated);
        }
        if !self.has_any.load(Ordering::Acquire) {
            return Ok(());
        }
        let gate = self.all.read().get(&stream.id()).and_then(Weak::upgrade);
        gate.and_then(|gate| gate.closed()).map_or(Ok(()), Err)
    }
}
