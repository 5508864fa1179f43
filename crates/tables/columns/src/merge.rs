//! Copies the rows of a file into another, one column at a time and without assembling them. Columns are matched by id. A
//! column that the file lacks is null, and learns from its nearest relative which structs and list elements around it exist.

use std::collections::HashMap;
use std::ops::Range;

use parquet::basic::{ConvertedType, Repetition, Type as Physical};
use parquet::data_type::{
    BoolType, ByteArrayType, DataType, DoubleType, FixedLenByteArrayType, FloatType, Int32Type,
    Int64Type,
};
use parquet::schema::types::{ColumnDescriptor, SchemaDescriptor, Type as Node};
use thetis_iceberg::Type;
use thetis_schema_formats::value::Value;

use crate::input::{BATCH_ROWS_MAX, Group, Reader, damaged, id_of};
use crate::layout::decimal_from;
use crate::leaf::{Leaf, Levels};
use crate::output::{Output, ROW_GROUP_BYTES};
use crate::{Error, Input};

/// Uncompressed bytes that are copied in one step, unless a single row has more.
const SLICE_BYTES_MAX: usize = 2 * ROW_GROUP_BYTES;
/// Bytes of a column that are decoded at once, on average.
const BATCH_BYTES: usize = 1 << 20;
/// What a decoded value takes besides its bytes.
const DECODED_VALUE_BYTES: i64 = 32;

/// The way from the root of a schema to a column.
#[derive(Clone)]
struct Path {
    /// Of each node below the root. The repeated group of a list or map has none.
    ids: Vec<Option<i32>>,
    /// The highest levels of the root and of each node.
    levels: Vec<Levels>,
}

/// How a column of the output is filled.
struct Route {
    /// The column of the input, or its nearest relative there; `None` if the whole top-level column is missing.
    column: Option<usize>,
    /// For each definition level of that.
    cells: Vec<Cell>,
    /// Higher levels repeat a list that only the relative is in.
    repetition_max: i16,
}

#[derive(Clone, Copy)]
enum Cell {
    Value,
    Null(i16),
    /// A null in a required column.
    Invalid,
}

/// Some rows of a row group.
struct Slice<'a> {
    group: &'a Group<'a>,
    rows: Range<usize>,
    /// The position of the first in the file.
    position: u64,
    /// The deleted positions among them.
    deleted: &'a [u64],
}

pub(crate) fn append(
    output: &mut Output,
    last_id: i32,
    input: &dyn Input,
    deleted: &[u64],
) -> Result<(), Error> {
    let reader = Reader::open(input)?;
    let routes = routes(reader.schema(), &output.schema, last_id)?;
    let mut position = 0;
    for group in reader.groups(|_| true) {
        let group = &group?;
        let (mut start, mut step) = (0, group.rows);
        // The footer does not tell how large a row group is once its dictionaries are expanded.
        while start < group.rows {
            let rows = start..group.rows.min(start + step);
            let end = position + rows.len() as u64;
            let deleted = &deleted[deleted.partition_point(|it| *it < position)..];
            let deleted = &deleted[..deleted.partition_point(|it| *it < end)];
            if (Slice { group, rows: rows.clone(), position, deleted }).copy(&routes, output)? {
                (start, position, step) = (rows.end, end, step + 1 + step / 8);
            } else {
                output.roll_back();
                step = rows.len() / 2;
            }
        }
    }
    Ok(())
}

/// Adds the rows at these sorted positions to the leaves that are wanted. False if they take more than `room` bytes.
pub(crate) fn pick(
    output: &mut Output,
    last_id: i32,
    input: &dyn Input,
    positions: &[u64],
    is_wanted: impl Fn(usize) -> bool,
    mut room: usize,
) -> Result<bool, Error> {
    let reader = Reader::open(input)?;
    let routes = routes(reader.schema(), &output.schema, last_id)?;
    let mut end = 0_u64;
    for metadata in reader.metadata.row_groups() {
        let start = end;
        end = start.saturating_add(metadata.num_rows().try_into().map_err(|_| damaged())?);
        let [from, to] = [start, end].map(|bound| positions.partition_point(|it| *it < bound));
        let picked = &positions[from..to];
        let Some((&first, &last)) = picked.first().zip(picked.last()) else { continue };
        let row = |position| usize::try_from(position - start).map_err(|_| damaged());
        let slice = &Slice {
            group: &reader.group(metadata, &|_| true)?,
            rows: row(first)?..row(last + 1)?,
            position: first,
            deleted: &Vec::from_iter((first..last).filter(|it| picked.binary_search(it).is_err())),
        };
        for (index, leaf) in output.leaves.iter_mut().enumerate().filter(|it| is_wanted(it.0)) {
            let route = &routes[index];
            let Some(column) = route.column else { continue };
            let bytes_max = leaf.bytes().saturating_add(room);
            Transfer { slice, route, column, leaf, bytes_max }.run()?;
            let Some(left) = bytes_max.checked_sub(leaf.bytes()) else { return Ok(false) };
            room = left;
            if leaf.rows() != to {
                return Err(damaged());
            }
        }
    }
    Ok(true)
}

