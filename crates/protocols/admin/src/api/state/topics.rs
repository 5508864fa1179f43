//! The topics of a state. Owns which settings it describes, and when two values are equal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use thetis_access::rights::Right;
use thetis_access::{ANY_NAME, Attempt, Operation, Resource};
use thetis_catalog::config::{
    CLEANUP_POLICY, ConfigType, DURABILITY, PARTITIONED, PROFILE, PROTECTED, REPLICAS,
    RETENTION_BYTES, RETENTION_MS, SEGMENT_RECORDS, UNDO_MS,
};
use thetis_catalog::{
    Catalog, CatalogError, ConfigKey, FOLLOWED_SETTINGS, Format, HELD_LIMITS, HeldLimits,
    PARTITIONS_MAX, Topic, TopicSpec, is_internal, split_partition_name,
};
use thetis_types::{map_of, set_of};

use super::plan::{Edits, Plan, Problems, Refusal, Stage, Work};
use super::{Pruned, State, StateExport, TopicEntry, TopicProtocol};
use crate::Backend;
use crate::api::Error;
use crate::api::topics::{check_name, find_setting, stored_name};

/// Topics in an export, which is built in memory.
const EXPORTED_MAX: usize = 100_000;

/// Settings that change only if a state names them: the protection, and those that the server may have chosen.
const NEVER_PRUNED: [&str; 4] = [PROTECTED, PROFILE, PARTITIONED, SEGMENT_RECORDS];

