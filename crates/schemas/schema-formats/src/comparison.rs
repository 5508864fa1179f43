//! The bookkeeping of a comparison of two type graphs: the path, the reasons, the pairs already seen, and the limits.

use std::collections::HashMap;
use std::fmt;
use std::hash::Hash;

use crate::Incompatibility;
use crate::limits::{REASONS_MAX, STEPS_MAX, Steps, excerpt, steps_of};

/// Pairs of types that are compared inside each other.
pub(crate) const DEPTH_MAX: usize = 400;

/// The step of a path into the elements of an array.
pub(crate) const ITEMS: &str = "[]";

/// The step of a path into the values of a map.
pub(crate) const VALUES: &str = "*";

/// A type of the reader and one of the writer.
pub(crate) type Pair = (usize, usize);

pub(crate) struct Comparison<'s, P = Pair> {
    pub(crate) path: Vec<&'s str>,
    pub(crate) reasons: Vec<Incompatibility>,
    pub(crate) budget: Steps,
    verdicts: HashMap<P, bool>,
    depth: usize,
}

impl<'s, P: Eq + Hash> Comparison<'s, P> {
    pub(crate) fn new(root: Option<&'s str>) -> Self {
        Comparison {
            path: root.into_iter().collect(),
            reasons: Vec::new(),
            budget: Steps::new(STEPS_MAX),
            verdicts: HashMap::new(),
            depth: 0,
        }
    }

    /// The verdict on `pair`, if it is known. Otherwise the caller compares it and calls [`Comparison::leave`]. Until then
    /// the pair counts as compatible, which ends the recursion of recursive types.
    pub(crate) fn enter(&mut self, pair: P) -> Option<bool> {
        /// Remembering a verdict costs more than looking at a field.
        const PAIR_STEPS: usize = 4;
        if self.depth == DEPTH_MAX {
            self.budget.exhaust();
        }
        if !self.budget.spend(PAIR_STEPS) {
            return Some(false);
        }
        match self.verdicts.get(&pair) {
            // Its reasons were dropped with a branch of a union: find them again.
            Some(false) if self.reasons.is_empty() => {}
            Some(verdict) => return Some(*verdict),
            None => {}
        }
        self.verdicts.insert(pair, true);
        self.depth += 1;
        None
    }

    pub(crate) fn leave(&mut self, pair: P, verdict: bool) -> bool {
        self.depth -= 1;
        self.verdicts.insert(pair, verdict);
        verdict
    }

    /// Like [`Comparison::leave`], for a pair that is to be compared again wherever it occurs.
    pub(crate) fn forget(&mut self, pair: P) {
        self.depth -= 1;
        self.verdicts.remove(&pair);
    }

    /// Notes a reason at the current path. Returns the verdict, false.
    pub(crate) fn refuse(&mut self, kind: &'static str, message: fmt::Arguments<'_>) -> bool {
        if self.reasons.len() >= REASONS_MAX || self.budget.is_exhausted() {
            return false;
        }
        let mut path = String::new();
        for step in &self.path {
            if !path.is_empty() && *step != ITEMS {
                path.push('.');
            }
            path.push_str(&excerpt(step));
        }
        if path.is_empty() {
            path.push_str("the root");
        }
        let message = message.to_string();
        self.budget.spend(self.path.len() + steps_of(&path) + steps_of(&message));
        self.reasons.push(Incompatibility { kind, path, message });
        false
    }

    /// Like [`Comparison::refuse`], for a field of the current type.
    pub(crate) fn refuse_field(
        &mut self,
        field: &'s str,
        kind: &'static str,
        message: fmt::Arguments<'_>,
    ) -> bool {
        self.path.push(field);
        self.refuse(kind, message);
        self.path.pop();
        false
    }

    pub(crate) fn finish(self) -> Vec<Incompatibility> {
        if !self.budget.is_exhausted() {
            return self.reasons;
        }
        vec![Incompatibility {
            kind: "SCHEMA_TOO_COMPLEX",
            path: "the root".to_owned(),
            message: format!(
                "the comparison needs more than {STEPS_MAX} steps or {DEPTH_MAX} levels: simplify \
                 the schema, or turn off the compatibility check"
            ),
        }]
    }
}
