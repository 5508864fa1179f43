//! Whether a reader can read all that a writer can write, by the rules of Java's `SchemaCompatibility`.

use std::collections::{HashMap, HashSet};

use super::{Field, Kind, Node, Schema, namespace, short_name};
use crate::Incompatibility;
use crate::comparison::{Comparison, ITEMS, VALUES};
use crate::limits::steps_of;
use crate::shape::TypeId;

pub(super) fn check(reader: &Schema, writer: &Schema) -> Vec<Incompatibility> {
    let mut checker = Checker {
        reader: &reader.nodes,
        writer: &writer.nodes,
        state: Comparison::new(reader.name(reader.root).map(short_name)),
        unions: HashMap::new(),
    };
    checker.reads(reader.root, writer.root);
    checker.state.finish()
}

struct Checker<'s> {
    reader: &'s [Node],
    writer: &'s [Node],
    state: Comparison<'s>,
    /// The branches of the reader's unions by the short names that they read. Those without a name are under `None`.
    unions: HashMap<TypeId, HashMap<Option<&'s str>, Vec<TypeId>>>,
}

impl<'s> Checker<'s> {
    fn reads(&mut self, reader: TypeId, writer: TypeId) -> bool {
        if let Some(verdict) = self.state.enter((reader, writer)) {
            return verdict;
        }
        let read = &self.reader[reader];
        let written = &self.writer[writer];
        let verdict = match (&read.kind, &written.kind) {
            (_, Kind::Union(branches)) => {
                branches.iter().fold(true, |all, branch| self.reads(reader, *branch) & all)
            }
            (Kind::Union(branches), _) => self.any_branch(reader, branches, writer),
            (Kind::Array(read), Kind::Array(written)) => self.inside(ITEMS, *read, *written),
            (Kind::Map(read), Kind::Map(written)) => self.inside(VALUES, *read, *written),
            (Kind::Record(fields), Kind::Record(given)) => {
                self.state.budget.spend(read.parts + written.parts)
                    && self.names(read, written) & self.fields(fields, given)
            }
            (Kind::Enum { symbols, default }, Kind::Enum { symbols: given, .. }) => {
                self.names(read, written) & (default.is_some() || self.symbols(symbols, given))
            }
            (Kind::Fixed(size), Kind::Fixed(given)) => {
                self.names(read, written) & same_size(&mut self.state, *size, *given)
            }
            _ => primitives(&mut self.state, read, written),
        };
        // All fields of a primitive type share it, and each of them should be named.
        if Kind::primitive(written.label()).is_some() {
            self.state.forget((reader, writer));
            return verdict;
        }
        self.state.leave((reader, writer), verdict)
    }

    fn inside(&mut self, step: &'s str, reader: TypeId, writer: TypeId) -> bool {
        self.state.path.push(step);
        let verdict = self.reads(reader, writer);
        self.state.path.pop();
        verdict
    }

    /// The branches of `union` that may read `written`, to judge by their names.
    fn candidates(&mut self, union: TypeId, branches: &[TypeId], written: &'s Node) -> Vec<TypeId> {
        let index = self.unions.entry(union).or_insert_with(|| {
            let mut index: HashMap<_, Vec<TypeId>> = HashMap::new();
            for branch in branches {
                let node = &self.reader[*branch];
                index.entry(node.name.as_deref().map(short_name)).or_default().push(*branch);
                for alias in
                    node.aliases.iter().take_while(|it| self.state.budget.spend(steps_of(it)))
                {
                    index.entry(Some(short_name(alias))).or_default().push(*branch);
                }
            }
            index
        });
        let mut found =
            index.get(&written.name.as_deref().map(short_name)).cloned().unwrap_or_default();
        self.state.budget.spend(found.len() + steps_of(written.label()));
        found.retain(|branch| {
            let kind = &self.reader[*branch].kind;
            kind.is_like(&written.kind) || kind.promotes(&written.kind)
        });
        found
    }

    fn any_branch(&mut self, union: TypeId, branches: &[TypeId], writer: TypeId) -> bool {
        let written = &self.writer[writer];
        let candidates = self.candidates(union, branches, written);
        if candidates.is_empty() {
            return missing_branch(&mut self.state, written);
        }
        let known = self.state.reasons.len();
        let verdict = candidates.into_iter().any(|branch| self.reads(branch, writer));
        if verdict {
            self.state.reasons.truncate(known);
        }
        verdict
    }

