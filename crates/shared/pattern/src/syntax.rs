//! Reads a pattern, and counts what translating and compiling it will cost before either is done.
//!
//! `\w`, `\d`, `\s` and `\b` mean ASCII, as in Java and RE2, which Pulsar and Kafka use. In Unicode each would be a
//! table of hundreds of ranges.

use regex_syntax::ast::{
    self, Ast, ClassAscii, ClassAsciiKind, ClassBracketed, ClassPerl, ClassPerlKind, ClassSet,
    ClassSetItem, Flag, Flags, FlagsItem, FlagsItemKind, Group, GroupKind, RepetitionKind,
    RepetitionRange, Span,
};
use regex_syntax::hir::Hir;
use regex_syntax::hir::translate::TranslatorBuilder;

use crate::PatternError;

/// Elements of a pattern with all counted repetitions written out.
pub(crate) const ELEMENTS_MAX: usize = 200_000;

/// What all classes may cost together, in non-ASCII characters between brackets.
pub(crate) const CLASS_COST_MAX: usize = 1_024;

/// Classes that may cover much of Unicode; and the same where case is ignored, since each then takes milliseconds.
pub(crate) const WIDE_CLASSES_MAX: usize = 256;
pub(crate) const FOLDED_CLASSES_MAX: usize = 8;

/// Characters of a range that does not count as wide.
const NARROW_RANGE_MAX: u32 = 128;

pub(crate) fn read(text: &str, ignores_case: bool) -> Result<Hir, PatternError> {
    let invalid = |why: &dyn ToString, span: &Span| PatternError::Syntax {
        why: why.to_string(),
        at: span.start.offset,
    };
    // The parser limits the depth, and with it the recursion here.
    let parsed = ast::parse::Parser::new().parse(text);
    let mut tree = parsed.map_err(|error| invalid(error.kind(), error.span()))?;
    let mut costs = Costs { ignores_case, ..Costs::default() };
    if costs.visit(&mut tree) > ELEMENTS_MAX {
        return Err(PatternError::Large);
    }
    let wide_max = if costs.ignores_case { FOLDED_CLASSES_MAX } else { WIDE_CLASSES_MAX };
    if costs.narrow + costs.wide * (CLASS_COST_MAX / wide_max) > CLASS_COST_MAX {
        return Err(PatternError::Classes);
    }
    let mut translator = TranslatorBuilder::new().case_insensitive(ignores_case).build();
    translator.translate(text, &tree).map_err(|error| invalid(error.kind(), error.span()))
}

#[derive(Default)]
struct Costs {
    /// Non-ASCII characters and short ranges between brackets.
    narrow: usize,
    wide: usize,
    /// Whether any part of the pattern may.
    ignores_case: bool,
}

impl Costs {
    /// Returns the elements of `tree`, and makes its abbreviations mean ASCII.
    fn visit(&mut self, tree: &mut Ast) -> usize {
        let inner = match tree {
            Ast::Empty(_) | Ast::Literal(_) | Ast::Dot(_) => 0,
            Ast::Flags(set) => {
                self.note(&set.flags);
                0
            }
            Ast::Assertion(assertion) => {
                *tree = without_unicode(assertion.span, tree.clone());
                0
            }
            Ast::ClassUnicode(_) => {
                self.wide += 1;
                0
            }
            Ast::ClassPerl(class) => {
                let kind =
                    ClassSet::Item(ascii(&ClassPerl { negated: false, ..(**class).clone() }));
                let (span, negated) = (class.span, class.negated);
                *tree = Ast::class_bracketed(ClassBracketed { span, negated, kind });
                0
            }
            Ast::ClassBracketed(class) => {
                self.visit_set(&mut class.kind);
                0
            }
            Ast::Repetition(repeated) => {
                self.visit(&mut repeated.ast).saturating_mul(copies(&repeated.op.kind))
            }
            Ast::Group(group) => {
                if let Some(flags) = group.flags() {
                    self.note(flags);
                }
                self.visit(&mut group.ast)
            }
            Ast::Alternation(all) => self.visit_all(&mut all.asts),
            Ast::Concat(all) => self.visit_all(&mut all.asts),
        };
        inner.saturating_add(1)
    }

    fn visit_all(&mut self, trees: &mut [Ast]) -> usize {
        trees.iter_mut().map(|tree| self.visit(tree)).fold(0, usize::saturating_add)
    }

    fn note(&mut self, flags: &Flags) {
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    fn visit_set(&mut self, set: &mut ClassSet) {
        match set {
            ClassSet::Item(item) => self.visit_item(item),
            ClassSet::BinaryOp(operation) => {
                // Cases are folded on both sides.
                self.wide += 2;
                self.visit_set(&mut operation.lhs);
                self.visit_set(&mut operation.rhs);
            }
        }
    }

    fn visit_item(&mut self, item: &mut ClassSetItem) {
        match item {
            ClassSetItem::Empty(_) => {}
            ClassSetItem::Literal(literal) => self.narrow += usize::from(!literal.c.is_ascii()),
            ClassSetItem::Range(range) => {
                match u32::from(range.end.c).abs_diff(range.start.c.into()) < NARROW_RANGE_MAX {
                    true => self.narrow += usize::from(!range.end.c.is_ascii()),
                    false => self.wide += 1,
                }
            }
            ClassSetItem::Ascii(class) => self.wide += usize::from(class.negated),
            ClassSetItem::Perl(class) => {
                self.wide += usize::from(class.negated);
                *item = ascii(class);
            }
            ClassSetItem::Unicode(_) => self.wide += 1,
            ClassSetItem::Bracketed(class) => {
                // Cases are folded again at each level.
                self.wide += 1;
                self.visit_set(&mut class.kind);
            }
            ClassSetItem::Union(all) => all.items.iter_mut().for_each(|it| self.visit_item(it)),
        }
    }
}

/// How often the compiler writes out what is repeated.
fn copies(kind: &RepetitionKind) -> usize {
    use RepetitionRange::{AtLeast, Bounded, Exactly};
    match kind {
        RepetitionKind::Range(Exactly(count) | AtLeast(count) | Bounded(_, count)) => {
            (*count as usize).max(1)
        }
        _ => 1,
    }
}

fn ascii(class: &ClassPerl) -> ClassSetItem {
    let kind = match class.kind {
        ClassPerlKind::Digit => ClassAsciiKind::Digit,
        ClassPerlKind::Space => ClassAsciiKind::Space,
        ClassPerlKind::Word => ClassAsciiKind::Word,
    };
    ClassSetItem::Ascii(ClassAscii { span: class.span, kind, negated: class.negated })
}

/// `(?-u:tree)`.
fn without_unicode(span: Span, tree: Ast) -> Ast {
    let kinds = [FlagsItemKind::Negation, FlagsItemKind::Flag(Flag::Unicode)];
    let flags = Flags { span, items: kinds.map(|kind| FlagsItem { span, kind }).into() };
    Ast::group(Group { span, kind: GroupKind::NonCapturing(flags), ast: Box::new(tree) })
}
