//! Reads Parquet files by field id, with one read for the footer and one for each row group.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use parquet::column::reader::ColumnReaderImpl;
use parquet::data_type::{ByteArrayType, DataType};
use parquet::errors::ParquetError;
use parquet::file::metadata::{
    ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData,
};
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::schema::types::{BasicTypeInfo, SchemaDescriptor};

use crate::Error;

/// Bytes of the first read, at the end of a file. It gets all of a small file.
const TAIL_BYTES: u64 = if cfg!(test) { 1 << 10 } else { 256 << 10 };
/// Rows that are decoded at once.
pub(crate) const BATCH_ROWS_MAX: usize = 1024;

/// A file to read.
pub trait Input {
    /// Its bytes.
    fn size(&self) -> u64;

    /// A part of it, within its size.
    ///
    /// # Errors
    /// The reason ends the work, as [`Error::Input`].
    fn read(&self, range: Range<u64>) -> Result<Bytes, String>;
}

impl Input for Bytes {
    fn size(&self) -> u64 {
        Bytes::len(self) as u64
    }

    fn read(&self, range: Range<u64>) -> Result<Bytes, String> {
        Window { start: 0, bytes: self.clone() }.slice(range).map_err(|it| it.to_string())
    }
}

/// The size of a file, and a function that reads parts of it.
pub struct Ranged<F: Fn(Range<u64>) -> Result<Bytes, String>>(pub u64, pub F);

impl<F: Fn(Range<u64>) -> Result<Bytes, String>> Input for Ranged<F> {
    fn size(&self) -> u64 {
        self.0
    }

    fn read(&self, range: Range<u64>) -> Result<Bytes, String> {
        self.1(range)
    }
}

/// A part of a file, addressed as in the whole.
struct Window {
    start: u64,
    bytes: Bytes,
}

impl Window {
    fn slice(&self, range: Range<u64>) -> Result<Bytes, ParquetError> {
        if ![self.start, range.start, range.end, self.len()].is_sorted() {
            return Err(ParquetError::EOF(format!("the bytes {range:?} are missing")));
        }
        let within = |offset: u64| usize::try_from(offset - self.start);
        Ok(self.bytes.slice(within(range.start)?..within(range.end)?))
    }

    /// Another part, which is only read if this one lacks it.
    fn moved(&self, input: &dyn Input, range: Range<u64>) -> Result<Window, Error> {
        if range.end > input.size() {
            return Err(damaged());
        }
        let start = range.start;
        let bytes = self.slice(range.clone()).or_else(|_| input.read(range));
        Ok(Window { start, bytes: bytes.map_err(Error::Input)? })
    }
}

impl Length for Window {
    fn len(&self) -> u64 {
        self.start + self.bytes.size()
    }
}

impl ChunkReader for Window {
    type T = bytes::buf::Reader<Bytes>;

    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        Ok(self.slice(start..self.len())?.reader())
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        self.slice(start..start.saturating_add(length as u64))
    }
}

pub(crate) fn damaged() -> Error {
    Error::File("it is damaged".to_owned())
}

pub(crate) fn id_of(node: &BasicTypeInfo) -> Option<i32> {
    node.has_id().then(|| node.id())
}

pub(crate) struct Reader<'a> {
    input: &'a dyn Input,
    tail: Window,
    pub(crate) metadata: ParquetMetaData,
}

impl<'a> Reader<'a> {
    pub(crate) fn open(input: &'a dyn Input) -> Result<Reader<'a>, Error> {
        let size = input.size();
        let start = size.saturating_sub(TAIL_BYTES);
        let tail = Window { start, bytes: input.read(start..size).map_err(Error::Input)? };
        let length = tail.bytes.strip_suffix(b"PAR1").and_then(|it| it.last_chunk());
        let length = u32::from_le_bytes(*length.ok_or_else(damaged)?);
        let start = size.checked_sub(u64::from(length) + 8).ok_or_else(damaged)?;
        let footer = tail.moved(input, start..size - 8)?;
        Ok(Reader { input, tail, metadata: ParquetMetaDataReader::decode_metadata(&footer.bytes)? })
    }

    pub(crate) fn schema(&self) -> &SchemaDescriptor {
        self.metadata.file_metadata().schema_descr()
    }

    pub(crate) fn has_column(&self, id: i32) -> bool {
        self.schema().columns().iter().any(|it| id_of(it.get_basic_info()) == Some(id))
    }

    /// Reads one row group after the other.
    pub(crate) fn groups(
        &self,
        is_wanted: impl Fn(i32) -> bool,
    ) -> impl Iterator<Item = Result<Group<'_>, Error>> {
        self.metadata.row_groups().iter().map(move |metadata| self.group(metadata, &is_wanted))
    }

