//! The records of one commit, and their conversion to data files. They are sorted by day first, so only one file is open at
//! a time, however the timestamps scatter.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_columns::{Columns, Content, Plan, Row, Writer};
use thetis_iceberg::Content::Data;
use thetis_iceberg::DataFile;
use thetis_schema_formats::{Budget, Codec};

use crate::draft::Draft;
use crate::index::Digest;
use crate::{Encoding, Error, Record};

/// A table that has kept up begins with this fraction of a batch, so that it soon shows if it has much to do.
pub(crate) const FIRST_BATCH_DIVISOR: usize = 8;
/// The smallest fraction. Batches shrink while commits fail: one that takes longer than the age of orphans never succeeds.
pub(crate) const BATCH_DIVISOR_MAX: usize = 512;
/// Days in one commit. Each needs a file. If timestamps scatter over more, a file gets only a few records.
const DAYS_MAX: usize = 4_096;
/// Finished files are stored when they have this fraction of the bytes of a batch.
const UNSTORED_DIVISOR: usize = 8;
/// Schemas in one commit. They stay in memory until it is written.
const SCHEMAS_MAX: usize = 64;
/// Memory of those beyond the first, whatever the size of the batch.
const SCHEMA_BYTES_MAX: usize = 16 << 20;
/// Steps to convert a whole batch: at least, and for each of its bytes. Other tables wait that long for their turn.
const STEPS_MIN: usize = 32_000_000;
const STEPS_PER_BYTE: usize = 2;
/// The end of the year 9999, in milliseconds since 1970. Readers fail on later times.
const TIMESTAMP_MS_MAX: i64 = 253_402_300_799_999;
const DAY_MS: i64 = 86_400_000;

/// The records of one commit.
pub struct Batch {
    days: BTreeMap<i32, Vec<Record>>,
    codecs: Vec<Arc<dyn Codec>>,
    has_raw: bool,
    bytes: usize,
    bytes_max: usize,
    divisor: usize,
    days_max: usize,
    schema_bytes: usize,
    records: usize,
    records_max: usize,
    steps_max: usize,
}

/// The data files of a batch.
#[derive(Default)]
pub(crate) struct Converted {
    pub(crate) files: Vec<DataFile>,
    /// How many records of each partition could not be decoded.
    pub(crate) bad: BTreeMap<i32, u64>,
    pub(crate) steps_per_record: usize,
    /// Whether it ran out of steps before the last record. A smaller batch has to take its place.
    pub(crate) is_abandoned: bool,
}

/// How the values of a batch go into columns.
struct Plans<'a> {
    raw: Option<Plan>,
    typed: Vec<(&'a Arc<dyn Codec>, Option<Plan>)>,
}

impl Batch {
    /// One that takes the fraction `1 / divisor` of a whole batch, for records that cost about `steps_per_record`.
    pub(crate) fn new(bytes_max: usize, divisor: usize, steps_per_record: usize) -> Batch {
        let steps_max = bytes_max.saturating_mul(STEPS_PER_BYTE).max(STEPS_MIN)
            / divisor.min(FIRST_BATCH_DIVISOR);
        Batch {
            schema_bytes: 0,
            records: 0,
            records_max: (steps_max / 4 * 3 / steps_per_record.max(1)).max(1),
            steps_max,
            days: BTreeMap::new(),
            codecs: Vec::new(),
            has_raw: false,
            bytes: 0,
            bytes_max,
            divisor,
            // All until a commit fails, and one in the smallest batch.
            days_max: (DAYS_MAX / divisor.div_ceil(FIRST_BATCH_DIVISOR).pow(2)).max(1),
        }
    }

