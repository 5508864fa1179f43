//! What this protocol does in the life of a topic, whichever protocol's client asks for it. The catalog calls it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;

use thetis_access::{Change, Resource, Rule};
use thetis_catalog::config::LINK;
use thetis_catalog::{
    CatalogError, Deletion, Format, HookError, KeptTopic, Location, Node, RetentionPolicies, Topic,
    TopicHooks, TopicRecord, TopicSpec, split_partition_name,
};
use thetis_meta::{Key, MetaError, keys_under, keyspace};
use thetis_schema::topic::Schemas;
use thetis_stream::Stream;
use thetis_types::{map_of, planted, set_of};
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

    fn revoked_with(
        &self,
        topic: &TopicRecord,
        staying: &BTreeSet<Key>,
    ) -> Result<Vec<String>, HookError> {
        let Some(name) = TopicName::of_stored(&topic.name) else { return Ok(Vec::new()) };
        let own = self.policies.get(Kind::Topic, &name.to_string())?;
        let scope = Scope::topic(&name).ok();
        let Some(scope) = scope.filter(|_| has_own_permissions(self, topic.format, own.as_ref()))
        else {
            return Ok(Vec::new());
        };
        let acls = acls_of(&scope, self.permissions.grants(&scope)?)?;
        let revoked = revoked_acls(self, topic, &acls, staying)?;
        Ok(revoked.iter().map(|key| acls[key].to_string()).collect())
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

/// Whether its permissions go with a topic which has these `policies`.
fn has_own_permissions(front: &Front, format: Format, policies: Option<&Policies>) -> bool {
    // The ACLs of a topic that is not administered through Pulsar outlive it, as in Apache Kafka.
    // Nor may an ACL that Pulsar has not granted go with its topic, where that would open the name to everybody.
    let opens = front.settings.access.state().rules.allows_without();
    (format == Format::Pulsar && !opens)
        || policies.is_some_and(|it| it.contains_key(HAS_PERMISSIONS))
}

/// The ACLs in which the permissions of these roles can be stored, by their keys.
fn acls_of(scope: &Scope, grants: Grants) -> Result<BTreeMap<Key, Rule>, Refused> {
    let changes = scope.changes(&map_of(grants.into_keys().map(|role| (role, Vec::new()))))?;
    let keyed = |change: Change| {
        let rule = change.removed_rule()?.clone();
        Some((change.into_write().key, rule))
    };
    Ok(map_of(changes.into_iter().filter_map(keyed)))
}

/// Which of its own `acls` go with `topic`. None does if its table, or the copy that its link makes again, would be open to
/// everybody then.
fn revoked_acls(
    front: &Front,
    topic: &TopicRecord,
    acls: &BTreeMap<Key, Rule>,
    staying: &BTreeSet<Key>,
) -> Result<Vec<Key>, CatalogError> {
    let revoked = acls.iter().filter(|(key, _)| !staying.contains(key));
    let rules = set_of(revoked.clone().map(|it| it.1));
    let state = front.settings.access.state();
    let opens = state.rules.allows_without()
        && !rules.is_empty()
        && state.rules.about(Resource::Topic, &topic.name).all(|it| rules.contains(it));
    if opens && (topic.configs.contains_key(LINK) || front.catalog.tables.may_outlive(topic)?) {
        return Ok(Vec::new());
    }
    Ok(revoked.map(|it| it.0.clone()).collect())
}

/// Removes what is kept under the name of a deleted topic: its permissions, then the policies that say that it has some.
pub(crate) fn forget_name(
    front: &Front,
    topic: &TopicRecord,
    deletion: &Deletion,
) -> Result<(), Refused> {
    let Some(name) = TopicName::of_stored(&topic.name) else { return Ok(()) };
    let own = front.policies.get(Kind::Topic, &name.to_string())?;
    let has_permissions = has_own_permissions(front, topic.format, own.as_ref());
    let (mut keys, mut left) = (Vec::new(), Vec::new());
    if let Some(scope) =
        Scope::topic(&name).ok().filter(|_| has_permissions || deletion.is_kept(topic.id))
    {
        let grants = front.permissions.grants(&scope)?;
        let rescued = format!("{}{}", topic.name, thetis_access::RESCUED_SUFFIX);
        if has_permissions && front.catalog.get(&rescued).is_some() {
            front.permissions.keep_closed(rescued, &grants)?;
        }
        let mut acls = acls_of(&scope, grants)?;
        if has_permissions {
            keys = revoked_acls(front, topic, &acls, &deletion.acls_of_restored(&topic.name)?)?;
        }
        for key in &keys {
            acls.remove(key);
        }
        left.extend(acls.into_keys());
    }
    let revoked = Scope::topic(&name).ok().filter(|_| !keys.is_empty());
    for partition in front.policies.partitions_with_policies(&name)? {
        // Otherwise the name and the policies are another topic's.
        if front.topics.get(&partition)?.is_none() {
            keys.push(Kind::Topic.key_of(&partition.to_string()));
        }
    }
    keys.extend(own.map(|_| Kind::Topic.key_of(&name.to_string())));
    deletion.remove_by_name(&topic.name, keys, &left)?;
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
    let state = front.settings.access.state();
    topics.retain(|topic| {
        let name = TopicName::of_stored(&topic.name);
        state.rules.named(&topic.name).next().is_some()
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