    /// Reads from the first to the last of the columns whose ids are wanted.
    pub(crate) fn group<'g>(
        &self,
        metadata: &'g RowGroupMetaData,
        is_wanted: &dyn Fn(i32) -> bool,
    ) -> Result<Group<'g>, Error> {
        let (mut start, mut end) = (self.input.size(), 0);
        for chunk in metadata.columns() {
            let range = range_of(chunk).ok_or_else(damaged)?;
            if id_of(chunk.column_descr().get_basic_info()).is_some_and(is_wanted) {
                (start, end) = (start.min(range.start), end.max(range.end));
            }
        }
        let window = Arc::new(self.tail.moved(self.input, start..end.max(start))?);
        let rows = metadata.num_rows().try_into().map_err(|_| damaged())?;
        Ok(Group { metadata, window, rows })
    }
}

/// Calls `each` with the position and the value of each row that is not null in a column of text.
///
/// # Errors
/// The file cannot be read.
pub fn read_texts(
    input: impl Input,
    id: i32,
    mut each: impl FnMut(u64, &str),
) -> Result<(), Error> {
    let reader = Reader::open(&input)?;
    if !reader.has_column(id) {
        return Ok(());
    }
    let mut position = 0;
    for group in reader.groups(|it| it == id) {
        let group = group?;
        let mut cursor = group.cursor::<ByteArrayType>(id)?;
        for _ in 0..group.rows {
            if let Some(value) = cursor.optional()? {
                each(position, &String::from_utf8_lossy(value.data()));
            }
            position += 1;
        }
    }
    Ok(())
}

fn range_of(chunk: &ColumnChunkMetaData) -> Option<Range<u64>> {
    let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset());
    let start = u64::try_from(start).ok()?;
    Some(start..start + u64::try_from(chunk.compressed_size()).ok()?)
}

/// A row group in memory, still compressed.
pub(crate) struct Group<'a> {
    pub(crate) metadata: &'a RowGroupMetaData,
    pub(crate) rows: usize,
    window: Arc<Window>,
}

impl Group<'_> {
    pub(crate) fn column<T: DataType>(&self, index: usize) -> Result<ColumnReaderImpl<T>, Error> {
        let chunk = self.metadata.column(index);
        let pages = SerializedPageReader::new(self.window.clone(), chunk, self.rows, None)?;
        Ok(ColumnReaderImpl::new(chunk.column_descr_ptr(), Box::new(pages)))
    }

    /// The values of a column that is in no list or map.
    pub(crate) fn cursor<T: DataType>(&self, id: i32) -> Result<Cursor<T>, Error> {
        let wanted = (Some(id), T::get_physical_type(), 0);
        let mut columns = self.metadata.schema_descr().columns().iter().enumerate();
        let (index, column) = columns
            .find(|(_, it)| {
                (id_of(it.get_basic_info()), it.physical_type(), it.max_rep_level()) == wanted
            })
            .ok_or_else(|| Error::File(format!("it has no {} column of id {id}", wanted.1)))?;
        let (reader, present) = (self.column(index)?, column.max_def_level());
        Ok(Cursor { reader, id, present, levels: Vec::new(), values: Vec::new() })
    }
}

pub(crate) struct Cursor<T: DataType> {
    reader: ColumnReaderImpl<T>,
    id: i32,
    present: i16,
    /// What is left of a batch, in reverse order.
    levels: Vec<i16>,
    values: Vec<T::T>,
}

impl<T: DataType> Cursor<T> {
    /// The value in the next row.
    pub(crate) fn optional(&mut self) -> Result<Option<T::T>, Error> {
        let Cursor { reader, levels, values, .. } = self;
        if levels.is_empty() {
            let (rows, ..) = reader.read_records(BATCH_ROWS_MAX, Some(levels), None, values)?;
            levels.resize(rows, 0);
            levels.reverse();
            values.reverse();
        }
        let is_present = levels.pop().ok_or_else(damaged)? == self.present;
        Ok(values.pop_if(|_| is_present))
    }

    pub(crate) fn required(&mut self) -> Result<T::T, Error> {
        self.optional()?.ok_or_else(|| Error::File(format!("its column {} has a null", self.id)))
    }
}
