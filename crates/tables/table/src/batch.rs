//! The records of one commit, and their limits. They are sorted by day, so only one file is open at a time, however the
//! timestamps scatter.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_columns::{Columns, Extra};
use thetis_schema_formats::Codec;
use thetis_schema_formats::shape::Shape;
use thetis_types::ColdSort;

use crate::changes::{Envelope, Event};
use crate::index::Digest;
use crate::progress::{Moment, Progress};
use crate::replay::Image;
use crate::{Encoding, Record};

/// A table that has kept up begins with this fraction of a batch, so that it soon shows if it has much to do.
pub(crate) const FIRST_BATCH_DIVISOR: usize = 8;
/// The smallest fraction. Batches shrink while commits fail: one that takes longer than the age of orphans never succeeds.
pub(crate) const BATCH_DIVISOR_MAX: usize = 512;
/// Days in one commit. Each needs a file. If timestamps scatter over more, a file gets only a few records.
const DAYS_MAX: usize = 4_096;
/// Schemas in one commit. They stay in memory until it is written.
const SCHEMAS_MAX: usize = 64;
/// Memory of those beyond the first, whatever the size of the batch.
const SCHEMA_BYTES_MAX: usize = 16 << 20;
/// Steps to convert a whole batch: at least, and for each of its bytes. Other tables wait that long for their turn.
const STEPS_MIN: usize = 32_000_000;
const STEPS_PER_BYTE: usize = 2;
/// The end of the year 9999, in milliseconds since 1970. Readers fail on later times.
pub(crate) const TIMESTAMP_MS_MAX: i64 = 253_402_300_799_999;
pub(crate) const DAY_MS: i64 = 86_400_000;

/// The records of one commit.
#[derive(Default)]
pub struct Batch {
    pub(crate) days: BTreeMap<i32, Vec<Pending>>,
    /// In a copy, the records that give no row because a later one has their key.
    pub(crate) superseded: Vec<Pending>,
    pub(crate) forms: Vec<Form>,
    /// Whether JSON that carries its schema is decoded.
    pub(crate) reads_embedded: bool,
    pub(crate) is_copy: bool,
    pub(crate) has_decoded_keys: bool,
    has_raw: bool,
    bytes: usize,
    pub(crate) bytes_max: usize,
    divisor: usize,
    days_max: usize,
    schema_bytes: usize,
    pub(crate) records: usize,
    records_max: usize,
    pub(crate) steps_max: usize,
}

/// A record, and what becomes of it.
pub(crate) struct Pending {
    pub(crate) record: Record,
    /// The time of its row.
    pub(crate) micros: i64,
    /// Whether it removes the row of its key.
    pub(crate) deletes: bool,
    /// Of its key, in a table with keys.
    pub(crate) digest: Option<Digest>,
    /// In a copy, unless it is a tombstone or cannot be decoded.
    pub(crate) event: Option<Box<Event>>,
    /// Its row, if that depends on earlier ones.
    pub(crate) image: Option<Arc<Image>>,
}

/// The schema of some records.
pub(crate) struct Form {
    pub(crate) codec: Arc<dyn Codec>,
    /// If they are changes in Debezium's envelope.
    pub(crate) envelope: Option<Envelope>,
    /// In a copy, the time of the last of them that gives a row.
    pub(crate) last_micros: i64,
}

impl Pending {
    pub(crate) fn moment(&self) -> Moment {
        Moment { micros: self.micros, partition: self.record.partition, offset: self.record.offset }
    }

    pub(crate) fn source(&self) -> Option<&str> {
        self.event.as_ref()?.source.as_deref()
    }

    pub(crate) fn omits(&self) -> bool {
        self.event.as_ref().is_some_and(|it| !it.omitted.is_empty())
    }

    pub(crate) fn day(&self) -> i32 {
        i32::try_from(self.micros / (DAY_MS * 1_000)).expect("about the year 10000 at most")
    }
}

impl Form {
    /// That of its rows.
    pub(crate) fn shape(&self) -> &Shape {
        self.envelope.as_ref().map_or_else(|| self.codec.shape(), |it| &it.row)
    }

    /// The place among `forms` of the one that `record` has, and its payload.
    pub(crate) fn of<'r>(forms: &[Form], record: &'r Record) -> Option<(usize, &'r [u8])> {
        let Encoding::Typed(codec, payload) = &record.encoding else { return None };
        Some((forms.iter().position(|it| Arc::ptr_eq(&it.codec, codec))?, payload))
    }
}

