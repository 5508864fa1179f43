//! What happens when the log has settled a batch: state follows, then responses go out.
//!
//! Owns the order of those two (invariant ACK-DURABLE). CRASH(@A), CRASH(@B): before the first nobody
//! was answered, whether the record is in the log or not.

use super::Coordinator;
use super::message::{Codes, Now, ReplyTo, Request, Response, TopicNames, Written};
use super::outbox::{OffsetName, Pending, StaticRejoin};
use super::record::OffsetValue;
use super::settings::RECORD_RETRY_DELAY;
use super::state::{Group, Turn};
use crate::wire::ErrorCode;

impl Coordinator {
    /// Acts on all batches whose fate is known and whose predecessors are settled.
    pub(super) fn settle(&mut self, now: Now) {
        while let Some((pending, superseded, written)) = self.outbox.next_settled() {
            if written == Written::Durable {
                self.remove_pending(now, superseded);
            }
            self.settle_one(now, pending, written);
        }
    }

    fn settle_one(&mut self, now: Now, pending: Pending, written: Written) {
        let durable = written == Written::Durable;
        let code = if durable { ErrorCode::None } else { ErrorCode::CoordinatorNotAvailable };
        match pending {
            Pending::Assignment { group_id, value, assignments } => {
                self.settle_group(now, &group_id, |group, turn| {
                    if durable {
                        group.recorded(value);
                        group.assigned(turn, assignments);
                    } else {
                        group.assignment_failed(turn, code);
                    }
                });
            }
            Pending::Emptied { group_id, value } => {
                self.settle_group(now, &group_id, |group, _| match durable {
                    true => group.recorded(value),
                    false => group.record_due = Some(now.monotonic + RECORD_RETRY_DELAY),
                });
            }
            Pending::StaticRejoin(rejoin) => self.settle_static_rejoin(now, *rejoin, durable),
            Pending::Consumers { group_id, next, heard } => {
                self.settle_group(now, &group_id, |group, turn| match durable {
                    true => group.consumers_replaced(turn, Some(*next), heard),
                    false => group.consumers_kept(turn, heard),
                });
            }
            Pending::Commit { group_id, reply_to, offsets, transaction, codes } => {
                match transaction {
                    None => self.settle_commit(now, &group_id, offsets, durable),
                    Some(it) => self.settle_pending(now, &group_id, it, offsets, durable),
                }
                let codes = if durable { codes } else { refused(codes) };
                self.outbox.reply(reply_to, Response::Commit(codes));
            }
            Pending::EndTransaction { reply_to, producer_id, commits, offsets, fence } => {
                if let Some(fence) = fence.filter(|_| durable) {
                    self.fences.raise(producer_id, fence);
                }
                self.settle_end(now, producer_id, commits, offsets, durable);
                self.outbox.reply(reply_to, Response::EndTransaction(code));
            }
            Pending::FencesExpired { producer_ids } if durable => {
                producer_ids.into_iter().for_each(|id| self.fences.remove(id));
            }
            Pending::FencesExpired { .. } => {}
            Pending::DeleteGroup { group_id, reply_to } => {
                self.settle_delete(now, &group_id, reply_to, code);
            }
            Pending::Expired { offsets } => {
                self.settle_tombstones(now, &offsets, durable);
                if let Some(name) = offsets.first() {
                    self.delete_if_unused(now, &name.group_id);
                }
            }
            Pending::DeleteOffsets { reply_to, offsets, topics } => {
                self.settle_tombstones(now, &offsets, durable);
                let topics = if durable { Ok(topics) } else { Err(code) };
                self.outbox.reply(reply_to, Response::DeleteOffsets(topics));
            }
            Pending::ForgetUncommitted { topics, reply_to, offsets } => {
                self.settle_forget_pending(now, reply_to, topics, offsets, durable);
            }
            Pending::ForgetTopic { topics, reply_to, offsets } => {
                self.settle_forget_topic(now, reply_to, topics, &offsets, durable);
            }
        }
    }

