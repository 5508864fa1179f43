//! The defaults of topics: those of the node's settings, and above them those that are set for the running cluster
//! (docs/formats/kafka.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::record::RecordKind;
use thetis_meta::{Condition, Feed, Key, MetaStore, Versioned, Write};
use thetis_types::sync::RwLock;

use crate::config::{CLEANUP_POLICY, UNDO_MS};
use crate::{Catalog, CatalogError, ConfigKey, Configs, Defaults, Level, Topic, until_uncontended};

const DEFAULTS: RecordKind = RecordKind { kind: 0x0209, schema: 1 };
/// Bytes of one value.
const VALUE_BYTES_MAX: usize = 100;

type Values = BTreeMap<String, String>;

pub(crate) struct Layers {
    of_node: Defaults,
    /// Those of the cluster, and the result of both.
    current: RwLock<(Values, Defaults)>,
    feed: Feed,
}

pub(crate) fn prefix() -> Key {
    Key::of("topic-defaults")
}

fn key() -> Key {
    prefix().word("cluster")
}

fn decode(stored: Option<&Versioned>) -> Result<Values, CatalogError> {
    stored.map_or(Ok(Values::new()), |it| crate::record::open_json(DEFAULTS, &it.value))
}

impl Layers {
    pub(crate) fn new(of_node: Defaults, meta: Arc<dyn MetaStore>) -> Layers {
        Layers {
            current: RwLock::new((Values::new(), of_node.clone())),
            of_node,
            feed: Feed::new(meta, prefix()),
        }
    }
}

impl Catalog {
    /// What topics take where they set nothing.
    #[must_use]
    pub fn defaults(&self) -> Defaults {
        self.defaults.current.read().1.clone()
    }

    /// The defaults of this node's settings alone.
    #[must_use]
    pub fn node_defaults(&self) -> &Defaults {
        &self.defaults.of_node
    }

    /// The defaults that are set for the cluster, by the names of the topics' settings.
    #[must_use]
    pub fn cluster_defaults(&self) -> Values {
        self.defaults.current.read().0.clone()
    }

    /// Whether [`Catalog::update_defaults`] would take `values`.
    ///
    /// # Errors
    /// A value is invalid, cannot be a default, or would remove records of a protected topic or a copy.
    pub fn check_defaults(&self, values: &Values) -> Result<(), CatalogError> {
        Configs::parse(values, self.node_defaults())?.check_effect(None)?;
        for (key, value) in
            values.iter().filter_map(|(name, value)| Some((ConfigKey::find(name)?.name, value)))
        {
            let fault = if self.view().level < Level::SHARED_ACKS {
                "older nodes would ignore it; finish the upgrade first, with `thetis cluster upgrade`"
            } else if (key.starts_with("thetis.") && key != UNDO_MS)
                || value.len() > VALUE_BYTES_MAX
            {
                "it cannot be a default of the running cluster; set it on each topic"
            } else {
                continue;
            };
            return Err(CatalogError::ConfigValue {
                key,
                value: value.clone(),
                fault: fault.to_owned(),
            });
        }
        let defaults = self.node_defaults().with(values)?;
        for topic in
            self.list().iter().filter(|it| it.config().is_protected || it.origin().is_some())
        {
            let new = Configs::parse(topic.configs().set(), &defaults)?;
            if topic.config().is_protected && self.keeps_less(topic, &new) {
                topic.check_unprotected("given a shorter retention by a default")?;
            }
            // The link would set the source's value again, but compaction may run first.
            let changed = [CLEANUP_POLICY, "min.compaction.lag.ms"]
                .into_iter()
                .find(|key| new.get(key) != topic.configs().get(key));
            if let Some(key) =
                changed.filter(|_| topic.origin().is_some() && new.typed().cleanup.compacts)
            {
                let fault = format!(
                    "the copy {} would inherit it; first set it on the source topic",
                    topic.name
                );
                return Err(CatalogError::ConfigValue {
                    key,
                    value: new.get(key).to_owned(),
                    fault,
                });
            }
        }
        Ok(())
    }

    /// Replaces the cluster's defaults by what `to` makes of them, as [`Catalog::update_configs`] does for a topic. Blocks.
    ///
    /// # Errors
    /// As [`Catalog::check_defaults`], or metadata failed.
    pub fn update_defaults<E>(
        &self,
        to: &dyn Fn(Values) -> Result<Values, E>,
    ) -> Result<Result<(), E>, CatalogError> {
        let meta = &self.environment().meta;
        let changed = until_uncontended(|| {
            let stored = meta.get(&key())?;
            let before = decode(stored.as_ref())?;
            let values = match to(before.clone()) {
                Ok(values) if values != before => values,
                unchanged => return Ok(unchanged.map(drop)),
            };
            self.check_defaults(&values)?;
            let condition = stored.map_or(Condition::Absent, |it| Condition::Version(it.version));
            let put =
                Write::put(key(), crate::record::seal_json(DEFAULTS, &values)).only_if(condition);
            self.write_one(put, "<default>").map(|_| Ok(()))
        })?;
        self.refresh_defaults()?;
        self.announce(&[key()]);
        Ok(changed)
    }

    /// Takes over the cluster's defaults as they are now. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn refresh_defaults(&self) -> Result<(), CatalogError> {
        let read = || decode(self.environment().meta.get(&key())?.as_ref());
        if read()? == self.cluster_defaults() {
            return Ok(());
        }
        let _act = self.acts.lock();
        let values = read()?;
        let defaults = self.node_defaults().with(&values)?;
        let known = Vec::from_iter(self.topics.read().iter().cloned());
        for topic in known {
            let topic = Topic::new(topic.record(), topic.version, &self.shards, &defaults)?;
            self.topics.write().insert(Arc::new(topic));
        }
        *self.defaults.current.write() = (values, defaults);
        Ok(())
    }

    /// The same if this node has heard of a change, for the case that it has missed the announcement.
    pub(crate) fn follow_defaults(&self) -> Result<(), CatalogError> {
        self.defaults.feed.read(Vec::new, |_, _| self.refresh_defaults())
    }
}