    fn names(&mut self, read: &Node, written: &Node) -> bool {
        let name = written.label();
        self.state.budget.spend(steps_of(name));
        if short_name(read.label()) == short_name(name) {
            return true;
        }
        self.state.budget.spend(read.aliases.len());
        // Java does not match an alias without a namespace if its type has one.
        let can_match = !namespace(name).is_empty() || namespace(read.label()).is_empty();
        (can_match && read.aliases.iter().any(|alias| alias == name))
            || other_name(&mut self.state, read, written)
    }

    fn symbols(&mut self, known: &[String], written: &[String]) -> bool {
        /// Missing symbols that a reason lists.
        const LISTED_MAX: usize = 10;
        self.state.budget.spend(known.iter().chain(written).map(|it| steps_of(it)).sum());
        let known: HashSet<&String> = known.iter().collect();
        let missing = written.iter().filter(|symbol| !known.contains(symbol));
        let missing: Vec<&str> = missing.take(LISTED_MAX).map(String::as_str).collect();
        let list = missing.join(", ");
        missing.is_empty()
            || self.state.refuse(
                "MISSING_ENUM_SYMBOLS",
                format_args!(
                    "the reader's enum lacks {list}: keep the same symbols, or give the reader's \
                     enum a default"
                ),
            )
    }

    fn fields(&mut self, read: &'s [Field], written: &[Field]) -> bool {
        let written: HashMap<&String, TypeId> =
            written.iter().map(|it| (&it.name, it.r#type)).collect();
        let mut verdict = true;
        for field in read {
            self.state.budget.spend(field.aliases.iter().map(|it| steps_of(it)).sum());
            let names = std::iter::once(&field.name).chain(&field.aliases);
            let mut matches = names.filter_map(|name| written.get(name));
            verdict &= match (matches.next(), matches.next()) {
                (None, _) => field.default.is_some() || missing_default(&mut self.state, field),
                (Some(writer), None) => self.inside(&field.name, field.r#type, *writer),
                (Some(_), Some(_)) => ambiguous_alias(&mut self.state, &field.name),
            };
        }
        verdict
    }
}

/// The verdict on two types that have no parts to compare.
pub(super) fn primitives(state: &mut Comparison<'_>, read: &Node, written: &Node) -> bool {
    let describe = |node: &Node| match &node.name {
        Some(name) => format!("{} {name}", node.kind.keyword()),
        None => node.label().to_owned(),
    };
    read.kind.is_like(&written.kind)
        || read.kind.promotes(&written.kind)
        || state.refuse(
            "TYPE_MISMATCH",
            format_args!(
                "the reader's {} cannot read the writer's {}: keep the type, or add a new field \
                 with a default",
                describe(read),
                describe(written)
            ),
        )
}

pub(super) fn same_size(state: &mut Comparison<'_>, read: usize, written: usize) -> bool {
    read == written
        || state.refuse(
            "FIXED_SIZE_MISMATCH",
            format_args!("the reader has {read} bytes and the writer {written}: keep the size"),
        )
}

pub(super) fn other_name(state: &mut Comparison<'_>, read: &Node, written: &Node) -> bool {
    state.refuse(
        "NAME_MISMATCH",
        format_args!(
            "the reader names the type {} and the writer {1}: keep the name, or give the reader's \
             type the alias {1}",
            read.label(),
            written.label()
        ),
    )
}

pub(super) fn missing_branch(state: &mut Comparison<'_>, written: &Node) -> bool {
    state.refuse(
        "MISSING_UNION_BRANCH",
        format_args!(
            "the reader's union has no branch for the writer's {}: keep the same branches, or add \
             a new field with a default",
            written.label()
        ),
    )
}

pub(super) fn missing_default<'s>(state: &mut Comparison<'s>, field: &'s Field) -> bool {
    state.refuse_field(
        &field.name,
        "READER_FIELD_MISSING_DEFAULT_VALUE",
        format_args!(
            "the writer lacks the field '{}', and the reader has no valid default for it: give a \
             field a default when you add it, and before you remove it",
            field.name
        ),
    )
}

pub(super) fn ambiguous_alias<'s>(state: &mut Comparison<'s>, field: &'s str) -> bool {
    state.refuse_field(
        field,
        "AMBIGUOUS_ALIAS",
        format_args!("its name and aliases match several fields of the writer: remove an alias"),
    )
}
