//! Whether a reader's JSON Schema accepts all values of a writer's. This file takes references and combinators apart, and
//! `rules` compares the other keywords. Like other registries, it treats `oneOf` as `anyOf`, and refuses what it cannot prove.

mod rules;

use super::graph::{ANYTHING, Graph, Id, Node, Types};
use crate::comparison::Comparison;
use crate::{Incompatibility, Policy};

pub(super) fn check(reader: &Graph, writer: &Graph, policy: Policy) -> Vec<Incompatibility> {
    let mut checker =
        Checker { reader, writer, is_reversed: false, policy, state: Comparison::new(None) };
    checker.reads(reader.root, writer.root);
    checker.state.finish()
}

/// A subschema, or a part of its keywords.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Term {
    /// All of its keywords.
    Whole(Id),
    /// Those other than `allOf`, `anyOf` and `oneOf`, for values of these types.
    Own(Id, Types),
    AnyOf(Id),
    OneOf(Id),
}

enum Form {
    All(Vec<Term>),
    Any(Vec<Term>),
    Rules(Id, Types),
}

impl Form {
    /// The steps to list its terms.
    fn steps(&self) -> usize {
        const TERMS_PER_STEP: usize = 16;
        match self {
            Form::All(terms) | Form::Any(terms) => terms.len() / TERMS_PER_STEP,
            Form::Rules(..) => 0,
        }
    }
}

impl Term {
    /// The simplest term for a subschema.
    fn of(graph: &Graph, id: Id) -> Term {
        let id = graph.targets[id];
        let node = &graph.nodes[id];
        match (node.has_own_rules(), node.all_of.len(), node.any_of.len(), node.one_of.len()) {
            (_, 0, 0, 0) => Term::Own(id, node.types),
            (false, 0, _, 0) => Term::AnyOf(id),
            (false, 0, 0, _) => Term::OneOf(id),
            _ => Term::Whole(id),
        }
    }

    fn form(self, graph: &Graph) -> Form {
        let terms = |ids: &[Id]| ids.iter().map(|id| Term::of(graph, *id)).collect::<Vec<Term>>();
        match self {
            Term::Own(id, types) => Form::Rules(id, types),
            Term::AnyOf(id) => Form::Any(terms(&graph.nodes[id].any_of)),
            Term::OneOf(id) => Form::Any(terms(&graph.nodes[id].one_of)),
            Term::Whole(id) => {
                let node = &graph.nodes[id];
                let mut parts = terms(&node.all_of);
                parts.extend(node.has_own_rules().then_some(Term::Own(id, node.types)));
                parts.extend((!node.any_of.is_empty()).then_some(Term::AnyOf(id)));
                parts.extend((!node.one_of.is_empty()).then_some(Term::OneOf(id)));
                Form::All(parts)
            }
        }
    }

    fn id(self) -> Id {
        let (Term::Whole(id) | Term::Own(id, _) | Term::AnyOf(id) | Term::OneOf(id)) = self;
        id
    }

    fn types(self, graph: &Graph) -> Types {
        if let Term::Own(_, types) = self { types } else { graph.possible[self.id()] }
    }
}

struct Checker<'s> {
    reader: &'s Graph,
    writer: &'s Graph,
    /// Under `not`, the two have changed places.
    is_reversed: bool,
    policy: Policy,
    state: Comparison<'s, (Term, Term, bool)>,
}

impl<'s> Checker<'s> {
    fn reads(&mut self, reader: Id, writer: Id) -> bool {
        self.accepts(Term::of(self.reader, reader), Term::of(self.writer, writer), 0)
    }

    fn inside(&mut self, step: &'s str, reader: Id, writer: Id) -> bool {
        self.state.path.push(step);
        let verdict = self.reads(reader, writer);
        self.state.path.pop();
        verdict
    }

    /// Whether the writer's subschema accepts all values of the reader's. Notes no reason.
    fn is_read_by(&mut self, reader: Id, writer: Id) -> bool {
        let known = self.state.reasons.len();
        self.reverse();
        let verdict = self.reads(writer, reader);
        self.reverse();
        self.state.reasons.truncate(known);
        verdict
    }

    fn reverse(&mut self) {
        std::mem::swap(&mut self.reader, &mut self.writer);
        self.is_reversed = !self.is_reversed;
    }