fn paths(schema: &SchemaDescriptor) -> Vec<Path> {
    fn walk(node: &Node, path: &Path, all: &mut Vec<Path>) {
        if node.is_primitive() {
            return all.push(path.clone());
        }
        for child in node.get_fields() {
            let info = child.get_basic_info();
            let is_repeated = info.repetition() == Repetition::REPEATED;
            let mut path = path.clone();
            let mut levels = path.levels[path.ids.len()];
            levels.definition += i16::from(info.repetition() != Repetition::REQUIRED);
            levels.repetition += i16::from(is_repeated);
            path.ids.push(id_of(info).filter(|_| !is_repeated));
            path.levels.push(levels);
            walk(child, &path, all);
        }
    }
    let mut all = Vec::new();
    walk(
        schema.root_schema(),
        &Path { ids: Vec::new(), levels: vec![Levels::default()] },
        &mut all,
    );
    all
}

fn routes(
    from: &SchemaDescriptor,
    to: &SchemaDescriptor,
    last_id: i32,
) -> Result<Vec<Route>, Error> {
    let sources = paths(from);
    let mut by_prefix = HashMap::new();
    let mut by_id = HashMap::new();
    for (index, path) in sources.iter().enumerate() {
        let column = from.column(index);
        // A copy would lose its values. Other ids that the output lacks are those of dropped columns.
        let id = id_of(column.get_basic_info()).filter(|id| *id <= last_id).ok_or_else(|| {
            Error::File(format!("the table's schema lacks its column {}", column.path()))
        })?;
        by_id.insert(id, index);
        by_prefix.extend((1..=path.ids.len()).map(|nodes| (&path.ids[..nodes], index)));
    }
    let route = |(target, descriptor): (&Path, &std::sync::Arc<ColumnDescriptor>)| {
        let nodes = target.ids.len();
        let nearest =
            (1..=nodes).rev().find_map(|it| Some((it, *by_prefix.get(&target.ids[..it])?)));
        let (shared, column) = (nearest.map_or(0, |it| it.0), nearest.map(|it| it.1));
        let source = column.map_or(&target.levels[..1], |it| &sources[it].levels);
        let is_alike = match by_id.get(&descriptor.get_basic_info().id()) {
            Some(same) => shared == nodes && has_same_unit(&from.column(*same), descriptor),
            None => shared < nodes,
        };
        let repetition_max = target.levels[shared].repetition;
        if !is_alike || source[shared].repetition != repetition_max {
            return Err(Error::File(format!("its column {} has another form", descriptor.path())));
        }
        let cells = (0..=source[source.len() - 1].definition).map(|definition| {
            let present = source[1..=shared].partition_point(|it| it.definition <= definition);
            match target.levels.get(present + 1) {
                None => Cell::Value,
                Some(next) if next.definition == target.levels[present].definition => Cell::Invalid,
                Some(_) => Cell::Null(target.levels[present].definition),
            }
        });
        Ok(Route { column, cells: cells.collect(), repetition_max })
    };
    paths(to).iter().zip(to.columns()).map(route).collect()
}

/// Whether the stored numbers mean the same. Another program may count time in other units.
fn has_same_unit(from: &ColumnDescriptor, to: &ColumnDescriptor) -> bool {
    match to.converted_type() {
        ConvertedType::DECIMAL => from.type_scale() == to.type_scale(),
        ConvertedType::TIME_MICROS | ConvertedType::TIMESTAMP_MICROS => {
            from.converted_type() == to.converted_type()
                || from.logical_type_ref() == to.logical_type_ref()
        }
        _ => !matches!(from.converted_type(), ConvertedType::UINT_32 | ConvertedType::UINT_64),
    }
}

impl Slice<'_> {
    /// Returns false, with a part of the rows written, if they are too large for one step.
    fn copy(&self, routes: &[Route], output: &mut Output) -> Result<bool, Error> {
        let kept = self.rows.len() - self.deleted.chunk_by(|a, b| a == b).count();
        let mut room = if self.rows.len() == 1 { usize::MAX } else { SLICE_BYTES_MAX };
        for (route, leaf) in routes.iter().zip(&mut output.leaves) {
            let bytes_max = leaf.bytes().saturating_add(room);
            match (route.column, route.cells[0]) {
                (Some(column), _) => {
                    Transfer { slice: self, route, column, leaf, bytes_max }.run()?
                }
                (None, Cell::Null(_)) => {
                    (0..kept).for_each(|_| leaf.push_levels(Levels::default()))
                }
                (None, _) => return Err(Error::File("it lacks a required column".to_owned())),
            }
            let Some(left) = bytes_max.checked_sub(leaf.bytes()) else { return Ok(false) };
            room = left;
            if leaf.rows() != output.open_rows + kept {
                return Err(damaged());
            }
        }
        output.accept(kept).map(|()| true)
    }
}