    /// Whether further records are left to the next commit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        // Each batch writes a file for each of its days again, so one with many days gets more room.
        let divisor = self.divisor.div_ceil(self.days.len().clamp(1, FIRST_BATCH_DIVISOR));
        self.bytes >= (self.bytes_max / divisor).max(1)
            || self.days.len() >= self.days_max
            || self.codecs.len() >= SCHEMAS_MAX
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
            Encoding::Typed(codec, _) if self.codecs.iter().any(|it| Arc::ptr_eq(it, codec)) => {}
            Encoding::Typed(codec, _) => {
                if !self.codecs.is_empty() {
                    self.schema_bytes += codec.memory_bytes();
                }
                self.codecs.push(codec.clone());
            }
            Encoding::Null => {}
            Encoding::Bad(reason) => self.charge(reason.len()),
        }
        let headers = record.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        let bytes: usize = headers.chain(&record.key).chain(&record.value).map(|it| it.len()).sum();
        self.charge(size_of::<Record>() + size_of_val(&record.headers[..]) + bytes);
        let day = i32::try_from(record.timestamp_ms / DAY_MS).expect("before the year 10000");
        self.records += 1;
        self.days.entry(day).or_default().push(record);
    }

    /// Counts bytes that were read.
    pub(crate) fn charge(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Leaves the last record of each key, unless that is a tombstone. Returns all keys, sorted.
    pub(crate) fn keep_latest(&mut self, seed: u64) -> Vec<Digest> {
        let digest = |it: &Record| Some(Digest::of(seed, it.partition, it.key.as_ref()?));
        let mut latest = BTreeMap::new();
        for record in self.days.values().flatten() {
            if let Some(key) = digest(record) {
                let offset = latest.entry(key).or_insert(record.offset);
                *offset = record.offset.max(*offset);
            }
        }
        for records in self.days.values_mut() {
            records.retain(|it| {
                digest(it).is_none_or(|key| it.value.is_some() && latest[&key] == it.offset)
            });
        }
        latest.into_keys().collect()
    }

    /// Adds the columns that the records need, and says whether anything has changed.
    pub(crate) fn evolve(&self, columns: &mut Columns) -> bool {
        let mut has_changed = false;
        for codec in &self.codecs {
            has_changed |= columns.evolve(Some(codec.shape()));
        }
        has_changed | (self.has_raw && columns.evolve(None))
    }

    /// Writes the data files.
    pub(crate) fn convert(
        self,
        columns: &Columns,
        draft: &mut Draft<'_>,
        budget: &mut Budget,
    ) -> Result<Converted, Error> {
        let typed = self.codecs.iter().map(|it| (it, columns.plan(Some(it.shape())))).collect();
        let plans = Plans { raw: columns.plan(None), typed };
        let mut converted = Converted::default();
        let (mut unstored, mut unstored_bytes) = (Vec::new(), 0);
        let mut count = 0;
        for (day, records) in self.days {
            let mut records = records.into_iter();
            while records.len() > 0 {
                let mut writer = Writer::new(columns)?;
                for record in records.by_ref() {
                    draft.context.check_running()?;
                    if budget.steps() > self.steps_max {
                        let steps_per_record = budget.steps().div_ceil(count);
                        return Ok(Converted { steps_per_record, is_abandoned: true, ..converted });
                    }
                    count += 1;
                    let is_good = plans.push(&record, &mut writer, budget);
                    budget.end_value().map_err(Error::Unavailable)?;
                    if !is_good? {
                        *converted.bad.entry(record.partition).or_default() += 1;
                    }
                    if writer.memory_bytes() > draft.context.settings.batch_bytes {
                        break;
                    }
                }
                let file = writer.finish()?;
                unstored_bytes += file.bytes.len();
                unstored.push((file, vec![Some(day)]));
                if unstored_bytes > self.bytes_max / UNSTORED_DIVISOR {
                    converted.files.extend(draft.write(std::mem::take(&mut unstored), Data)?);
                    unstored_bytes = 0;
                }
            }
        }
        converted.files.extend(draft.write(unstored, Data)?);
        Ok(Converted { steps_per_record: budget.steps() / count.max(1), ..converted })
    }
}

impl Plans<'_> {
    /// Writes the row of a record. False if that is the row of a bad record.
    fn push(
        &self,
        record: &Record,
        writer: &mut Writer,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        use thetis_columns::Error::Row as Unfit;
        let headers: Vec<_> =
            record.headers.iter().map(|it| (&it.0[..], it.1.as_deref())).collect();
        let mut push = |content: Content<'_>, budget: &mut Budget| {
            let row = Row {
                partition: record.partition,
                offset: record.offset.cast_signed(),
                timestamp_micros: record.timestamp_ms * 1_000,
                key: record.key.as_deref(),
                headers: &headers,
                content,
            };
            writer.push(&row, budget)
        };
        let no_column = || Err(Unfit("the table has no room for its columns".to_owned()));
        let pushed = match (&record.encoding, &record.value) {
            (Encoding::Bad(reason), _) => Err(Unfit(reason.clone())),
            (Encoding::Raw, None) | (Encoding::Null, _) => push(Content::Null, budget),
            (Encoding::Raw, Some(value)) => self
                .raw
                .as_ref()
                .map_or_else(no_column, |plan| push(Content::Raw(plan, value), budget)),
            (Encoding::Typed(codec, payload), _) => {
                let known = self.typed.iter().find(|it| Arc::ptr_eq(it.0, codec));
                match (known.and_then(|it| it.1.as_ref()), codec.decode(payload, budget)) {
                    (Some(plan), Ok(value)) => {
                        push(Content::Value(plan, codec.shape(), &value), budget)
                    }
                    (None, _) => no_column(),
                    (_, Err(error)) => Err(Unfit(error.to_string())),
                }
            }
        };
        let Err(Unfit(reason)) = pushed else { return Ok(pushed.map(|()| true)?) };
        budget.end_value().map_err(Error::Unavailable)?;
        let bytes = record.value.as_deref().unwrap_or_default();
        push(Content::Bad { reason: &reason, bytes }, budget)?;
        Ok(false)
    }
}
