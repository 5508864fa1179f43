//! Topics that a link copies from another cluster (docs/design/links.md). Owns what only the link may change of them, and how a
//! protocol's state gets to a second site. The copying itself is `thetis_link`'s.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use thetis_meta::Condition;

use crate::config::{
    CLEANUP_POLICY, LINK, PARTITIONED, RETENTION_BYTES, RETENTION_MS, SCHEMA_SHARED,
    SCHEMA_VALIDATION,
};
use crate::record::topic_key;
use crate::shards::Placement;
use crate::{Catalog, CatalogError, Configs, HookError, Topic, TopicId, TopicSpec};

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

/// A part of what a protocol keeps for a topic beside its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SitePart {
    /// What is kept under the topic's name. It is imported before the topic or a new partition exists.
    Policies,
    /// What the topic's records need to be decoded.
    Schemas,
    /// An object with a field for each partition that the node leads, named by its index.
    Subscriptions,
    /// Sentences about what those partitions have that no link copies.
    Remarks,
}

/// [`SitePart::Policies`].
#[derive(Serialize, Deserialize)]
pub struct SitePolicies {
    /// Those of the topic's tenant.
    pub tenant: Option<Map<String, Value>>,
    /// Those of its namespace.
    pub namespace: Option<Map<String, Value>>,
    /// Its own, with the ledgers of its message ids.
    pub topic: Map<String, Value>,
}

impl SitePart {
    /// All of them.
    pub const ALL: [SitePart; 4] =
        [SitePart::Policies, SitePart::Schemas, SitePart::Subscriptions, SitePart::Remarks];

    /// The name by which another site asks for it.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            SitePart::Policies => "thetis.site.policies",
            SitePart::Schemas => "thetis.site.schemas",
            SitePart::Subscriptions => "thetis.site.subscriptions",
            SitePart::Remarks => "thetis.site.remarks",
        }
    }
}

/// A protocol whose state a second site needs (docs/formats/links.md). It reads and writes; the link decides. A *space* is a
/// tenant, or a namespace as `TENANT/NAMESPACE`. Each function that can fail blocks, and can be repeated.
#[expect(clippy::missing_errors_doc, reason = "the trait says it once")]
pub trait SiteState: Send + Sync {
    /// A part as it is now; null if the protocol does not see the topic.
    fn export(&self, topic: &Topic, part: SitePart) -> Result<Value, HookError>;

    /// The policies of all spaces.
    fn spaces(&self) -> Result<BTreeMap<String, Map<String, Value>>, HookError>;

    /// The namespace of a topic.
    fn namespace_of(&self, topic: &str) -> Option<String>;

    /// Whether this policy of a namespace decides what its topics keep, or where.
    fn decides_what_is_kept(&self, policy: &str) -> bool;

    /// Sets or removes policies of a space, which is created if need be.
    fn set_policies(
        &self,
        space: &str,
        changes: &[(&str, Option<&Value>)],
    ) -> Result<(), HookError>;

    /// Gives a copy its source's policies, and those by which it keeps as much although its namespace differs here. With
    /// `keeps_backlog`, its retention spares unacknowledged records. Returns whether it had others; only looks unless it `writes`.
    /// `copy` is `None` before it is created. One that was deleted gets nothing, or the next topic of its name would.
    fn import_policies(
        &self,
        name: &str,
        copy: Option<TopicId>,
        theirs: &SitePolicies,
        keeps_backlog: bool,
        writes: bool,
    ) -> Result<bool, HookError>;

    /// Takes over [`SitePart::Schemas`] for a copy. If that `may_be_stale`, a copy that has more keeps it.
    fn import_schemas(
        &self,
        topic: &Topic,
        theirs: &Value,
        may_be_stale: bool,
    ) -> Result<(), HookError>;

    /// Creates, changes or deletes a subscription of a partition. False if it has consumers, and stays as it is.
    fn set_subscription(
        &self,
        topic: &Topic,
        index: u32,
        name: &str,
        to: Option<&Value>,
    ) -> Result<bool, HookError>;
}

fn set_by_links(value: &str) -> CatalogError {
    let fault = "only a link sets it; see `thetis link create`".to_owned();
    CatalogError::ConfigValue { key: LINK, value: value.to_owned(), fault }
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
    /// Has [`Catalog::site_state`] return `state`. Only the first call counts.
    pub fn set_site_state(&self, state: Weak<dyn SiteState>) {
        self.site_state.get_or_init(|| state);
    }

    /// The protocol that keeps state for topics, if this process has it.
    #[must_use]
    pub fn site_state(&self) -> Option<Arc<dyn SiteState>> {
        self.site_state.get()?.upgrade()
    }

    /// [`Catalog::create_all`] for topics with an [`Origin::setting`].
    pub fn create_copies(&self, specs: Vec<TopicSpec>) -> Vec<Result<Arc<Topic>, CatalogError>> {
        self.create_placed(specs, Placement::Spread)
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
        self.announce(&[topic_key(&topic.name)]);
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
        let written = self.write_all(puts.collect());
        let (mut outcome, mut opened) = (Ok(()), Vec::new());
        for (record, written) in records.into_iter().zip(written) {
            match written {
                Ok(Some(version)) => {
                    let topic =
                        Arc::new(Topic::new(record, version, &self.shards, &self.defaults())?);
                    self.topics.write().insert(topic.clone());
                    opened.push((topic.id, Some(topic.record())));
                }
                Ok(None) => {
                    self.look_again(&record.name)?;
                    outcome = Err(CatalogError::Contended { name: record.name });
                }
                Err(error) => outcome = Err(error.into()),
            }
        }
        self.tell(opened);
        drop(act);
        self.announce(&Vec::from_iter(topics.iter().map(|topic| topic_key(&topic.name))));
        outcome
    }
}
