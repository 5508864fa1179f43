//! Counts the steps and levels that validating a value takes at most. The validator cannot be interrupted, and remembers no
//! results: references and unions can make its work exponential, so it runs only if this count stays within the limits.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::{Map, Value};

use super::graph::{Graph, Id, Node, Types};
use super::pattern::Pattern;
use crate::Budget;
use crate::limits::{excerpt, steps_of};
use crate::mismatch::Mismatch;

/// Steps for a payload of any size.
const STEPS_MAX: usize = 4_000_000;

/// Steps for each byte of a payload.
const STEPS_PER_BYTE: usize = 64;

/// Steps that even the smallest payload may take.
const STEPS_FREE: usize = 50_000;

/// Subschemas that are applied inside each other. Unoptimised, the validator needs 22 KiB of stack for each.
const DEPTH_MAX: usize = 64;

/// Values of an enum, required names, or levels of an error's path that take one step.
const ENTRIES_PER_STEP: usize = 8;

/// Memory for each part of a value in a hash table that has just grown.
const LISTED_PART_BYTES: usize = 64;

/// The steps to validate `value`, which was `bytes` long. Charges them, and the most memory that the validator takes.
pub(super) fn steps(
    graph: &Graph,
    value: &Value,
    bytes: usize,
    budget: &mut Budget,
) -> Result<usize, Mismatch> {
    let allowed = bytes.saturating_mul(STEPS_PER_BYTE).saturating_add(STEPS_FREE).min(STEPS_MAX);
    let mut counter = Counter { graph, budget, spent: 0, allowed };
    counter.apply(graph.root, value, 0)?;
    Ok(counter.spent)
}

struct Counter<'g> {
    graph: &'g Graph,
    budget: &'g mut Budget,
    spent: usize,
    allowed: usize,
}

impl Counter<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), Mismatch> {
        self.spent = self.spent.saturating_add(steps);
        if self.spent > self.allowed {
            return Err(Mismatch::new(format!(
                "validation may take more than {} steps: split the value, or simplify the schema's \
                 unions, references and patterns",
                self.allowed
            )));
        }
        Ok(self.budget.work(steps)?)
    }

    fn apply(&mut self, id: Id, value: &Value, depth: usize) -> Result<(), Mismatch> {
        if depth > DEPTH_MAX {
            return Err(Mismatch::new(format!(
                "validation leads through more than {DEPTH_MAX} levels of the schema: flatten the value"
            )));
        }
        let node = self.graph.target(id);
        // The validator may list the parts of a value before it looks at its type.
        let parts = value.as_array().map(Vec::len).or(value.as_object().map(Map::len)).unwrap_or(0);
        self.spend(1 + (depth + parts) / ENTRIES_PER_STEP)?;
        self.budget.take(parts * LISTED_PART_BYTES)?;
        if node.types.contains(Types::of(value)) {
            self.rules(node, value, depth)?;
        }
        self.budget.free(parts * LISTED_PART_BYTES);
        Ok(())
    }

    fn rules(&mut self, node: &Node, value: &Value, depth: usize) -> Result<(), Mismatch> {
        self.spend(node.steps / ENTRIES_PER_STEP)?;
        match value {
            Value::String(text) => {
                self.spend(steps_of(text) / ENTRIES_PER_STEP)?;
                node.pattern.iter().try_for_each(|pattern| self.search(pattern, text))?;
            }
            Value::Array(items) if node.constrains.is_some() => {
                self.array(node, items, depth + 1)?
            }
            Value::Object(members) => {
                for (key, value) in members {
                    self.member(node, key, value, depth + 1).map_err(|it| it.in_field(key))?;
                }
            }
            _ => {}
        }
        for inner in node.in_place() {
            self.apply(inner, value, depth + 1)?;
        }
        Ok(())
    }

    fn search(&mut self, pattern: &Pattern, text: &str) -> Result<(), Mismatch> {
        self.spend(pattern.steps(text).ok_or_else(|| {
            Mismatch::new(format!(
                "the pattern {:?} cannot be checked: write it without look-around, backreferences \
                 and large repetitions, or turn off validation",
                excerpt(&pattern.text)
            ))
        })?)
    }

    fn member(
        &mut self,
        node: &Node,
        key: &str,
        value: &Value,
        depth: usize,
    ) -> Result<(), Mismatch> {
        self.spend(steps_of(key))?;
        if let Some(id) = node.single("propertyNames") {
            self.budget.take(key.len())?;
            self.apply(id, &key.into(), depth)?;
            self.budget.free(key.len());
        }
        for (pattern, id) in &node.pattern_properties {
            self.search(pattern, key)?;
            self.apply(*id, value, depth)?;
        }
        let other = || node.single("additionalProperties").or(node.single("unevaluatedProperties"));
        match node.properties.get(key).copied().or_else(other) {
            Some(id) => self.apply(id, value, depth),
            None => Ok(()),
        }
    }

    fn array(&mut self, node: &Node, items: &[Value], depth: usize) -> Result<(), Mismatch> {
        let further = [node.single("contains"), node.single("unevaluatedItems")];
        let mut buckets: HashMap<u64, usize> = HashMap::new();
        for (index, item) in items.iter().enumerate() {
            self.spend(1)?;
            for id in further.into_iter().flatten().chain(node.item(index)) {
                self.apply(id, item, depth).map_err(|it| it.in_item(index))?;
            }
            if node.unique_items {
                // The item is compared with all earlier ones of the same hash.
                let mut hasher = DefaultHasher::new();
                let steps = hash_leaves(item, &mut hasher);
                let alike = buckets.entry(hasher.finish()).or_default();
                *alike += 1;
                self.spend(steps.saturating_mul(alike.div_ceil(ENTRIES_PER_STEP)))?;
            }
        }
        Ok(())
    }
}

/// Hashes as weakly as the validator, which ignores the brackets of arrays and rounds integers. Returns the steps.
fn hash_leaves(value: &Value, hasher: &mut DefaultHasher) -> usize {
    let mut steps = value.as_str().map_or(1, steps_of);
    match value {
        Value::Array(items) => items.iter().for_each(|item| steps += hash_leaves(item, hasher)),
        Value::Object(members) => {
            for (key, member) in members {
                key.hash(hasher);
                steps += steps_of(key) + hash_leaves(member, hasher);
            }
        }
        Value::String(text) => text.hash(hasher),
        // Zero, false and the empty object all feed it the same.
        _ => value.as_f64().filter(|it| *it != 0.0).iter().for_each(|it| it.to_bits().hash(hasher)),
    }
    steps
}
