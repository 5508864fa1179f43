//! The settings by which a copy behaves as its source does, wherever the source has them from. No user can change them here, so
//! the source's always apply.

use std::collections::BTreeMap;

use thetis_catalog::config::{LINK, PROTECTED, RETENTION_BYTES, RETENTION_MS};
use thetis_catalog::{ConfigKey, FOLLOWED_SETTINGS, Format};
use thetis_kafka::Site;
use thetis_kafka::wire::DescribeConfigsResult;
use thetis_types::map_of;

use crate::client::SOURCE_TOPIC;
use crate::here::Here;
use crate::remarks::Remarks;

const MIN_IN_SYNC: &str = "min.insync.replicas";
const LIMITS: [&str; 2] = [RETENTION_MS, RETENTION_BYTES];
const UNLIMITED: &str = "9223372036854775807";

pub(super) type Settings = BTreeMap<String, String>;

/// The values that hold at the source, in this cluster's terms, and whether the topic sets each.
fn at_source(result: &DescribeConfigsResult) -> BTreeMap<&str, (&str, bool)> {
    let told = result.configs.iter().filter(|it| it.name != LINK);
    let mut all = map_of(told.filter_map(|it| {
        let value = match (&it.name[..], it.value.as_deref()?) {
            (RETENTION_MS | RETENTION_BYTES, value) if value.starts_with('-') => "-1",
            ("delete.retention.ms", "-1") => UNLIMITED,
            (_, value) => value,
        };
        Some((&it.name[..], (value, it.config_source == SOURCE_TOPIC)))
    }));
    // Before 3.6, Apache Kafka had one limit for both directions.
    let skew = all.get("message.timestamp.difference.max.ms").map_or(UNLIMITED, |it| it.0);
    for name in ["message.timestamp.after.max.ms", "message.timestamp.before.max.ms"] {
        all.entry(name).or_insert((skew, false));
    }
    for name in LIMITS {
        all.entry(name).or_insert(("-1", false));
    }
    all
}

/// The retention that holds at the source.
pub(super) struct SourceRetention {
    limits: [String; 2],
    /// Then the limits may be larger than any setting or policy says.
    is_protected: bool,
}

pub(super) fn retention(result: &DescribeConfigsResult) -> SourceRetention {
    let all = at_source(result);
    SourceRetention {
        limits: LIMITS.map(|name| all[name].0.to_owned()),
        is_protected: all.get(PROTECTED).is_some_and(|it| it.0 == "true"),
    }
}

/// Whether `configs` have a limit that is only a default at the source.
pub(super) fn inherits_limit(result: &DescribeConfigsResult, configs: &Settings) -> bool {
    let all = at_source(result);
    LIMITS.iter().any(|name| !all[name].1 && configs.get(*name).is_some_and(|it| it != "-1"))
}

/// The settings that a copy follows. A default of the source is set, too, if this cluster has another.
pub(super) fn of(here: &Here, result: &DescribeConfigsResult, notes: &mut Remarks) -> Settings {
    let (topic, mut configs) = (&result.resource_name, BTreeMap::new());
    let nodes = here.catalog.view().nodes.len().max(1);
    let count = |text: &str| text.parse::<usize>().unwrap_or(0);
    for (name, (value, is_set)) in at_source(result) {
        let key = ConfigKey::find(name);
        let is_other = key.is_some_and(|key| here.catalog.defaults().get(key).0 != value);
        // A Thetis shows what it has noted as a default, and before 0.5.0 most of its other settings too.
        let is_set = is_set || (name.starts_with("thetis.") && is_other);
        let why = match key {
            Some(key) if FOLLOWED_SETTINGS.contains(&key.name) => match key.check(value) {
                _ if !is_set && !is_other => continue,
                // A default of the source must not make writes less safe than this cluster's own.
                _ if !is_set
                    && name == MIN_IN_SYNC
                    && count(value) < count(here.catalog.defaults().get(key).0) =>
                {
                    continue;
                }
                Ok(()) if name == MIN_IN_SYNC && count(value) > nodes => {
                    "this cluster has fewer nodes".to_owned()
                }
                Ok(()) => {
                    configs.insert(name.to_owned(), value.to_owned());
                    continue;
                }
                Err(error) => error.to_string(),
            },
            _ if !is_set => continue,
            Some(_) if name.starts_with("thetis.") => "each site chooses its own".to_owned(),
            Some(_) => "it does not apply to a copy here".to_owned(),
            None => "Thetis has no such setting".to_owned(),
        };
        notes.add(topic, format_args!("the setting {name} is not copied: {why}"));
    }
    configs
}

/// Gives the copy of a Thetis topic the `retention` of its source. `policies` are the retention policies of its namespace, there
/// and here. Returns whether the copy sets a limit that its source only inherits, and that so must spare unacknowledged messages.
pub(super) fn keep_retention<P: PartialEq>(
    here: &Here,
    configs: &mut Settings,
    (site, retention): (&Site, &SourceRetention),
    [theirs, ours]: [Option<P>; 2],
) -> bool {
    let limits = || LIMITS.into_iter().zip(&retention.limits);
    let inherited = || limits().filter(|(name, value)| site.configs.get(*name) != Some(value));
    let is_default = |(name, value): (&str, &String)| {
        ConfigKey::find(name).is_some_and(|key| here.catalog.defaults().get(key).0 == value)
    };
    let ignores_defaults = site.format == Format::Pulsar && theirs.is_some();
    configs.retain(|name, _| !LIMITS.contains(&&name[..]));
    let is_explained = !retention.is_protected || inherited().next().is_none();
    if theirs == ours && is_explained && (ignores_defaults || inherited().all(is_default)) {
        configs.extend(site.configs.clone().into_iter().filter(|it| LIMITS.contains(&&it.0[..])));
        return false;
    }
    configs.extend(limits().map(|(name, value)| (name.to_owned(), value.clone())));
    // With a policy, a size alone spares them too.
    inherited().any(|(name, value)| value != "-1" || (name == RETENTION_MS && theirs.is_some()))
}
