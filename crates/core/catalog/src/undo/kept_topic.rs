//! The record that keeps a deleted topic.
//!
//! It is written before its topic is deleted, and only a purge removes it, not a restore. So a node that finds a topic deleted,
//! and then finds no such record, knows that its streams are gone for good.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thetis_meta::{Key, MetaStore, Table, Version, Write, keyspace, write_all};

use crate::deletion::DELETIONS;
use crate::{CatalogError, TopicId, TopicRecord};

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
}
