//! The column types of values that have no parts, and which of them share a column.

use thetis_iceberg::Type;
use thetis_schema_formats::shape::Type as Kind;

/// The type of a new column, unless `kind` has parts or becomes JSON text.
pub(super) fn column_type(kind: &Kind) -> Option<Type> {
    Some(match *kind {
        Kind::Boolean => Type::Boolean,
        Kind::Int => Type::Int,
        Kind::Long => Type::Long,
        Kind::Float => Type::Float,
        Kind::Double => Type::Double,
        Kind::Decimal { precision, scale } => Type::Decimal { precision, scale },
        Kind::String => Type::String,
        Kind::Bytes => Type::Binary,
        Kind::Uuid => Type::Uuid,
        Kind::Date => Type::Date,
        Kind::Time => Type::Time,
        Kind::Timestamp => Type::Timestamptz,
        Kind::LocalTimestamp => Type::Timestamp,
        Kind::Null | Kind::Json => return None,
        Kind::List(_) | Kind::Map(..) | Kind::Struct(_) | Kind::Union(_) => return None,
    })
}

/// The type with which `column` also takes all values of `kind` without loss, if Iceberg allows the change.
pub(super) fn widened(column: &Type, kind: &Kind) -> Option<Type> {
    match (column, column_type(kind)?) {
        (Type::Int, Type::Long) | (Type::Long, Type::Int) => Some(Type::Long),
        (Type::Float, Type::Double) | (Type::Double, Type::Float | Type::Int) => Some(Type::Double),
        (Type::Binary, Type::String) => Some(Type::Binary),
        (&Type::Decimal { precision, scale }, Type::Decimal { precision: digits, scale: its }) => {
            (scale == its).then_some(Type::Decimal { precision: precision.max(digits), scale })
        }
        (_, wanted) => (*column == wanted).then_some(wanted),
    }
}
