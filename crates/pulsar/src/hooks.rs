//! What the catalog asks of this protocol in the life of a topic, whichever protocol's client began it.

use thetis_catalog::{HookError, RetentionPolicies, TopicHooks};

use crate::front::Front;
use crate::retention::AllPolicies;

impl TopicHooks for Front {
    fn retention(&self) -> Result<Option<Box<dyn RetentionPolicies + '_>>, HookError> {
        Ok(Some(Box::new(AllPolicies::read(self)?)))
    }
}
