//! Compares the keywords of two subschemas, apart from `allOf`, `anyOf` and `oneOf`.

use std::cmp::Ordering;

use serde_json::Number;

use super::Checker;
use crate::Policy;
use crate::comparison::{ITEMS, VALUES};
use crate::json::graph::{ANYTHING, BOUNDS, Bound, Id, NOTHING, Node, Types};
use crate::limits::{Steps, excerpt, steps_of};
use crate::number::unscaled;

impl<'s> Checker<'s> {
    /// Whether `read` accepts the values of `written` that have these types.
    pub(super) fn rules(&mut self, read: &'s Node, written: &'s Node, mut types: Types) -> bool {
        // A schema that has properties and no type is meant for objects.
        if types == Types::ALL && read.types != Types::ALL {
            types = written.constrains.unwrap_or(types);
        }
        if !self.state.budget.spend(read.steps + written.steps)
            || !self.types(read.types, types)
            || !self.values(read, written, types)
        {
            return false;
        }
        let mut verdict = self.conditions(read, written) & self.scalars(read, written, types);
        if types.contains(Types::ARRAY) {
            verdict &= self.items(read, written);
        }
        if types.contains(Types::OBJECT) {
            verdict &= self.properties(read, written);
            verdict &= self.other_properties(read, written);
            verdict &= self.required(read, written);
            verdict &= self.dependencies(read, written);
        }
        verdict
    }

    fn stricter(&mut self, kind: &'static str, keyword: &str) -> bool {
        let message = format_args!(
            "the reader's \"{keyword}\" may refuse values that the writer allows: leave it as it was"
        );
        self.state.refuse(kind, message)
    }

    fn types(&mut self, read: Types, written: Types) -> bool {
        let describe = |types: Types| match types {
            Types::NONE => "nothing".to_owned(),
            Types::ALL => "any type".to_owned(),
            _ => types.names().join(" or "),
        };
        read.contains(written)
            || self.state.refuse(
                if written.contains(read) { "TYPE_NARROWED" } else { "TYPE_CHANGED" },
                format_args!(
                    "the reader accepts {}, and the writer {}: keep the type, or use a new property",
                    describe(read),
                    describe(written)
                ),
            )
    }

    fn values(&mut self, read: &Node, written: &Node, types: Types) -> bool {
        let Some(known) = &read.values else { return true };
        let Some(written) = &written.values else {
            return types == Types::NULL || self.stricter("ENUM_ARRAY_ADDED", "enum");
        };
        let mut written = written.iter().filter(|(_, value)| types.contains(Types::of(value)));
        let Some((missing, _)) = written.find(|(text, _)| !known.contains_key(*text)) else {
            return true;
        };
        let missing = excerpt(missing);
        let message = format_args!("the reader's enum lacks {missing}: keep the same values");
        self.state.refuse("ENUM_ARRAY_NARROWED", message)
    }

    fn scalars(&mut self, read: &Node, written: &Node, types: Types) -> bool {
        let mut verdict = true;
        for bound in BOUNDS.iter().filter(|it| it.applies_to.and(types) != Types::NONE) {
            verdict &=
                is_within(bound, read, written) || self.stricter("BOUND_NARROWED", bound.keyword);
        }
        if let Some(factor) = read.multiple_of.as_ref().filter(|_| types.contains(Types::INTEGER)) {
            let divides = written.multiple_of.as_ref().is_some_and(|it| is_multiple(it, factor));
            verdict &= divides || self.stricter("MULTIPLE_OF_CHANGED", "multipleOf");
        }
        if let Some(pattern) = read.pattern.as_ref().filter(|_| types.contains(Types::STRING)) {
            self.state.budget.spend(steps_of(&pattern.text));
            let is_same = written.pattern.as_ref().is_some_and(|it| it.text == pattern.text);
            verdict &= is_same || self.stricter("PATTERN_CHANGED", "pattern");
        }
        verdict
    }

    /// Compares a keyword whose absence allows everything.
    fn single(&mut self, keyword: &'static str, read: &Node, written: &Node) -> bool {
        let written = written.single(keyword).unwrap_or(ANYTHING);
        read.single(keyword).is_none_or(|read| self.inside(keyword, read, written))
    }