impl Batch {
    /// One that takes the fraction `1 / divisor` of a whole batch, for records that cost about `steps_per_record`.
    pub(crate) fn new(
        progress: &Progress,
        bytes_max: usize,
        divisor: usize,
        steps_per_record: usize,
    ) -> Batch {
        let steps_max = bytes_max.saturating_mul(STEPS_PER_BYTE).max(STEPS_MIN)
            / divisor.min(FIRST_BATCH_DIVISOR);
        Batch {
            records_max: (steps_max / 4 * 3 / steps_per_record.max(1)).max(1),
            steps_max,
            reads_embedded: progress.reads_embedded,
            is_copy: progress.origin.is_copy,
            bytes_max,
            divisor,
            // All until a commit fails, and one in the smallest batch.
            days_max: (DAYS_MAX / divisor.div_ceil(FIRST_BATCH_DIVISOR).pow(2)).max(1),
            ..Batch::default()
        }
    }

    /// Whether further records are left to the next commit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        // Each batch writes a file for each of its days again, so one with many days gets more room.
        let divisor = self.divisor.div_ceil(self.days.len().clamp(1, FIRST_BATCH_DIVISOR));
        self.bytes >= (self.bytes_max / divisor).max(1)
            || self.days.len() >= self.days_max
            || self.forms.len() >= SCHEMAS_MAX
            || self.schema_bytes >= SCHEMA_BYTES_MAX
            || self.is_full_of_work()
    }

    /// Whether it has as many records as can be converted within its steps.
    pub(crate) fn is_full_of_work(&self) -> bool {
        self.records >= self.records_max
    }

    /// Adds a record.
    pub fn push(&mut self, mut record: Record) {
        if !(0..=TIMESTAMP_MS_MAX).contains(&record.timestamp_ms) {
            record.timestamp_ms = 0;
        }
        match &record.encoding {
            Encoding::Raw => self.has_raw |= record.value.is_some(),
            Encoding::Typed(..) if Form::of(&self.forms, &record).is_some() => {}
            Encoding::Typed(codec, _) => {
                if !self.forms.is_empty() {
                    self.schema_bytes += codec.memory_bytes();
                }
                let envelope = self.is_copy.then(|| Envelope::of(codec.shape())).flatten();
                self.forms.push(Form { codec: codec.clone(), envelope, last_micros: 0 });
            }
            Encoding::Null => {}
            Encoding::Bad(reason) => self.charge(reason.len()),
        }
        let headers = record.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        let bytes: usize = headers.chain(&record.key).chain(&record.value).map(|it| it.len()).sum();
        let bytes = bytes + record.decoded_key.as_ref().map_or(0, String::len);
        self.charge(size_of::<Pending>() + size_of_val(&record.headers[..]) + bytes);
        self.charge(usize::from(self.is_copy) * size_of::<Event>());
        self.records += 1;
        self.has_decoded_keys |= record.decoded_key.is_some();
        let (micros, deletes) = (record.timestamp_ms * 1_000, record.value.is_none());
        self.put(Pending { record, micros, deletes, digest: None, event: None, image: None });
    }

    pub(crate) fn put(&mut self, pending: Pending) {
        self.days.entry(pending.day()).or_default().push(pending);
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Pending> {
        self.days.values().flatten()
    }

    /// Whether a key may have had its last row in another partition.
    pub(crate) fn has_shared_keys(&self) -> bool {
        self.is_copy || self.has_decoded_keys
    }

    pub(crate) fn is_smallest(&self) -> bool {
        self.divisor >= BATCH_DIVISOR_MAX
    }

    /// Counts bytes that were read.
    pub(crate) fn charge(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Adds the columns that the records need, and says whether anything has changed.
    pub(crate) fn evolve(&self, columns: &mut Columns) -> bool {
        let mut has_changed = self.has_decoded_keys && columns.add_extra(Extra::DecodedKey);
        if self.is_copy {
            has_changed |= columns.add_extra(Extra::Source) | columns.add_extra(Extra::Note);
        }
        let mut forms = Vec::from_iter(&self.forms);
        forms.cold_sort_by_key(|it| it.last_micros);
        for form in forms {
            has_changed |= columns.evolve(Some(form.shape()));
            has_changed |= self.is_copy && columns.make_current(form.shape(), form.last_micros);
        }
        has_changed | (self.has_raw && columns.evolve(None))
    }
}
