//! What this protocol does in the life of a topic, whichever protocol's client asks for it. The catalog calls it.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use thetis_access::Change;
use thetis_catalog::{
    CatalogError, Deletion, Format, HookError, KeptTopic, Location, Node, RetentionPolicies, Topic,
    TopicHooks, TopicRecord, TopicSpec, split_partition_name,
};
use thetis_meta::{MetaError, keys_under, keyspace};
use thetis_schema::topic::Schemas;
use thetis_stream::Stream;
use thetis_types::{map_of, planted};
use tokio::task::block_in_place;

use crate::dedup::{self, Sequences};
use crate::error::Refused;
use crate::front::Front;
use crate::http::{copy_subscriptions, has_consumers};
use crate::moves;
use crate::names::TopicName;
use crate::permissions::{Grants, HAS_PERMISSIONS, Scope};
use crate::policies::settings::choose_profiles;
use crate::policies::{Kind, Policies};
use crate::retention::AllPolicies;
use crate::topics::{is_visible, partition_count};

/// Topics that are looked up one by one sooner than the policies of all are read.
const FEW_MAX: usize = 16;

impl TopicHooks for Front {
    fn name(&self) -> &'static str {
        moves::PROTOCOL
    }

    fn creating(&self, specs: &mut [TopicSpec]) -> Result<(), CatalogError> {
        choose_profiles(&self.policies, specs)
    }

    fn deleted(&self, deletion: &Deletion) -> Result<(), HookError> {
        self.partitions.let_go();
        // Those of later parts are forgotten by maintenance.
        deletion.streams().iter().for_each(|stream| self.cursors.forget(*stream));
        self.transactions.forget_streams(deletion.streams())?;
        deletion.remove_by_stream(&keyspace::PULSAR_ACKS.key())?;
        deletion.remove_by_stream(&keyspace::PULSAR_SEQUENCES.key())?;
        deletion.remove_by_stream(&keyspace::PULSAR_READERS.key())?;
        let meta = &*self.catalog.environment().meta;
        let ids = deletion.ids().flat_map(|id| [id, thetis_schema_records::unlisted_id(id)]);
        Schemas::forget(meta, &Vec::from_iter(ids))?;
        let mut names = deletion.names()?;
        names.sort_unstable();
        let topics = deletion.topics().filter(|it| names.binary_search(&&it.name[..]).is_ok());
        let mut topics = topics.collect();
        retain_named(self, &mut topics)?;
        for topic in topics {
            forget_name(self, topic, deletion)?;
        }
        Ok(())
    }

    fn revoked_with(&self, topic: &Topic) -> Result<Vec<String>, HookError> {
        let Some(name) = TopicName::of_stored(&topic.name) else { return Ok(Vec::new()) };
        let own = self.policies.get(Kind::Topic, &name.to_string())?;
        let Some(scope) = own_permissions(self, topic.format, &name, own.as_ref()) else {
            return Ok(Vec::new());
        };
        let changes = revocation(&scope, self.permissions.grants(&scope)?)?;
        Ok(changes.iter().filter_map(removed_acl).collect())
    }

    /// Without its namespace, the topic would lack that namespace's retention.
    fn objection_to_restore(&self, kept: &KeptTopic) -> Option<String> {
        let name = TopicName::of_stored(&kept.topic.name)
            .filter(|_| kept.topic.format == Format::Pulsar)?;
        self.policies.check_namespace(&name).err().map(|it| it.message)
    }

    fn restoring(&self, _: &KeptTopic) -> Result<(), HookError> {
        Ok(self.settings.access.read().map(drop)?)
    }

    /// Consumers of a topic without partitions never ask for their number again, and would miss all but the first.
    fn objection_to_growth(&self, topic: &Topic) -> Option<String> {
        let name = name_to_ask(self, topic).filter(|_| partition_count(topic) == 0)?;
        let front = self.this.upgrade()?;
        let has_any = block_in_place(|| self.runtime.block_on(has_consumers(&front, &name)));
        let why = "Pulsar consumers are connected, and would continue to read only the first; close them, \
                   add the partitions, and start them again";
        has_any.then(|| why.to_owned())
    }

    /// New partitions get the subscriptions of the first, or consumers would miss what is sent before they notice them.
    fn grown(&self, topic: &Topic, added: Range<u32>) -> Result<(), HookError> {
        let name = name_to_ask(self, topic);
        let (Some(name), Some(front)) = (name, self.this.upgrade()) else { return Ok(()) };
        Ok(block_in_place(|| self.runtime.block_on(copy_subscriptions(&front, &name, added)))?)
    }

    fn removing(&self, topic: &Topic, stream: &Stream) -> Result<(), HookError> {
        let name = TopicName::of_stored(&topic.name).filter(|_| is_visible(topic));
        if let Some(name) = name
            && dedup::is_enabled(&self.policies.applied(&name)?)
            && !planted("deduplication: nothing is saved before a removal")
        {
            Sequences::catch_up(&*self.catalog.leadership.fenced_meta(stream)?, stream)?;
        }
        Ok(())
    }

    fn await_view(&self, stream: &Stream) {
        self.compactor.await_copy(stream);
    }

    fn consumers(&self, streams: &[Stream]) -> Vec<Arc<dyn thetis_catalog::Consumers>> {
        let open = streams.iter().filter_map(|it| self.partitions.of(it));
        let all = open.flat_map(|it| it.open_subscriptions());
        all.filter(|it| it.redelivers()).map(|it| it as _).collect()
    }

    fn leaving(&self, _: &Topic, stream: &Stream) -> Result<Option<Vec<u8>>, HookError> {
        Ok(self.cursors.handover(stream)?)
    }

    fn retention(&self) -> Result<Option<Box<dyn RetentionPolicies + '_>>, HookError> {
        Ok(Some(Box::new(AllPolicies::read(self)?)))
    }
}

