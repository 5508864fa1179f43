//! Keeps clients from creating topics before the node's state file has. They would give them other partitions and settings.

use std::collections::BTreeSet;

use thetis_types::sync::RwLock;
use thetis_types::{Fault, FaultCode};

use crate::{CatalogError, is_internal};

/// How far the node is with its state file.
#[derive(Default)]
pub enum StateFileProgress {
    /// It is applied, or there is none.
    #[default]
    Applied,
    /// No topic is created.
    Pending,
    /// The topics that it lists are not created.
    Refused {
        /// Their names.
        topics: BTreeSet<String>,
        /// The first problem.
        why: String,
    },
}

/// See the top of the file.
#[derive(Default)]
pub struct CreationHold(RwLock<StateFileProgress>);

impl CreationHold {
    /// Event: the node has come so far.
    pub fn set(&self, progress: StateFileProgress) {
        *self.0.write() = progress;
    }

    /// Whether the file was neither applied nor refused yet.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        matches!(*self.0.read(), StateFileProgress::Pending)
    }

    /// The refusal of the file.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        let StateFileProgress::Refused { why, .. } = &*self.0.read() else { return None };
        Some(Fault::new(
            FaultCode::ApplyFileRefused,
            "apply.file",
            format!("apply.file is not applied: {why}"),
        ))
    }

    pub(crate) fn check(&self, name: &str) -> Result<(), CatalogError> {
        let is_held = match &*self.0.read() {
            StateFileProgress::Applied => false,
            StateFileProgress::Pending => !is_internal(name),
            StateFileProgress::Refused { topics, .. } => topics.contains(name),
        };
        if is_held { Err(CatalogError::AwaitsStateFile { name: name.to_owned() }) } else { Ok(()) }
    }
}
