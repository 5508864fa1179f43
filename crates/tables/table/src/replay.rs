//! Applies the changes of a key one by one, where its last record alone does not give its row (docs/design/tables.md, "Copies"):
//!
//! - An update omits a large value that it has not changed. The previous row has it, maybe under another key.
//! - With a deferrable key, a row can take a key before another row gives it up. The delete then means the older row.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis_columns::{Cells, Columns, Plan, Splitter};
use thetis_schema_formats::Budget;
use thetis_schema_formats::shape::{Shape, Type};
use thetis_schema_formats::value::Value;
use thetis_types::{map_of, set_of};

use crate::batch::{Form, Pending};
use crate::changes::{Event, Operation};
use crate::index::Digest;
use crate::{Batch, Error, Position};
pub(crate) use stored::StoredRows;

const LEFT_OUT: &str = "the database has left out its large value, which has not changed";

/// Bytes of a row from which on PostgreSQL stores its largest values elsewhere, and may omit them.
const LARGE_BYTES: usize = 2_000;
/// Bytes that PostgreSQL adds to the elements of an array.
const ARRAY_HEADER_BYTES: usize = 24;
/// The cells of an empty array have fewer bytes.
const ELEMENT_BYTES_MIN: usize = 5;
const NO_DOCUMENT: &str = "the update does not contain its document, so the row has an earlier one or none; \
    set capture.mode=change_streams_update_full";
const SHARED_KEY: &str = "two rows had this key within a transaction, and the events do not show that this is the one that \
    remained; use a key that is not deferrable";
const THINNED: &str = "compaction has removed unread records near a change of this key, so a row may be missing if the key is \
    deferrable; keep the table on, and raise thetis.table.hold.bytes";
/// Stored rows are recognised by this text and the next.
const KEPT_ARRAY: &str =
    "its large array is kept, but the event does not show whether it is unchanged or null";
const UNKNOWN_ARRAY: &str = "null may stand for a large array, and the earlier row was not found";

/// A row.
#[derive(Clone)]
pub(crate) struct Image {
    pub(crate) cells: Cells,
    pub(crate) error: Option<String>,
    pub(crate) source: Option<String>,
    pub(crate) note: Option<Note>,
}

/// The column `_thetis.note` (docs/formats/tables.md). With it, the next commit can be another node's.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Note {
    /// The row was inserted while its key had another.
    Displaced(Overlap),
    /// The same, and it has just outlasted a delete, whose tombstone may follow.
    Spared(Overlap),
    /// It is deleted, and an insert under another key may need its values.
    Moved { key: String, lsn: Option<String>, micros: i64 },
}

/// Two rows under one key. It is kept after its end, because Debezium may repeat the delete without the insert.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Overlap {
    /// Of the older row.
    checksum: u32,
    transaction: Option<String>,
    is_moved: bool,
    /// Of the key's latest event, in the database's log.
    position: Option<u64>,
    /// Whether the older row is deleted.
    #[serde(default)]
    has_ended: bool,
}

impl Overlap {
    fn has_seen(&self, event: &Event) -> bool {
        event.position().is_some_and(|it| Some(it) <= self.position)
    }
}

impl Image {
    fn overlap(&self) -> Option<&Overlap> {
        match &self.note {
            Some(Note::Displaced(it) | Note::Spared(it)) => Some(it),
            _ => None,
        }
    }

    fn may_lack_array(&self) -> bool {
        self.error.as_ref().is_some_and(|it| it.contains(UNKNOWN_ARRAY))
    }

