//! Reads the limits of partitions: when a client connects, and again when a policy or setting changes on any node.

use std::collections::HashMap;
use std::sync::Arc;

use super::policy::Limits;
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::policies::{Kind, Policies};

impl Front {
    /// Reads the limits of these partitions. Blocks.
    pub(crate) fn load_limits(&self, partitions: &[Arc<Partition>]) -> Result<(), Refused> {
        // Before anything is read: a change that is missed here is then read under a higher ticket.
        let ticket = self.number();
        let settings = self.configuration()?;
        let mut read: HashMap<String, Policies> = HashMap::new();
        for partition in partitions {
            let topic = TopicName::parse(&partition.topic).map(|it| it.to_string());
            let topic = topic.unwrap_or_default();
            let namespace = &partition.name.namespace;
            for (kind, name) in [(Kind::Topic, &topic), (Kind::Namespace, namespace)] {
                if !read.contains_key(name) {
                    read.insert(name.clone(), self.policies(kind, name)?.unwrap_or_default());
                }
            }
            partition.throttle.set(Limits::of(&read[&topic], &read[namespace], &settings), ticket);
        }
        Ok(())
    }
}