    fn conditions(&mut self, read: &Node, written: &Node) -> bool {
        let mut verdict = true;
        if let Some(refused) = read.single("not") {
            verdict &= self.is_read_by(refused, written.single("not").unwrap_or(NOTHING))
                || self.stricter("NOT_TYPE_EXTENDED", "not");
        }
        if let Some(condition) = read.single("if") {
            let is_same = written.single("if").is_some_and(|it| {
                self.is_read_by(condition, it) && self.inside("if", condition, it)
            });
            verdict &= (is_same || self.stricter("CONDITION_CHANGED", "if"))
                && self.single("then", read, written) & self.single("else", read, written);
        }
        verdict
    }

    fn items(&mut self, read: &Node, written: &Node) -> bool {
        let mut verdict = true;
        // The last index stands for all further items.
        for index in 0..=read.prefix_items.len().max(written.prefix_items.len()) {
            verdict &= self.inside(ITEMS, item(read, index), item(written, index));
        }
        if read.unique_items && !written.unique_items {
            verdict = self.stricter("UNIQUE_ITEMS_ADDED", "uniqueItems");
        }
        if read.single("contains").is_some() && written.single("contains").is_none() {
            return self.stricter("CONTAINS_ADDED", "contains");
        }
        verdict
            & self.single("contains", read, written)
            & self.single("additionalItems", read, written)
            & (written.single("items").is_some() || self.single("unevaluatedItems", read, written))
    }

    fn properties(&mut self, read: &'s Node, written: &'s Node) -> bool {
        let is_lenient = self.policy == Policy::Lenient;
        self.state
            .budget
            .spend(read.order.iter().chain(&written.order).map(|it| steps_of(it)).sum());
        let mut verdict = true;
        for (name, reader) in &read.properties {
            verdict &= match written.properties.get(name) {
                Some(writer) => self.inside(name, *reader, *writer),
                None => is_lenient || self.added(name, *reader, written),
            };
        }
        for (name, writer) in
            written.properties.iter().filter(|it| !read.properties.contains_key(it.0))
        {
            verdict &= (is_lenient && !written.required.contains(name))
                || self.removed(name, read, *writer);
        }
        verdict
    }

    /// Judges a property that only the reader declares.
    fn added(&mut self, name: &'s str, reader: Id, written: &Node) -> bool {
        let writers = undeclared(written, name, &mut self.state.budget);
        let known = self.state.reasons.len();
        let verdict = writers.iter().any(|writer| self.inside(name, reader, *writer));
        self.state.reasons.truncate(known);
        let kind = if writers.iter().all(|it| self.writer.targets[*it] == ANYTHING) {
            "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"
        } else {
            "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"
        };
        let message = format_args!(
            "only the reader declares '{name}', and the writer's open object allows other values \
             for it: set compatibilityPolicy to LENIENT, or use \"additionalProperties\": false \
             from the first version on"
        );
        verdict || self.state.refuse_field(name, kind, message)
    }

    /// Judges a property that only the writer declares.
    fn removed(&mut self, name: &'s str, read: &Node, writer: Id) -> bool {
        let readers = undeclared(read, name, &mut self.state.budget);
        let known = self.state.reasons.len();
        let verdict = readers.iter().all(|reader| self.inside(name, *reader, writer));
        self.state.reasons.truncate(known);
        let kind = if readers == [NOTHING] {
            "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"
        } else {
            "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"
        };
        let message = format_args!(
            "only the writer declares '{name}', and the reader's object refuses it: declare it in \
             both, or set compatibilityPolicy to LENIENT if it is optional"
        );
        verdict || self.state.refuse_field(name, kind, message)
    }

