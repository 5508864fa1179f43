//! Tells which records a reader has lost to retention, a TTL or a quota, and which it is about to lose.

use std::collections::HashMap;

use thetis_catalog::Loss;
use thetis_report::{Position, ReaderKind};

use super::Losing;
use super::stuck::{Diagnosis, roughly};
use super::survey::Found;
use crate::Backend;
use crate::api::Unanswered;

/// The recent losses of all readers, by topic, kind and name.
pub(super) struct Losses(HashMap<(String, String, String), Vec<Loss>>);

impl Losses {
    /// If metadata fails, the rest of a list is still worth having, and says what it lacks.
    pub(super) fn read(
        backend: &Backend,
        topic: Option<&str>,
        unanswered: &mut Vec<Unanswered>,
    ) -> Losses {
        let mut all: HashMap<_, Vec<_>> = HashMap::new();
        let found = backend.catalog.losses.recent(topic).unwrap_or_else(|error| {
            let why = format!("the losses of readers are not known: {error}");
            unanswered.push(Unanswered { node: backend.node_id(), why });
            Vec::new()
        });
        for (topic, loss) in found {
            all.entry((topic, loss.kind.clone(), loss.name.clone())).or_default().push(loss);
        }
        Losses(all)
    }

    /// Only of the topics in which the user sees a position of the reader.
    pub(super) fn of<'a>(
        &self,
        diagnosis: &Diagnosis<'a>,
        Found { reader, .. }: &'a Found,
    ) -> Option<Losing> {
        let topics = reader.positions.chunk_by(|a, b| a.topic == b.topic).map(|it| &it[0].topic);
        let losses = topics.filter(|_| !self.0.is_empty()).filter_map(|topic| {
            let key = (topic.clone(), reader.kind.name().to_owned(), reader.name.clone());
            Some(self.0.get(&key)?.iter().map(move |it| (topic, it)))
        });
        let losses = Vec::from_iter(losses.flatten());
        let lost = losses.iter().map(|(_, it)| it.records).sum();
        let mut said = Vec::from_iter(losses.iter().max_by_key(|(_, it)| it.last_ms).map(|(topic, last)| {
            let ago = roughly(diagnosis.ms_since(last.last_ms));
            format!("{lost} unread records were deleted; {} deleted the last of them from {topic} {ago} ago", last.cause)
        }));
        let threats = reader
            .positions
            .iter()
            .filter_map(|it| Some((threatened(diagnosis, reader.kind, it)?, it)));
        let threats = Vec::from_iter(threats);
        let threatened = threats.iter().map(|(records, _)| records).sum();
        said.extend(threats.iter().max_by_key(|(records, _)| *records).map(|(_, worst)| {
            let Position { topic, partition, .. } = worst;
            format!(
                "{threatened} unread records will be deleted soon, most of them in {topic}/{partition}; speed the reader up, or \
                 keep records for longer"
            )
        }));
        (!said.is_empty()).then(|| Losing { lost, threatened, message: said.join("; ") })
    }
}

fn threatened<'a>(
    diagnosis: &Diagnosis<'a>,
    kind: ReaderKind,
    position: &'a Position,
) -> Option<u64> {
    let (bounds, offset) = (diagnosis.bounds_of(position)?, position.offset?);
    let until =
        if kind == ReaderKind::Subscription { bounds.threat.backlog } else { bounds.threat.others };
    let has_records = bounds.next_ms.get(&offset) != Some(&None);
    Some(until.saturating_sub(offset.max(bounds.start))).filter(|it| *it > 0 && has_records)
}
