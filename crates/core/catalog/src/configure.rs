//! Changing the settings of a topic, and with them those of its streams. Owns the order of these writes. A change
//! returns once all nodes obey it.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use crate::config::{CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS, UNDO_MS};
use crate::defaults::{self, DEFAULTS, Values};
use crate::error::until_uncontended;
use crate::record::topic_key;
use crate::retain::Policies;
use crate::retain::protection::RemovalLimits;
use crate::retention::{Retention, mark_as_chosen};
use crate::safeguards;
use crate::streams::{admit, set_profile, unless_left};
use crate::topics::text_bytes;
use crate::{Catalog, CatalogError, ConfigKey, Configs, Topic, TopicId};

/// Bytes of settings that a topic may have without room in the node, so that its retention can always be changed.
const USUAL_SETTINGS_BYTES: usize = 512;

/// Bytes of one default of the cluster.
const DEFAULT_BYTES_MAX: usize = 100;

/// `configs` with some keys set, or removed with `None`.
#[must_use]
pub fn with_changes(
    mut configs: BTreeMap<String, String>,
    changes: &[(&str, Option<&str>)],
) -> BTreeMap<String, String> {
    for (key, value) in changes {
        match value {
            Some(value) => configs.insert((*key).into(), (*value).into()),
            None => configs.remove(*key),
        };
    }
    configs
}

/// Whether records would go with the settings `new` that stay now. Without the policies, they might.
fn keeps_less(topic: &Topic, new: &Configs, policies: Option<&Policies<'_>>) -> bool {
    let Some(policies) = policies else { return true };
    let policy = policies.of(topic).unwrap_or_default();
    let [old, new] = [topic.configs(), new]
        .map(|it| RemovalLimits::of(topic.format, it, &policy, Retention::FOREVER));
    new.or(old) != new
}

impl Catalog {
    /// Replaces the configuration of a topic by `configs`. Here and in the other changes, a [safeguard](crate::safeguards) that is left out stays.
    ///
    /// # Errors
    /// No such topic, an unknown key or a value that is not allowed, or metadata failed.
    pub fn set_configs(
        &self,
        name: &str,
        configs: BTreeMap<String, String>,
    ) -> Result<Arc<Topic>, CatalogError> {
        let act = self.acts.lock();
        let missing = || CatalogError::NotFound { name: name.into() };
        let topic = until_uncontended(|| {
            self.replace_configs(&self.get(name).ok_or_else(missing)?, configs.clone())
        })?;
        drop(act);
        self.announcements.send(&[topic_key(name)]);
        Ok(topic)
    }

    /// Replaces the configuration of a topic by what `to` makes of it, and loses no change of another client. `to` may be
    /// called several times, and must not call the catalog. The inner error is its own.
    ///
    /// # Errors
    /// As [`Catalog::set_configs`].
    pub fn update_configs<E>(
        &self,
        id: TopicId,
        to: impl Fn(BTreeMap<String, String>) -> Result<BTreeMap<String, String>, E>,
    ) -> Result<Result<Arc<Topic>, E>, CatalogError> {
        let act = self.acts.lock();
        let changed = until_uncontended(|| {
            let missing = || CatalogError::NotFound { name: id.to_string() };
            let topic = self.get_by_id(id).ok_or_else(missing)?;
            match to(topic.configs().set().clone()) {
                Ok(configs) => self.replace_configs(&topic, configs).map(Ok),
                Err(refused) => Ok(Err(refused)),
            }
        })?;
        drop(act);
        Ok(changed.inspect(|topic| self.announcements.send(&[topic_key(&topic.name)])))
    }

    /// Sets some keys of a topic's configuration, or takes them back with `None`; the others stay
    /// as they are, also where another client changes them at the same time.
    ///
    /// # Errors
    /// As [`Catalog::set_configs`].
    pub fn change_configs(
        &self,
        id: TopicId,
        changes: &[(&str, Option<&str>)],
    ) -> Result<Arc<Topic>, CatalogError> {
        let Ok(topic) =
            self.update_configs::<Infallible>(id, |configs| Ok(with_changes(configs, changes)))?;
        Ok(topic)
    }

    /// Whether [`Catalog::change_configs`] would be done.
    ///
    /// # Errors
    /// Why not.
    pub fn check_changes(
        &self,
        topic: &Topic,
        changes: &[(&str, Option<&str>)],
    ) -> Result<(), CatalogError> {
        self.check_configs(topic, &with_changes(topic.configs().set().clone(), changes)).map(drop)
    }

    /// Whether [`Catalog::set_configs`] would take `configs` for `topic`.
    ///
    /// # Errors
    /// What it would answer.
    pub fn check_configs(
        &self,
        topic: &Topic,
        configs: &BTreeMap<String, String>,
    ) -> Result<Configs, CatalogError> {
        let parsed = self.check_values(topic, configs)?;
        topic.check_link_settings(&parsed)?;
        // Also if the same request ends the protection, which must be a step of its own.
        if topic.config().is_protected {
            let hooks = self.hooks.all();
            let policies = self.trimmer.policies(&hooks).ok();
            if keeps_less(topic, &parsed, policies.as_ref())
                || self.sets_overruled_limit(topic, &parsed)
            {
                topic.check_unprotected("given a shorter retention, or compacted sooner")?;
            }
        }
        Ok(parsed)
    }

