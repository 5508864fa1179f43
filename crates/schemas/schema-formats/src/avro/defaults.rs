//! Whether a field's default fits its type. Java's Avro has one test for parsing, and another for resolving two schemas.

use super::{Field, Kind, Node};
use crate::limits::{SCHEMA_DEPTH_MAX, Steps, steps_of};
use crate::number::is_special;
use crate::shape::TypeId;
use crate::tree::Json;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Test {
    /// Any branch of a union may fit, and any string is a symbol.
    Parsing,
    /// The first plausible branch must fit. Any number is an integer, and any scalar an empty collection.
    Resolving,
}

pub(super) struct Defaults<'s> {
    nodes: &'s [Node],
    budget: &'s mut Steps,
    test: Test,
    depth: usize,
}

impl<'s> Defaults<'s> {
    pub(super) fn new(nodes: &'s [Node], budget: &'s mut Steps, test: Test) -> Defaults<'s> {
        Defaults { nodes, budget, test, depth: 0 }
    }

    pub(super) fn fits(&mut self, id: TypeId, json: &Json<'_>) -> bool {
        if self.depth == SCHEMA_DEPTH_MAX {
            self.budget.exhaust();
        }
        if !self.budget.spend(1) {
            return false;
        }
        self.depth += 1;
        let fits = self.fits_kind(&self.nodes[id].kind, json);
        self.depth -= 1;
        fits
    }

    fn fits_kind(&mut self, kind: &Kind, json: &Json<'_>) -> bool {
        let is_resolving = self.test == Test::Resolving;
        match (kind, json) {
            (Kind::Int, Json::Number(_)) => is_resolving || json.number::<i32>().is_some(),
            (Kind::Long, Json::Number(_)) => is_resolving || json.number::<i64>().is_some(),
            (Kind::Float | Kind::Double, Json::String(text)) => is_special(text),
            (Kind::Enum { symbols, .. }, Json::String(text)) if is_resolving => {
                self.budget.spend(symbols.len()) && symbols.iter().any(|it| it == text)
            }
            (Kind::Null, Json::Null)
            | (Kind::Boolean, Json::Bool(_))
            | (Kind::Float | Kind::Double, Json::Number(_))
            | (Kind::String | Kind::Bytes | Kind::Fixed(_) | Kind::Enum { .. }, Json::String(_)) => {
                true
            }
            (Kind::Array(item), Json::Array(items)) => items.iter().all(|it| self.fits(*item, it)),
            (Kind::Map(value), Json::Object(members)) => {
                members.iter().all(|it| self.fits(*value, &it.1))
            }
            (Kind::Array(_) | Kind::Map(_), _) => is_resolving,
            (Kind::Record(fields), _) => {
                (is_resolving || matches!(json, Json::Object(_))) && self.fits_record(fields, json)
            }
            (Kind::Union(branches), _) => self.fits_union(branches, json),
            _ => false,
        }
    }

    fn fits_record(&mut self, fields: &[Field], json: &Json<'_>) -> bool {
        if !self.budget.spend(json.members().iter().map(|it| steps_of(&it.0)).sum()) {
            return false;
        }
        let given = json.by_key();
        fields.iter().all(|field| {
            let value = given.get(field.name.as_str()).copied().or(field.default.as_ref());
            value.is_some_and(|value| self.fits(field.r#type, value))
        })
    }

    fn fits_union(&mut self, branches: &[TypeId], json: &Json<'_>) -> bool {
        for branch in branches {
            if self.fits(*branch, json) {
                return true;
            }
            let is_always_plausible = matches!(
                self.nodes[*branch].kind,
                Kind::Record(_) | Kind::Enum { .. } | Kind::Array(_) | Kind::Map(_)
            );
            if self.budget.is_exhausted() || (self.test == Test::Resolving && is_always_plausible) {
                break;
            }
        }
        false
    }
}
