//! Cursors and the queues of GET for the admin API, and the changes that operators make to them. Positions are reported as
//! metadata has them: a node of a cluster loads only the cursors that clients ask for.

use std::collections::HashMap;
use std::sync::Arc;

use thetis_catalog::{Catalog, Environment};
use thetis_cursor::bookmark::Bookmarks;
use thetis_report::{Change, Failure, Position, Query, Reader, ReaderKind, Report, Source};
use thetis_types::{ErrorKind, Offset, Outcome};

use crate::cursor::{self, CURSOR, QUEUE};
use crate::error::Error;
use crate::front::Front;
use crate::names::check_staying;

/// What operators call the queue of a topic.
const QUEUE_NAME: &str = "GET";

/// The cursors and queues of all topics.
pub struct Readers {
    /// The topics.
    pub catalog: Arc<Catalog>,
    /// `None` if this node has no text listener.
    pub front: Option<Arc<Front>>,
}

impl Source for Readers {
    fn report_stored(&self, query: &Query, into: &mut Report) -> Result<(), Failure> {
        if !query.kinds.iter().any(|it| matches!(it, ReaderKind::Cursor | ReaderKind::Queue)) {
            return Ok(());
        }
        let Environment { meta, entropy, .. } = self.catalog.environment();
        let home = Bookmarks::new(meta.clone(), entropy.clone(), CURSOR);
        let read = |under| cursor::read(&home, under).map_err(Failure::unavailable);
        let named = query.topic.as_ref().map(|it| vec![it]);
        let named = named.or_else(|| query.only.as_ref().map(|it| it.keys().collect()));
        let (mut cursors, mut topics) = (Vec::new(), Vec::new());
        for topic in named.iter().flatten().filter_map(|name| self.catalog.get(name)) {
            cursors.extend(read(CURSOR.key().number(topic.partitions[0].id().0))?);
            topics.push(topic);
        }
        if named.is_none() {
            cursors.extend(read(CURSOR.key())?);
            topics = if cursors.is_empty() { Vec::new() } else { self.catalog.list() };
        }
        let names: HashMap<_, _> =
            topics.iter().map(|it| (it.partitions[0].id(), &it.name)).collect();
        for ((stream, name), cursor) in cursors {
            let (kind, name) = match name == QUEUE {
                true => (ReaderKind::Queue, QUEUE_NAME.to_owned()),
                false => (ReaderKind::Cursor, name),
            };
            if let Some(&topic) = names.get(&stream).filter(|_| query.wants(kind, &name)) {
                let mut reader = Reader::without_members(kind, name, "Stored");
                let offset = Some(cursor.position().0);
                reader.positions.push(Position {
                    topic: topic.clone(),
                    offset,
                    ..Position::default()
                });
                into.readers.push(reader);
            }
        }
        Ok(())
    }

    fn change(&self, change: Change) -> Result<(), Failure> {
        let front = self.front.as_deref().ok_or_else(|| {
            Failure::Conflict("the topic's leader has no text listener; set text.listen".to_owned())
        })?;
        match change {
            Change::Reset { kind, name, offsets } => offsets
                .iter()
                .try_for_each(|((topic, _), to)| reset(front, topic, kind, &name, Offset(*to))),
            Change::Delete { kind, name, partitions } => partitions
                .iter()
                .flatten()
                .try_for_each(|(topic, _)| Ok(delete(front, topic, kind, &name)?)),
            Change::Abort { .. } | Change::AbortOrphan(_) => {
                Err(Failure::NotFound("the text protocol has no transactions".to_owned()))
            }
        }
    }
}

fn reset(
    front: &Front,
    topic: &str,
    kind: ReaderKind,
    name: &str,
    to: Offset,
) -> Result<(), Failure> {
    let stream = front.confirmed(topic)?;
    let (_, cursor) = front.cursor(topic, if kind == ReaderKind::Queue { QUEUE } else { name })?;
    if kind == ReaderKind::Cursor {
        cursor.set(to);
    } else if !front.queue(&stream, to)?.reset(to) {
        return Err(Failure::Conflict("clients take from the queue; stop them first".to_owned()));
    }
    // It has moved in memory.
    cursor.save().map_err(Failure::unknown)
}

fn delete(front: &Front, topic: &str, kind: ReaderKind, name: &str) -> Result<(), Error> {
    let stream = front.confirmed(topic)?;
    let was_there = match kind {
        ReaderKind::Queue => front.forget_queue(&stream)?,
        _ => front.cursors_of(&stream)?.forget(stream.id(), name)?,
    };
    if was_there { Ok(()) } else { check_staying(&stream, topic) }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match (error.outcome(), error.kind()) {
            (Outcome::NotCommitted, ErrorKind::NotFound) => Failure::NotFound(error.to_string()),
            (Outcome::NotCommitted, ErrorKind::Invalid) => Failure::Conflict(error.to_string()),
            (Outcome::NotCommitted, _) => Failure::unavailable(error),
            _ => Failure::unknown(error),
        }
    }
}
