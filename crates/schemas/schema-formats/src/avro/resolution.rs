//! Whether a reader can be resolved against a writer, by the rules of Java's `SchemaValidator`, which Pulsar uses.
//!
//! Unlike in `compatibility`, the names of records and the symbols of enums do not matter, the reader's aliases rename the
//! writer's types and fields beforehand, and only one branch of the reader's union is tried.

use std::collections::{HashMap, HashSet};

use super::compatibility::{
    ambiguous_alias, missing_branch, missing_default, other_name, primitives, same_size,
};
use super::defaults::{Defaults, Test};
use super::{Field, Kind, Node, Schema, short_name};
use crate::Incompatibility;
use crate::comparison::{Comparison, DEPTH_MAX, ITEMS, Pair, VALUES};
use crate::limits::steps_of;
use crate::shape::TypeId;

pub(super) fn check(reader: &Schema, writer: &Schema) -> Vec<Incompatibility> {
    let mut resolver = Resolver {
        reader: &reader.nodes,
        writer: &writer.nodes,
        renamed: rename(reader, writer),
        state: Comparison::new(reader.name(reader.root).map(short_name)),
        plausible: HashMap::new(),
        equivalent: HashSet::new(),
    };
    resolver.resolves(reader.root, writer.root);
    resolver.state.finish()
}

/// The names of a type of the writer, after the reader's aliases are applied.
struct Renamed<'s> {
    label: &'s str,
    fields: Vec<(&'s str, TypeId)>,
}

fn rename<'s>(reader: &'s Schema, writer: &'s Schema) -> Vec<Renamed<'s>> {
    let mut types: HashMap<&str, &str> = HashMap::new();
    let mut fields: HashMap<&str, HashMap<&str, &str>> = HashMap::new();
    for node in &reader.nodes {
        types.extend(node.aliases.iter().map(|alias| (alias.as_str(), node.label())));
        let aliases = fields.entry(node.label()).or_default();
        for field in fields_of(node) {
            aliases.extend(field.aliases.iter().map(|it| (it.as_str(), field.name.as_str())));
        }
    }
    let renamed = writer.nodes.iter().map(|node| {
        let label =
            node.name.as_deref().and_then(|it| types.get(it).copied()).unwrap_or(node.label());
        let aliases = fields.get(label);
        let fields = fields_of(node).iter().map(|field| {
            let alias = aliases.and_then(|it| it.get(field.name.as_str()).copied());
            (alias.unwrap_or(&field.name), field.r#type)
        });
        Renamed { label, fields: fields.collect() }
    });
    renamed.collect()
}

fn fields_of(node: &Node) -> &[Field] {
    if let Kind::Record(fields) = &node.kind { fields } else { &[] }
}

struct Resolver<'s> {
    reader: &'s [Node],
    writer: &'s [Node],
    /// By the ids of the writer.
    renamed: Vec<Renamed<'s>>,
    state: Comparison<'s>,
    /// The results of `is_plausible`.
    plausible: HashMap<Pair, bool>,
    /// The pairs that `is_equivalent` has confirmed.
    equivalent: HashSet<Pair>,
}

impl<'s> Resolver<'s> {
    fn resolves(&mut self, reader: TypeId, writer: TypeId) -> bool {
        if let Some(verdict) = self.state.enter((reader, writer)) {
            return verdict;
        }
        let read = &self.reader[reader];
        let written = &self.writer[writer];
        let verdict = match (&read.kind, &written.kind) {
            (_, Kind::Union(branches)) => {
                self.is_equivalent(reader, writer)
                    || branches.iter().all(|branch| self.resolves(reader, *branch))
            }
            (Kind::Union(branches), _) => match self.choose(branches, writer, 0) {
                Some(branch) => self.resolves(branch, writer),
                None => missing_branch(&mut self.state, written),
            },
            (Kind::Array(read), Kind::Array(written)) => self.inside(ITEMS, *read, *written),
            (Kind::Map(read), Kind::Map(written)) => self.inside(VALUES, *read, *written),
            (Kind::Record(_), Kind::Record(_)) => self.record(reader, writer),
            (Kind::Enum { .. }, Kind::Enum { .. }) | (Kind::Fixed(_), Kind::Fixed(_))
                if !self.has_name(reader, writer) =>
            {
                other_name(&mut self.state, read, written)
            }
            (Kind::Fixed(size), Kind::Fixed(given)) => same_size(&mut self.state, *size, *given),
            _ => primitives(&mut self.state, read, written),
        };
        self.state.leave((reader, writer), verdict)
    }

    fn inside(&mut self, step: &'s str, reader: TypeId, writer: TypeId) -> bool {
        self.state.path.push(step);
        let verdict = self.resolves(reader, writer);
        self.state.path.pop();
        verdict
    }

    fn has_name(&self, reader: TypeId, writer: TypeId) -> bool {
        short_name(self.reader[reader].label()) == short_name(self.renamed[writer].label)
    }

    /// Each field of the reader's record, with the type of the writer's field for it.
    fn match_fields(&mut self, reader: TypeId, writer: TypeId) -> Vec<(&'s Field, Option<TypeId>)> {
        if !self.state.budget.spend(1 + self.reader[reader].parts + self.writer[writer].parts) {
            return Vec::new();
        }
        let written: HashMap<&str, TypeId> = self.renamed[writer].fields.iter().copied().collect();
        let fields = fields_of(&self.reader[reader]).iter();
        fields.map(|field| (field, written.get(field.name.as_str()).copied())).collect()
    }

