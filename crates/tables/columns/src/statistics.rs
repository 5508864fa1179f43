//! Iceberg's statistics of a file, from those of its row groups. Readers skip files by them, so what is in doubt is left out.

use std::cmp::Ordering;

use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use parquet::file::statistics::Statistics;
use parquet::schema::types::SchemaDescriptor;
use thetis_iceberg::{ColumnStatistics, Type};

use crate::layout::decimal_from;
use crate::leaf::Leaf;

/// Columns with statistics in a manifest: the oldest ones outside lists and maps.
const STATISTICS_COLUMNS_MAX: usize = 100;

/// Whether the statistics of a file prove that it has no value in a column outside lists and maps.
#[must_use]
pub fn is_all_null(statistics: &[ColumnStatistics], id: i32) -> bool {
    match statistics.iter().find(|it| it.id == id) {
        Some(it) => it.nulls.is_some() && it.nulls == it.values,
        // The file is older than the column.
        None => {
            (1..STATISTICS_COLUMNS_MAX).contains(&statistics.len())
                && statistics.iter().all(|it| it.id < id)
        }
    }
}

/// A bound in a form that can be compared.
#[derive(PartialEq, PartialOrd)]
enum Bound<'a> {
    Integer(i128),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8]),
}

pub(crate) fn of(
    schema: &SchemaDescriptor,
    leaves: &[Leaf],
    groups: &[RowGroupMetaData],
    bound_bytes_max: usize,
) -> Vec<ColumnStatistics> {
    let flat = schema.columns().iter().enumerate().filter(|(_, it)| it.max_rep_level() == 0);
    let mut flat = Vec::from_iter(flat.map(|(index, it)| (it.get_basic_info().id(), index)));
    flat.sort_unstable();
    Vec::from_iter(flat.into_iter().take(STATISTICS_COLUMNS_MAX).map(|(id, index)| {
        let chunks = Vec::from_iter(groups.iter().map(|group| group.column(index)));
        let r#type = &leaves[index].r#type;
        let sum = |count: fn(&ColumnChunkMetaData) -> Option<u64>| {
            chunks.iter().map(|it| count(it)).sum::<Option<u64>>()
        };
        // The encoder leaves an upper bound whole if no shorter one exists.
        let bound = |side| bound(r#type, &chunks, side).filter(|it| it.len() <= bound_bytes_max);
        let (lower, upper) = bound(Ordering::Less).zip(bound(Ordering::Greater)).unzip();
        ColumnStatistics {
            id,
            bytes: sum(|it| it.compressed_size().try_into().ok()),
            values: sum(|it| it.num_values().try_into().ok()),
            nulls: sum(|it| it.statistics()?.null_count_opt()),
            nans: sum(|it| Some(it.statistics()?.nan_count_opt().unwrap_or(0)))
                .filter(|_| matches!(r#type, Type::Float | Type::Double)),
            lower,
            upper,
        }
    }))
}

/// The bound on one side of all values, in Iceberg's binary form. A row group with a NaN has none.
fn bound(r#type: &Type, chunks: &[&ColumnChunkMetaData], side: Ordering) -> Option<Vec<u8>> {
    let mut outermost = None;
    for chunk in chunks {
        let statistics = chunk.statistics()?;
        if u64::try_from(chunk.num_values()) == Ok(statistics.null_count_opt()?) {
            continue;
        }
        let bytes =
            if side.is_lt() { statistics.min_bytes_opt() } else { statistics.max_bytes_opt() };
        let bound = decode(r#type, statistics, bytes?)?;
        if outermost.as_ref().is_none_or(|(it, _)| bound.partial_cmp(it) == Some(side)) {
            outermost = Some((bound, bytes?));
        }
    }
    // Some readers take the two zeros as equal, and others do not.
    let zero: f32 = if side.is_lt() { -0.0 } else { 0.0 };
    Some(match (outermost?, r#type) {
        ((Bound::Float(0.0), _), _) => zero.to_le_bytes().to_vec(),
        ((Bound::Double(0.0), _), _) => f64::from(zero).to_le_bytes().to_vec(),
        ((Bound::Integer(digits), _), Type::Decimal { .. }) => {
            let sign_bits = digits.leading_zeros().max(digits.leading_ones());
            digits.to_be_bytes()[(sign_bits as usize - 1) / 8..].to_vec()
        }
        ((_, bytes), _) => bytes.to_vec(),
    })
}

fn decode<'a>(r#type: &Type, statistics: &Statistics, bytes: &'a [u8]) -> Option<Bound<'a>> {
    Some(match statistics {
        Statistics::Int32(_) => Bound::Integer(i32::from_le_bytes(bytes.try_into().ok()?).into()),
        Statistics::Int64(_) => Bound::Integer(i64::from_le_bytes(bytes.try_into().ok()?).into()),
        Statistics::Float(_) => Bound::Float(f32::from_le_bytes(bytes.try_into().ok()?)),
        Statistics::Double(_) => Bound::Double(f64::from_le_bytes(bytes.try_into().ok()?)),
        _ if matches!(r#type, Type::Decimal { .. }) => Bound::Integer(decimal_from(bytes)?),
        _ => Bound::Bytes(bytes),
    })
}