    fn settle_forget_topic(
        &mut self,
        now: Now,
        reply_to: ReplyTo,
        topics: TopicNames,
        offsets: &[OffsetName],
        durable: bool,
    ) {
        self.settle_tombstones(now, offsets, durable);
        if durable {
            self.forget_topics(reply_to, topics, offsets.last());
        } else {
            let response = Response::ForgetTopic(ErrorCode::CoordinatorNotAvailable);
            self.outbox.reply(reply_to, response);
        }
    }

    fn settle_static_rejoin(&mut self, now: Now, rejoin: StaticRejoin, durable: bool) {
        let group_id = rejoin.group_id.clone();
        self.settle_group(now, &group_id, |group, turn| {
            if durable {
                group.recorded(rejoin.value.clone());
                group.static_rejoined(turn, rejoin);
            } else {
                let holder = rejoin.before.id.clone();
                group.roster.undo_static_rejoin(
                    &rejoin.member_id,
                    rejoin.before,
                    rejoin.leader_before,
                );
                group.roster.touch(turn, &holder);
                let response = Response::refused_join(ErrorCode::CoordinatorNotAvailable, "");
                turn.outbox.reply(rejoin.reply_to, response);
            }
        });
    }

    fn settle_commit(
        &mut self,
        now: Now,
        group_id: &str,
        offsets: Vec<(OffsetName, OffsetValue)>,
        durable: bool,
    ) {
        self.with_group(now, group_id, |group, _| {
            for (name, value) in offsets {
                group.offsets.settle(&name.topic, name.partition, Some(value), durable);
            }
        });
    }

    fn settle_tombstones(&mut self, now: Now, offsets: &[OffsetName], durable: bool) {
        for of_group in offsets.chunk_by(|a, b| a.group_id == b.group_id) {
            self.with_group(now, &of_group[0].group_id, |group, _| {
                for name in of_group {
                    group.offsets.settle(&name.topic, name.partition, None, durable);
                }
            });
        }
    }

    fn settle_delete(&mut self, now: Now, group_id: &str, to: Option<ReplyTo>, code: ErrorCode) {
        self.settle_group(now, group_id, |group, turn| {
            if code == ErrorCode::None {
                group.forget();
            }
            if let Some(to) = to {
                turn.outbox.reply(to, Response::DeleteGroup(code));
            }
        });
    }

    /// Ends a group's wait for its record, and lets `act` draw the consequences. Then handles what waited for the record,
    /// and the timers that stood still meanwhile.
    fn settle_group(
        &mut self,
        now: Now,
        group_id: &str,
        act: impl FnOnce(&mut Group, &mut Turn<'_>),
    ) {
        self.with_group(now, group_id, |group, turn| {
            group.is_settling = false;
            act(group, turn);
        });
        self.resume(now, group_id);
    }

    fn resume(&mut self, now: Now, group_id: &str) {
        let deferred = self.groups.get_mut(group_id).map(|g| std::mem::take(&mut g.deferred));
        // A group that is gone must be gone before they ask for it.
        self.with_group(now, group_id, |_, _| {});
        let mut beats = Vec::new();
        for (to, request) in deferred.into_iter().flatten() {
            match request {
                Request::Consume(beat) => beats.push((to, beat)),
                request => self.request(now, to, request),
            }
        }
        if !beats.is_empty() {
            self.consume(now, group_id, beats);
        }
        self.with_group(now, group_id, |group, turn| {
            if !group.is_settling {
                group.fire_timers(turn);
            }
        });
    }

    /// Deletes a group that has neither members nor offsets.
    pub(super) fn delete_if_unused(&mut self, now: Now, group_id: &str) {
        self.with_group(now, group_id, |group, turn| {
            let unused = group.is_empty()
                && !group.is_settling
                && group.offsets.is_empty()
                && group.in_transactions.is_empty()
                && group.roster.pending_members.is_empty();
            if unused {
                group.delete(turn, None);
            }
        });
    }
}

fn refused(mut codes: Codes) -> Codes {
    for (_, code) in codes.iter_mut().flat_map(|(_, partitions)| partitions) {
        if *code == ErrorCode::None {
            *code = ErrorCode::CoordinatorNotAvailable;
        }
    }
    codes
}
