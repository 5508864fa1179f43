//! A value as a tree of `serde_json`, which the validator and the encoders need, and the memory of such a tree. Eight bytes of
//! text can become an object of 700.

use serde_json::{Map, Value};

use super::graph::{ANYTHING, Graph, Id, Node};
use super::keywords::to_number;
use crate::mismatch::Mismatch;
use crate::tree::{Input, Json};

/// A node of the B-tree of an object. It has up to 11 members, and at least 5 unless it is the only one.
const NODE_BYTES: usize = 720;
const NODE_MEMBERS_MIN: usize = 5;

/// An element or a member besides its text, at most.
const PART_BYTES: usize = 224;

/// The most memory that `serde_json` takes to parse `text`, which need not be JSON.
#[must_use]
pub fn tree_bytes(text: &[u8]) -> usize {
    let mut bytes = 3 * text.len();
    let mut is_in_string = false;
    let mut rest = text.iter();
    while let Some(byte) = rest.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => _ = rest.next(),
            (b'{', false) => bytes += NODE_BYTES,
            (b'[' | b',', false) => bytes += PART_BYTES,
            _ => {}
        }
    }
    bytes
}

/// The most memory that a copy of `value` takes.
pub(crate) fn copy_bytes(value: &Value) -> usize {
    PART_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(copy_bytes).sum(),
            Value::Object(members) => {
                members.iter().fold(NODE_BYTES, |sum, (key, it)| sum + key.len() + copy_bytes(it))
            }
            _ => 0,
        }
}

/// Reads the next value for the validator. `id` is given if only that subschema applies to it. A part that no rule looks at
/// is then not built, and null stands in its place.
pub(super) fn read(
    graph: &Graph,
    id: Option<Id>,
    input: &mut Input<'_, '_>,
) -> Result<Value, Mismatch> {
    let node = id.map(|id| graph.target(id)).filter(|it| has_one_rule_for_each_part(it));
    if node.is_some_and(|it| !it.has_own_rules()) {
        return input.skip().map(|()| Value::Null);
    }
    Ok(match input.token()? {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(value),
        number @ Json::Number(_) => Value::Number(
            to_number(&number)
                .ok_or_else(|| Mismatch::new("a number is beyond 1e308: write it as a string"))?,
        ),
        Json::String(text) => {
            input.budget.allocate(text.len())?;
            Value::String(text.into_owned())
        }
        Json::Array(_) => {
            let mut items = Vec::new();
            while input.has_item()? {
                let id = node.map(|it| it.item(items.len()).unwrap_or(ANYTHING));
                let item = read(graph, id, input)?;
                input.budget.push(&mut items, item)?;
            }
            Value::Array(items)
        }
        Json::Object(_) => {
            let mut members = Map::new();
            while let Some(key) = input.key()? {
                let declared = |it: &Node| it.properties.get(&*key).copied();
                let id = node.map(|it| declared(it).unwrap_or_else(|| it.additional_properties()));
                let value = read(graph, id, input)?;
                if members.len().is_multiple_of(NODE_MEMBERS_MIN) {
                    input.budget.take(NODE_BYTES)?;
                }
                input.budget.allocate(key.len())?;
                members.insert(key.into_owned(), value);
            }
            Value::Object(members)
        }
    })
}

fn has_one_rule_for_each_part(node: &Node) -> bool {
    let is_plain = |it: &&str| matches!(*it, "items" | "additionalProperties" | "propertyNames");
    [&node.all_of, &node.any_of, &node.one_of].iter().all(|it| it.is_empty())
        && node.values.is_none()
        && !node.unique_items
        && node.pattern_properties.is_empty()
        && node.dependent_schemas.is_empty()
        && node.singles.keys().all(is_plain)
}