    fn record(&mut self, reader: TypeId, writer: TypeId) -> bool {
        let mut names = HashSet::new();
        if let Some((name, _)) = self.renamed[writer].fields.iter().find(|it| !names.insert(it.0)) {
            self.state.budget.spend(self.writer[writer].parts);
            return ambiguous_alias(&mut self.state, name);
        }
        let mut verdict = true;
        for (field, written) in self.match_fields(reader, writer) {
            verdict &= match written {
                Some(written) => self.inside(&field.name, field.r#type, written),
                None => {
                    let mut defaults =
                        Defaults::new(self.reader, &mut self.state.budget, Test::Resolving);
                    field.default.as_ref().is_some_and(|it| defaults.fits(field.r#type, it))
                        || missing_default(&mut self.state, field)
                }
            };
        }
        verdict
    }

    /// The branch with the writer's full name; or else a plausible record, best one with its short name; or else a promotion.
    fn choose(&mut self, branches: &[TypeId], writer: TypeId, depth: usize) -> Option<TypeId> {
        /// Branches whose names are compared in one step.
        const BRANCHES_PER_STEP: usize = 8;
        let nodes = self.reader;
        let kind = &self.writer[writer].kind;
        let label = self.renamed[writer].label;
        if !self.state.budget.spend(steps_of(label) * branches.len().div_ceil(BRANCHES_PER_STEP)) {
            return None;
        }
        let alike = branches.iter().copied().filter(|it| nodes[*it].kind.is_like(kind));
        let mut chosen = alike.clone().find(|it| nodes[*it].label() == label);
        if chosen.is_none() && matches!(kind, Kind::Record(_)) {
            for branch in alike {
                let is_better = chosen.is_none() || self.has_name(branch, writer);
                if is_better && self.is_plausible(branch, writer, depth) {
                    chosen = Some(branch);
                }
            }
        }
        chosen.or_else(|| branches.iter().copied().find(|it| nodes[*it].kind.promotes(kind)))
    }

    /// Whether two records match at their own level. Mismatches further down do not count.
    fn is_plausible(&mut self, reader: TypeId, writer: TypeId, depth: usize) -> bool {
        if let Some(known) = self.plausible.get(&(reader, writer)) {
            return *known;
        }
        // Each level is a union and a record.
        if 2 * depth >= DEPTH_MAX {
            self.state.budget.exhaust();
        }
        self.plausible.insert((reader, writer), true);
        let fields = self.match_fields(reader, writer);
        let verdict = are_complete(&fields)
            && fields.iter().all(|(field, written)| {
                written.is_none_or(|it| self.matches_outside(field.r#type, it, depth + 1))
            });
        self.plausible.insert((reader, writer), verdict);
        verdict
    }

    fn matches_outside(&mut self, reader: TypeId, writer: TypeId, depth: usize) -> bool {
        match (&self.reader[reader].kind, &self.writer[writer].kind) {
            (_, Kind::Union(_)) => true,
            (Kind::Union(branches), _) => self.choose(branches, writer, depth).is_some(),
            (Kind::Record(_), Kind::Record(_)) => are_complete(&self.match_fields(reader, writer)),
            (Kind::Enum { .. }, Kind::Enum { .. }) => self.has_name(reader, writer),
            (Kind::Fixed(size), Kind::Fixed(given)) => {
                size == given && self.has_name(reader, writer)
            }
            (read, written) => read.is_like(written) || read.promotes(written),
        }
    }

    /// Whether two types have the same parts in the same order, apart from namespaces.
    fn is_equivalent(&mut self, reader: TypeId, writer: TypeId) -> bool {
        let mut seen = HashSet::new();
        let mut pending = vec![(reader, writer)];
        while let Some(pair) = pending.pop() {
            if self.equivalent.contains(&pair) || !seen.insert(pair) {
                continue;
            }
            match self.equivalent_parts(pair) {
                Some(parts) if self.state.budget.spend(1 + parts.len()) => pending.extend(parts),
                _ => return false,
            }
        }
        self.equivalent.extend(seen);
        true
    }

    /// The pairs that must be equivalent for this one to be.
    fn equivalent_parts(&mut self, (reader, writer): Pair) -> Option<Vec<Pair>> {
        if !self.has_name(reader, writer) {
            return None;
        }
        match (&self.reader[reader].kind, &self.writer[writer].kind) {
            (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => Some(vec![(*a, *b)]),
            (Kind::Union(a), Kind::Union(b)) => {
                (a.len() == b.len()).then(|| a.iter().copied().zip(b.iter().copied()).collect())
            }
            (Kind::Record(fields), Kind::Record(given)) if fields.len() == given.len() => {
                self.state.budget.spend(self.reader[reader].parts);
                let pairs = fields.iter().zip(&self.renamed[writer].fields);
                pairs
                    .map(|(it, (name, id))| (it.name == *name).then_some((it.r#type, *id)))
                    .collect()
            }
            (Kind::Record(_), _) => None,
            (Kind::Enum { symbols: a, .. }, Kind::Enum { symbols: b, .. }) => {
                (self.state.budget.spend(a.len()) && a == b).then(Vec::new)
            }
            (Kind::Fixed(a), Kind::Fixed(b)) => (a == b).then(Vec::new),
            (a, b) => a.is_like(b).then(Vec::new),
        }
    }
}

/// Whether each field is written or has a default.
fn are_complete(fields: &[(&Field, Option<TypeId>)]) -> bool {
    fields.iter().all(|(field, written)| written.is_some() || field.default.is_some())
}