/// The copying of one column of a slice. It ends early when the leaf has more than `bytes_max`.
struct Transfer<'a> {
    slice: &'a Slice<'a>,
    route: &'a Route,
    column: usize,
    leaf: &'a mut Leaf,
    bytes_max: usize,
}

impl Transfer<'_> {
    fn run(self) -> Result<(), Error> {
        match self.slice.group.metadata.column(self.column).column_type() {
            Physical::BOOLEAN => self.typed::<BoolType>(|it, _| Some(Value::Boolean(*it))),
            Physical::INT32 => self.typed::<Int32Type>(|it, r#type| match r#type {
                Type::Decimal { .. } => Some(Value::Decimal((*it).into())),
                _ => Some(Value::Int(*it)),
            }),
            Physical::INT64 => self.typed::<Int64Type>(|it, r#type| match r#type {
                Type::Decimal { .. } => Some(Value::Decimal((*it).into())),
                _ => Some(Value::Long(*it)),
            }),
            Physical::FLOAT => self.typed::<FloatType>(|it, _| Some(Value::Float(*it))),
            Physical::DOUBLE => self.typed::<DoubleType>(|it, _| Some(Value::Double(*it))),
            Physical::BYTE_ARRAY => self.typed::<ByteArrayType>(|it, to| from_bytes(it.data(), to)),
            Physical::FIXED_LEN_BYTE_ARRAY => {
                self.typed::<FixedLenByteArrayType>(|it, to| from_bytes(it.data(), to))
            }
            Physical::INT96 => Err(Error::File("it has a column of type INT96".to_owned())),
        }
    }

    fn typed<T: DataType>(
        self,
        convert: impl for<'v> Fn(&'v T::T, &Type) -> Option<Value<'v>>,
    ) -> Result<(), Error> {
        let Transfer { slice, route, column, leaf, bytes_max } = self;
        let chunk = slice.group.metadata.column(column);
        let misfit = || Error::File(format!("a value does not fit {}", chunk.column_path()));
        let bytes =
            chunk.num_values().saturating_mul(DECODED_VALUE_BYTES).max(chunk.uncompressed_size());
        let row_bytes = usize::try_from(bytes).map_err(|_| damaged())? / slice.group.rows;
        let batch_rows = (BATCH_BYTES / (1 + row_bytes)).clamp(1, BATCH_ROWS_MAX);
        let mut reader = slice.group.column::<T>(column)?;
        reader.skip_records(slice.rows.start)?;
        let (mut position, mut deleted, mut is_deleted) = (slice.position, slice.deleted, false);
        for start in slice.rows.clone().step_by(batch_rows) {
            let (mut definitions, mut repetitions, mut values) = (vec![], vec![], vec![]);
            let rows = batch_rows.min(slice.rows.end - start);
            let (.., levels) = reader.read_records(
                rows,
                Some(&mut definitions),
                Some(&mut repetitions),
                &mut values,
            )?;
            definitions.resize(levels, 0);
            repetitions.resize(levels, 0);
            let mut values = values.iter();
            for (definition, repetition) in definitions.into_iter().zip(repetitions) {
                if repetition == 0 {
                    let hits = deleted.iter().take_while(|it| **it == position).count();
                    (position, deleted, is_deleted) = (position + 1, &deleted[hits..], hits > 0);
                }
                let cell = route.cells.get(usize::from(definition.cast_unsigned()));
                let value = if matches!(cell, Some(Cell::Value)) { values.next() } else { None };
                match cell {
                    _ if is_deleted || repetition > route.repetition_max => {}
                    Some(&Cell::Null(definition)) => {
                        leaf.push_levels(Levels { definition, repetition });
                    }
                    _ => {
                        let value = value.and_then(|it| convert(it, &leaf.r#type));
                        value.and_then(|it| leaf.push(&it, repetition)).ok_or_else(misfit)?;
                    }
                }
                if leaf.bytes() > bytes_max {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

fn from_bytes<'a>(bytes: &'a [u8], r#type: &Type) -> Option<Value<'a>> {
    Some(match r#type {
        Type::Decimal { .. } => Value::Decimal(decimal_from(bytes)?),
        Type::Uuid => Value::Uuid(bytes.try_into().ok()?),
        Type::String => Value::String(str::from_utf8(bytes).ok()?.into()),
        _ => Value::Bytes(bytes.into()),
    })
}