    /// The size of the smallest array that PostgreSQL may have stored outside this row. It moves the largest values out until the
    /// row fits, and leaves them there when the row shrinks.
    fn omitted_bytes_min(&self) -> usize {
        if self.error.as_ref().is_some_and(|it| it.contains(KEPT_ARRAY)) {
            return ELEMENT_BYTES_MIN;
        }
        let sizes = Vec::from_iter(self.cells.values().map(|it| it.1.len()));
        // A larger value may be compressed until it is no larger than the array.
        let overflows = |array: &usize| {
            let remaining = sizes.iter().map(|it| (array + ARRAY_HEADER_BYTES).min(*it));
            remaining.sum::<usize>() + ARRAY_HEADER_BYTES >= LARGE_BYTES
        };
        let distinct = set_of(sizes.iter().copied());
        distinct
            .range(ELEMENT_BYTES_MIN..LARGE_BYTES)
            .copied()
            .find(overflows)
            .unwrap_or(LARGE_BYTES)
    }

    fn is_live(&self) -> bool {
        !matches!(self.note, Some(Note::Moved { .. }))
    }
}

/// The old key, and the position of the change in the database's log.
type KeyChange = (String, Option<String>);

struct Replay<'a> {
    forms: &'a [Form],
    plans: Vec<Option<Plan>>,
    splitter: Splitter,
    budget: &'a mut Budget,
    /// The current row of each key, with its partition.
    rows: BTreeMap<Digest, (i32, Arc<Image>)>,
    /// For the changes of keys that omit values, the old row once it is known.
    moved: BTreeMap<KeyChange, Option<Arc<Image>>>,
    /// Bytes that further rows may take.
    room: usize,
    /// The new keys whose old rows are missing.
    waiting: BTreeSet<Digest>,
    /// The partitions in which null has replaced an array that seemed too small to be omitted.
    nulled: BTreeSet<u32>,
}

/// Gives an [`Image`] to the records of `batch` that need one. False if the first half of a change of key is missing, which
/// another partition may yet deliver.
pub(crate) fn replay(
    batch: &mut Batch,
    columns: &Columns,
    stored: &StoredRows<'_>,
    positions: &mut BTreeMap<u32, Position>,
    budget: &mut Budget,
) -> Result<bool, Error> {
    let room = if batch.is_smallest() { usize::MAX } else { batch.bytes_max };
    let mut superseded = std::mem::take(&mut batch.superseded);
    let last = batch.days.values_mut().flatten().map(|it| (true, it));
    let mut records = Vec::from_iter(last.chain(superseded.iter_mut().map(|it| (false, it))));
    sort_by_time(&mut records);
    let events = records.iter().filter_map(|it| it.1.event.as_ref());
    let moved = map_of(events.filter_map(|it| Some((key_change(it.needed_key()?, it), None))));
    let notes = stored.notes(columns, &moved)?;
    let follows_gap = |it: &Pending| {
        let position = positions.get(&it.record.partition.cast_unsigned());
        position.is_some_and(|position| it.record.offset < position.thinned)
    };
    let mut keys = set_of(stored.noted_keys(&notes));
    let mut live = set_of(stored.keys());
    for (_, it) in &records {
        let Some(digest) = it.digest else { continue };
        let had_row = if it.deletes { live.remove(&digest) } else { !live.insert(digest) };
        let needs_row = |event: &Event| match event.operation {
            Operation::Insert if had_row || (event.changes_key() && follows_gap(it)) => true,
            Operation::Delete => moving_key(it, event, &moved).is_some(),
            _ => event.may_omit(),
        };
        keys.extend(it.event.as_deref().is_some_and(needs_row).then_some(digest));
    }
    records.retain(|(_, it)| it.omits() || it.digest.is_some_and(|it| keys.contains(&it)));
    if records.is_empty() {
        return Ok(true);
    }
    let mut replay = Replay {
        forms: &batch.forms,
        plans: batch.forms.iter().map(|it| columns.plan(Some(it.shape()))).collect(),
        splitter: Splitter::new(columns)?,
        budget,
        rows: BTreeMap::new(),
        moved,
        room,
        waiting: BTreeSet::new(),
        nulled: BTreeSet::new(),
    };
    stored.load(columns, &keys, &notes, &mut replay)?;
    for (is_last, pending) in records {
        stored.draft.context.check_running()?;
        if let Some(image) = replay.apply(pending, follows_gap(pending))?.filter(|_| is_last) {
            pending.deletes = !image.is_live();
            pending.image = Some(image);
        }
    }
    for (partition, position) in positions {
        position.has_nulled_array |= replay.nulled.contains(partition);
    }
    Ok(replay.waiting.is_empty())
}

