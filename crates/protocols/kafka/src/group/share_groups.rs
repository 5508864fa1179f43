//! What sets share groups (KIP-932) apart from other groups of the consumer protocol. Their members commit nothing: the
//! leader of a partition stores the group's progress as its offset (`docs/formats/consumer-offsets.md`).

use super::message::{Commit, ConsumerHeartbeat, ReplyTo, Response};
use super::state::{Group, Turn};
use crate::wire::ErrorCode;

/// The member id in a commit of a partition's leader. Its generation is the revision that it replaces, 0 for none.
pub(crate) const SHARE_LEADER: &str = "thetis.share-leader";
/// The member id in a commit that resets the progress of a group without members.
pub(crate) const SHARE_TOOL: &str = "thetis.share-tool";

impl Group {
    pub(super) fn is_share(&self) -> bool {
        self.consumers.as_ref().is_some_and(|consumers| consumers.is_share)
    }

    /// Refuses heartbeats of the wrong kind: a group is a share group from its creation to its deletion, or never.
    pub(super) fn of_its_kind(
        &self,
        turn: &mut Turn<'_>,
        mut beats: Vec<(ReplyTo, ConsumerHeartbeat)>,
    ) -> Vec<(ReplyTo, ConsumerHeartbeat)> {
        let is_share = self.is_share()
            || self.is_vacant() && beats.first().is_some_and(|(_, beat)| beat.is_share);
        for (to, _) in beats.extract_if(.., |(_, beat)| beat.is_share != is_share) {
            turn.outbox.reply(to, Response::Consume(Err(ErrorCode::GroupIdNotFound)));
        }
        beats
    }

    /// A leader must name the stored revision, so that it undoes neither a reset nor the work of a later leader.
    pub(super) fn check_progress(&self, commit: &Commit) -> Result<(), ErrorCode> {
        let is_current = |(topic, partition): (&str, i32)| {
            !self.offsets.is_changing(topic, partition)
                && self.offsets.fetch(topic, partition).committed_leader_epoch.max(0)
                    == commit.generation
        };
        match commit.member_id.as_str() {
            _ if !self.is_share() => Err(ErrorCode::GroupIdNotFound),
            SHARE_LEADER if commit.partitions().all(is_current) => Ok(()),
            SHARE_LEADER => Err(ErrorCode::IllegalGeneration),
            SHARE_TOOL if self.is_empty() => Ok(()),
            SHARE_TOOL => Err(ErrorCode::NonEmptyGroup),
            _ => Err(ErrorCode::GroupIdNotFound),
        }
    }
}
