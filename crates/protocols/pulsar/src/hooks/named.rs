//! Which of many deleted topics have left something under their names. In a cluster each look into metadata asks other
//! nodes, and most topics have neither policies nor permissions.

use std::collections::HashSet;

use thetis_catalog::{Format, TopicRecord, split_partition_name};
use thetis_meta::{Component, KeyRange, MetaError, PAGE_ITEMS_MAX};

use crate::front::Front;
use crate::names::TopicName;
use crate::policies::Kind;

/// Topics that are looked up one by one sooner than the policies of all are read.
const FEW_MAX: usize = 16;

impl Front {
    /// Leaves out topics for which [`Front::forget_name`] has nothing to do. Blocks.
    pub(super) fn retain_named(&self, topics: &mut Vec<&TopicRecord>) -> Result<(), MetaError> {
        if topics.len() <= FEW_MAX {
            return Ok(());
        }
        let with_policies = self.names_with_policies()?;
        self.settings.access.read()?;
        let has_acls = self.settings.access.state().rules.iter().next().is_some();
        topics.retain(|topic| {
            let name = TopicName::of_stored(&topic.name);
            (has_acls && topic.format == Format::Pulsar)
                || name.is_some_and(|name| with_policies.contains(&name.to_string()))
        });
        Ok(())
    }

    /// The full names of the topics that have policies, or have a partition with some.
    fn names_with_policies(&self) -> Result<HashSet<String>, MetaError> {
        let mut names = HashSet::new();
        let mut range = Some(KeyRange::under(Kind::Topic.key()));
        while let Some(part) = range {
            let page = self.catalog.environment().meta.range(&part, PAGE_ITEMS_MAX)?;
            for item in page.items {
                if let Some(Component::Text(name)) = item.key.components().pop() {
                    names.extend(split_partition_name(&name).map(|(topic, _)| topic.to_owned()));
                    names.insert(name);
                }
            }
            range = page.next;
        }
        Ok(names)
    }
}
