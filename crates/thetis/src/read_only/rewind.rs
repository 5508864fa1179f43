//! Fits a copy of the metadata to a slightly older snapshot of the journal. The copy knows all streams of that snapshot, but
//! it may also have trims, seals and positions that rely on later records: a program trims its changes after it has appended
//! their summary. Those are set back to a copy from before the snapshot.

use std::collections::BTreeMap;

use thetis_journal::Recovery;
use thetis_meta::keyspace::STREAMS;
use thetis_meta::{MetaStore, Write, items, write_all};
use thetis_stream::{Lifecycle, StreamRecord};
use thetis_types::{Head, Offset, StreamId};
use thetis_wal::ownership::unconfirm_stamps;

use crate::error::Error;
use crate::readers::record::{self, Named, POLICY, POSITION};

/// How well the metadata fits the journal after [`rewind`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MetadataFit {
    Exact,
    /// A stream was deleted meanwhile. That cannot be undone, because the journal may lack its records.
    LacksStream,
    /// A server has changed the segments of a stream, so the two do not fit.
    Rewritten,
}

/// `earlier` was copied before the snapshot of the journal, and `later` after it. Changes `later`.
pub(super) fn rewind(
    later: &dyn MetaStore,
    earlier: &dyn MetaStore,
    journal: &Recovery,
) -> Result<MetadataFit, Error> {
    let held_from = BTreeMap::from_iter(journal.streams.iter().map(|it| (it.stream, it.start)));
    let mut before = live_streams(earlier)?;
    let (mut starts, mut writes) = (BTreeMap::new(), Vec::new());
    for (id, now) in live_streams(later)? {
        let held_from = held_from.get(&id).copied().unwrap_or_default();
        let Some(rewound) = rewound(&now, before.remove(&id), held_from) else {
            return Ok(MetadataFit::Rewritten);
        };
        starts.insert(id, rewound.hidden.last().map_or(rewound.trim, |it| it.before));
        if rewound != now {
            writes.push(Write::put(STREAMS.key().number(id.0), rewound.encode()));
        }
    }
    for item in items(later, POLICY.key()) {
        let item = item?;
        // Opening the readers reports a damaged record.
        let Named::Position(id, _) = record::named(&item.key)? else { continue };
        let Ok(now) = POSITION.open(&item.stored.value) else { continue };
        let before = POSITION.get_if_readable(earlier, &item.key)?;
        let rewound = before.max(starts.get(&id).copied()).filter(|it| *it < now);
        writes.extend(rewound.map(|it| POSITION.put(item.key, &it)));
    }
    write_all(later, writes)?;
    unconfirm_stamps(earlier, later)?;
    Ok(if before.is_empty() { MetadataFit::Exact } else { MetadataFit::LacksStream })
}

/// Loading the streams reports a damaged record.
fn live_streams(meta: &dyn MetaStore) -> Result<BTreeMap<StreamId, StreamRecord>, Error> {
    let mut streams = BTreeMap::new();
    for item in items(meta, STREAMS.key()) {
        let item = item?;
        let id = item.key.number_under(&STREAMS.key()).map(StreamId);
        let record = StreamRecord::decode(&item.stored.value).ok();
        streams.extend(id.zip(record.filter(|it| it.lifecycle != Lifecycle::Deleting)));
    }
    Ok(streams)
}

/// `now` with the trims and the seal of `before`. A trim stays as far as the journal has already given its records up, because
/// then it happened before the snapshot.
fn rewound(
    now: &StreamRecord,
    before: Option<StreamRecord>,
    held_from: Offset,
) -> Option<StreamRecord> {
    let StreamRecord { lifecycle, trim, mut hidden, checkpoint, segments, .. } = before
        .unwrap_or_else(|| StreamRecord {
            lifecycle: Lifecycle::Active,
            trim: Offset(0),
            hidden: Vec::new(),
            checkpoint: Head::default(),
            segments: Vec::new(),
            ..now.clone()
        });
    if segments != now.segments || !segments.is_empty() && trim != now.trim {
        return None;
    }
    let trim = trim.max(held_from.min(now.trim));
    hidden.retain(|it| it.before > trim);
    Some(StreamRecord { lifecycle, trim, hidden, checkpoint, ..now.clone() })
}
