//! The Parquet schema for Iceberg's columns, as Iceberg's specification lays it out.

use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::Result;
use parquet::schema::types::{Type as Node, TypePtr};
use thetis_iceberg::{Field, Type};

/// The fields without parts in a column, in the order of Parquet's columns.
pub(crate) fn leaves(field: &Field) -> Vec<&Field> {
    match field.r#type {
        Type::Struct(_) | Type::List(_) | Type::Map(..) => {
            field.r#type.children().into_iter().flat_map(leaves).collect()
        }
        _ => vec![field],
    }
}

pub(crate) fn message(fields: &[Field]) -> Result<TypePtr> {
    Node::group_type_builder("table").with_fields(nodes(fields)?).build().map(Arc::new)
}

/// Leaves out empty structs, which only another program adds.
fn nodes<'a>(fields: impl IntoIterator<Item = &'a Field>) -> Result<Vec<TypePtr>> {
    let fields = fields.into_iter().filter(|it| !leaves(it).is_empty());
    fields.map(|it| node(it).map(Arc::new)).collect()
}

fn node(field: &Field) -> Result<Node> {
    let repetition = if field.required { Repetition::REQUIRED } else { Repetition::OPTIONAL };
    let group = || {
        Node::group_type_builder(&field.name).with_repetition(repetition).with_id(Some(field.id))
    };
    let repeated = |logical, name| {
        let entry = Node::group_type_builder(name).with_repetition(Repetition::REPEATED);
        let entry = entry.with_fields(nodes(field.r#type.children())?).build()?;
        group().with_logical_type(Some(logical)).with_fields(vec![Arc::new(entry)]).build()
    };
    let plain = |physical| Node::primitive_type_builder(&field.name, physical);
    let fixed = |bytes| plain(Physical::FIXED_LEN_BYTE_ARRAY).with_length(bytes);
    let long = |logical| plain(Physical::INT64).with_logical_type(Some(logical));
    let leaf = match field.r#type {
        Type::Struct(ref fields) => return group().with_fields(nodes(fields)?).build(),
        Type::List(_) => return repeated(LogicalType::List, "list"),
        Type::Map(..) => return repeated(LogicalType::Map, "key_value"),
        Type::Boolean => plain(Physical::BOOLEAN),
        Type::Int => plain(Physical::INT32),
        Type::Long => plain(Physical::INT64),
        Type::Float => plain(Physical::FLOAT),
        Type::Double => plain(Physical::DOUBLE),
        Type::Date => plain(Physical::INT32).with_logical_type(Some(LogicalType::Date)),
        Type::Time => long(LogicalType::time(false, TimeUnit::MICROS)),
        Type::Timestamp => long(LogicalType::timestamp(false, TimeUnit::MICROS)),
        Type::Timestamptz => long(LogicalType::timestamp(true, TimeUnit::MICROS)),
        Type::String => plain(Physical::BYTE_ARRAY).with_logical_type(Some(LogicalType::String)),
        Type::Binary => plain(Physical::BYTE_ARRAY),
        Type::Uuid => fixed(16).with_logical_type(Some(LogicalType::Uuid)),
        Type::Fixed(bytes) => fixed(bytes.try_into()?),
        Type::Decimal { precision, scale } => {
            let stored = match precision {
                ..=9 => plain(Physical::INT32),
                10..=18 => plain(Physical::INT64),
                _ => fixed(decimal_bytes(precision).into()),
            };
            let logical = Some(LogicalType::decimal(scale.into(), precision.into()));
            stored
                .with_logical_type(logical)
                .with_precision(precision.into())
                .with_scale(scale.into())
        }
    };
    leaf.with_repetition(repetition).with_id(Some(field.id)).build()
}

/// The fewest bytes for all decimals of so many digits.
pub(crate) fn decimal_bytes(precision: u8) -> u8 {
    let limit = 10_u128.saturating_pow(precision.into());
    (1..16).find(|bytes| limit <= 1 << (8 * bytes - 1)).unwrap_or(16)
}

/// The digits of a decimal that is stored in big-endian two's complement.
pub(crate) fn decimal_from(bytes: &[u8]) -> Option<i128> {
    let mut wide = [if *bytes.first()? < 0x80 { 0 } else { 0xff }; 16];
    wide[16_usize.checked_sub(bytes.len())?..].copy_from_slice(bytes);
    Some(i128::from_be_bytes(wide))
}
