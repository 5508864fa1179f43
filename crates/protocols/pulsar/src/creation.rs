//! Creates topics, for an administrator or at their first use, as far as rights, policies and limits allow.

use std::sync::Arc;

use thetis_access::rights::Right;
use thetis_access::{Attempt, Operation, Resource};
use thetis_catalog::config::{DURABILITY, PARTITIONED, RETENTION_MS};
use thetis_catalog::{Catalog, CatalogError, Format, Topic, TopicSpec};
use thetis_types::map_of;

use crate::configuration::Configurations;
use crate::error::Refused;
use crate::names::TopicName;
use crate::policies::PolicyStore;
use crate::topics::{Topics, partition_count};

/// Refuses to create a topic at its first use if an ACL denies Create. As in Pulsar, none has to allow it: its permissions
/// have no such action.
pub(crate) fn allow_creation(attempt: Attempt<'_>, name: &TopicName) -> Result<(), Refused> {
    let name = name.stored();
    if attempt.caller.is_denied(Operation::Create, Resource::Topic, &name) {
        return Err(attempt.lacks(Right(Operation::Create, Resource::Topic), &name).into());
    }
    Ok(())
}

/// Has `create` make a topic at its first use if the client may, and records that.
pub(crate) fn create_for<T>(
    attempt: Attempt<'_>,
    name: &TopicName,
    create: impl FnOnce() -> Result<T, Refused>,
) -> Result<T, Refused> {
    allow_creation(attempt, name)?;
    let made = create()?;
    attempt.change(Resource::Topic, &name.stored()).detail("create").end(None::<&str>);
    Ok(made)
}

/// Creates topics.
#[derive(Clone)]
pub(crate) struct Creator {
    pub(crate) topics: Topics,
    pub(crate) policies: Arc<PolicyStore>,
    pub(crate) configurations: Configurations,
}

impl Creator {
    /// Makes a topic at its first use, if `creates` and the configuration allow it.
    pub(crate) fn make(
        &self,
        name: &TopicName,
        creates: bool,
        partitions: Option<u32>,
    ) -> Result<Arc<Topic>, Refused> {
        if !creates || !self.configurations.of(name)?.get::<bool>("allowAutoTopicCreation") {
            return Err(Refused::topic(name));
        }
        if let Some((whole, _)) = name.partition()
            && self.topics.get(&whole)?.is_some_and(|topic| partition_count(&topic) > 0)
        {
            // The client means a partition that the topic does not have.
            return Err(Refused::topic(name));
        }
        // A lookup has sent the client here. Partitions are looked up one by one, once they exist.
        let create = if partitions.is_some() { Catalog::create } else { Catalog::create_here };
        match self.create_by(create, name, partitions)? {
            Some(made) => Ok(made),
            // Somebody else was faster.
            None => self.topics.get(name)?.ok_or_else(|| Refused::topic(name)),
        }
    }

    /// Makes a topic, unless it is there or none may be made.
    pub(crate) fn create_if_missing(&self, name: &TopicName) -> Result<(), Refused> {
        if self.topics.resolve(name)?.is_none() {
            self.make(name, true, self.configurations.of(name)?.partitions(name))?;
        }
        Ok(())
    }

    /// Makes a topic, with partitions or as one; none if there is one of the name.
    pub(crate) fn create(
        &self,
        name: &TopicName,
        partitions: Option<u32>,
    ) -> Result<Option<Arc<Topic>>, Refused> {
        self.create_by(Catalog::create, name, partitions)
    }

    /// A new topic, if its namespace exists and has room for it.
    pub(crate) fn spec(
        &self,
        name: &TopicName,
        partitions: Option<u32>,
    ) -> Result<TopicSpec, Refused> {
        self.policies.check_namespace(name)?;
        self.configurations.check_room(name, partitions.unwrap_or(1))?;
        let mut configs = Vec::new();
        if !name.is_persistent {
            configs.push((DURABILITY.to_owned(), "memory".to_owned()));
        }
        if partitions.is_some() {
            configs.push((PARTITIONED.to_owned(), "true".to_owned()));
        }
        if self.topics.may_have_released_leaders() {
            configs.push((RETENTION_MS.to_owned(), "-1".to_owned()));
        }
        Ok(TopicSpec {
            name: name.stored(),
            partitions: partitions.unwrap_or(1),
            format: Format::Pulsar,
            configs: map_of(configs),
        })
    }

    fn create_by(
        &self,
        create: fn(&Catalog, TopicSpec) -> Result<Arc<Topic>, CatalogError>,
        name: &TopicName,
        partitions: Option<u32>,
    ) -> Result<Option<Arc<Topic>>, Refused> {
        let spec = self.spec(name, partitions)?;
        match tokio::task::block_in_place(|| create(&self.topics.catalog, spec)) {
            Err(CatalogError::Exists { .. }) => Ok(None),
            made => Ok(Some(made?)),
        }
    }
}
