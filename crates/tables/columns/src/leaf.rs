//! The buffer of one Parquet column in the open row group. Values lie side by side in one allocation, and equal levels are
//! counted, so that a column of nulls takes no memory.

use std::mem::take;

use bytes::{Buf as _, BufMut as _, Bytes};
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl};
use parquet::data_type::{ByteArray, DataType};
use parquet::errors::Result;
use thetis_iceberg::Type;
use thetis_schema_formats::calendar::DAY_MICROS;
use thetis_schema_formats::value::Value;

use crate::layout::decimal_bytes;

/// Levels that are handed to the encoder at once, unless a row has more.
const BATCH_LEVELS: usize = 1024;

/// Where a value or a null stands in its row, in Parquet's terms.
#[derive(Clone, Copy, PartialEq, Default)]
pub(crate) struct Levels {
    /// How many of the optional and repeated nodes on its path are present.
    pub(crate) definition: i16,
    /// The depth of the list in which it begins an element; 0 begins a row.
    pub(crate) repetition: i16,
}

pub(crate) struct Leaf {
    pub(crate) r#type: Type,
    /// The definition level of a value.
    present: i16,
    /// The bytes of each value, if all have the same.
    width: Option<usize>,
    runs: Vec<(Levels, u16)>,
    data: Vec<u8>,
    /// The bytes of each value, without a `width`.
    lengths: Vec<u32>,
    rows: usize,
}