/// Keeps the order of each partition. At equal times, the second half of a change of key comes last.
fn sort_by_time(records: &mut Vec<(bool, &mut Pending)>) {
    records.sort_unstable_by_key(|(_, it)| (it.record.partition, it.record.offset));
    let mut latest = (i32::MIN, 0, false);
    let mut timed = Vec::from_iter(records.drain(..).map(|(is_last, it)| {
        let waits = it.event.as_ref().is_some_and(|it| it.needed_key().is_some());
        latest = latest.max((it.record.partition, it.micros, waits));
        ((latest.1, latest.2), (is_last, it))
    }));
    timed.sort_by_key(|it| it.0);
    records.extend(timed.into_iter().map(|it| it.1));
}

fn key_change(old_key: &str, event: &Event) -> KeyChange {
    (old_key.to_owned(), event.lsn.clone())
}

/// The key of a delete, if its row goes on under another one.
fn moving_key<'a, T>(
    pending: &'a Pending,
    event: &Event,
    moved: &BTreeMap<KeyChange, T>,
) -> Option<&'a String> {
    let key = pending.record.decoded_key.as_ref();
    key.filter(|it| event.other_key.is_some() || moved.contains_key(&key_change(it, event)))
}

fn checksum(cells: &Cells) -> u32 {
    cells.values().fold(0, |sum, (index, bytes)| crc32c::crc32c_append(sum ^ index, bytes))
}

/// The note of the row `cells` that `event` writes over `previous`, if the key may now have two rows.
fn displacement(event: &Event, previous: &Image, cells: &Cells) -> Option<Note> {
    let (older, is_moved) = match (event.operation, previous.overlap()) {
        (Operation::Insert | Operation::Update, Some(it)) if it.has_seen(event) => {
            return Some(Note::Displaced(it.clone()));
        }
        (Operation::Insert, _) => (checksum(&previous.cells), event.changes_key()),
        (Operation::Update, Some(it))
            if !it.has_ended && it.transaction.is_some() && it.transaction == event.transaction =>
        {
            (it.checksum, it.is_moved)
        }
        _ => return None,
    };
    // Events that Debezium repeats after a restart lead to the displaced row again.
    let is_repeated = !is_moved && older == checksum(cells);
    let transaction = event.transaction.clone();
    (!is_repeated).then_some(Note::Displaced(Overlap {
        checksum: older,
        transaction,
        is_moved,
        position: event.position(),
        has_ended: false,
    }))
}

/// The next batch is smaller.
fn no_room() -> Error {
    Error::unavailable(
        "the rows from which updates take their unchanged values do not fit into one commit; raise table.memory",
    )
}

fn omission(shape: &Shape, field: usize, what: &str) -> String {
    let name = if let Type::Struct(all) = &shape.types[shape.root] { &all[field].name } else { "" };
    format!("field {name}: {what}; set REPLICA IDENTITY FULL on the source table")
}

