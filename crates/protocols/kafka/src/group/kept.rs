//! The offsets of groups in a deleted topic that can be restored (docs/formats/topics.md). They wait in metadata, because
//! the offsets topic knows topics only by their names, and the name is free.

use serde::{Deserialize, Serialize};
use thetis_catalog::{HookError, KeptTopic};
use thetis_meta::record::ENVELOPE_BYTES;
use thetis_meta::{MetaStore, Table, Write, keyspace};
use thetis_types::set_of;

use super::Coordinator;
use super::consumers::Topics;
use super::message::Commit;
use super::state::Group;
use crate::wire::{ErrorCode, OffsetCommitPartition, OffsetCommitRequest, OffsetCommitTopic};

const OFFSETS: Table<KeptOffsets, HookError> = Table::json(&keyspace::KEPT_OFFSETS);
const WORD: &str = "kafka";
/// Bytes in one record, before JSON's escapes; and those that an offset counts besides its text.
const RECORD_BYTES_MAX: usize = 96 << 10;
const OFFSET_BYTES: usize = 48;
/// Bytes of a group's id in a key.
const GROUP_BYTES_MAX: usize = 1_024;

/// The member id in a commit that puts offsets back. The group may have members meanwhile.
pub(crate) const RESTORER: &str = "thetis.restore";
/// The generation in such a commit to a share group.
const OF_SHARE_GROUP: i32 = -2;

/// Some offsets of one group.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeptOffsets {
    group: String,
    is_share: bool,
    /// Partition, offset, leader epoch and the client's text.
    offsets: Vec<(i32, i64, i32, String)>,
}

impl KeptOffsets {
    /// The write that saves them. A second try may find only a part of them, so the key depends on the content.
    pub(super) fn put(&self, topic: &KeptTopic) -> Write {
        let value = OFFSETS.encode(self);
        let group = &self.group.as_bytes()[..self.group.len().min(GROUP_BYTES_MAX)];
        let first = self.offsets.first().map_or(0, |it| it.0.unsigned_abs());
        let key = topic
            .state_key(WORD)
            .bytes(group)
            .number(first.into())
            .number(crc32c::crc32c(&value[ENVELOPE_BYTES..]).into());
        Write::put(key, value)
    }

    /// The commits that put back all offsets of a topic. Blocks.
    pub(crate) fn commits(
        meta: &dyn MetaStore,
        topic: &KeptTopic,
    ) -> Result<Vec<OffsetCommitRequest>, HookError> {
        let rows = OFFSETS.scan(meta, topic.state_key(WORD));
        rows.map(|row| Ok(row?.record.commit(&topic.topic.name))).collect()
    }

    fn commit(self, topic: &str) -> OffsetCommitRequest {
        let partition = |(partition_index, committed_offset, committed_leader_epoch, text)| {
            OffsetCommitPartition {
                partition_index,
                committed_offset,
                committed_leader_epoch,
                committed_metadata: Some(text),
            }
        };
        let partitions = self.offsets.into_iter().map(partition);
        OffsetCommitRequest {
            group_id: self.group,
            member_id: RESTORER.to_owned(),
            generation_id_or_member_epoch: if self.is_share { OF_SHARE_GROUP } else { -1 },
            topics: vec![OffsetCommitTopic::named(topic.to_owned(), partitions)],
            ..Default::default()
        }
    }
}

impl Coordinator {
    /// The offsets of all groups in a topic; none while a commit or a transaction may still change one.
    pub(super) fn offsets_to_keep(&self, topic: &String) -> Option<Vec<KeptOffsets>> {
        let mut is_pending = false;
        self.each_pending_topic(|it| is_pending |= it == topic);
        let (mut all, only) = (Vec::<KeptOffsets>::new(), set_of([topic.clone()]));
        for group in self.by_topic.of([topic]).into_iter().filter_map(|id| self.groups.get(id)) {
            let mut bytes = RECORD_BYTES_MAX;
            for (_, partition) in group.offsets.partitions_of(&only, None) {
                is_pending |= group.offsets.is_changing(topic, partition);
                if bytes >= RECORD_BYTES_MAX {
                    all.push(KeptOffsets {
                        group: group.id.clone(),
                        is_share: group.is_share(),
                        offsets: Vec::new(),
                    });
                    bytes = 0;
                }
                let it = group.offsets.fetch(topic, partition);
                let text = it.metadata.unwrap_or_default();
                bytes += OFFSET_BYTES + text.len();
                let offset = (partition, it.committed_offset, it.committed_leader_epoch, text);
                all.last_mut()?.offsets.push(offset);
            }
        }
        (!is_pending).then_some(all)
    }
}

impl Group {
    /// Only for a topic that does not exist, which no client can commit to. A restore that has stalled must not set readers back.
    pub(super) fn check_restore(
        &self,
        commit: &Commit,
        topics: &dyn Topics,
    ) -> Result<(), ErrorCode> {
        if commit.topics.iter().any(|topic| topics.find(&topic.name).is_some()) {
            return Err(ErrorCode::UnknownMemberId);
        }
        (self.is_share() == (commit.generation == OF_SHARE_GROUP))
            .then_some(())
            .ok_or(ErrorCode::GroupIdNotFound)
    }
}
