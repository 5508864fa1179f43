//! The regular expressions of a schema, and what they cost, judged before they are compiled.

use std::sync::OnceLock;

use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::ast::{self, Ast, ErrorKind, RepetitionKind, RepetitionRange};
use regex_syntax::hir::translate::Translator;
use serde_json::json;

use super::validator::Compiled;
use crate::ParseError;
use crate::limits::{Budget, excerpt};

/// Estimated states of the automata of all patterns in a schema.
pub(super) const SCHEMA_STATES_MAX: usize = 500_000;

/// The same for one pattern.
const STATES_MAX: usize = 100_000;

/// Bytes of a pattern.
const BYTES_MAX: usize = 8 << 10;

/// Groups, repetitions and classes inside each other.
const DEPTH_MAX: u32 = 40;

/// What even the smallest automaton costs.
const BASE_STATES: usize = 200;

/// A class that may match characters of several bytes.
const CLASS_STATES: usize = 10;

/// A class such as `\p{L}`.
const UNICODE_STATES: usize = 1000;

/// Folding the case of a class, which may go through all of Unicode.
const FOLDING_STATES: usize = 10_000;

/// Characters of a pattern times bytes of a text that are matched in one step.
const MATCHES_PER_STEP: usize = 32;

pub(super) struct Pattern {
    pub(super) text: String,
    /// Its characters and classes with repetitions written out. None if it cannot be evaluated: it is beyond a limit, or
    /// has syntax such as look-around.
    positions: Option<usize>,
    compiled: OnceLock<Option<Box<Compiled>>>,
}

impl Pattern {
    /// Fails only for mistakes that all dialects refuse.
    pub(super) fn new(text: &str, states: &mut Budget) -> Result<Pattern, ParseError> {
        // Unlike others, Rust's dialect takes the hyphen in `[\w-.]` for a range.
        let text = text.replace(r"\w-", r"\w\-").replace(r"\d-", r"\d\-").replace(r"\s-", r"\s\-");
        let mut positions = None;
        if text.len() <= BYTES_MAX && states.spend(BASE_STATES + text.len()) {
            match ParserBuilder::new().nest_limit(DEPTH_MAX).build().parse(&text) {
                Ok(ast) => positions = measure(&text, &ast, states),
                Err(error) => check_mistake(&error)?,
            }
        }
        Ok(Pattern { text, positions, compiled: OnceLock::new() })
    }

    pub(super) fn can_be_evaluated(&self) -> bool {
        self.positions.is_some()
    }

    /// The steps to search `text` at worst.
    pub(super) fn steps(&self, text: &str) -> Option<usize> {
        Some(1 + self.positions?.saturating_mul(text.len()) / MATCHES_PER_STEP)
    }

    /// None if it cannot be evaluated, at all or within `budget`.
    pub(super) fn matches(&self, text: &str, budget: &mut Budget) -> Option<bool> {
        if !budget.spend(self.steps(text).unwrap_or(1)) || !self.can_be_evaluated() {
            return None;
        }
        let compile = || Compiled::new(vec![json!({"pattern": self.text})], 0).ok().map(Box::new);
        Some(self.compiled.get_or_init(compile).as_ref()?.accepts(&text.into()))
    }
}

fn check_mistake(error: &ast::Error) -> Result<(), ParseError> {
    match error.kind() {
        ErrorKind::GroupUnclosed
        | ErrorKind::GroupUnopened
        | ErrorKind::ClassUnclosed
        | ErrorKind::ClassRangeInvalid
        | ErrorKind::RepetitionCountInvalid => Err(ParseError::Invalid(format!(
            "the pattern {:?} is not a regular expression ({}): correct it",
            excerpt(error.pattern()),
            error.kind()
        ))),
        _ => Ok(()),
    }
}

/// The positions of a pattern, if it can be compiled within the limits.
fn measure(text: &str, ast: &Ast, budget: &mut Budget) -> Option<usize> {
    let count =
        |text: &str, parts: &[&str]| parts.iter().map(|it| text.matches(it).count()).sum::<usize>();
    let automaton = size(ast, &|leaf| match leaf {
        Ast::Literal(literal) => literal.c.len_utf8(),
        _ => {
            let class = &text[leaf.span().start.offset..leaf.span().end.offset];
            let wide = class.bytes().filter(|byte| !byte.is_ascii()).count();
            CLASS_STATES + wide + UNICODE_STATES * count(class, &[r"\p", r"\P"])
        }
    });
    // The validator parses the pattern again for each of these classes.
    let rewriting = text.len() * count(text, &[r"\d", r"\D", r"\w", r"\W", r"\s", r"\S"]);
    let has_flags = text.split("(?").skip(1).any(|rest| !rest.starts_with([':', '<']));
    let folding = if has_flags { FOLDING_STATES * count(text, &["[", r"\p", r"\P"]) } else { 0 };
    let states = automaton.saturating_add(rewriting + folding);
    let is_affordable = states <= STATES_MAX && budget.spend(states);
    (is_affordable && Translator::new().translate(text, ast).is_ok()).then(|| size(ast, &|_| 1))
}

/// The sum over the leaves of `ast`, with repetitions written out.
fn size(ast: &Ast, leaf: &dyn Fn(&Ast) -> usize) -> usize {
    let sum = |parts: &[Ast]| parts.iter().map(|it| size(it, leaf)).fold(0, usize::saturating_add);
    match ast {
        Ast::Group(group) => size(&group.ast, leaf),
        Ast::Alternation(alternation) => sum(&alternation.asts),
        Ast::Concat(concat) => sum(&concat.asts),
        Ast::Repetition(repetition) => {
            use RepetitionRange::{AtLeast, Bounded, Exactly};
            let times = match repetition.op.kind {
                RepetitionKind::Range(Exactly(times) | AtLeast(times) | Bounded(_, times)) => times,
                _ => 1,
            };
            size(&repetition.ast, leaf)
                .saturating_mul(times.max(1).try_into().unwrap_or(usize::MAX))
        }
        _ => leaf(ast),
    }
}
