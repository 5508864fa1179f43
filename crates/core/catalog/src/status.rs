//! What `thetis topic describe` and other tools say of a topic: its state, and which settings and policies apply and why.
//! Decides nothing; it names the source of what `retention`, `config` and `gate` have decided.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thetis_types::map_of;

use crate::config::{RETENTION_BYTES, RETENTION_MS};
use crate::{Catalog, Configs, Format, HeldRecords, HookError, Retention, RetentionPolicy, Topic};

/// The name of the read-only setting whose value is a [`Status`] in JSON.
pub const STATUS: &str = "thetis.status";

/// What one node knows of a topic.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// What holds where several settings have a say.
    pub applied: Vec<Applied>,
    /// The states of the partitions that this node leads and that take no records, by index.
    pub closed: BTreeMap<i32, String>,
    /// What keeps records of those partitions beyond their retention. [`Catalog::status`] leaves it empty.
    #[serde(default)]
    pub held: HeldRecords,
}

/// One thing that holds for a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// What it is about: a setting, or `backlog`.
    pub name: String,
    /// What holds.
    pub value: String,
    /// Which setting or policy has decided that.
    pub why: String,
}

fn applied(name: &str, value: impl ToString, why: impl Into<String>) -> Applied {
    Applied { name: name.to_owned(), value: value.to_string(), why: why.into() }
}

/// Returns the limits of a topic's retention that a policy or its protection decides instead of its settings, with their values; -1 is no limit.
pub type Inherited<'a> = &'a dyn Fn(&Topic) -> Vec<(&'static str, i64)>;

impl Catalog {
    /// Lets `show` ask for what topics inherit. The policies are read once, when they are first needed; if that fails, nothing
    /// is inherited. Blocks.
    pub fn with_inherited<T>(&self, show: impl FnOnce(Inherited<'_>) -> T) -> T {
        let hooks = self.hooks.all();
        let policies = LazyCell::new(|| hooks.iter().find_map(|it| it.retention().ok()?));
        show(&|topic| {
            let limits = |Retention { age_ms, bytes }| {
                [(RETENTION_MS, age_ms), (RETENTION_BYTES, bytes)]
                    .map(|(name, limit)| (name, limit.map_or(-1, u64::cast_signed)))
            };
            let policy = policies.as_ref().map(|it| it.of(topic)).unwrap_or_default();
            let holds = limits(self.trimmer.protected_retention(topic, topic.retention(&policy)));
            let own = limits(topic.retention(&RetentionPolicy::default()));
            holds.into_iter().filter(|limit| !own.contains(limit)).collect()
        })
    }

    /// The status of a topic. Blocks.
    ///
    /// # Errors
    /// A protocol's policies cannot be read.
    pub fn status(&self, topic: &Topic) -> Result<Status, HookError> {
        let hooks = self.hooks.all();
        let policies = self.trimmer.policies(&hooks)?;
        let mut all = match policies.of(topic) {
            _ if topic.origin().is_some() => {
                let why = "a copy keeps what its source keeps";
                vec![applied(RETENTION_MS, -1, why), applied(RETENTION_BYTES, -1, why)]
            }
            Some(policy) => retention(topic, &policy, policies.retention_of(topic, &policy)),
            None => {
                let why = "Pulsar's policies may keep more, and a node without `pulsar.listen` cannot read them";
                vec![applied(RETENTION_MS, -1, why), applied(RETENTION_BYTES, -1, why)]
            }
        };
        if topic.config().cleanup.compacts && !self.trimmer.allows_compaction(topic) {
            all.push(applied(
                "compaction",
                "held",
                "it is protected, and would be compacted sooner than it was",
            ));
        }
        all.extend(settings(topic.configs()));
        let partitions = (0..).zip(&topic.partitions).filter(|_| topic.segments().is_none());
        let closed = partitions.filter_map(|(index, it)| {
            Some((index, self.admission.check_open(topic, it.here()?).err()?.state()))
        });
        Ok(Status { applied: all, closed: map_of(closed), held: HeldRecords::default() })
    }
}

fn retention(topic: &Topic, policy: &RetentionPolicy, holds: Retention) -> Vec<Applied> {
    let config = topic.config();
    let configured = Retention::of(config.retention_ms, config.retention_bytes);
    let limit = |key: &str, of: fn(Retention) -> Option<u64>| {
        let comes_from = |source: Option<Retention>| source.map(of) == Some(of(holds));
        let is_set = topic.sets_retention() && topic.configs().set().contains_key(key);
        let why = if !comes_from(Some(topic.retention(policy))) {
            "it is protected, and has had this limit since"
        } else if !config.cleanup.deletes {
            "cleanup.policy lacks delete"
        } else if is_set && comes_from(Some(configured)) {
            "the topic sets it"
        } else if comes_from(policy.of_topic) {
            "the topic's Pulsar retention policy, which keeps more than its settings"
        } else if comes_from(policy.of_namespace) {
            "the retention policy of its Pulsar namespace"
        } else if policy.of_topic.or(policy.of_namespace).is_some() {
            "the server's default, which keeps more than the Pulsar retention policy"
        } else if topic.configs().set().contains_key(key) {
            "an earlier release created the topic through Pulsar, and it has no retention policy"
        } else {
            "the server's default"
        };
        applied(key, of(holds).map_or("-1".to_owned(), |limit| limit.to_string()), why)
    };
    let mut all = vec![limit(RETENTION_MS, |it| it.age_ms), limit(RETENTION_BYTES, |it| it.bytes)];
    let is_pulsars =
        policy.keeps_backlog || topic.format == Format::Pulsar || policy.of_namespace.is_some();
    if is_pulsars && holds != topic.backlog_retention(policy) {
        let why = match (policy.keeps_backlog, topic.format) {
            (true, _) => "the retention was set through Pulsar",
            (false, Format::Pulsar) => "the topic was created through Pulsar",
            (false, _) => "its Pulsar namespace has a retention policy",
        };
        all.push(applied("backlog", "kept until Pulsar's subscriptions acknowledge it", why));
    }
    all
}

/// The settings that another one overrides, and those that do nothing.
fn settings(configs: &Configs) -> impl Iterator<Item = Applied> {
    let flushes = configs.flushes_each_record().map(|key| {
        applied(crate::config::DURABILITY, "disk", format!("{key} asks for a flush of each record"))
    });
    let idle = configs.without_effect().map(|(key, why)| applied(key, "no effect", why));
    flushes.into_iter().chain(idle)
}