impl Leaf {
    pub(crate) fn new(r#type: Type, present: i16) -> Leaf {
        let width = match r#type {
            Type::Boolean => Some(1),
            Type::Int | Type::Date | Type::Float | Type::Decimal { precision: ..=9, .. } => Some(4),
            Type::Long | Type::Double | Type::Decimal { precision: 10..=18, .. } => Some(8),
            Type::Time | Type::Timestamp | Type::Timestamptz => Some(8),
            _ => None,
        };
        Leaf { r#type, present, width, runs: vec![], data: vec![], lengths: vec![], rows: 0 }
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&self.runs[..]) + self.data.len() + size_of_val(&self.lengths[..])
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    pub(crate) fn has_nan(&self) -> bool {
        match self.r#type {
            Type::Float => {
                self.data.as_chunks().0.iter().any(|it| f32::from_le_bytes(*it).is_nan())
            }
            Type::Double => {
                self.data.as_chunks().0.iter().any(|it| f64::from_le_bytes(*it).is_nan())
            }
            _ => false,
        }
    }

    /// Adds a null, or the levels of a value.
    pub(crate) fn push_levels(&mut self, levels: Levels) {
        self.rows += usize::from(levels.repetition == 0);
        match self.runs.last_mut() {
            Some((last, count)) if *last == levels && *count < u16::MAX => *count += 1,
            _ => self.runs.push((levels, 1)),
        }
    }

    /// Adds a value, or nothing if the column's type has no such value.
    pub(crate) fn push(&mut self, value: &Value<'_>, repetition: i16) -> Option<()> {
        match (&self.r#type, value) {
            (Type::String | Type::Binary, Value::String(it)) => self.put_sized(it.as_bytes())?,
            (Type::Binary, Value::Bytes(it)) => self.put_sized(it)?,
            (Type::Fixed(bytes), Value::Bytes(it)) if it.len() == *bytes as usize => {
                self.put_sized(it)?;
            }
            (Type::Uuid, Value::Uuid(it)) => self.put_sized(it)?,
            (Type::Boolean, Value::Boolean(it)) => self.put([u8::from(*it)]),
            (Type::Int | Type::Date, Value::Int(it)) => self.put(it.to_le_bytes()),
            (Type::Long, Value::Int(it)) => self.put(i64::from(*it).to_le_bytes()),
            // Readers fail on a time outside the day.
            (Type::Long | Type::Timestamp | Type::Timestamptz, Value::Long(it))
            | (Type::Time, Value::Long(it @ 0..DAY_MICROS)) => self.put(it.to_le_bytes()),
            (Type::Float, Value::Float(it)) => self.put(it.to_le_bytes()),
            (Type::Double, Value::Double(it)) => self.put(it.to_le_bytes()),
            (Type::Double, Value::Float(it)) => self.put(f64::from(*it).to_le_bytes()),
            (Type::Double, Value::Int(it)) => self.put(f64::from(*it).to_le_bytes()),
            (&Type::Decimal { precision, .. }, Value::Decimal(it)) => {
                self.put_decimal(*it, precision)?;
            }
            _ => return None,
        }
        self.push_levels(Levels { definition: self.present, repetition });
        Some(())
    }

    fn put<const BYTES: usize>(&mut self, bytes: [u8; BYTES]) {
        self.data.extend_from_slice(&bytes);
    }

    fn put_sized(&mut self, bytes: &[u8]) -> Option<()> {
        self.lengths.push(bytes.len().try_into().ok()?);
        self.data.extend_from_slice(bytes);
        Some(())
    }

    fn put_decimal(&mut self, digits: i128, precision: u8) -> Option<()> {
        if digits.unsigned_abs() >= 10_u128.checked_pow(precision.into())? {
            return None;
        }
        let Some(width) = self.width else {
            let unused = 16 - usize::from(decimal_bytes(precision));
            return self.put_sized(&digits.to_be_bytes()[unused..]);
        };
        self.data.extend_from_slice(&digits.to_le_bytes()[..width]);
        Some(())
    }

    /// Removes all rows, and returns each as a cell: the levels of its entries, each followed by the length and the bytes of
    /// its value. The cell is empty if the column at the top level is null.
    pub(crate) fn take_cells(&mut self) -> Vec<Vec<u8>> {
        let mut cells = Vec::<Vec<u8>>::with_capacity(take(&mut self.rows));
        let data = take(&mut self.data);
        let mut rest = &data[..];
        let mut lengths = take(&mut self.lengths).into_iter();
        let runs = take(&mut self.runs).into_iter();
        for levels in runs.flat_map(|(levels, count)| std::iter::repeat_n(levels, count.into())) {
            cells.extend((levels.repetition == 0).then(Vec::new));
            let Some(cell) = cells.last_mut().filter(|_| levels.definition > 0) else { continue };
            cell.put_i16(levels.definition);
            cell.put_i16(levels.repetition);
            if levels.definition == self.present {
                let length = lengths.next().inspect(|it| cell.put_u32(*it));
                let bytes = self.width.unwrap_or(length.unwrap_or(0) as usize);
                cell.put((&mut rest).take(bytes));
            }
        }
        cells
    }

    /// Adds a row that [`Leaf::take_cells`] has returned for the same column.
    pub(crate) fn push_cell(&mut self, mut cell: &[u8]) {
        if cell.is_empty() {
            self.push_levels(Levels::default());
        }
        while !cell.is_empty() {
            let levels = Levels { definition: cell.get_i16(), repetition: cell.get_i16() };
            self.push_levels(levels);
            if levels.definition == self.present {
                let length = self.width.is_none().then(|| cell.get_u32());
                self.lengths.extend(length);
                let bytes = self.width.unwrap_or(length.unwrap_or(0) as usize);
                self.data.put((&mut cell).take(bytes));
            }
        }
    }

    /// Keeps only so many rows.
    pub(crate) fn truncate(&mut self, rows: usize) {
        while self.rows > rows
            && let Some((levels, count)) = self.runs.last_mut()
        {
            self.rows -= usize::from(levels.repetition == 0);
            if levels.definition == self.present {
                let bytes = self.width.or_else(|| self.lengths.pop().map(|it| it as usize));
                self.data.truncate(self.data.len() - bytes.unwrap_or(0));
            }
            *count -= 1;
            self.runs.pop_if(|(_, count)| *count == 0);
        }
        // Otherwise failed rows could leave a large allocation in one column after another.
        self.data.shrink_to(2 * self.data.len());
        self.runs.shrink_to(2 * self.runs.len());
        self.lengths.shrink_to(2 * self.lengths.len());
    }

    /// Encodes all rows, and frees their memory.
    pub(crate) fn drain(&mut self, writer: &mut ColumnWriter<'_>) -> Result<()> {
        let data = Bytes::from(take(&mut self.data));
        let (fours, eights) =
            (data.as_chunks().0.iter().copied(), data.as_chunks().0.iter().copied());
        let mut rest = data.clone();
        let lengths = take(&mut self.lengths).into_iter();
        let slices = lengths.map(|bytes| ByteArray::from(rest.split_to(bytes as usize)));
        self.rows = 0;
        match writer {
            ColumnWriter::BoolColumnWriter(it) => self.encode(it, data.iter().map(|it| *it != 0)),
            ColumnWriter::Int32ColumnWriter(it) => self.encode(it, fours.map(i32::from_le_bytes)),
            ColumnWriter::Int64ColumnWriter(it) => self.encode(it, eights.map(i64::from_le_bytes)),
            ColumnWriter::FloatColumnWriter(it) => self.encode(it, fours.map(f32::from_le_bytes)),
            ColumnWriter::DoubleColumnWriter(it) => self.encode(it, eights.map(f64::from_le_bytes)),
            ColumnWriter::ByteArrayColumnWriter(it) => self.encode(it, slices),
            ColumnWriter::FixedLenByteArrayColumnWriter(it) => {
                self.encode(it, slices.map(Into::into))
            }
            ColumnWriter::Int96ColumnWriter(_) => unreachable!("no type is laid out as INT96"),
        }
    }

    fn encode<T: DataType>(
        &mut self,
        writer: &mut ColumnWriterImpl<'_, T>,
        mut values: impl Iterator<Item = T::T>,
    ) -> Result<()> {
        let (mut batch, mut definitions, mut repetitions) = (Vec::new(), Vec::new(), Vec::new());
        for (levels, count) in take(&mut self.runs) {
            if levels.repetition == 0 && definitions.len() >= BATCH_LEVELS {
                writer.write_batch(&batch, Some(&definitions), Some(&repetitions))?;
                batch.clear();
                definitions.clear();
                repetitions.clear();
            }
            let end = definitions.len() + usize::from(count);
            definitions.resize(end, levels.definition);
            repetitions.resize(end, levels.repetition);
            if levels.definition == self.present {
                batch.extend(values.by_ref().take(count.into()));
            }
        }
        writer.write_batch(&batch, Some(&definitions), Some(&repetitions)).map(drop)
    }
}
