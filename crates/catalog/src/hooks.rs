//! How a protocol takes part in the life of topics. The catalog decides; a protocol registers what it keeps for a topic.

use std::sync::{Arc, Weak};

use crate::Catalog;
use crate::retention::RetentionPolicies;

/// Why a hook has not done its work.
pub type HookError = Box<dyn std::error::Error + Send + Sync>;

/// What a protocol keeps for topics. The catalog calls it with no lock held, on any thread, and each call may block.
pub trait TopicHooks: Send + Sync {
    /// The protocol's retention policies as they are now, if it has such a thing.
    ///
    /// # Errors
    /// They cannot be read. Then nothing is trimmed.
    fn retention(&self) -> Result<Option<Box<dyn RetentionPolicies + '_>>, HookError> {
        Ok(None)
    }
}

impl Catalog {
    /// Calls `hooks` from now on, for as long as they exist.
    pub fn register(&self, hooks: Weak<dyn TopicHooks>) {
        self.hooks.write().push(hooks);
    }

    pub(crate) fn hooks(&self) -> Vec<Arc<dyn TopicHooks>> {
        self.hooks.read().iter().filter_map(Weak::upgrade).collect()
    }
}