    /// `hint` is the place of one term among its siblings. Its counterpart is most likely at the same place.
    fn accepts(&mut self, reader: Term, writer: Term, hint: usize) -> bool {
        if reader.id() == ANYTHING || writer.types(self.writer) == Types::NONE {
            return self.state.budget.spend(1);
        }
        let key = (reader, writer, self.is_reversed);
        if let Some(verdict) = self.state.enter(key) {
            return verdict;
        }
        let read = reader.form(self.reader);
        let written = writer.form(self.writer);
        self.state.budget.spend(read.steps() + written.steps());
        let verdict = match (read, written) {
            (_, Form::Any(branches)) => {
                self.each(branches.iter().map(|it| (reader, *it)).collect())
            }
            (Form::All(parts), _) => self.each(parts.iter().map(|it| (*it, writer)).collect()),
            (Form::Any(_), Form::Rules(id, types))
                if types != Types::ALL && types.members().count() > 1 =>
            {
                self.each(types.members().map(|(_, one)| (reader, Term::Own(id, one))).collect())
            }
            (Form::Any(branches), written) => {
                self.any_branch(reader, &branches, writer, &written, hint)
            }
            (Form::Rules(id, _), Form::All(parts)) => {
                let parts = self.counterparts(&self.reader.nodes[id], parts);
                self.some(parts.iter().map(|it| (reader, *it)).collect(), hint)
            }
            (Form::Rules(read, _), Form::Rules(written, types)) => {
                self.rules(&self.reader.nodes[read], &self.writer.nodes[written], types)
            }
        };
        self.state.leave(key, verdict)
    }

    fn each(&mut self, pairs: Vec<(Term, Term)>) -> bool {
        let mut verdict = true;
        for (index, (reader, writer)) in pairs.into_iter().enumerate() {
            verdict &= self.accepts(reader, writer, index);
        }
        verdict
    }

    /// Whether one of the pairs is compatible. If not, keeps the reasons of the likeliest.
    fn some(&mut self, mut pairs: Vec<(Term, Term)>, hint: usize) -> bool {
        let start = hint.min(pairs.len());
        pairs.rotate_left(start);
        let known = self.state.reasons.len();
        let mut kept = None;
        for (reader, writer) in pairs {
            if self.accepts(reader, writer, hint) {
                self.state.reasons.truncate(known);
                return true;
            }
            let kept = *kept.get_or_insert(self.state.reasons.len());
            self.state.reasons.truncate(kept);
        }
        false
    }

    fn any_branch(
        &mut self,
        reader: Term,
        branches: &[Term],
        writer: Term,
        written: &Form,
        hint: usize,
    ) -> bool {
        let types = writer.types(self.writer);
        let (before, after) = branches.split_at(hint.min(branches.len()));
        let alike =
            after.iter().chain(before).filter(|it| it.types(self.reader).and(types) != Types::NONE);
        let mut pairs: Vec<(Term, Term)> = alike.map(|it| (*it, writer)).collect();
        if let Form::All(parts) = written {
            pairs.extend(parts.iter().map(|it| (reader, *it)));
        }
        if pairs.is_empty() {
            return self.state.refuse(
                "SUM_TYPE_NARROWED",
                format_args!(
                    "the reader has no alternative for the writer's {}: keep the same alternatives",
                    types.names().join(" or ")
                ),
            );
        }
        self.some(pairs, 0)
    }

    /// The parts of the writer's `allOf` to compare `read` with. The lenient policy would accept any part that lacks the
    /// reader's properties, and so miss that another part gives them other types.
    fn counterparts(&mut self, read: &Node, mut parts: Vec<Term>) -> Vec<Term> {
        if self.policy == Policy::Lenient {
            let mut related = parts.clone();
            related.retain(|part| self.shares_property(read, *part));
            if !related.is_empty() {
                parts = related;
            }
        }
        parts
    }

    fn shares_property(&mut self, read: &Node, writer: Term) -> bool {
        if !self.state.budget.spend(1 + read.properties.len()) {
            return false;
        }
        match writer.form(self.writer) {
            Form::All(parts) | Form::Any(parts) => {
                parts.iter().any(|it| self.shares_property(read, *it))
            }
            Form::Rules(id, _) => {
                read.order.iter().any(|it| self.writer.nodes[id].properties.contains_key(it))
            }
        }
    }
}