/// The name of a topic, if a node with a Pulsar listener may lead its first partition.
fn name_to_ask(front: &Front, topic: &Topic) -> Option<TopicName> {
    let has_listener = |node: &Node| node.listeners.keys().any(|it| it.starts_with("pulsar"));
    let can_ask = match topic.place(0).map(|first| front.catalog.locate(first)) {
        Some(Location::Local(_)) => true,
        Some(Location::Remote(node)) => has_listener(&node),
        _ => front.catalog.view().nodes.values().any(has_listener),
    };
    TopicName::of_stored(&topic.name).filter(|_| can_ask)
}

/// The permissions that go with a topic which has these `policies`.
fn own_permissions(
    front: &Front,
    format: Format,
    name: &TopicName,
    policies: Option<&Policies>,
) -> Option<Scope> {
    // The ACLs of a topic that is not administered through Pulsar outlive it, as in Apache Kafka.
    // Nor may an ACL that Pulsar has not granted go with its topic, where that would open the name to everybody.
    let opens = front.settings.access.state().rules.allows_without();
    let has_permissions = (format == Format::Pulsar && !opens)
        || policies.is_some_and(|it| it.contains_key(HAS_PERMISSIONS));
    Scope::topic(name).ok().filter(|_| has_permissions)
}

fn revocation(scope: &Scope, grants: Grants) -> Result<Vec<Change>, Refused> {
    scope.changes(&map_of(grants.into_keys().map(|role| (role, Vec::new()))))
}

fn removed_acl(change: &Change) -> Option<String> {
    match change {
        Change::RemoveRule(rule) => Some(rule.to_string()),
        _ => None,
    }
}

/// Removes what is kept under the name of a deleted topic: its permissions, then the policies that say that it has some.
pub(crate) fn forget_name(
    front: &Front,
    topic: &TopicRecord,
    deletion: &Deletion,
) -> Result<(), Refused> {
    let Some(name) = TopicName::of_stored(&topic.name) else { return Ok(()) };
    let own = front.policies.get(Kind::Topic, &name.to_string())?;
    let mut keys = Vec::new();
    if let Some(scope) = own_permissions(front, topic.format, &name, own.as_ref()) {
        let grants = front.permissions.grants(&scope)?;
        let rescued = format!("{}{}", topic.name, thetis_access::RESCUED_SUFFIX);
        if front.catalog.get(&rescued).is_some() {
            front.permissions.keep_closed(rescued, &grants)?;
        }
        let staying = deletion.acls_of_restored(&topic.name)?;
        let mut changes = revocation(&scope, grants)?;
        changes.retain(|change| removed_acl(change).is_none_or(|acl| !staying.contains(&acl)));
        keys.extend(changes.into_iter().map(|change| change.into_write().key));
    }
    let revoked = Scope::topic(&name).ok().filter(|_| !keys.is_empty());
    for partition in front.policies.partitions_with_policies(&name)? {
        // Otherwise the name and the policies are another topic's.
        if front.topics.get(&partition)?.is_none() {
            keys.push(Kind::Topic.key_of(&partition.to_string()));
        }
    }
    keys.extend(own.map(|_| Kind::Topic.key_of(&name.to_string())));
    deletion.remove_by_name(&topic.name, keys)?;
    revoked.map_or(Ok(()), |scope| front.permissions.read_grants(&scope))
}

/// Leaves out topics for which [`forget_name`] has nothing to do. In a cluster each look into metadata asks other nodes,
/// and most topics have neither policies nor permissions. Blocks.
fn retain_named(front: &Front, topics: &mut Vec<&TopicRecord>) -> Result<(), MetaError> {
    if topics.len() <= FEW_MAX {
        return Ok(());
    }
    let with_policies = names_with_policies(front)?;
    front.settings.access.read()?;
    let has_acls = front.settings.access.state().rules.iter().next().is_some();
    topics.retain(|topic| {
        let name = TopicName::of_stored(&topic.name);
        (has_acls && topic.format == Format::Pulsar)
            || name.is_some_and(|name| with_policies.contains(&name.to_string()))
    });
    Ok(())
}

/// The full names of the topics that have policies, or have a partition with some.
fn names_with_policies(front: &Front) -> Result<HashSet<String>, MetaError> {
    let mut names = HashSet::new();
    let keys = keys_under(&*front.catalog.environment().meta, Kind::Topic.key())?;
    for name in keys.iter().filter_map(|key| key.last_text()) {
        names.extend(split_partition_name(&name).map(|(topic, _)| topic.to_owned()));
        names.insert(name);
    }
    Ok(names)
}
