//! The settings of groups, parsed and cached: every heartbeat needs them, and metadata may be on another node.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::Environment;
use thetis_catalog::config::ConfigKey;
use thetis_meta::{MetaError, MetaStore};
use thetis_types::clock::Clock;
use thetis_types::set_of;

use super::{Fault, GROUP};
use crate::wire::ErrorCode;

/// How long the settings of a group are used without being read again.
const CACHE_AGE_MAX: Duration = Duration::from_secs(5);

/// Groups whose settings are cached.
const CACHED_MAX: usize = 100_000;

/// Bytes of the id of a group whose settings are cached.
const CACHED_ID_BYTES_MAX: usize = 512;

const HEARTBEAT_INTERVAL: &str = "consumer.heartbeat.interval.ms";
const SESSION_TIMEOUT: &str = "consumer.session.timeout.ms";

/// What an operator sets for groups of the consumer protocol, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerTimes {
    /// For groups that set none (`group.consumer.heartbeat.interval.ms`).
    pub heartbeat_interval_ms: i32,
    /// For groups that set none (`group.consumer.session.timeout.ms`).
    pub session_timeout_ms: i32,
    /// The shortest that can be set for a group (`group.consumer.min.session.timeout.ms`).
    pub session_timeout_ms_min: i32,
    /// The longest that can be set for a group (`group.consumer.max.session.timeout.ms`).
    pub session_timeout_ms_max: i32,
}

impl Default for ConsumerTimes {
    fn default() -> ConsumerTimes {
        ConsumerTimes {
            heartbeat_interval_ms: 5_000,
            session_timeout_ms: 45_000,
            session_timeout_ms_min: 45_000,
            session_timeout_ms_max: 60_000,
        }
    }
}

impl ConsumerTimes {
    /// The value of a group that does not set `name`, if the server has one.
    pub(crate) fn default_of(&self, name: &str) -> Option<String> {
        match name {
            HEARTBEAT_INTERVAL => Some(self.heartbeat_interval_ms.to_string()),
            SESSION_TIMEOUT => Some(self.session_timeout_ms.to_string()),
            _ => None,
        }
    }

    /// The heartbeat interval and the session timeout of a group.
    fn of(&self, set: &BTreeMap<String, String>) -> (i32, i32) {
        let own = |name: &str| set.get(name)?.trim().parse().ok();
        let interval_ms = own(HEARTBEAT_INTERVAL).unwrap_or(self.heartbeat_interval_ms);
        (interval_ms, own(SESSION_TIMEOUT).unwrap_or(self.session_timeout_ms))
    }

    /// Refuses settings of a group that are outside the server's limits.
    pub(crate) fn check(
        &self,
        set: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Fault> {
        let (interval_ms, timeout_ms) = self.of(&set);
        let (min, max) = (self.session_timeout_ms_min, self.session_timeout_ms_max);
        let why = if set.contains_key(SESSION_TIMEOUT) && !(min..=max).contains(&timeout_ms) {
            format!(
                "{SESSION_TIMEOUT} is {timeout_ms}; the server allows {min} to {max} \
                 (group.consumer.min.session.timeout.ms, group.consumer.max.session.timeout.ms)"
            )
        } else if interval_ms >= timeout_ms {
            format!(
                "{HEARTBEAT_INTERVAL} is {interval_ms}; it must be below {SESSION_TIMEOUT}, {timeout_ms}"
            )
        } else {
            return Ok(set);
        };
        Err((ErrorCode::InvalidConfig, why))
    }
}

/// What is set for a group, or the defaults.
#[derive(Clone, Copy)]
pub(crate) struct GroupConfig {
    /// For a group of the consumer protocol.
    pub(crate) consumer: MemberTimes,
    /// For a share group, like all that follow.
    pub(crate) share: MemberTimes,
    pub(crate) record_lock: Duration,
    pub(crate) deliveries_max: i16,
    pub(crate) record_locks_max: u64,
    pub(crate) is_read_committed: bool,
    pub(crate) starts_at_earliest: bool,
}

/// How often members send heartbeats, and after which silence they are removed.
#[derive(Clone, Copy)]
pub(crate) struct MemberTimes {
    pub(crate) heartbeat_interval_ms: i32,
    pub(crate) session_timeout: Duration,
}

impl GroupConfig {
    fn parse(set: &BTreeMap<String, String>, times: &ConsumerTimes) -> GroupConfig {
        let (heartbeat_interval_ms, timeout_ms) = times.of(set);
        let session_timeout = Duration::from_millis(timeout_ms.unsigned_abs().into());
        GroupConfig {
            consumer: MemberTimes { heartbeat_interval_ms, session_timeout },
            share: MemberTimes {
                heartbeat_interval_ms: number(set, "share.heartbeat.interval.ms"),
                session_timeout: Duration::from_millis(number(set, "share.session.timeout.ms")),
            },
            record_lock: Duration::from_millis(number(set, "share.record.lock.duration.ms")),
            deliveries_max: number(set, "share.delivery.count.limit"),
            record_locks_max: number(set, "share.partition.max.record.locks"),
            is_read_committed: value(set, "share.isolation.level") == "read_committed",
            starts_at_earliest: value(set, "share.auto.offset.reset") == "earliest",
        }
    }
}

fn value<'a>(set: &'a BTreeMap<String, String>, name: &str) -> &'a str {
    let default = ConfigKey::among(GROUP.keys, name).map_or("", |key| key.default);
    set.get(name).map_or(default, |value| value.trim())
}

