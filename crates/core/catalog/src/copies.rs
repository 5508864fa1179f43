//! Topics that a link copies from another cluster (docs/design/links.md). Owns what only the link may change of them.
//! The copying itself is `thetis_link`'s.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::{Condition, keys_under, keyspace};

use crate::config::{
    CLEANUP_POLICY, LINK, PARTITIONED, RETENTION_BYTES, RETENTION_MS, SCHEMA_SHARED,
    SCHEMA_VALIDATION,
};
use crate::create::CreateOptions;
use crate::record::topic_key;
use crate::{Catalog, CatalogError, Configs, Topic, TopicSpec};

/// The settings that a copy takes from its source. All others are its own.
pub const FOLLOWED_SETTINGS: &[&str] = &[
    CLEANUP_POLICY,
    "compression.gzip.level",
    "compression.type",
    "compression.zstd.level",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.difference.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    RETENTION_BYTES,
    RETENTION_MS,
    "segment.bytes",
    "segment.ms",
    PARTITIONED,
    SCHEMA_SHARED,
    SCHEMA_VALIDATION,
];

/// Where a copy comes from: the value of [`LINK`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin<'a> {
    /// The name of its link.
    pub link: &'a str,
    /// The id of the topic at the source.
    pub source_id: &'a str,
}

impl Origin<'_> {
    /// The setting that makes a topic such a copy.
    #[must_use]
    pub fn setting(self) -> (String, String) {
        (LINK.to_owned(), format!("{}/{}", self.link, self.source_id))
    }
}

fn set_by_links(value: &str) -> CatalogError {
    CatalogError::bad_value(LINK, value, "only a link sets it; see `thetis link create`")
}

/// Refuses a client's topic that claims to be a copy.
pub(crate) fn check_no_link(spec: &TopicSpec) -> Result<(), CatalogError> {
    spec.configs.get(LINK).filter(|it| !it.is_empty()).map_or(Ok(()), |it| Err(set_by_links(it)))
}

impl Topic {
    /// Where it comes from, if it is a read-only copy.
    #[must_use]
    #[inline]
    pub fn origin(&self) -> Option<Origin<'_>> {
        let value = Some(&self.config().link).filter(|it| !it.is_empty())?;
        value.split_once('/').map(|(link, source_id)| Origin { link, source_id })
    }

    /// Refuses `act`, such as "trimmed", on a copy.
    ///
    /// # Errors
    /// [`CatalogError::Copy`].
    pub fn check_not_copy(&self, act: &str) -> Result<(), CatalogError> {
        let Some(Origin { link, .. }) = self.origin() else { return Ok(()) };
        Err(CatalogError::Copy { name: self.name.clone(), link: link.into(), act: act.into() })
    }

    /// Refuses a client's change of a setting that belongs to a link.
    pub(crate) fn check_link_settings(&self, wanted: &Configs) -> Result<(), CatalogError> {
        let changes = |key: &&'static str| wanted.get(key) != self.configs().get(key);
        if let Some(key) = FOLLOWED_SETTINGS.iter().copied().chain([LINK]).find(changes) {
            self.check_not_copy(&format!("given another {key}"))?;
        }
        if changes(&LINK) { Err(set_by_links(wanted.get(LINK))) } else { Ok(()) }
    }
}

impl Catalog {
    /// Whether the cluster has a link, which may make a copy at any moment. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn has_links(&self) -> Result<bool, CatalogError> {
        Ok(!keys_under(&*self.environment().meta, keyspace::LINK_DEFINITIONS.key())?.is_empty())
    }

    /// [`Catalog::create_all`] for topics with an [`Origin::setting`].
    pub fn create_copies(&self, specs: Vec<TopicSpec>) -> Vec<Result<Arc<Topic>, CatalogError>> {
        self.create_placed(specs, CreateOptions::SPREAD)
    }

    /// Gives a copy these of the [`FOLLOWED_SETTINGS`], and the defaults of the others.
    ///
    /// # Errors
    /// A value is not allowed, `topic` is out of date, or metadata failed.
    pub fn configure_copy(
        &self,
        topic: &Arc<Topic>,
        followed: &BTreeMap<String, String>,
    ) -> Result<(), CatalogError> {
        let mut configs = topic.configs().set().clone();
        configs.retain(|key, _| !FOLLOWED_SETTINGS.contains(&key.as_str()));
        configs.extend(followed.clone());
        if configs == *topic.configs().set() {
            return Ok(());
        }
        let act = self.acts.lock();
        self.write_configs(topic, &self.check_values(topic, &configs)?)?;
        drop(act);
        self.announcements.send(&[topic_key(&topic.name)]);
        Ok(())
    }

    /// Makes ordinary topics of copies, which take records from now on. Their link must have stopped. Blocks.
    ///
    /// # Errors
    /// Some are still copies, perhaps because they have just changed; call again.
    pub fn open_copies(&self, topics: &[Arc<Topic>]) -> Result<(), CatalogError> {
        let act = self.acts.lock();
        let records = Vec::from_iter(topics.iter().map(|topic| {
            let mut record = topic.record();
            record.configs.remove(LINK);
            record
        }));
        let puts = topics.iter().zip(&records);
        let puts = puts.map(|(topic, record)| self.put(record, Condition::Version(topic.version)));
        let written = self.environment().write_all(puts.collect());
        let (mut outcome, mut opened) = (Ok(()), Vec::new());
        for (record, written) in records.into_iter().zip(written) {
            match written {
                Ok(Some(version)) => {
                    let topic = self.install(record, version)?;
                    opened.push((topic.id, Some(topic.record())));
                }
                Ok(None) => {
                    self.reread(&record.name)?;
                    outcome = Err(CatalogError::Contended { name: record.name });
                }
                Err(error) => outcome = Err(error.into()),
            }
        }
        self.publish(opened);
        drop(act);
        self.announcements.send(&Vec::from_iter(topics.iter().map(|topic| topic_key(&topic.name))));
        outcome
    }
}
