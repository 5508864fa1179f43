//! The shape of each Avro type, and the conversion of logical types to it. A logical type that is invalid, or that a shape
//! cannot hold without loss, is left as the type beneath it, with a label.

use std::collections::HashMap;

use super::{Kind, Node, property, short_name};
use crate::Budget;
use crate::calendar::DAY_MICROS;
use crate::mismatch::Mismatch;
use crate::scalar;
use crate::shape::{Field, Label, PRECISION_MAX, Shape, Type, TypeId};
use crate::tree::Json;
use crate::value::Value;

/// The shape of `nodes`. Sets their units of time.
pub(super) fn shape(nodes: &mut [Node], root: TypeId) -> Shape {
    for node in nodes.iter_mut() {
        node.unit_micros = if logical_name(node).ends_with("-millis") { 1000 } else { 1 };
    }
    let mut types: Vec<Type> = nodes.iter().map(|node| type_of(nodes, node)).collect();
    let labels = nodes.iter().zip(&types).enumerate();
    let labels =
        labels.filter_map(|(id, (node, r#type))| Some((id, label(node, r#type)?))).collect();
    // The keys of maps.
    types.push(Type::String);
    let root = shown(nodes, root);
    let name = nodes[root].name.clone().unwrap_or_default();
    Shape { types, root, name, labels, ..Shape::default() }
}

fn label(node: &Node, r#type: &Type) -> Option<Label> {
    if !matches!(r#type, Type::Int | Type::Long | Type::Bytes | Type::String | Type::Struct(_)) {
        return None;
    }
    let get = |key| property(&node.properties, key);
    let of_connect = get("connect.name").and_then(Json::as_str);
    of_connect.and_then(|name| Label::of_connect(name, get("connect.parameters"))).or_else(|| {
        Some(Label {
            name: get("logicalType")?.as_str()?.to_owned(),
            precision: get("precision").and_then(Json::number),
            scale: get("scale").and_then(Json::number),
        })
    })
}

/// The type that stands for `id` in the shape: every type there allows null, so an optional value needs no union.
fn shown(nodes: &[Node], id: TypeId) -> TypeId {
    match (&nodes[id].kind, nodes[id].null_branch) {
        (Kind::Union(branches), _) if branches.len() == 1 => branches[0],
        (Kind::Union(branches), Some(null)) if branches.len() == 2 => branches[1 - null],
        _ => id,
    }
}

fn logical_name(node: &Node) -> &str {
    property(&node.properties, "logicalType").and_then(Json::as_str).unwrap_or("")
}

fn type_of(nodes: &[Node], node: &Node) -> Type {
    match (&node.kind, logical_name(node)) {
        (Kind::Int, "date") => Type::Date,
        (Kind::Int, "time-millis") | (Kind::Long, "time-micros") => Type::Time,
        (Kind::Long, "timestamp-millis" | "timestamp-micros") => Type::Timestamp,
        (Kind::Long, "local-timestamp-millis" | "local-timestamp-micros") => Type::LocalTimestamp,
        (Kind::String | Kind::Fixed(16), "uuid") => Type::Uuid,
        (Kind::Bytes | Kind::Fixed(_), "decimal") => decimal_type(node).unwrap_or(Type::Bytes),
        (Kind::Null, _) => Type::Null,
        (Kind::Boolean, _) => Type::Boolean,
        (Kind::Int, _) => Type::Int,
        (Kind::Long, _) => Type::Long,
        (Kind::Float, _) => Type::Float,
        (Kind::Double, _) => Type::Double,
        (Kind::Bytes | Kind::Fixed(_), _) => Type::Bytes,
        (Kind::String | Kind::Enum { .. }, _) => Type::String,
        (Kind::Array(item), _) => Type::List(shown(nodes, *item)),
        (Kind::Map(value), _) => Type::Map(nodes.len(), shown(nodes, *value)),
        (Kind::Union(branches), _) => union_type(nodes, branches),
        (Kind::Record(fields), _) => {
            let fields = fields.iter().map(|field| Field {
                name: field.name.clone(),
                aliases: field.aliases.clone(),
                has_default: field.default.is_some(),
                number: None,
                doc: field.doc.clone(),
                r#type: shown(nodes, field.r#type),
            });
            Type::Struct(fields.collect())
        }
    }
}

fn decimal_type(node: &Node) -> Option<Type> {
    /// Bytes of the largest fixed that is read as a decimal. Encoding pads a number to the size.
    const FIXED_BYTES_MAX: u8 = 64;
    let precision: u8 = property(&node.properties, "precision")?.number()?;
    let scale = property(&node.properties, "scale").map_or(Some(0), Json::number)?;
    if let Kind::Fixed(size) = node.kind {
        let size = u8::try_from(size).ok().filter(|size| *size <= FIXED_BYTES_MAX)?;
        let digits = (8.0 * f64::from(size) - 1.0) * std::f64::consts::LOG10_2;
        if f64::from(precision) > digits {
            return None;
        }
    }
    let is_valid = (1..=PRECISION_MAX).contains(&precision) && scale <= precision;
    is_valid.then_some(Type::Decimal { precision, scale })
}

/// A branch has the short name of its type, or the full one where two would be equal.
fn union_type(nodes: &[Node], branches: &[TypeId]) -> Type {
    let branches = branches.iter().filter(|id| !matches!(nodes[**id].kind, Kind::Null));
    if branches.clone().count() < 2 {
        return Type::Null;
    }
    let mut uses: HashMap<&str, usize> = HashMap::new();
    for id in branches.clone() {
        *uses.entry(short_name(nodes[*id].label())).or_default() += 1;
    }
    let fields = branches.map(|id| {
        let full = nodes[*id].label();
        let name = if uses[short_name(full)] == 1 { short_name(full) } else { full };
        Field { name: name.to_owned(), r#type: *id, ..Field::default() }
    });
    Type::Union(fields.collect())
}

/// The value of a union whose branch `index` holds `value`.
#[inline]
pub(super) fn branch<'a>(
    node: &Node,
    r#type: &Type,
    index: usize,
    value: Value<'a>,
    budget: &mut Budget,
) -> Result<Value<'a>, Mismatch> {
    if !matches!(r#type, Type::Union(_)) || node.null_branch == Some(index) {
        return Ok(value);
    }
    budget.allocate(size_of::<Value<'_>>())?;
    let nulls_before = usize::from(node.null_branch.is_some_and(|null| null < index));
    Ok(Value::Union(index - nulls_before, Box::new(value)))
}

/// The value of an `int` or a `long`.
#[inline]
pub(super) fn integer(node: &Node, r#type: &Type, value: i64) -> Result<Value<'static>, Mismatch> {
    let micros = || value.checked_mul(node.unit_micros);
    let converted = match r#type {
        Type::Long => Some(Value::Long(value)),
        Type::Int | Type::Date => value.try_into().ok().map(Value::Int),
        Type::Time => micros().filter(|it| (0..DAY_MICROS).contains(it)).map(Value::Long),
        _ => micros().map(Value::Long),
    };
    converted.ok_or_else(|| {
        Mismatch::new(format!("{value} is out of range for {}", scalar::describe(r#type)))
    })
}

/// The value of `bytes` or a `fixed` that is a decimal or a UUID.
pub(super) fn binary(r#type: &Type, bytes: &[u8]) -> Result<Value<'static>, Mismatch> {
    let converted = if let Type::Decimal { precision, .. } = r#type {
        let sign = -i128::from(bytes.first().is_some_and(|it| it.cast_signed() < 0));
        let shift_in = |high: i128, byte: &u8| Some(high.checked_mul(256)? | i128::from(*byte));
        bytes.iter().try_fold(sign, shift_in).and_then(|it| scalar::decimal(it, *precision))
    } else {
        bytes.try_into().ok().map(Value::Uuid)
    };
    converted.ok_or_else(|| Mismatch::new(format!("it is not {}", scalar::describe(r#type))))
}