fn number<T: FromStr<Err: Debug>>(set: &BTreeMap<String, String>, name: &str) -> T {
    value(set, name).parse().expect("values are checked when they are set")
}

/// The cache.
pub(crate) struct GroupConfigs {
    meta: Arc<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    times: ConsumerTimes,
    /// By group, with the time at which they were read.
    cached: Mutex<HashMap<String, (Duration, GroupConfig)>>,
}

impl GroupConfigs {
    pub(crate) fn new(environment: &Environment, times: ConsumerTimes) -> GroupConfigs {
        let Environment { meta, clock, .. } = environment.clone();
        GroupConfigs { meta, clock, times, cached: Mutex::default() }
    }

    /// The settings as they were within [`CACHE_AGE_MAX`]. May block.
    pub(crate) fn get(&self, group: &str) -> GroupConfig {
        self.within(group, CACHE_AGE_MAX)
    }

    /// The settings as they were within `age_max`; while metadata fails, the last known ones. May block.
    pub(crate) fn within(&self, group: &str, age_max: Duration) -> GroupConfig {
        let cached = self.cached.lock().get(group).copied();
        match cached {
            Some((read_at, config)) if self.clock.monotonic() < read_at + age_max => config,
            _ => self.read(group).unwrap_or_else(|error| {
                tracing::warn!(group, %error, "the settings of a group could not be read");
                let defaults = || GroupConfig::parse(&BTreeMap::new(), &self.times);
                self.remember(group, cached.map_or_else(defaults, |(_, config)| config))
            }),
        }
    }

    /// Like [`GroupConfigs::get`], but one look into metadata serves all groups that set nothing.
    pub(crate) fn for_many(&self) -> impl Fn(&str) -> GroupConfig + '_ {
        let configured = LazyCell::new(|| {
            let names = GROUP.names(&*self.meta).unwrap_or_else(|error| {
                tracing::warn!(%error, "the settings of groups could not be read");
                Vec::new()
            });
            set_of(names)
        });
        move |group: &str| match configured.contains(group) {
            true => self.get(group),
            false => GroupConfig::parse(&BTreeMap::new(), &self.times),
        }
    }

    /// The settings as they are now. Blocks.
    pub(crate) fn read(&self, group: &str) -> Result<GroupConfig, MetaError> {
        let set = GROUP.get(&*self.meta, group)?;
        Ok(self.remember(group, GroupConfig::parse(&set, &self.times)))
    }

    /// Has the next use read the settings again.
    pub(crate) fn invalidate(&self, group: &str) {
        self.cached.lock().remove(group);
    }

    fn remember(&self, group: &str, config: GroupConfig) -> GroupConfig {
        if group.len() > CACHED_ID_BYTES_MAX {
            return config;
        }
        let mut cached = self.cached.lock();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.insert(group.to_owned(), (self.clock.monotonic(), config));
        config
    }
}