impl Replay<'_> {
    fn charge(&mut self, image: Image) -> Result<Arc<Image>, Error> {
        self.room = self.room.checked_sub(image.cells.memory_bytes()).ok_or_else(no_room)?;
        Ok(Arc::new(image))
    }

    /// The row that a record leaves. After a gap, the previous row shows that the key was taken, but its values may be outdated.
    fn apply(&mut self, pending: &Pending, follows_gap: bool) -> Result<Option<Arc<Image>>, Error> {
        let partition = pending.record.partition;
        let previous = pending.digest.and_then(|it| self.rows.remove(&it));
        if let Some((_, freed)) = previous.as_ref().filter(|it| Arc::strong_count(&it.1) == 1) {
            self.room += freed.cells.memory_bytes();
        }
        // Other changes may lie between this record and a row of another partition.
        let previous = previous.filter(|it| it.0 == partition);
        let previous = previous.map(|it| Arc::unwrap_or_clone(it.1));
        let image = match pending.event.as_deref() {
            Some(event) if event.operation == Operation::Truncate => None,
            Some(event) if pending.deletes => {
                let left = previous.and_then(|it| self.delete(pending, event, it));
                let waits = pending.digest.is_some_and(|it| self.waiting.contains(&it));
                left.filter(|it| it.is_live() || !(follows_gap || waits))
            }
            Some(event) => {
                self.write(pending, event, previous.as_ref().filter(|it| it.is_live()), follows_gap)
            }
            None => previous.filter(|_| pending.deletes).and_then(|it| match it.note {
                Some(Note::Spared(overlap)) => {
                    let error = it.error.or(follows_gap.then(|| THINNED.to_owned()));
                    Some(Image { note: Some(Note::Displaced(overlap)), error, ..it })
                }
                _ => Some(it).filter(|it| !it.is_live()),
            }),
        };
        self.budget.end_value().map_err(Error::Unavailable)?;
        let Some(image) = image else { return Ok(None) };
        let image = self.charge(image)?;
        self.remember_move(&image);
        self.rows.extend(pending.digest.map(|it| (it, (partition, image.clone()))));
        Ok(Some(image))
    }

    fn remember_move(&mut self, image: &Arc<Image>) {
        let Some(Note::Moved { key, lsn, micros }) = &image.note else { return };
        let is_later =
            |it: &Image| matches!(it.note, Some(Note::Moved { micros: at, .. }) if at > *micros);
        if let Some(known) = self.moved.get_mut(&(key.clone(), lsn.clone()))
            && !known.as_deref().is_some_and(is_later)
        {
            *known = Some(image.clone());
        }
    }

    /// The row of an event without the omitted values, and its error. For a delete, the row that it found.
    fn split(&mut self, pending: &Pending, event: &Event) -> Option<(Cells, Option<String>)> {
        let (place, payload) = Form::of(self.forms, &pending.record)?;
        let form = &self.forms[place];
        let (mut row, flaw) = form.codec.salvage(payload, self.budget).ok()?;
        if let Some(envelope) = &form.envelope {
            row = if pending.deletes { envelope.before(row) } else { envelope.after(row) };
        }
        if let Value::Struct(values) = &mut row {
            event.omitted.iter().for_each(|it| values[*it] = Value::Null);
        }
        let plan = self.plans[place].as_ref()?;
        let (cells, unfit) = self.splitter.split(plan, form.shape(), &row, self.budget)?;
        Some((cells, flaw.map(String::from).or(unfit)))
    }

    fn write(
        &mut self,
        pending: &Pending,
        event: &Event,
        previous: Option<&Image>,
        follows_gap: bool,
    ) -> Option<Image> {
        let (mut cells, mut error) = self.split(pending, event)?;
        let (place, _) = Form::of(self.forms, &pending.record)?;
        let plan = self.plans[place].as_ref()?;
        let old = event.needed_key().map(|it| self.moved[&key_change(it, event)].as_deref());
        // If Debezium repeats a change of key, the old key may have another row by now. The new key then has a row too.
        let restored = |from: &Image| {
            let mut trial = cells.clone();
            for field in &event.omitted {
                self.splitter.copy(plan, *field, 1, &from.cells, &mut trial);
            }
            for field in &event.doubtful {
                self.splitter.copy(plan, *field, from.omitted_bytes_min(), &from.cells, &mut trial);
            }
            checksum(&trial)
        };
        let donor = old.unwrap_or(previous.filter(|_| event.operation != Operation::Insert));
        let is_current = match old.flatten() {
            Some(old) => previous.is_none_or(|it| restored(it) == restored(old)),
            None => !follows_gap,
        };
        // A repeated change of key may find its own result in place of the old row.
        let witness = donor.filter(|_| is_current || old.is_none());
        let witness =
            witness.or_else(|| previous.filter(|it| checksum(&it.cells) == checksum(&cells)));
        let needs_old = witness.is_none() || !event.omitted.is_empty();
        self.waiting.extend(pending.digest.filter(|_| needs_old && matches!(old, Some(None))));
        let mut copy = |field, bytes_min| {
            donor
                .is_some_and(|it| self.splitter.copy(plan, field, bytes_min, &it.cells, &mut cells))
        };
        let shape = self.forms[place].shape();
        // The null of a row with an error may stand for a value that was lost.
        let takes_null = event.may_omit_null && donor.is_some_and(|it| it.error.is_none());
        let bytes_min = usize::from(!takes_null);
        for field in event.omitted.iter().filter(|it| !(is_current && copy(**it, bytes_min))) {
            error = Some(omission(shape, *field, LEFT_OUT));
        }
        let bytes_min = || donor.map_or(LARGE_BYTES, Image::omitted_bytes_min);
        for field in event.doubtful.iter().filter(|it| copy(**it, bytes_min())) {
            error = Some(omission(shape, *field, KEPT_ARRAY));
        }
        let had_elements = |field: &usize| {
            donor.is_some_and(|it| {
                self.splitter.copy(plan, *field, ELEMENT_BYTES_MIN, &it.cells, &mut cells.clone())
            })
        };
        if error.is_none() && event.doubtful.iter().any(had_elements) {
            self.nulled.insert(pending.record.partition.cast_unsigned());
        }
        if let Some(field) = event.doubtful.first()
            && (witness.is_none_or(Image::may_lack_array)
                || previous.is_some_and(Image::may_lack_array))
        {
            error = Some(omission(shape, *field, UNKNOWN_ARRAY));
        } else if event.lacks_document {
            error = Some(NO_DOCUMENT.to_owned());
        } else if follows_gap && event.changes_key() {
            error = Some(error.map_or(THINNED.to_owned(), |it| format!("{THINNED}; {it}")));
        }
        let note = previous.and_then(|it| displacement(event, it, &cells));
        Some(Image { cells, error, source: event.source.clone(), note })
    }

    fn delete(&mut self, pending: &Pending, event: &Event, row: Image) -> Option<Image> {
        // An insert also finds a row if Debezium repeats events after a restart. So a row stays only with more evidence.
        if let Some(mut overlap) = row.overlap().cloned() {
            let is_earlier = overlap.has_seen(event) && event.position() != overlap.position;
            let differs = overlap.checksum != checksum(&row.cells);
            let before = self.split(pending, event);
            let means_older =
                differs && before.is_some_and(|it| checksum(&it.0) == overlap.checksum);
            let may_mean_older = if overlap.has_ended {
                overlap.has_seen(event)
            } else {
                (differs && overlap.transaction.is_some())
                    || (overlap.is_moved && event.other_key.is_some())
            };
            if is_earlier
                || (overlap.transaction == event.transaction && (means_older || may_mean_older))
            {
                overlap.has_ended |= !is_earlier;
                overlap.position = overlap.position.max(event.position());
                // After an earlier delete, the repeated insert clears the error. If the log has begun anew, it stays.
                let doubt = (is_earlier || !means_older).then(|| SHARED_KEY.to_owned());
                return Some(Image {
                    note: Some(Note::Spared(overlap)),
                    error: row.error.or(doubt),
                    ..row
                });
            }
        }
        let can_give = row.is_live() && !row.may_lack_array();
        let key = moving_key(pending, event, &self.moved).filter(|_| can_give)?.clone();
        let note = Note::Moved { key, lsn: event.lsn.clone(), micros: pending.micros };
        Some(Image { note: Some(note), error: None, ..row })
    }
}
