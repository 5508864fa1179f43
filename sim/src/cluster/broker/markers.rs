//! Brings the markers of decided transactions to their partitions, as `thetis_kafka::transaction::markers` does.

use std::sync::Arc;
use std::time::Duration;

use thetis_kafka::group;
use thetis_kafka::partition::producers::Refusal;
use thetis_kafka::partition::{End, Refused};
use thetis_kafka::transaction::{Coordinator, Markers, Request};
use thetis_kafka::wire::ErrorCode;
use thetis_stream::AppendBackoff;
use thetis_types::{schedule, thread};

use super::coordinator::Running;
use super::{Broker, Deadline};
use crate::kafka::writer::OFFSETS_TOPIC;

const BACKOFF: Duration = Duration::from_millis(200);

/// What became of a marker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::cluster) enum Marked {
    /// It is written, or a later epoch of its producer has gone on.
    Done,
    /// Its coordinator epoch is too low.
    Fenced,
    Failed,
}

impl Broker {
    /// Writes all markers of a transaction, and tells its coordinator. Stops when that is replaced.
    pub(super) fn complete(
        self: &Arc<Self>,
        coordinator: &Arc<Running<Coordinator>>,
        markers: Markers,
    ) {
        let Markers { id, producer, commits, partitions } = markers;
        let mut left = Vec::new();
        for (topic, indexes) in partitions {
            left.extend(indexes.into_iter().map(|it| (topic.clone(), it.unsigned_abs() as usize)));
        }
        while let Some((topic, index)) = left.pop() {
            let Some(coordinator_epoch) = coordinator.epoch(self) else { return };
            // A node that is paused here sends its marker when it resumes.
            if self.line.call(Duration::ZERO).is_err() {
                return;
            }
            let end = End { producer, coordinator_epoch, commits, is_epoch_bumped: false };
            let name = topic.clone();
            let mark = move |broker: &Arc<Broker>, _| broker.mark(&name, index, end);
            let marked = match self.leader(&topic, index) {
                Some(leader) => self.brokers.call(self.node, leader, mark),
                None => Some(Marked::Failed),
            };
            match marked {
                Some(Marked::Done) => continue,
                Some(Marked::Fenced) => return,
                Some(Marked::Failed) => {}
                None => coordinator.supersede(coordinator_epoch),
            }
            left.insert(0, (topic, index));
            thread::sleep(BACKOFF);
        }
        coordinator.tell(self, Request::Marked { id });
    }

    /// Writes a marker into a partition of this node, however late it has arrived.
    pub(in crate::cluster) fn mark(
        self: &Arc<Self>,
        topic: &str,
        index: usize,
        end: End,
    ) -> Marked {
        let marked = match topic {
            OFFSETS_TOPIC => self.mark_offsets(end),
            _ => self.mark_records(index, end),
        };
        schedule::note(format_args!("{end:?} for {topic} {index}: {marked:?}"));
        if marked == Some(Marked::Fenced) {
            self.brokers.tally.count("kafka: late marker refused");
        }
        marked.unwrap_or(Marked::Failed)
    }

    fn mark_records(&self, index: usize, end: End) -> Option<Marked> {
        match self.partition(index)?.try_end(end, &mut AppendBackoff::default(), self.now_ms()) {
            Ok(appending) => appending?.wait().ok().map(|_| Marked::Done),
            Err(Refused::Sequence(Refusal::InvalidProducerEpoch)) => Some(Marked::Done),
            Err(Refused::CoordinatorFenced) => Some(Marked::Fenced),
            Err(_) => None,
        }
    }

    fn mark_offsets(self: &Arc<Self>, end: End) -> Option<Marked> {
        let request = group::Request::EndTransaction(end);
        match self.groups.current(self)?.ask(self, request, Deadline::of_call())? {
            group::Response::EndTransaction(ErrorCode::None | ErrorCode::InvalidProducerEpoch) => {
                Some(Marked::Done)
            }
            group::Response::EndTransaction(ErrorCode::TransactionCoordinatorFenced) => {
                Some(Marked::Fenced)
            }
            _ => None,
        }
    }
}
