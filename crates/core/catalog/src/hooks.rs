//! How a protocol takes part in the life of topics. The catalog decides; a protocol registers what it keeps for a topic.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use thetis_meta::{Key, MetaError, Write, keys_under, keyspace};
use thetis_stream::Stream;
use thetis_types::sync::RwLock;
use thetis_types::{Entry, set_of};

use crate::{
    CatalogError, Deletion, KeptTopic, RecordSchemas, Registry, RetentionPolicies, SiteState,
    Topic, TopicRecord, ValidationError,
};

/// Why a hook has not done its work.
pub type HookError = Box<dyn std::error::Error + Send + Sync>;

/// What a protocol keeps for topics. The catalog calls it with no lock held, on any thread, and each call may block.
pub trait TopicHooks: Send + Sync {
    /// The protocol's name. It is stored, so it never changes.
    fn name(&self) -> &'static str;

    /// Adds the settings that the protocol's policies choose for topics that are about to be created.
    ///
    /// # Errors
    /// The policies cannot be read. Then no topic is created.
    fn creating(&self, _specs: &mut [crate::TopicSpec]) -> Result<(), crate::CatalogError> {
        Ok(())
    }

    /// Removes all that the protocol keeps for deleted topics, in the whole cluster. Runs on one node, after the others have
    /// heard of the deletion, and again until it succeeds, also after a crash.
    ///
    /// # Errors
    /// Something may be left. The names cannot be used until a later call succeeds.
    fn deleted(&self, deletion: &Deletion) -> Result<(), HookError>;

    /// The ACLs that [`TopicHooks::deleted`] would remove with `topic`, as text, if those with the keys `staying` must stay.
    ///
    /// # Errors
    /// They cannot be read.
    fn revoked_with(
        &self,
        _topic: &TopicRecord,
        _staying: &BTreeSet<Key>,
    ) -> Result<Vec<String>, HookError> {
        Ok(Vec::new())
    }

    /// Why a deleted topic cannot come back now, and the remedy.
    fn objection_to_restore(&self, _topic: &KeptTopic) -> Option<String> {
        None
    }

    /// Puts back what the protocol has saved under [`KeptTopic::state_key`], before clients see the topic again.
    ///
    /// # Errors
    /// The topic stays deleted.
    fn restoring(&self, _topic: &KeptTopic) -> Result<(), HookError> {
        Ok(())
    }

    /// Why `topic` must not get more partitions now, and the remedy.
    fn objection_to_growth(&self, _topic: &Topic) -> Option<String> {
        None
    }

    /// Prepares the `added` partitions of `topic`. Runs once, on the node that has added them.
    ///
    /// # Errors
    /// They are logged; the partitions stay.
    fn grown(&self, _topic: &Topic, _added: Range<u32>) -> Result<(), HookError> {
        Ok(())
    }

    /// Saves what the protocol would otherwise read from the records of `stream`, because some of them are about to go, or
    /// because the stream is about to move.
    ///
    /// # Errors
    /// It is not saved. Then no record goes.
    fn removing(&self, _topic: &Topic, _stream: &Stream) -> Result<(), HookError> {
        Ok(())
    }

    /// [`TopicHooks::removing`] for many streams, with fewer writes if the protocol can.
    ///
    /// # Errors
    /// Something is not saved. Then each stream is tried alone.
    fn removing_all(&self, streams: &[(&Topic, &Stream)]) -> Result<(), HookError> {
        streams.iter().try_for_each(|(topic, stream)| self.removing(topic, stream))
    }

    /// Waits until no records that were read before this call are still on their way to the compacted view of `stream`.
    fn await_view(&self, _stream: &Stream) {}

    /// The consumers of `streams` that get their unacknowledged records again from another leader.
    fn consumers(&self, _streams: &[Stream]) -> Vec<Arc<dyn crate::Consumers>> {
        Vec::new()
    }

    /// What the protocol keeps for `stream` in its shard, because it is about to move; the next part gets it from
    /// [`crate::Handovers::get`]. The stream takes no appends and gives no [`Hold`](thetis_stream::Hold)s meanwhile, and
    /// producers wait. The move may still fail.
    ///
    /// # Errors
    /// It cannot be told now. Then the partition stays.
    fn leaving(&self, _topic: &Topic, _stream: &Stream) -> Result<Option<Vec<u8>>, HookError> {
        Ok(None)
    }

    /// The bytes per second to which the protocol limits the drain of `stream`, if it does. Asked between two reads.
    fn drain_rate_max(&self, _topic: &Topic, _stream: &Stream) -> Option<u64> {
        None
    }

