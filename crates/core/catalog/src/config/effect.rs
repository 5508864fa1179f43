//! A setting takes effect or is refused. Owns the refusals, the list of those that only tune parts of Apache Kafka that Thetis
//! does not have, and which setting wins where two speak of the same thing.

use super::{
    ASSUME_LATEST, ASSUME_MESSAGE, Configs, PLACEHOLDER, PROFILE, SEGMENT_RECORDS, TABLE, TableMode,
};
use crate::{CatalogError, Topic};

const TIERED: &str = "remote.storage.enable";
const LAG_MIN: &str = "min.compaction.lag.ms";
const LAG_MAX: &str = "max.compaction.lag.ms";

const NO_SEGMENTS: &str = "all topics share the journal's files";
const NO_OLD_FORMAT: &str = "only the record format of Kafka 0.11 and later is served";
const NO_FLUSH: &str = "thetis.durability decides what is flushed";
const NO_TIER: &str = "thetis.profile decides where records are kept";

/// The settings that are accepted and do nothing, each with the reason.
pub(super) const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("compression.lz4.level", "the server's LZ4 has one level"),
    ("errors.deadletterqueue.group.enable", "share groups have no dead letter queue"),
    ("file.delete.delay.ms", NO_SEGMENTS),
    ("flush.messages", NO_FLUSH),
    ("flush.ms", NO_FLUSH),
    ("index.interval.bytes", NO_SEGMENTS),
    ("local.retention.bytes", NO_TIER),
    ("local.retention.ms", NO_TIER),
    ("message.downconversion.enable", NO_OLD_FORMAT),
    ("message.format.version", NO_OLD_FORMAT),
    ("preallocate", NO_SEGMENTS),
    ("remote.copy.lag.bytes", NO_TIER),
    ("remote.copy.lag.ms", NO_TIER),
    ("remote.log.copy.disable", NO_TIER),
    ("remote.log.delete.on.disable", NO_TIER),
    (TIERED, NO_TIER),
    ("segment.index.bytes", NO_SEGMENTS),
    ("segment.jitter.ms", NO_SEGMENTS),
    ("unclean.leader.election.enable", "only `thetis cluster elect` lets a lagging replica lead"),
];

impl Configs {
    /// The setting that asks for a flush before each acknowledgement, as users of Apache Kafka do. It keeps more than a
    /// weaker `thetis.durability`, so it wins.
    pub(crate) fn flushes_each_record(&self) -> Option<&'static str> {
        let has = |key: &str, value: &str| self.set().get(key).is_some_and(|it| it == value);
        let ways = [("flush.messages", "1"), ("flush.ms", "0")];
        ways.into_iter().find(|(key, value)| has(key, value)).map(|(key, _)| key)
    }

    /// The settings that the topic sets in vain, each with the reason.
    pub(crate) fn without_effect(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let is_idle =
            |key: &str| self.set().contains_key(key) && self.flushes_each_record() != Some(key);
        WITHOUT_EFFECT.iter().copied().filter(move |(key, _)| is_idle(key))
    }

    /// Refuses a setting that would promise what does not happen. A value that `topic` has already stays: tools write back all
    /// that they have read.
    pub fn check_effect(&self, topic: Option<&Topic>) -> Result<(), CatalogError> {
        let is_new = |key| topic.is_none_or(|it| it.configs().get(key) != self.get(key));
        let refuse = |key, fault: String| Err(CatalogError::bad_value(key, self.get(key), &fault));
        if is_new(TIERED) && self.get(TIERED) == "true" && !self.profile().needs_objects() {
            let fault = format!(
                "the profile {} keeps nothing in an object store; also set {PROFILE}=WAL_ASYNC_OBJECT",
                self.profile()
            );
            return refuse(TIERED, fault);
        }
        let config = self.typed();
        let (lag_min, lag_max) = (config.min_compaction_lag_ms, config.max_compaction_lag_ms);
        if lag_min > lag_max && (is_new(LAG_MIN) || is_new(LAG_MAX)) {
            let fault = format!("{LAG_MAX} is {lag_max}; lower the one or raise the other");
            return refuse(LAG_MIN, fault);
        }
        let is_idle = !config.table_assumed_message.is_empty() && !config.table_assumes_latest;
        if is_new(ASSUME_MESSAGE) && is_idle {
            return refuse(ASSUME_MESSAGE, format!("also set {ASSUME_LATEST}=true"));
        }
        let is_idle = config.table_placeholder.is_some() && config.table != TableMode::Cdc;
        if is_new(PLACEHOLDER) && is_idle {
            return refuse(PLACEHOLDER, format!("also set {TABLE}=cdc"));
        }
        let former = topic.and_then(|it| it.config().table_placeholder.as_ref());
        if former.zip(config.table_placeholder.as_ref()).is_some_and(|(old, new)| old != new) {
            let fault = "a table would take the former placeholder for data; if no record has it, unset the setting first";
            return refuse(PLACEHOLDER, fault.to_owned());
        }
        let has_no_segments = topic.is_some_and(|it| it.segments().is_none());
        if is_new(SEGMENT_RECORDS) && self.typed().segment_records > 0 && has_no_segments {
            let fault = "the topic was created without segments; create another one with them";
            return refuse(SEGMENT_RECORDS, fault.to_owned());
        }
        Ok(())
    }
}
