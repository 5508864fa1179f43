//! Prints a schema as Java's Avro does: compactly, with a fixed order of keys, and each named type defined at its first use.

use super::{Field, Kind, Node, namespace, short_name};
use crate::ParseError;
use crate::limits::{self, SCHEMA_DEPTH_MAX};
use crate::number::special_text;
use crate::shape::TypeId;
use crate::tree::{Json, Members, sort_members};

/// The order of properties, aliases and the keys of defaults.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    AsWritten,
    Sorted,
}

/// Fails if the text would be too deep to parse again. Names used before their definition make it deeper than it was.
pub(super) fn text(nodes: &[Node], root: TypeId, order: Order) -> Result<String, ParseError> {
    text_after(nodes.iter().map(|node| node.is_imported).collect(), nodes, root, order)
}

/// The same for a reader that knows these types already.
pub(super) fn text_after(
    is_known: Vec<bool>,
    nodes: &[Node],
    root: TypeId,
    order: Order,
) -> Result<String, ParseError> {
    let json = Printer { nodes, is_known, order }.any(root, "", 0);
    let json = json.filter(|json| json.depth() <= SCHEMA_DEPTH_MAX);
    Ok(json.ok_or_else(limits::too_deep)?.to_string())
}

/// A number as Java prints it after parsing.
pub(super) fn number(digits: &str) -> Json<'static> {
    match digits.parse() {
        Ok(value) if digits.contains(['.', 'e', 'E']) => double(value),
        _ if digits == "-0" => Json::Number("0".into()),
        _ => Json::Number(digits.to_owned().into()),
    }
}

/// Java's `Double.toString`.
pub(super) fn double(value: f64) -> Json<'static> {
    if !value.is_finite() {
        return Json::text(special_text(value));
    }
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return Json::Number(format!("{value:?}").into());
    }
    let text = format!("{value:E}");
    Json::Number(if text.contains('.') { text } else { format!("{value:.1E}") }.into())
}

struct Printer<'s> {
    nodes: &'s [Node],
    is_known: Vec<bool>,
    order: Order,
}

impl<'s> Printer<'s> {
    fn any(&mut self, id: TypeId, space: &str, depth: usize) -> Option<Json<'s>> {
        let node = &self.nodes[id];
        if depth > SCHEMA_DEPTH_MAX {
            return None;
        }
        if node.name.is_some() && std::mem::replace(&mut self.is_known[id], true) {
            return Some(Json::text(relative(node.label(), space)));
        }
        let own_space = namespace(node.label());
        let mut members = head(node, space);
        match &node.kind {
            Kind::Union(branches) => {
                let mut printed = Vec::new();
                for branch in branches {
                    printed.push(self.any(*branch, space, depth + 1)?);
                }
                return Some(Json::Array(printed));
            }
            Kind::Array(item) => put(&mut members, "items", self.any(*item, space, depth + 1)?),
            Kind::Map(value) => put(&mut members, "values", self.any(*value, space, depth + 1)?),
            Kind::Record(fields) => {
                let mut printed = Vec::new();
                for field in fields {
                    // Inside the record, its array of fields, and the field.
                    let r#type = self.any(field.r#type, own_space, depth + 3)?;
                    printed.push(self.field(field, r#type));
                }
                put(&mut members, "fields", Json::Array(printed));
            }
            Kind::Enum { symbols, default } => {
                let symbols = symbols.iter().map(|symbol| Json::text(symbol)).collect();
                put(&mut members, "symbols", Json::Array(symbols));
                put_text(&mut members, "default", default.as_deref());
            }
            Kind::Fixed(size) => put(&mut members, "size", Json::Number(size.to_string().into())),
            primitive if node.properties.is_empty() => {
                return Some(Json::text(primitive.keyword()));
            }
            _ => {}
        }
        members.extend(self.ordered(node.properties.clone()));
        self.put_aliases(
            &mut members,
            node.aliases.iter().map(|it| relative(it, own_space)).collect(),
        );
        Some(Json::Object(members))
    }

    fn field(&self, field: &'s Field, r#type: Json<'s>) -> Json<'s> {
        let mut members = Members::new();
        put(&mut members, "name", Json::text(&field.name));
        put(&mut members, "type", r#type);
        put_text(&mut members, "doc", field.doc.as_deref());
        if let Some(default) = &field.default {
            members.extend(self.ordered(vec![("default".into(), default.clone())]));
        }
        put_text(&mut members, "order", field.order);
        self.put_aliases(&mut members, field.aliases.iter().map(String::as_str).collect());
        members.extend(self.ordered(field.properties.clone()));
        Json::Object(members)
    }

    fn ordered(&self, mut members: Members<'s>) -> Members<'s> {
        if self.order == Order::Sorted {
            sort_members(&mut members);
        }
        members
    }

    fn put_aliases(&self, members: &mut Members<'s>, mut aliases: Vec<&'s str>) {
        if self.order == Order::Sorted {
            aliases.sort_unstable();
        }
        if !aliases.is_empty() {
            put(members, "aliases", Json::Array(aliases.into_iter().map(Json::text).collect()));
        }
    }
}

/// The keys before a type's content.
fn head<'s>(node: &'s Node, space: &str) -> Members<'s> {
    let mut members = Members::new();
    put(
        &mut members,
        "type",
        Json::text(if node.is_error { "error" } else { node.kind.keyword() }),
    );
    let name = node.name.as_deref();
    put_text(&mut members, "name", name.map(short_name));
    put_text(&mut members, "namespace", name.map(namespace).filter(|own| *own != space));
    put_text(&mut members, "doc", node.doc.as_deref());
    members
}

fn put<'s>(members: &mut Members<'s>, key: &'s str, value: Json<'s>) {
    members.push((key.into(), value));
}

fn put_text<'s>(members: &mut Members<'s>, key: &'s str, text: Option<&'s str>) {
    members.extend(text.map(|text| (key.into(), Json::text(text))));
}

/// How a full name is written inside the namespace `space`.
fn relative<'s>(full: &'s str, space: &str) -> &'s str {
    let short = short_name(full);
    let is_keyword = Kind::primitive(short).is_some()
        || matches!(short, "record" | "enum" | "array" | "map" | "union" | "fixed");
    if namespace(full) == space && !is_keyword { short } else { full }
}