const FACTOR: &str = "replication_factor";
const TIME_UNITS: &[(&str, i64)] =
    &[("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
pub(super) const SIZE_UNITS: &[(&str, i64)] =
    &[("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

type Settings = BTreeMap<String, String>;

/// A number in the largest unit that divides it.
pub(super) fn with_unit(number: i64, units: &[(&str, i64)]) -> String {
    let unit = units.iter().find(|(_, size)| number > 0 && number % size == 0);
    unit.map_or_else(|| number.to_string(), |(name, size)| format!("{}{name}", number / size))
}

/// One spelling for equal values, which is also the one for people.
pub(super) fn shown(name: &str, value: &str) -> String {
    let Some(key) = ConfigKey::find(name) else { return value.to_owned() };
    let spelled = match key.kind {
        ConfigType::Int | ConfigType::Long => value.parse().ok().map(|number| {
            let units = if key.is_size() { SIZE_UNITS } else { &[] };
            let text = with_unit(number, if key.is_duration() { TIME_UNITS } else { units });
            // The largest times cannot be read with a unit.
            if key.kafka_form(&text).is_ok() { text } else { number.to_string() }
        }),
        ConfigType::Double => value.parse::<f64>().ok().map(|it| it.to_string()),
        ConfigType::List => Some(Vec::from_iter(set_of(value.split(',').map(str::trim))).join(",")),
        ConfigType::Boolean | ConfigType::String => key.kafka_form(value).ok(),
    };
    spelled.unwrap_or_else(|| value.to_owned())
}

/// A value as it would be typed on a command line.
pub(super) fn typed(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(typed)).join(","),
        other => other.to_string(),
    }
}

pub(super) fn borrowed(edits: &Edits<String>) -> Vec<(&str, Option<&str>)> {
    edits.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect()
}

impl From<CatalogError> for Refusal {
    fn from(error: CatalogError) -> Refusal {
        match &error {
            CatalogError::ConfigValue { key, .. } => {
                Refusal(format!("settings.{key}"), error.into())
            }
            _ => Error::from(error).into(),
        }
    }
}

impl TopicEntry {
    pub(super) fn format(&self) -> Format {
        match self.protocol {
            Some(TopicProtocol::Text) => Format::Plain,
            Some(TopicProtocol::Pulsar) => Format::Pulsar,
            None if self.name.contains('/') => Format::Pulsar,
            Some(TopicProtocol::Kafka) | None => Format::Kafka,
        }
    }

    /// Its settings in the form that is stored.
    pub(super) fn stored_settings(&self) -> Result<Settings, Refusal> {
        let stored =
            |(name, value): (&String, &Value)| Ok((name.clone(), stored_value(name, value)?));
        self.settings.iter().map(stored).collect()
    }
}

/// The value of a setting in the form that is stored.
pub(super) fn stored_value(name: &str, value: &Value) -> Result<String, Refusal> {
    let refuse = |why: String| Refusal::of(format!("settings.{name}"), why);
    if name == REPLICAS {
        return Err(refuse(format!("write {FACTOR} in place of {name}")));
    }
    let key = find_setting(name).map_err(|why| refuse(why.to_string()))?;
    let value = key.kafka_form(&typed(value)).map_err(|why| refuse(format!("{name}: {why}")))?;
    key.check(&value)?;
    Ok(value)
}

/// Whether these settings imply `retention.bytes=-1`. Without that, the catalog lets the namespace's retention win.
fn keeps_for_ever(format: Format, settings: &Settings) -> bool {
    format == Format::Pulsar && settings.get(RETENTION_MS).is_some_and(|it| it == "-1")
}

/// The settings of a topic, without those that follow from the rest of its entry.
fn described(topic: &Topic) -> Settings {
    let mut settings = topic.configs().set().clone();
    settings.retain(|name, value| match name.as_str() {
        REPLICAS => false,
        PARTITIONED => topic.partition_count() == 1,
        DURABILITY => !(topic.name.starts_with("non-persistent://") && value == "memory"),
        RETENTION_BYTES => !(keeps_for_ever(topic.format, topic.configs().set()) && value == "-1"),
        _ => true,
    });
    settings
}

/// The replication factor of all partitions, if it is the same, given the setting [`REPLICAS`]. A reassignment overrides that.
fn uniform_factor(catalog: &Catalog, topic: &Topic, setting: i64) -> Option<u32> {
    let (view, max) = (catalog.view(), catalog.leadership.replicas_max());
    let usual = usize::try_from(setting).ok().filter(|it| (1..max).contains(it)).unwrap_or(max);
    let assigned = topic.partitions.iter().map(|it| view.place(it.id()).replicas.len());
    let mut factors = assigned.map(|count| if count == 0 { usual } else { count });
    factors.next().filter(|first| factors.all(|it| it == *first))?.try_into().ok()
}

/// The value of [`REPLICAS`] for a factor.
fn replicas_setting(catalog: &Catalog, factor: u32) -> Result<Option<String>, Refusal> {
    let max = catalog.leadership.replicas_max();
    if !(1..=max).contains(&(factor as usize)) {
        let why = format!("{FACTOR} cannot be {factor}: the most here is {max}, and the least 1");
        return Err(Refusal::of(FACTOR, why));
    }
    Ok(((factor as usize) < max).then(|| factor.to_string()))
}

pub(super) fn namespace_of(catalog: &Catalog, topic: &str) -> Option<String> {
    catalog.hooks.site_state()?.namespace_of(topic)
}

fn refresh(catalog: &Catalog) -> Result<(), Error> {
    catalog.refresh_all().map_err(Error::unavailable)?;
    Ok(catalog.refresh_kept()?)
}

/// All topics but the server's own. Refuses a caller from whom some are hidden, and names none of those.
fn all(catalog: &Catalog, attempt: Attempt<'_>) -> Result<Vec<Arc<Topic>>, Error> {
    let mut topics = catalog.list();
    topics.retain(|it| !it.is_internal());
    if topics.iter().all(|it| attempt.may(Resource::Topic, &it.name)) {
        return Ok(topics);
    }
    let why = "lacks the right to DescribeConfigs for some topics, and needs it for all";
    Err(attempt.deny(Resource::Topic, ANY_NAME, why).into())
}

/// `into` has the namespaces already.
pub(super) fn export(
    Backend { catalog, spaces, .. }: &Backend,
    attempt: Attempt<'_>,
    into: &mut StateExport,
) -> Result<(), Error> {
    refresh(catalog)?;
    let topics = all(catalog, attempt)?;
    if topics.len() > EXPORTED_MAX {
        let why = format!("an export has at most {EXPORTED_MAX} topics, not {}", topics.len());
        return Err(Error::conflict(why));
    }
    let with_class =
        into.state.namespace.iter().filter(|it| it.policies.contains_key("persistence"));
    let with_class = set_of(with_class.map(|it| &it.name));
    let keeping_backlog = spaces.topics_keeping_backlog()?;
    let held_limits = catalog.trimmer.held_limits(&topics).map_err(Error::unavailable)?;
    for (topic, protected_limits) in topics.into_iter().zip(held_limits) {
        if let Some(origin) = topic.origin() {
            into.omitted.push(format!("topic {}, a copy of link {}", topic.name, origin.link));
            continue;
        }
        let mut settings = described(&topic);
        if !protected_limits.is_empty() {
            settings.insert(PROTECTED.to_owned(), "true".to_owned());
        }
        // If it were created again, it would get the storage class of its namespace.
        if namespace_of(catalog, &topic.name).is_some_and(|it| with_class.contains(&it)) {
            settings.insert(PROFILE.to_owned(), topic.configs().get(PROFILE).to_owned());
        }
        let factor = uniform_factor(catalog, &topic, topic.config().replicas);
        let mut entry = TopicEntry {
            name: topic.name.clone(),
            partitions: Some(topic.partition_count()),
            replication_factor: factor
                .filter(|it| (*it as usize) < catalog.leadership.replicas_max()),
            protocol: None,
            policies: BTreeMap::new(),
            protected_limits,
            keeps_backlog: keeping_backlog.contains(&topic.name),
            settings: map_of(settings.iter().map(|(key, it)| (key.clone(), shown(key, it).into()))),
        };
        entry.protocol = (entry.format() != topic.format).then_some(match topic.format {
            Format::Kafka => TopicProtocol::Kafka,
            Format::Pulsar => TopicProtocol::Pulsar,
            Format::Plain => TopicProtocol::Text,
        });
        into.state.topic.push(entry);
    }
    Ok(())
}

pub(super) fn check(state: &State, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    problems.each("topic", &state.topic, |entry| {
        let name = stored_name(&entry.name);
        if !seen.insert(name) {
            return Err(Refusal::twice("name", format!("topic {name}")));
        }
        if is_internal(name) {
            return Err(Refusal::of("name", format!("{name} is the server's own; leave it out")));
        }
        if let Some(count) = entry.partitions.filter(|it| !(1..=PARTITIONS_MAX).contains(it)) {
            let why = format!("a topic has 1 to {PARTITIONS_MAX} partitions, not {count}");
            return Err(Refusal::of("partitions", why));
        }
        check_protected_limits(entry, &entry.stored_settings()?)
    });
}

fn check_protected_limits(entry: &TopicEntry, settings: &Settings) -> Result<(), Refusal> {
    let is_wrong =
        |(name, limit): &(&String, &i64)| !HELD_LIMITS.contains(&&name[..]) || **limit < -1;
    let why = if let Some((name, limit)) = entry.protected_limits.iter().find(is_wrong) {
        format!(
            "{name} = {limit} is no limit; give -1 or more for one of {}",
            HELD_LIMITS.join(", ")
        )
    } else if entry.protected_limits.is_empty()
        || settings.get(PROTECTED).is_some_and(|it| it == "true")
    {
        return Ok(());
    } else {
        format!("these limits need {PROTECTED} = true; set that, or leave them out")
    };
    Err(Refusal::of("protected_limits", why))
}

fn plan_protected_limits(
    plan: &mut Plan<'_>,
    entry: &TopicEntry,
    topic: &Topic,
) -> Result<(), Refusal> {
    let (trimmer, limits) = (&plan.backend.catalog.trimmer, &entry.protected_limits);
    if limits.is_empty() || topic.origin().is_some() || trimmer.holds_limits(topic, limits)? {
        return Ok(());
    }
    let name = stored_name(&entry.name);
    allow(plan, Operation::AlterConfigs, name)?;
    plan.add(
        Stage::HoldLimits,
        "update",
        name,
        shown_limits(limits),
        Work::HoldLimits(limits.clone()),
    );
    Ok(())
}

fn shown_limits(limits: &HeldLimits) -> Vec<String> {
    limits.iter().map(|(name, it)| format!("protected_limits.{name}: {it}")).collect()
}

/// Returns the namespaces that will have topics, if namespaces are pruned.
pub(super) fn plan(plan: &mut Plan<'_>, state: &State) -> Result<BTreeSet<String>, Error> {
    let Backend { catalog, default_partitions, spaces, .. } = plan.backend;
    refresh(catalog)?;
    // Not `Catalog::get`, which misses topics while a node that has just started loads them.
    let present = catalog.list();
    plan.link = present.iter().find_map(|it| Some(it.origin()?.link.to_owned()));
    let keeping_backlog = spaces.topics_keeping_backlog()?;
    let count = |entry: &TopicEntry| {
        entry.partitions.unwrap_or(if entry.format() == Format::Kafka {
            *default_partitions
        } else {
            1
        })
    };
    let listed = map_of(state.topic.iter().map(|it| (stored_name(&it.name), count(it))));
    let namespaces = set_of(state.namespace.iter().map(|it| &it.name));
    let mut spellings = BTreeMap::new();
    plan.each("topic", &state.topic, |plan, entry| {
        let name = stored_name(&entry.name);
        allow(plan, Operation::DescribeConfigs, name)?;
        let found = present.binary_search_by(|it| it.name.as_str().cmp(name));
        if entry.keeps_backlog
            && !keeping_backlog.contains(name)
            && !found.is_ok_and(|at| present[at].origin().is_some())
        {
            allow(plan, Operation::AlterConfigs, name)?;
            let invalid = || {
                Refusal::of("keeps_backlog", format!("Pulsar cannot name {name}; leave this out"))
            };
            namespace_of(catalog, name).ok_or_else(invalid)?;
            let stage = if found.is_ok() { Stage::Configure } else { Stage::ConfigureNew };
            plan.add(
                stage,
                "update",
                name,
                vec!["keeps_backlog: true".to_owned()],
                Work::KeepBacklog,
            );
        }
        if let Ok(at) = found {
            plan_protected_limits(plan, entry, &present[at])?;
            return plan_update(plan, entry, &present[at]);
        }
        // The catalog would find a clash between two new topics only after it has created one.
        check_no_clash(entry, &listed, &mut spellings)?;
        let has_namespace = namespace_of(catalog, name).is_some_and(|it| namespaces.contains(&it));
        plan_creation(plan, entry, count(entry), has_namespace)
    });

    plan.prune("topic", Pruned::Topics, |plan| {
        for topic in all(catalog, plan.attempt)? {
            if !listed.contains_key(topic.name.as_str()) && plan_deletion(plan, &topic)? {
                plan.deleted_topics.insert(topic.name.clone());
            }
        }
        Ok(())
    });
    if !plan.prunes(Pruned::Namespaces) {
        return Ok(BTreeSet::new());
    }
    let staying =
        present.iter().map(|it| it.name.as_str()).filter(|it| !plan.deleted_topics.contains(*it));
    Ok(set_of(staying.chain(listed.into_keys()).filter_map(|it| namespace_of(catalog, it))))
}

/// `listed` has the partitions of all topics of a state, and `spellings` the topics that were checked before.
pub(super) fn check_no_clash(
    entry: &TopicEntry,
    listed: &BTreeMap<&str, u32>,
    spellings: &mut BTreeMap<String, String>,
) -> Result<(), Refusal> {
    let name = stored_name(&entry.name);
    let whole = split_partition_name(name).filter(|(of, index)| listed.get(of) > Some(index));
    let alike = (entry.format() == Format::Kafka)
        .then(|| spellings.insert(name.replace('.', "_"), name.to_owned()));
    match alike.flatten().or(whole.map(|(of, _)| format!("a partition of {of}"))) {
        Some(other) => {
            Err(Refusal::of("name", format!("{name} collides with {other}; rename one")))
        }
        None => Ok(()),
    }
}

pub(super) fn allow(plan: &Plan<'_>, operation: Operation, topic: &str) -> Result<(), Error> {
    Ok(plan.attempt.require(Right(operation, Resource::Topic), topic)?)
}

/// Returns whether the topic goes.
fn plan_deletion(plan: &mut Plan<'_>, topic: &Topic) -> Result<bool, Error> {
    if topic.origin().is_some() {
        plan.keep(&topic.name, "a link manages it");
    } else if topic.config().is_protected {
        plan.keep(&topic.name, &format!("{PROTECTED} is true"));
    } else {
        allow(plan, Operation::Delete, &topic.name)?;
        plan.add(Stage::DeleteTopic, "delete", &topic.name, Vec::new(), Work::DeleteTopic);
        return Ok(true);
    }
    Ok(false)
}

fn plan_creation(
    plan: &mut Plan<'_>,
    entry: &TopicEntry,
    partitions: u32,
    is_namespace_listed: bool,
) -> Result<(), Refusal> {
    let Backend { catalog, topic_in_namespace, .. } = plan.backend;
    let (name, format) = (stored_name(&entry.name), entry.format());
    if !plan.attempt.caller.may_all(Operation::Create) {
        allow(plan, Operation::Create, name)?;
    }
    let of_name = |error| Refusal("name".into(), error);
    if format == Format::Kafka {
        check_name(catalog, name).map_err(of_name)?;
    } else if format == Format::Pulsar && !is_namespace_listed {
        let meant = topic_in_namespace(name, partitions).map_err(|it| of_name(it.into()))?.name;
        if meant != name {
            return Err(Refusal::of("name", format!("{name} means {meant}; use that name")));
        }
    }
    let mut configs = entry.stored_settings()?;
    let mut details = vec![format!("partitions: {partitions}")];
    details.extend(configs.iter().map(|(key, value)| format!("{key}: {}", shown(key, value))));
    if let Some(factor) = entry.replication_factor {
        details.insert(1, format!("{FACTOR}: {factor}"));
        configs.extend(replicas_setting(catalog, factor)?.map(|it| (REPLICAS.to_owned(), it)));
    }
    if keeps_for_ever(format, &configs) {
        configs.entry(RETENTION_BYTES.to_owned()).or_insert_with(|| "-1".to_owned());
    }
    if catalog.kept_as(name).iter().any(|it| it.until_ms > 0) {
        plan.keep(name, "a deleted topic of this name, which is created anew; `thetis topic restore --replace` brings it back");
    }
    let spec = TopicSpec { name: name.to_owned(), partitions, format, configs };
    catalog.check(&spec)?;
    let limits = entry.protected_limits.clone();
    details.extend(shown_limits(&limits));
    plan.add(Stage::CreateTopic, "create", name, details, Work::CreateTopic(spec, limits));
    Ok(())
}

/// Returns an outcome for each topic. Pulsar's are created one by one, since each counts against its namespace's limit.
pub(super) fn create(
    backend: &Backend,
    specs: Vec<TopicSpec>,
    limits: &BTreeMap<String, HeldLimits>,
) -> Vec<Result<(), Error>> {
    let others = specs.iter().filter(|it| it.format != Format::Pulsar).cloned();
    let mut created = backend.catalog.create_declared(others.collect(), limits).into_iter();
    let outcome = |spec: TopicSpec| {
        if spec.format == Format::Pulsar {
            let mut whole = (backend.topic_in_namespace)(&spec.name, spec.partitions)?;
            whole.configs.extend(spec.configs);
            backend.catalog.create_declared(vec![whole], limits).pop().transpose()?;
        } else {
            created.next().transpose()?;
        }
        Ok(())
    };
    specs.into_iter().map(outcome).collect()
}

fn plan_update(plan: &mut Plan<'_>, entry: &TopicEntry, topic: &Arc<Topic>) -> Result<(), Refusal> {
    let (catalog, name, have) = (&plan.backend.catalog, &topic.name, topic.partition_count());
    if topic.origin().is_some() {
        return plan_update_of_copy(plan, entry, topic);
    }
    if entry.protocol.is_some() && entry.format() != topic.format {
        let why = format!("topic {name} was created through another protocol; leave this out");
        return Err(Refusal::of("protocol", why));
    }
    if let Some(total) = entry.partitions.filter(|it| *it != have) {
        if total < have {
            let why =
                format!("topic {name} cannot shrink to {total} partitions; write {have} or more");
            return Err(Refusal::of("partitions", why));
        }
        allow(plan, Operation::Alter, name)?;
        catalog
            .check_partitions(name, total)
            .map_err(|it| Refusal("partitions".into(), it.into()))?;
        let details = vec![format!("partitions: {have} -> {total}")];
        plan.add(Stage::Grow, "update", name, details, Work::Grow(total));
    }

    let mut wanted = entry.stored_settings()?;
    catalog.setting_support.drop_unreadable_defaults(&mut wanted);
    let (mut present, described) = (topic.configs().set().clone(), described(topic));
    present.extend(NEVER_PRUNED.map(|key| (key.to_owned(), topic.configs().get(key).to_owned())));
    present.retain(|key, _| match key.as_str() {
        _ if wanted.contains_key(key) => true,
        UNDO_MS => false,
        RETENTION_BYTES if !keeps_for_ever(topic.format, &wanted) => true,
        key => described.contains_key(key) && !NEVER_PRUNED.contains(&key),
    });
    let (mut edits, mut details) = plan.compare(name, &present, &wanted, |key, it| shown(key, it));
    let old = uniform_factor(catalog, topic, topic.config().replicas);
    if let Some(new) = entry.replication_factor.filter(|it| Some(*it) != old) {
        edits.push((REPLICAS.to_owned(), replicas_setting(catalog, new)?));
        if uniform_factor(catalog, topic, new.into()) != Some(new) {
            let why = format!("a reassignment has chosen the replicas of {name}; reassign them");
            return Err(Refusal::of(FACTOR, why));
        }
        let old = old.map_or("mixed".to_owned(), |it| it.to_string());
        details.push(format!("{FACTOR}: {old} -> {new}"));
    }
    plan_edits(plan, topic, edits, details)
}

/// A copy follows its source, but has some settings of its own, such as its protection. None is pruned.
fn plan_update_of_copy(
    plan: &mut Plan<'_>,
    entry: &TopicEntry,
    topic: &Arc<Topic>,
) -> Result<(), Refusal> {
    let (catalog, name) = (&plan.backend.catalog, &topic.name);
    plan.keep(name, "a link manages it");
    let mut wanted = entry.stored_settings()?;
    catalog.setting_support.drop_unreadable_defaults(&mut wanted);
    wanted.retain(|key, _| !FOLLOWED_SETTINGS.contains(&&key[..]));
    let mut present = topic.configs().set().clone();
    present.extend(NEVER_PRUNED.map(|key| (key.to_owned(), topic.configs().get(key).to_owned())));
    present.retain(|key, _| wanted.contains_key(key));
    let (edits, details) = plan.compare(name, &present, &wanted, |key, it| shown(key, it));
    plan_edits(plan, topic, edits, details)
}

/// Checks edits of settings, and adds their steps. `details` describes each edit.
fn plan_edits(
    plan: &mut Plan<'_>,
    topic: &Arc<Topic>,
    edits: Vec<(String, Option<String>)>,
    details: Vec<String>,
) -> Result<(), Refusal> {
    if edits.is_empty() {
        return Ok(());
    }
    allow(plan, Operation::AlterConfigs, &topic.name)?;
    plan.backend.catalog.check_changes(topic, &borrowed(&edits))?;
    let removes = edits.iter().any(|(_, value)| value.is_none());
    // A removal waits for the new defaults, but a retention that the topic has inherited so far must be its own before them.
    let (early, late): (Vec<_>, Vec<_>) =
        edits.into_iter().zip(details).partition(|((key, _), _)| {
            let is_retention =
                [RETENTION_MS, RETENTION_BYTES, CLEANUP_POLICY].contains(&key.as_str());
            !removes || (is_retention && !topic.configs().set().contains_key(key))
        });
    for (stage, edits) in [(Stage::Configure, early), (Stage::Reset, late)] {
        let (edits, details): (Vec<_>, _) = edits.into_iter().unzip();
        if !edits.is_empty() {
            plan.add(stage, "update", &topic.name, details, Work::Configure(topic.clone(), edits));
        }
    }
    Ok(())
}
