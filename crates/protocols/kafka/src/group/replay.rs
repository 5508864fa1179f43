//! State from the log.
//!
//! Owns the rule that the coordinator's durable state is a pure replay of its log, compacted or not.

use std::sync::Arc;
use std::time::Duration;

use thetis_types::clock::Entropy;

use super::Coordinator;
use super::consumers::{self, Topics};
use super::fields::RecordError;
use super::message::{Now, Record};
use super::record::{self, Key};
use super::settings::{CONSUMER_SESSION_TIMEOUT, Settings};
use super::state::Group;

/// A coordinator that is still reading its log.
#[derive(Debug)]
pub struct Loading {
    coordinator: Coordinator,
}

impl Loading {
    /// An empty coordinator. `entropy` makes member ids; `topics` are shared out among consumers.
    #[must_use]
    pub fn new(settings: Settings, entropy: Arc<dyn Entropy>, topics: Arc<dyn Topics>) -> Loading {
        Loading { coordinator: Coordinator::empty(settings, entropy, topics) }
    }

    /// The log has lost records from before this time. They may have held the only offset of a group, whose consumers would
    /// then skip their backlog. So no absent offset counts as stable until such a one would have expired. Returns whether
    /// the settings ask for that.
    pub(super) fn note_loss(&mut self, before_ms: i64) -> bool {
        let Settings { offsets_retention, skips_lost_offsets, .. } = self.coordinator.settings;
        if !skips_lost_offsets {
            let kept_ms = i64::try_from(offsets_retention.as_millis()).unwrap_or(i64::MAX);
            self.coordinator.lacks_offsets_until_ms = before_ms.saturating_add(kept_ms);
        }
        !skips_lost_offsets
    }

    /// Takes the next record of the log, from its beginning to its end, in order.
    ///
    /// # Errors
    /// When it is not a record of the offsets log; then nothing is taken over. The caller decides
    /// whether to go on without it; it should not do so silently.
    pub fn replay(&mut self, record: &Record) -> Result<(), RecordError> {
        match record::decode_key(&record.key)? {
            Key::Offset { group_id, topic, partition } => {
                let value = record.value.as_ref().map(record::decode_offset_value).transpose()?;
                self.group(group_id).offsets.set(&topic, partition, value);
            }
            Key::Pending { producer_id, group_id, topic, partition } => {
                let value = record.value.as_ref().map(record::decode_offset_value).transpose()?;
                self.coordinator.set_pending(producer_id, &group_id, (topic, partition), value);
            }
            Key::Fence { producer_id } => match &record.value {
                Some(value) => {
                    self.coordinator.fences.raise(producer_id, record::decode_fence(value)?);
                }
                None => self.coordinator.fences.remove(producer_id),
            },
            Key::Group { group_id } => {
                let value = record.value.as_ref().map(record::decode_group_value).transpose()?;
                let group = self.group(group_id);
                match value {
                    Some(value) => group.restore(value),
                    None => group.forget_members(),
                }
            }
            Key::Consumers { group_id } => {
                let epoch =
                    record.value.as_ref().map(consumers::record::decode_group).transpose()?;
                let group = self.group(group_id);
                match epoch {
                    Some((epoch, is_share)) => {
                        group.forget_classic();
                        let consumers = group.consumers.get_or_insert_default();
                        (consumers.epoch, consumers.is_share) = (epoch, is_share);
                    }
                    None => group.consumers = None,
                }
            }
            Key::Consumer { group_id, member_id } => {
                let value =
                    record.value.as_ref().map(consumers::record::decode_member).transpose()?;
                let group = self.group(group_id);
                if let Some(member) = value {
                    // Compaction may have left only a later record of the group itself.
                    group.forget_classic();
                    group.consumers.get_or_insert_default().members.insert(member_id, member);
                } else if let Some(consumers) = &mut group.consumers {
                    consumers.members.remove(&member_id);
                }
            }
        }
        Ok(())
    }

    fn group(&mut self, group_id: String) -> &mut Group {
        self.coordinator.groups.entry(group_id).or_insert_with_key(|group_id| Group::new(group_id))
    }

    /// [`Loading::start_with`] the default session timeout for all groups.
    #[must_use]
    pub fn start(self, now: Now) -> Coordinator {
        self.start_with(now, |_, _| CONSUMER_SESSION_TIMEOUT)
    }

    /// Ends the replay: sessions of all members start anew, and timers run. The log has the session timeouts of classic members
    /// only. `timeout_of` tells that of the others, from the id of their group and whether it is a share group.
    ///
    /// CRASH(@C), CRASH(@D): a rebalance that was under way is not in the log; a group that is
    /// there is stable or empty.
    #[must_use]
    pub fn start_with(self, now: Now, timeout_of: impl Fn(&str, bool) -> Duration) -> Coordinator {
        let mut coordinator = self.coordinator;
        coordinator.retention_due = now.monotonic + coordinator.settings.retention_check_interval;
        let group_ids: Vec<String> = coordinator.groups.keys().cloned().collect();
        for group_id in group_ids {
            coordinator.with_group(now, &group_id, |group, turn| {
                for member in group.roster.members.values_mut() {
                    member.touch(now.monotonic);
                }
                group.await_consumers(now.monotonic, &timeout_of);
                if group.roster.members.len() > turn.settings.group_size_max {
                    group.prepare_rebalance(turn);
                }
            });
        }
        coordinator
    }
}

impl Coordinator {
    /// The durable state as records, by which tests and fuzzing compare coordinators.
    #[must_use]
    pub fn snapshot(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for (group_id, group) in &self.groups {
            if let Some(value) = &group.durable {
                records
                    .push(Record { key: record::group_key(group_id), value: Some(value.clone()) });
            }
            if let Some(consumers) = &group.consumers {
                records.extend(consumers::record::changes(group_id, None, consumers));
            }
            records.extend(group.offsets.slots().filter_map(|(topic, partition, slot)| {
                let value = record::offset_value(slot.committed.as_ref()?);
                Some(Record {
                    key: record::offset_key(group_id, topic, partition),
                    value: Some(value),
                })
            }));
            records.extend(group.pending_records());
        }
        records.extend(self.fences.iter().map(|(id, fence)| record::fence(id, fence)));
        records
    }
}
