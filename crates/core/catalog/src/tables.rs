//! Which topics have tables, and how far those have come, for retention and compaction, which wait for them. Progress is not
//! stored here: until the table service has read a table, all records count as missing from it. Also lets a table finish
//! before its topic goes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use serde::{Deserialize, Serialize};
use thetis_meta::{Table, Write, keyspace, write_all};
use thetis_stream::Stream;
use thetis_types::sync::Mutex;
use thetis_types::{Offset, StreamId};

use crate::config::{TABLE, TableMode};
use crate::{CatalogError, Registry, Topic, TopicRecord};

/// What has the tables of topics commit their last records, on all nodes.
pub trait TableFlusher: Send + Sync {
    /// Blocks for a limited time. Returns a warning for each of these topics whose table may still lack records.
    fn flush(&self, topics: Vec<String>) -> BTreeMap<String, String>;
}

impl Topic {
    /// Whether its settings ask for a table.
    #[must_use]
    pub fn has_table(&self) -> bool {
        self.config().table != TableMode::Off
    }
}

/// The field of a table's record (docs/formats/tables.md) that names its topic.
#[derive(Serialize, Deserialize)]
struct TableOfTopic {
    topic: String,
}

const TABLES: Table<TableOfTopic, CatalogError> = Table::json(&keyspace::ICEBERG_TABLES);
const EXTERNAL: Table<TableOfTopic, CatalogError> = Table::json(&keyspace::EXTERNAL_TABLES);

component! {
    /// Which records the tables of topics still need.
    pub struct TableProgress {
        registry: Arc<Registry>,
    } state {
        /// The first offset that each stream's table still needs, where that is known.
        offsets: Mutex<BTreeMap<StreamId, Offset>>,
        flusher: OnceLock<Weak<dyn TableFlusher>>,
    }
}

impl TableProgress {
    /// Uses `flusher` for as long as it exists. Only the first call counts.
    pub fn set_flusher(&self, flusher: Weak<dyn TableFlusher>) {
        self.flusher.get_or_init(|| flusher);
    }

    /// Whether a table may outlive `topic`, and have the rights of its name. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn may_outlive(&self, topic: &TopicRecord) -> Result<bool, CatalogError> {
        let is_set = topic.configs.get(TABLE).is_some_and(|it| it != "off");
        Ok(is_set || self.topics_with_tables()?.contains(&topic.name))
    }

    /// The names of the topics, also deleted ones, that have a table. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn topics_with_tables(&self) -> Result<Vec<String>, CatalogError> {
        let meta = &*self.registry.environment().meta;
        let rows = TABLES.scan(meta, TABLES.key()).chain(EXTERNAL.scan(meta, EXTERNAL.key()));
        rows.map(|row| Ok(row?.record.topic)).collect()
    }

    /// Notes that `topic` may have a table in the external `catalog`, which a deletion cannot wait to ask. Blocks.
    ///
    /// # Errors
    /// Metadata failed; call again.
    pub fn note_external(&self, topic: &str, catalog: &str) -> Result<(), CatalogError> {
        let meta = &*self.registry.environment().meta;
        let key = EXTERNAL.key().text(topic).text(catalog);
        if EXTERNAL.get_if_readable(meta, &key)?.is_none() {
            EXTERNAL.store(meta, key, &TableOfTopic { topic: topic.to_owned() })?;
        }
        Ok(())
    }

    /// Takes that back, because the table is gone, unless the topic is about to get a new one. A table in another catalog
    /// stays noted. Blocks.
    ///
    /// # Errors
    /// Metadata failed; call again.
    pub fn forget_external(&self, topic: &str, catalog: &str) -> Result<(), CatalogError> {
        let meta = &*self.registry.environment().meta;
        let key = EXTERNAL.key().text(topic).text(catalog);
        if self.registry.get(topic).is_none_or(|it| !it.has_table()) && meta.get(&key)?.is_some() {
            write_all(meta, vec![Write::delete(key)])?;
        }
        Ok(())
    }

    /// Call it before these topics are deleted. Afterwards their schemas and transactions are gone.
    pub(crate) fn flush(&self, names: &[&str]) -> BTreeMap<String, String> {
        let topics =
            names.iter().filter_map(|name| self.registry.get(name)).filter(|it| it.has_table());
        let names = Vec::from_iter(topics.map(|it| it.name.clone()));
        let flusher = self.flusher.get().and_then(Weak::upgrade);
        flusher.filter(|_| !names.is_empty()).map(|it| it.flush(names)).unwrap_or_default()
    }

    /// Notes the first offset of a stream that its table still needs; `None` if that is no longer known.
    pub fn set_offset(&self, stream: StreamId, offset: Option<Offset>) {
        match offset {
            Some(offset) => self.offsets.lock().insert(stream, offset),
            None => self.offsets.lock().remove(&stream),
        };
    }

    /// The first offset of `stream` that the table of `topic` may still need; `None` without a table.
    #[must_use]
    pub fn offset(&self, topic: &Topic, stream: &Stream) -> Option<Offset> {
        let reported = || self.reported_offset(stream.id()).unwrap_or_default();
        topic.has_table().then(|| reported().max(stream.trim_offset()))
    }

    /// What [`TableProgress::set_offset`] was last given.
    pub(crate) fn reported_offset(&self, stream: StreamId) -> Option<Offset> {
        self.offsets.lock().get(&stream).copied()
    }
}