    /// Whether `new` sets a limit that would have no effect, because the protection holds a larger one.
    fn sets_overruled_limit(&self, topic: &Topic, new: &Configs) -> bool {
        let wanted = Retention::of(new.typed().retention_ms, new.typed().retention_bytes);
        let holds = self.trimmer.protected_retention(topic, wanted);
        let is_set =
            |key| new.set().get(key).is_some_and(|it| topic.configs().set().get(key) != Some(it));
        new.typed().cleanup.deletes
            && ((is_set(RETENTION_MS) && holds.age_ms != wanted.age_ms)
                || (is_set(RETENTION_BYTES) && holds.bytes != wanted.bytes))
    }

    pub(crate) fn check_values(
        &self,
        topic: &Topic,
        configs: &BTreeMap<String, String>,
    ) -> Result<Configs, CatalogError> {
        let parsed = Configs::parse(configs, &self.defaults())?;
        parsed.check_effect(Some(topic))?;
        self.setting_support.check(&topic.name, &parsed, Some(topic))?;
        let allowed = text_bytes(topic.configs().set()).max(USUAL_SETTINGS_BYTES);
        self.topics.read().charge.check_more(text_bytes(configs).saturating_sub(allowed))?;
        let policy = parsed.get(CLEANUP_POLICY);
        if topic.is_internal() && policy != topic.configs().get(CLEANUP_POLICY) {
            let fault = format!("{} is the server's own topic and keeps its policy", topic.name);
            return Err(CatalogError::bad_value(CLEANUP_POLICY, policy, &fault));
        }
        if parsed.profile() != topic.configs().profile() {
            admit(&self.shards, &parsed)?;
        }
        Ok(parsed)
    }

    fn replace_configs(
        &self,
        topic: &Arc<Topic>,
        mut configs: BTreeMap<String, String>,
    ) -> Result<Arc<Topic>, CatalogError> {
        safeguards::keep(topic.configs().set(), &mut configs, &self.defaults());
        self.setting_support.drop_unreadable_defaults(&mut configs);
        if topic.origin().is_none() {
            mark_as_chosen(topic, &mut configs);
        }
        let parsed = self.check_configs(topic, &configs)?;
        self.write_configs(topic, &parsed)
    }

    pub(crate) fn write_configs(
        &self,
        topic: &Arc<Topic>,
        parsed: &Configs,
    ) -> Result<Arc<Topic>, CatalogError> {
        let configs = parsed.set().clone();
        let profile = parsed.profile();
        let mut record = topic.record();
        record.configs = configs;
        let (wanted, default) = (parsed.durability(), self.shards.environment.durability);
        let level = wanted.unwrap_or(default);
        // SUBTLE: these are several writes, and no stream may be weaker than its topic says after
        // any of them (invariant ACK-DURABLE). So what gets stronger does so before the topic says it,
        // what gets weaker after. A repeated call finds what is left to do by the streams' own
        // levels, not by what the topic said before. The profile that promises most is like that too.
        let is_said_anew = wanted != topic.configs().durability();
        for stream in topic.here() {
            if stream.durability() < level || (is_said_anew && stream.durability() == level) {
                unless_left(stream, stream.set_durability(wanted))?;
            }
        }
        if profile.awaits_copy() {
            set_profile(topic, profile)?;
        }
        let replaced = self.replace(topic, record, Vec::new())?;
        if topic.config().is_protected || replaced.config().is_protected {
            self.trimmer.record_limits(std::slice::from_ref(&replaced));
        }
        for stream in topic.here() {
            if stream.durability() > level {
                unless_left(stream, stream.set_durability(wanted))?;
            }
        }
        set_profile(topic, profile)?;
        Ok(replaced)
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
            let fault = if self.view().level < DEFAULTS.level {
                "older nodes would ignore it; finish the upgrade first, with `thetis cluster upgrade`"
            } else if (key.starts_with("thetis.") && key != UNDO_MS)
                || value.len() > DEFAULT_BYTES_MAX
            {
                "it cannot be a default of the running cluster; set it on each topic"
            } else {
                continue;
            };
            return Err(CatalogError::bad_value(key, value, fault));
        }
        let defaults = self.node_defaults().with(values)?;
        let hooks = self.hooks.all();
        let policies = LazyCell::new(|| self.trimmer.policies(&hooks).ok());
        for topic in
            self.list().iter().filter(|it| it.config().is_protected || it.origin().is_some())
        {
            let new = Configs::parse(topic.configs().set(), &defaults)?;
            if topic.config().is_protected && keeps_less(topic, &new, policies.as_ref()) {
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
                return Err(CatalogError::bad_value(key, new.get(key), &fault));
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
            let (before, version) = DEFAULTS.get_versioned(&**meta, &defaults::key())?.unzip();
            let before = before.unwrap_or_default();
            let wanted = to(before.clone()).map(|mut wanted| {
                safeguards::keep(&before, &mut wanted, self.node_defaults());
                wanted
            });
            let values = match wanted {
                Ok(values) if values != before => values,
                unchanged => return Ok(unchanged.map(drop)),
            };
            self.check_defaults(&values)?;
            let put = DEFAULTS.put(defaults::key(), &values).if_unchanged(version);
            self.environment().write_one(put, "<default>").map(|_| Ok(()))
        })?;
        self.refresh_defaults()?;
        self.announcements.send(&[defaults::key()]);
        Ok(changed)
    }
}