    /// The protocol's retention policies as they are now, if it has such a thing.
    ///
    /// # Errors
    /// They cannot be read. Then nothing is trimmed.
    fn retention(&self) -> Result<Option<Box<dyn RetentionPolicies + '_>>, HookError> {
        Ok(None)
    }
}

component! {
    /// What the protocols of this process have registered.
    pub struct Hooks {
        registry: Arc<Registry>,
    } state {
        hooks: RwLock<Vec<Weak<dyn TopicHooks>>>,
        record_schemas: OnceLock<Weak<dyn RecordSchemas>>,
        site_state: OnceLock<Weak<dyn SiteState>>,
    }
}

impl Hooks {
    /// Has [`Hooks::site_state`] return `state`. Only the first call counts.
    pub fn set_site_state(&self, state: Weak<dyn SiteState>) {
        self.site_state.get_or_init(|| state);
    }

    /// The protocol that keeps state for topics, if this process has it.
    #[must_use]
    pub fn site_state(&self) -> Option<Arc<dyn SiteState>> {
        self.site_state.get()?.upgrade()
    }

    /// Calls `hooks` from now on, for as long as they exist. Blocks. Metadata remembers their name: a process without this
    /// protocol then leaves its part of a deletion to the next one that has it.
    pub fn register(&self, hooks: Weak<dyn TopicHooks>) {
        let Some(name) = hooks.upgrade().map(|hooks| hooks.name()) else { return };
        self.hooks.write().push(hooks);
        let meta = &self.registry.environment().meta;
        let key = keyspace::TOPIC_HOOKS.key().text(name);
        let stored = meta.get(&key).and_then(|known| match known {
            Some(_) => Ok(()),
            None => meta.write(Write::put(key, keyspace::TOPIC_HOOKS.envelope.seal(&[]))).map(drop),
        });
        // A node must start on a full disk, too. The next start tries again.
        if let Err(error) = stored {
            tracing::warn!(protocol = name, %error, "the protocol is not noted in metadata");
        }
    }

    /// Has the protocols save what they need of the records of `stream`. Call it before any of them go. Blocks.
    ///
    /// # Errors
    /// [`CatalogError::Unsaved`]: remove nothing.
    pub fn prepare_removal(&self, topic: &Topic, stream: &Stream) -> Result<(), CatalogError> {
        let saved = self.all().iter().try_for_each(|hooks| hooks.removing(topic, stream));
        saved
            .map_err(|why| CatalogError::Unsaved { name: topic.name.clone(), why: why.to_string() })
    }

    pub(crate) fn all(&self) -> Vec<Arc<dyn TopicHooks>> {
        self.hooks.read().iter().filter_map(Weak::upgrade).collect()
    }

    /// The protocols that may keep something for a topic: those of this process, and all that have ever registered.
    pub(crate) fn protocols(&self) -> Result<BTreeSet<String>, MetaError> {
        let keys = keys_under(&*self.registry.environment().meta, keyspace::TOPIC_HOOKS.key())?;
        let stored = keys.iter().filter_map(Key::last_text);
        Ok(set_of(stored.chain(self.all().iter().map(|hooks| hooks.name().to_owned()))))
    }

    /// Uses `schemas` for as long as they exist. Only the first call counts.
    pub fn set_record_schemas(&self, schemas: Weak<dyn RecordSchemas>) {
        self.record_schemas.get_or_init(|| schemas);
    }

    /// What [`Hooks::set_record_schemas`] was given.
    ///
    /// # Errors
    /// This process has none, or stops.
    pub fn record_schemas(&self) -> Result<Arc<dyn RecordSchemas>, String> {
        let schemas = self.record_schemas.get().and_then(Weak::upgrade);
        schemas.ok_or_else(|| "this node serves no schemas".to_owned())
    }

    /// Checks a new entry of a topic that [validates](Topic::validates). Blocks.
    ///
    /// # Errors
    /// It must not be stored.
    pub fn validate(&self, topic: &Topic, entry: &Entry) -> Result<(), ValidationError> {
        self.record_schemas().map_err(ValidationError::Unavailable)?.validate(topic, entry)
    }
}

/// The consumers of a subscription or a share group in one partition.
pub trait Consumers {
    /// The partition.
    fn stream(&self) -> &Stream;

    /// How much they have got and not acknowledged, or only in an open transaction.
    fn unfinished_count(&self) -> usize;

    /// Whether they have acknowledged something in a transaction that is still open. That finishes nothing for a while.
    fn are_in_transaction(&self) -> bool {
        false
    }

    /// Whether they get no more records.
    fn hold_back(&self, is_held_back: bool);
}
