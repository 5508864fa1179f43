//! Finds the readers that have not read what retention is about to delete. The catalog reports their losses.

use std::collections::HashMap;

use thetis_access::Caller;
use thetis_catalog::{Cut, Loss, Unread};
use thetis_report::{Query, ReaderKind};
use thetis_types::{Offset, OffsetRange, set_of};

use super::survey::Survey;
use crate::{Backend, Phase};

/// With cuts in up to so many topics, the nodes are asked for the readers of each. With more, for all readers.
const TOPICS_ASKED_MAX: usize = 4;

/// Asks all nodes. Blocks, on a blocking thread of the runtime.
#[must_use]
pub fn find_unread(phase: &Phase, cuts: &[Cut<'_>]) -> Unread {
    let Some(backend) = phase.backend() else {
        return Unread {
            losses: Vec::new(),
            missing: Some("the node is starting or stopping".to_owned()),
        };
    };
    let topics = set_of(cuts.iter().map(|it| &it.topic.name));
    let asked = match topics.len() <= TOPICS_ASKED_MAX {
        true => Vec::from_iter(topics.into_iter().cloned().map(Some)),
        false => vec![None],
    };
    let (mut unread, caller) = (Unread::default(), Caller::free(&backend.access));
    for topic in asked {
        let query = Query { kinds: ReaderKind::ALL.to_vec(), topic, ..Query::default() };
        let survey = Survey::take_for(&backend, &caller, &query);
        unread.missing = unread.missing.or(survey.check_complete().err().map(|it| it.error));
        unread.losses.extend(losses(&backend, &survey, cuts));
    }
    unread
}

fn losses(backend: &Backend, survey: &Survey, cuts: &[Cut<'_>]) -> Vec<(usize, Loss)> {
    let mut readers: HashMap<_, Vec<_>> = HashMap::new();
    for found in &survey.readers {
        for position in &found.reader.positions {
            let place = (position.topic.as_str(), position.partition);
            readers
                .entry(place)
                .or_default()
                .extend(position.offset.map(|it| (&found.id, Offset(it))));
        }
    }
    let (mut all, last_ms) = (Vec::new(), backend.now_ms());
    for (index, cut @ Cut { topic, stream, before }) in cuts.iter().enumerate() {
        let its = readers.get(&(topic.name.as_str(), cut.partition())).into_iter().flatten();
        let mut peeked = HashMap::new();
        for (id, offset) in its.filter(|(_, offset)| offset < before) {
            let from = stream.trim_offset().max(*offset);
            let first =
                *peeked.entry(from).or_insert_with(|| backend.committed.peek(stream, from).offset);
            let offsets = OffsetRange::new(first.min(*before), *before);
            let records = backend.sources.of(id.kind).unfinished(stream, &id.name, offsets);
            if records > 0 {
                let (kind, name) = (id.kind.name().to_owned(), id.name.clone());
                all.push((
                    index,
                    Loss { kind, name, records, cause: "retention".to_owned(), last_ms },
                ));
            }
        }
    }
    all
}