    /// Judges the properties that neither declares by name.
    fn other_properties(&mut self, read: &'s Node, written: &'s Node) -> bool {
        if !self
            .state
            .budget
            .spend(read.pattern_properties.len() * written.pattern_properties.len())
        {
            return false;
        }
        let find = |node: &Node, text: &str| {
            node.pattern_properties.iter().find(|it| it.0.text == text).map(|it| it.1)
        };
        let mut verdict = self.single("propertyNames", read, written);
        for (pattern, _) in read.pattern_properties.iter().chain(&written.pattern_properties) {
            let reader = find(read, &pattern.text).unwrap_or(rest(read));
            let writer = find(written, &pattern.text).unwrap_or(rest(written));
            verdict &= self.inside(&pattern.text, reader, writer);
        }
        if self.policy == Policy::Lenient && self.writer.targets[rest(written)] == ANYTHING {
            return verdict;
        }
        if rest(read) == NOTHING && self.writer.possible[rest(written)] != Types::NONE {
            let message = format_args!(
                "the reader's object is closed and the writer's is not: keep \
                 \"additionalProperties\", or set compatibilityPolicy to LENIENT if it was true"
            );
            return self.state.refuse("ADDITIONAL_PROPERTIES_REMOVED", message);
        }
        if rest(written) != NOTHING
            && read.single("additionalProperties").is_none()
            && rest(read) == ANYTHING
        {
            verdict &= self.single("unevaluatedProperties", read, written);
        }
        verdict & self.inside(VALUES, rest(read), rest(written))
    }

    fn required(&mut self, read: &'s Node, written: &'s Node) -> bool {
        let graph = self.reader;
        let has_default = |id: &Id| graph.nodes[*id].has_default || graph.target(*id).has_default;
        let mut verdict = true;
        for name in read.required.difference(&written.required) {
            // Other registries ignore a required name that neither side declares.
            let is_undeclared =
                !read.properties.is_empty() && !written.properties.contains_key(name);
            verdict &= read.properties.get(name).map_or(is_undeclared, has_default)
                || self.state.refuse_field(
                    name,
                    "REQUIRED_ATTRIBUTE_ADDED",
                    format_args!(
                        "only the reader requires it: make it optional, or give it a default"
                    ),
                );
        }
        verdict
    }

    fn dependencies(&mut self, read: &'s Node, written: &Node) -> bool {
        let mut verdict = true;
        for (name, needed) in &read.dependent_required {
            let given = written.dependent_required.get(name);
            verdict &= needed.iter().all(|it| given.is_some_and(|given| given.contains(it)))
                || self.state.refuse_field(
                    name,
                    "DEPENDENCY_ARRAY_EXTENDED",
                    format_args!(
                        "the reader requires more properties beside it: keep the same ones"
                    ),
                );
        }
        for (name, reader) in &read.dependent_schemas {
            let writer = written.dependent_schemas.get(name).copied().unwrap_or(ANYTHING);
            verdict &= self.inside(name, *reader, writer);
        }
        verdict
    }
}

/// The subschema of the properties that match neither a name nor a pattern.
fn rest(node: &Node) -> Id {
    node.single("additionalProperties")
        .unwrap_or_else(|| unevaluated(node, "unevaluatedProperties"))
}

fn item(node: &Node, index: usize) -> Id {
    node.item(index).unwrap_or_else(|| unevaluated(node, "unevaluatedItems"))
}

/// Without combinators, such a keyword applies to all that the subschema itself does not declare.
fn unevaluated(node: &Node, keyword: &str) -> Id {
    node.single(keyword).filter(|_| node.in_place().next().is_none()).unwrap_or(ANYTHING)
}

/// The subschemas of a property that `node` does not declare by name.
fn undeclared(node: &Node, name: &str, budget: &mut Steps) -> Vec<Id> {
    let matching =
        node.pattern_properties.iter().filter(|it| it.0.matches(name, budget) == Some(true));
    let ids: Vec<Id> = matching.map(|(_, id)| *id).collect();
    if ids.is_empty() { vec![rest(node)] } else { ids }
}

/// Whether the writer's bound is at least as tight as the reader's.
fn is_within(bound: &Bound, read: &Node, written: &Node) -> bool {
    let Some(read) = read.bounds.get(bound.keyword) else { return true };
    let Some(written) = written.bounds.get(bound.keyword) else { return false };
    let order = match (written.as_i128(), read.as_i128()) {
        (Some(written), Some(read)) => Some(written.cmp(&read)),
        _ => written.as_f64().partial_cmp(&read.as_f64()),
    };
    order != Some(if bound.is_upper { Ordering::Greater } else { Ordering::Less })
}

fn is_multiple(number: &Number, factor: &Number) -> bool {
    /// Decimal places that are compared exactly.
    const SCALE: u8 = 18;
    let exact = |number: &Number| unscaled(&number.to_string(), SCALE);
    number == factor
        || exact(number).zip(exact(factor)).is_some_and(|(a, b)| a.checked_rem(b) == Some(0))
}
