//! Leaves the last record of each key in a batch (docs/design/tables.md, "Keys").
//!
//! A key with a schema is the same in all its encodings. Producers choose the partition by the bytes, so such a key can be in
//! several partitions. Then the later time wins.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use thetis_columns::Placeholder;

use crate::batch::Pending;
use crate::changes::{Event, Operation};
use crate::index::{Digest, Keying};
use crate::progress::Moment;
use crate::truncations::Truncator;
use crate::{Batch, Error, Source, changes};

/// Sets of fields in the keys of a copy that are told apart.
const KEY_FORMS_MAX: usize = 16;

/// A key whose earlier rows go.
#[derive(Clone, Copy)]
pub(crate) struct Key {
    pub(crate) digest: Digest,
    /// Of its bytes, whatever their partition.
    pub(crate) encoding: Digest,
    /// Of its last record in one partition.
    pub(crate) moment: Moment,
}

impl Key {
    /// Whether it and a row or a record in another partition are one key. Equal bytes in a compacted topic are two.
    pub(crate) fn rivals(&self, keying: Keying, encoding: Digest) -> bool {
        keying.is_copy || self.encoding != encoding
    }
}

/// What the records of a batch remove from the table.
#[derive(Default)]
pub(crate) struct Removals {
    /// Sorted by digest.
    pub(crate) keys: Vec<Key>,
    pub(crate) truncator: Truncator,
}

/// Fails with the steps for each record if the batch is too much work.
pub(crate) fn keep_latest(
    batch: &mut Batch,
    keying: Keying,
    mut truncator: Truncator,
    source: &dyn Source,
) -> Result<Result<Removals, usize>, Error> {
    let mut records = Vec::from_iter(std::mem::take(&mut batch.days).into_values().flatten());
    let budget = &mut source.budget();
    // Records from before the connector got its own have the default.
    let mut placeholders = vec![Placeholder::default()];
    placeholders.extend(source.placeholder().map(Placeholder::new));
    for (count, pending) in records.iter_mut().enumerate() {
        let record = &pending.record;
        let text = record.decoded_key.as_deref().map(str::as_bytes);
        pending.digest = record.key.as_ref().map(|it| keying.digest(record.partition, it, text));
        if keying.is_copy {
            if budget.steps() > batch.steps_max {
                return Ok(Err(budget.steps().div_ceil(count)));
            }
            changes::examine(&mut batch.forms, pending, &placeholders, budget);
            budget.end_value().map_err(Error::Unavailable)?;
        }
    }
    if keying.is_copy {
        truncate(&mut records, &mut truncator);
    }
    records.sort_unstable_by_key(|it| (it.digest, it.record.partition, it.record.offset));
    let mut kept = Vec::<Pending>::new();
    for mut pending in records {
        let is_earlier = |it: &mut Pending| {
            it.digest.is_some()
                && it.digest == pending.digest
                && it.record.partition == pending.record.partition
        };
        if let Some(earlier) = kept.pop_if(is_earlier).filter(|_| keying.is_copy) {
            // The tombstone after a deletion has only the time of its record, which may be after that of the next change.
            if earlier.deletes && pending.record.value.is_none() {
                pending.micros = earlier.micros;
            }
            batch.superseded.push(earlier);
        }
        kept.push(pending);
    }
    let mut removals = Removals { keys: Vec::new(), truncator };
    let mut outdated = BTreeSet::new();
    for same in kept.chunk_by(|a, b| a.digest == b.digest) {
        let keys = Vec::from_iter(same.iter().filter_map(|it| key(keying, it.digest?, it)));
        outdated.extend(beaten(&keys, keying).map(|it| (it.partition, it.offset)));
        removals.keys.extend(keys);
    }
    // In the order of the log, which compresses better.
    kept.sort_unstable_by_key(|it| (it.record.partition, it.record.offset));
    for pending in kept {
        let record = &pending.record;
        if let (Some(bytes), Some(_)) = (&record.key, &record.decoded_key) {
            // Rows that were written without the key's schema.
            let digest = keying.digest(record.partition, bytes, None);
            removals.keys.extend(key(keying, digest, &pending));
        }
        if !outdated.contains(&(record.partition, record.offset)) {
            batch.put(pending);
        } else if keying.is_copy {
            batch.superseded.push(pending);
        }
    }
    removals.keys.sort_unstable_by_key(|it| it.digest);
    Ok(Ok(removals))
}

/// Takes the truncations out of `records`, and turns the records that they remove into deletions.
fn truncate(records: &mut Vec<Pending>, truncator: &mut Truncator) {
    for (source, micros) in records.iter().filter_map(|it| Some((it.source()?, it.micros))) {
        truncator.see(source, micros);
    }
    let is_truncation =
        |it: &mut Pending| it.event.as_ref().is_some_and(|it| it.operation == Operation::Truncate);
    for it in records.extract_if(.., is_truncation) {
        truncator.add(it.source(), it.moment());
    }
    for it in records.iter_mut() {
        if !it.deletes && truncator.removes_record(it.source(), it.moment()) {
            it.deletes = true;
            it.event = Some(Box::new(Event { operation: Operation::Truncate, ..Event::default() }));
        }
    }
    records.retain(|it| it.digest.is_some() || !it.deletes);
}

/// Leaves the records that get a row. A deletion gets one only if another record may need it.
pub(crate) fn keep_rows(batch: &mut Batch, outdated: &BTreeSet<(i32, u64)>, source: &dyn Source) {
    let marks_deletions = batch.has_shared_keys() && source.partitions() > 1;
    for records in batch.days.values_mut() {
        records.retain(|it| {
            let has_row =
                it.digest.is_none() || !it.deletes || marks_deletions || it.image.is_some();
            has_row && !outdated.contains(&(it.record.partition, it.record.offset))
        });
    }
}

/// `known`, and a checksum for each set of fields that the keys of `batch` have.
pub(crate) fn key_fields(batch: &Batch, mut known: BTreeSet<u32>) -> BTreeSet<u32> {
    let whole = batch.records().filter(|it| !it.record.has_null_in_key);
    for text in whole.filter_map(|it| it.record.decoded_key.as_ref()) {
        if !batch.is_copy || known.len() >= KEY_FORMS_MAX {
            break;
        }
        let fields: BTreeMap<&str, IgnoredAny> = serde_json::from_str(text).unwrap_or_default();
        known.insert(fields.keys().fold(0, |sum, it| sum ^ crc32c::crc32c(it.as_bytes())));
    }
    known
}

/// Of one key's last records in several partitions, those that a later one replaces.
fn beaten(keys: &[Key], keying: Keying) -> impl Iterator<Item = Moment> {
    let order = |it: &Key| (it.moment.micros, it.moment.partition);
    let is_beaten = move |it: &&Key| {
        keys.iter().any(|other| order(it) < order(other) && it.rivals(keying, other.encoding))
    };
    keys.iter().filter(is_beaten).map(|it| it.moment)
}

fn key(keying: Keying, digest: Digest, pending: &Pending) -> Option<Key> {
    let encoding = keying.encoding(pending.record.key.as_ref()?);
    Some(Key { digest, encoding, moment: pending.moment() })
}
