//! Turns the records of a batch into data files.

use std::collections::BTreeMap;

use thetis_columns::Error::Row as Unfit;
use thetis_columns::{Columns, Content, File, Plan, Row, Writer};
use thetis_iceberg::Content::Data;
use thetis_iceberg::{DataFile, Partition};
use thetis_schema_formats::Budget;

use crate::batch::{Form, Pending};
use crate::draft::Draft;
use crate::{Batch, Encoding, Error};

/// Finished files are stored when they have this fraction of the bytes of a batch.
const UNSTORED_DIVISOR: usize = 8;

/// The data files of a batch.
#[derive(Default)]
pub(crate) struct Converted {
    pub(crate) files: Vec<DataFile>,
    /// For each file, the positions of the rows that only mark the deletion of a key. The commit deletes them at once.
    pub(crate) markers: Vec<Vec<u64>>,
    /// How many records of each partition have an error.
    pub(crate) bad: BTreeMap<i32, u64>,
    pub(crate) steps_per_record: usize,
    /// Whether it ran out of steps before the last record. A smaller batch has to take its place.
    pub(crate) is_abandoned: bool,
}

/// How the values of a batch go into columns.
struct Plans<'a> {
    forms: &'a [Form],
    typed: Vec<Option<Plan>>,
    raw: Option<Plan>,
    is_keyed: bool,
}

/// Writes the data files.
pub(crate) fn convert(
    batch: Batch,
    is_keyed: bool,
    columns: &Columns,
    draft: &mut Draft<'_>,
    budget: &mut Budget,
) -> Result<Converted, Error> {
    let typed = batch.forms.iter().map(|it| columns.plan(Some(it.shape()))).collect();
    let plans = Plans { forms: &batch.forms, typed, raw: columns.plan(None), is_keyed };
    let mut converted = Converted::default();
    let mut unstored: Vec<(File, Partition)> = Vec::new();
    let (mut count, mut unstored_bytes) = (0, 0);
    for (day, records) in batch.days {
        let mut records = records.into_iter();
        while records.len() > 0 {
            let (mut writer, mut markers) = (Writer::new(columns)?, Vec::new());
            for pending in records.by_ref() {
                draft.context.check_running()?;
                if budget.steps() > batch.steps_max {
                    let steps_per_record = budget.steps().div_ceil(count);
                    return Ok(Converted { steps_per_record, is_abandoned: true, ..converted });
                }
                count += 1;
                markers.extend(plans.is_marker(&pending).then_some(writer.rows()));
                let is_whole = plans.push(&pending, &mut writer, budget);
                budget.end_value().map_err(Error::Unavailable)?;
                if !is_whole? {
                    *converted.bad.entry(pending.record.partition).or_default() += 1;
                }
                if writer.memory_bytes() > draft.context.settings.batch_bytes {
                    break;
                }
            }
            let file = writer.finish()?;
            unstored_bytes += file.bytes.len();
            unstored.push((file, Partition::Own(vec![Some(day)])));
            converted.markers.push(markers);
            if unstored_bytes > batch.bytes_max / UNSTORED_DIVISOR {
                converted.files.extend(draft.write(std::mem::take(&mut unstored), Data)?);
                unstored_bytes = 0;
            }
        }
    }
    converted.files.extend(draft.write(unstored, Data)?);
    Ok(Converted { steps_per_record: budget.steps() / count.max(1), ..converted })
}

impl Plans<'_> {
    fn is_marker(&self, pending: &Pending) -> bool {
        self.is_keyed && pending.deletes && pending.record.key.is_some()
    }

    /// Writes the row of a record. False if that has an error.
    fn push(
        &self,
        pending: &Pending,
        writer: &mut Writer,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let record = &pending.record;
        let headers = Vec::from_iter(record.headers.iter().map(|it| (&it.0[..], it.1.as_deref())));
        let image = pending.image.as_deref();
        let note = image.and_then(|it| serde_json::to_string(it.note.as_ref()?).ok());
        let row = Row {
            partition: record.partition,
            offset: record.offset.cast_signed(),
            timestamp_micros: pending.micros,
            key: record.key.as_deref(),
            decoded_key: record.decoded_key.as_deref(),
            source: image.map_or(pending.source(), |it| it.source.as_deref()),
            note: note.as_deref(),
            headers: &headers,
            content: image.map_or(Content::Null, |it| Content::Cells(&it.cells)),
            error: image.and_then(|it| it.error.as_deref()),
            stored: record.value.as_deref().unwrap_or_default(),
        };
        let pushed = match (&record.encoding, &record.value) {
            _ if image.is_some() || self.is_marker(pending) => writer.push(&row, budget),
            (Encoding::Bad(reason), _) => Err(Unfit(reason.clone())),
            (Encoding::Raw, None) | (Encoding::Null, _) => writer.push(&row, budget),
            (Encoding::Raw, Some(value)) => {
                (self.raw.as_ref().ok_or_else(no_room)).and_then(|plan| {
                    writer.push(&Row { content: Content::Raw(plan, value), ..row }, budget)
                })
            }
            (Encoding::Typed(..), _) => self.push_typed(pending, &row, writer, budget),
        };
        let Err(Unfit(reason)) = pushed else { return Ok(pushed?) };
        budget.end_value().map_err(Error::Unavailable)?;
        Ok(writer.push(&Row { error: Some(&reason), ..row }, budget)?)
    }

    fn push_typed(
        &self,
        pending: &Pending,
        row: &Row<'_>,
        writer: &mut Writer,
        budget: &mut Budget,
    ) -> Result<bool, thetis_columns::Error> {
        let (place, payload) = Form::of(self.forms, &pending.record).ok_or_else(no_room)?;
        let (form, plan) = (&self.forms[place], self.typed[place].as_ref().ok_or_else(no_room)?);
        let (mut value, flaw) = form.codec.salvage(payload, budget).map_err(|it| Unfit(it.0))?;
        if let Some(envelope) = &form.envelope {
            value = envelope.after(value);
        }
        let error = flaw.map(String::from);
        let content = Content::Value(plan, form.shape(), &value);
        writer.push(&Row { content, error: error.as_deref(), ..*row }, budget)
    }
}

fn no_room() -> thetis_columns::Error {
    Unfit("the table has no room for its columns".to_owned())
}
