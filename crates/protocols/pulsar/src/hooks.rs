//! What this protocol does in the life of a topic, whichever protocol's client asks for it. The catalog calls it.

mod named;

use std::ops::Range;

use thetis_catalog::{
    CatalogError, Deletion, Format, HookError, Location, Node, RetentionPolicies, Topic,
    TopicHooks, TopicRecord, TopicSpec,
};
use thetis_schema::topic::Schemas;
use thetis_stream::Stream;
use thetis_types::planted;
use tokio::task::block_in_place;

use crate::dedup::{self, Sequences};
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::permissions::{Grants, HAS_PERMISSIONS, Scope};
use crate::policies::Kind;
use crate::retention::AllPolicies;
use crate::{moves, transactions};

impl TopicHooks for Front {
    fn name(&self) -> &'static str {
        moves::PROTOCOL
    }

    fn creating(&self, specs: &mut [TopicSpec]) -> Result<(), CatalogError> {
        self.choose_profiles(specs)
    }

    fn deleted(&self, deletion: &Deletion) -> Result<(), HookError> {
        self.let_go();
        // Those of later parts are forgotten by maintenance.
        deletion.streams().iter().for_each(|stream| self.forget_cursors(*stream));
        self.transactions.forget_streams(deletion.streams())?;
        deletion.remove_by_stream(&transactions::all_acks_key())?;
        deletion.remove_by_stream(&dedup::snapshots_key())?;
        let meta = &*self.catalog.environment().meta;
        let ids =
            deletion.topics().flat_map(|it| [it.id, thetis_schema_records::unlisted_id(it.id)]);
        Schemas::forget(meta, &Vec::from_iter(ids))?;
        let mut names = deletion.names()?;
        names.sort_unstable();
        let topics = deletion.topics().filter(|it| names.binary_search(&&it.name[..]).is_ok());
        let mut topics = topics.collect();
        self.retain_named(&mut topics)?;
        for topic in topics {
            self.forget_name(topic, deletion)?;
        }
        Ok(())
    }

    /// Consumers of a topic without partitions never ask for their number again, and would miss all but the first.
    fn objection_to_growth(&self, topic: &Topic) -> Option<String> {
        let name = self.name_to_ask(topic).filter(|_| Front::partition_count(topic) == 0)?;
        let front = self.this.upgrade()?;
        let has_any = block_in_place(|| self.runtime.block_on(front.has_consumers(&name)));
        let why = "Pulsar consumers are connected, and would go on reading only the first; close them, \
                   add the partitions, and start them again";
        has_any.then(|| why.to_owned())
    }

    /// New partitions get the subscriptions of the first, or consumers would miss what is sent before they notice them.
    fn grown(&self, topic: &Topic, added: Range<u32>) -> Result<(), HookError> {
        let name = self.name_to_ask(topic);
        let (Some(name), Some(front)) = (name, self.this.upgrade()) else { return Ok(()) };
        Ok(block_in_place(|| self.runtime.block_on(front.copy_subscriptions(&name, added)))?)
    }

    fn removing(&self, topic: &Topic, stream: &Stream) -> Result<(), HookError> {
        let name = TopicName::of_stored(&topic.name).filter(|_| Front::serves(topic));
        if let Some(name) = name
            && dedup::is_enabled(&self.applied(&name)?)
            && !planted("deduplication: nothing is saved before a removal")
        {
            Sequences::catch_up(&*self.catalog.fenced_meta(stream)?, stream)?;
        }
        Ok(())
    }

    fn leaving(&self, _: &Topic, stream: &Stream) -> Result<Option<Vec<u8>>, HookError> {
        Ok(self.handover(stream)?)
    }

    fn retention(&self) -> Result<Option<Box<dyn RetentionPolicies + '_>>, HookError> {
        Ok(Some(Box::new(AllPolicies::read(self)?)))
    }
}

impl Front {
    /// The name of a topic, if a node with a Pulsar listener may lead its first partition.
    fn name_to_ask(&self, topic: &Topic) -> Option<TopicName> {
        let has_listener = |node: &Node| node.listeners.keys().any(|it| it.starts_with("pulsar"));
        let can_ask = match topic.place(0).map(|first| self.catalog.locate(first)) {
            Some(Location::Local(_)) => true,
            Some(Location::Remote(node)) => has_listener(&node),
            _ => self.catalog.view().nodes.values().any(has_listener),
        };
        TopicName::of_stored(&topic.name).filter(|_| can_ask)
    }

    /// Removes what is kept under the name of a deleted topic: its permissions, then the policies that say that it has some.
    pub(crate) fn forget_name(
        &self,
        topic: &TopicRecord,
        deletion: &Deletion,
    ) -> Result<(), Refused> {
        let Some(name) = TopicName::of_stored(&topic.name) else { return Ok(()) };
        let own = self.policies(Kind::Topic, &name.to_string())?;
        // The ACLs of a topic that is not administered through Pulsar outlive it, as in Apache Kafka.
        let has_permissions = topic.format == Format::Pulsar
            || own.as_ref().is_some_and(|policies| policies.contains_key(HAS_PERMISSIONS));
        let mut keys = Vec::new();
        if has_permissions && let Ok(scope) = Scope::topic(&name) {
            let none: Grants =
                self.grants(&scope)?.into_keys().map(|role| (role, Vec::new())).collect();
            keys.extend(scope.changes(&none)?.into_iter().map(|change| change.into_write().key));
        }
        let revoked = Scope::topic(&name).ok().filter(|_| !keys.is_empty());
        for partition in self.partitions_with_policies(&name)? {
            // Otherwise the name and the policies are another topic's.
            if self.topic(&partition)?.is_none() {
                keys.push(Kind::Topic.key_of(&partition.to_string()));
            }
        }
        keys.extend(own.map(|_| Kind::Topic.key_of(&name.to_string())));
        deletion.remove_by_name(&topic.name, keys)?;
        revoked.map_or(Ok(()), |scope| self.read_grants(&scope))
    }
}
