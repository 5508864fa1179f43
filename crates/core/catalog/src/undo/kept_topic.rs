//! The record that keeps a deleted topic.
//!
//! It is written before its topic is deleted, and only a purge removes it, not a restore. So a node that finds a topic deleted,
//! and then finds no such record, knows that its streams are gone for good.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thetis_meta::{
    Guard, Key, MetaError, MetaStore, PAGE_ITEMS_MAX, Table, Version, Versioned, Write, keys_under,
    keyspace, write_all,
};

use crate::deletion::DELETIONS;
use crate::{CatalogError, Format, TopicId, TopicRecord};

pub(crate) const KEPT: Table<KeptTopic, CatalogError> = Table::json(&keyspace::KEPT_TOPICS);

/// The ACLs that apply to a topic, each with whether it allows.
pub(crate) type Acls = BTreeMap<String, bool>;

/// A deleted topic whose streams are kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeptTopic {
    /// As it was.
    pub topic: TopicRecord,
    /// When it was deleted, in milliseconds since 1970.
    pub deleted_ms: i64,
    /// When it is purged; 0 if that has begun.
    pub until_ms: i64,
    /// Tells this deletion of the topic from its other ones.
    pub(crate) deletion: u64,
    pub(crate) acls: Acls,
    #[serde(skip)]
    pub(crate) version: Version,
}

pub(crate) fn key(name: &str, id: TopicId) -> Key {
    KEPT.key().text(name).bytes(id.0.as_bytes())
}

pub(crate) fn states_key(id: TopicId) -> Key {
    keyspace::KEPT_STATE.key().bytes(id.0.as_bytes())
}

impl KeptTopic {
    /// The write that keeps a topic whose deletion restored metadata has missed. Its grace period begins again.
    pub(crate) fn of_missed_deletion(topic: TopicRecord, now_ms: i64, undo_ms: i64) -> Write {
        let until_ms = now_ms.saturating_add(undo_ms);
        KeptTopic {
            topic,
            deleted_ms: now_ms,
            until_ms,
            deletion: 0,
            acls: Acls::new(),
            version: Version::default(),
        }
        .put()
    }

    pub(crate) fn key(&self) -> Key {
        key(&self.topic.name, self.topic.id)
    }

    pub(crate) fn deletion_key(&self) -> Key {
        DELETIONS.key().text(&self.topic.name).bytes(self.topic.id.0.as_bytes())
    }

    pub(crate) fn put(&self) -> Write {
        KEPT.put(self.key(), self)
    }

    /// Under which a protocol saves the state that it has to remove from the topic's name.
    #[must_use]
    pub fn state_key(&self, word: &'static str) -> Key {
        states_key(self.topic.id).number(self.deletion).word(word)
    }

    /// Writes records under [`KeptTopic::state_key`]. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn save(&self, meta: &dyn MetaStore, puts: Vec<Write>) -> Result<(), CatalogError> {
        let deletes = Vec::from_iter(puts.iter().map(|it| Write::delete(it.key.clone())));
        write_all(meta, puts)?;
        // A purge that has begun meanwhile may have missed them.
        if KEPT.get(meta, &self.key())?.is_none_or(|it| it.until_ms == 0) {
            write_all(meta, deletes)?;
        }
        Ok(())
    }

    /// The ACLs that its deletion has left on the name, as text. Blocks.
    pub(crate) fn outliving_acls(
        &self,
        meta: &dyn MetaStore,
    ) -> Result<BTreeSet<String>, MetaError> {
        // Pulsar's permissions do not outlive a topic, so the same one was granted anew, and for a successor.
        if self.topic.format == Format::Pulsar
            || !keys_under(meta, self.state_key("keys"))?.is_empty()
        {
            return Ok(BTreeSet::new());
        }
        Ok(self.acls.keys().cloned().collect())
    }

    /// Saves the records of these keys for a restore.
    pub(crate) fn save_keys(
        &self,
        meta: &dyn MetaStore,
        keys: &[Key],
        guard: &Guard,
    ) -> Result<(), MetaError> {
        for keys in keys.chunks(PAGE_ITEMS_MAX) {
            let put = |(key, stored): (&Key, Option<Versioned>)| {
                let put = Write::put(self.state_key("keys").bytes(key.as_bytes()), stored?.value);
                Some(put.guarded_by(guard.clone()))
            };
            write_all(meta, keys.iter().zip(meta.get_all(keys)?).filter_map(put).collect())?;
        }
        Ok(())
    }
}
