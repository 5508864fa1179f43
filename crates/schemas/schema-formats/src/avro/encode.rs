//! Writes a value in Avro's binary encoding. `from_json` has checked it against its type.

use uuid::Uuid;

use super::binary::{write_bytes, write_count, write_long};
use super::{Kind, Node, Schema};
use crate::mismatch::Mismatch;
use crate::shape::{Type, TypeId};
use crate::value::Value;

pub(super) fn write(
    schema: &Schema,
    id: TypeId,
    value: &Value<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Mismatch> {
    let node = &schema.nodes[id];
    match (&node.kind, value) {
        (Kind::Union(branches), _) => {
            let skip_null = |at| at + usize::from(node.null_branch.is_some_and(|null| null <= at));
            let (index, value) = match (value, node.null_branch) {
                (Value::Null, Some(null)) => (null, value),
                (Value::Union(index, value), _) => (skip_null(*index), &**value),
                _ => (skip_null(0), value),
            };
            write_count(out, index);
            write(schema, branches[index], value, out)?;
        }
        (Kind::Record(fields), Value::Struct(values)) => {
            for (field, value) in fields.iter().zip(values) {
                write(schema, field.r#type, value, out).map_err(|it| it.in_field(&field.name))?;
            }
        }
        (Kind::Array(item), Value::List(items)) => {
            blocks(items, out, |value, out| write(schema, *item, value, out))?;
        }
        (Kind::Map(item), Value::Map(entries)) => blocks(entries, out, |(key, value), out| {
            if let Value::String(key) = key {
                write_bytes(out, key.as_bytes());
            }
            write(schema, *item, value, out)
        })?,
        _ => scalar(node, &schema.shape.types[id], value, out)?,
    }
    Ok(())
}

fn blocks<T>(
    items: &[T],
    out: &mut Vec<u8>,
    write: impl Fn(&T, &mut Vec<u8>) -> Result<(), Mismatch>,
) -> Result<(), Mismatch> {
    if !items.is_empty() {
        write_count(out, items.len());
    }
    for (index, item) in items.iter().enumerate() {
        write(item, out).map_err(|it| it.in_item(index))?;
    }
    write_count(out, 0);
    Ok(())
}

fn scalar(
    node: &Node,
    r#type: &Type,
    value: &Value<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Mismatch> {
    let unfit = || Mismatch::new(format!("the value is not of the type {}", node.label()));
    match (&node.kind, value) {
        (_, Value::Null) => {}
        (_, Value::Boolean(value)) => out.push(u8::from(*value)),
        (_, Value::Int(value)) => write_long(out, (*value).into()),
        (_, Value::Long(value)) if *r#type == Type::Long => write_long(out, *value),
        (_, Value::Long(micros)) if micros % node.unit_micros != 0 => {
            return Err(Mismatch::new("the type holds only milliseconds: round the time"));
        }
        (_, Value::Long(micros)) => write_long(out, micros / node.unit_micros),
        (_, Value::Float(value)) => out.extend(value.to_le_bytes()),
        (_, Value::Double(value)) => out.extend(value.to_le_bytes()),
        (Kind::Enum { symbols, .. }, Value::String(symbol)) => {
            write_count(out, symbols.iter().position(|it| it == symbol).ok_or_else(unfit)?);
        }
        (_, Value::String(text)) => write_bytes(out, text.as_bytes()),
        (Kind::Fixed(_), Value::Bytes(bytes)) => out.extend_from_slice(bytes),
        (_, Value::Bytes(bytes)) => write_bytes(out, bytes),
        (Kind::Fixed(_), Value::Uuid(bytes)) => out.extend(bytes),
        (_, Value::Uuid(bytes)) => {
            write_bytes(out, Uuid::from_bytes(*bytes).to_string().as_bytes())
        }
        (Kind::Fixed(size), Value::Decimal(digits)) => out.extend(big_endian(*digits, *size)),
        (_, Value::Decimal(digits)) => {
            let fits = |size: &usize| matches!(digits >> (8 * size - 1), 0 | -1);
            let size = (1..size_of::<i128>()).find(fits).unwrap_or(size_of::<i128>());
            write_bytes(out, &big_endian(*digits, size));
        }
        _ => return Err(unfit()),
    }
    Ok(())
}

/// Two's complement in `size` bytes.
fn big_endian(value: i128, size: usize) -> Vec<u8> {
    let mut bytes = value.to_le_bytes().to_vec();
    bytes.resize(size, if value < 0 { u8::MAX } else { 0 });
    bytes.reverse();
    bytes
}
