//! The regular expressions of a schema, and what they cost, judged before they are compiled.

use std::collections::HashSet;
use std::sync::OnceLock;

use regex_automata::hybrid::dfa::DFA;
use regex_automata::util::syntax;
use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::ast::{self, Ast, ErrorKind, RepetitionKind, RepetitionRange};
use regex_syntax::hir::translate::Translator;
use serde_json::json;

use super::validator::Compiled;
use crate::ParseError;
use crate::limits::{Steps, excerpt};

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

/// About the memory of a state.
const STATE_BYTES: usize = 128;

/// Matching builds a DFA and keeps it, up to 2 MiB. One that can pass `SMALL_DFA_BYTES` counts as if it had reached that.
const LARGE_DFA_BYTES: usize = 2 << 20;
const SMALL_DFA_BYTES: usize = 128 << 10;

/// Positions up to which the DFA fits into [`BASE_STATES`].
const FEW_POSITIONS: usize = 8;

pub(super) struct Pattern {
    pub(super) text: String,
    /// Its characters and classes with repetitions written out. None if it cannot be evaluated: it is beyond a limit, or
    /// has syntax such as look-around.
    positions: Option<usize>,
    states: usize,
    compiled: OnceLock<Option<Box<Compiled>>>,
}

impl Pattern {
    /// Fails only for mistakes that all dialects refuse.
    pub(super) fn new(text: &str, states: &mut Steps) -> Result<Pattern, ParseError> {
        // Unlike others, Rust's dialect takes the hyphen in `[\w-.]` for a range.
        let text = text.replace(r"\w-", r"\w\-").replace(r"\d-", r"\d\-").replace(r"\s-", r"\s\-");
        let mut measured = None;
        if text.len() <= BYTES_MAX && states.spend(BASE_STATES + text.len()) {
            match ParserBuilder::new().nest_limit(DEPTH_MAX).build().parse(&text) {
                Ok(ast) => measured = measure(&text, &ast, states),
                Err(error) => check_mistake(&error)?,
            }
        }
        let (positions, states) = measured.unzip();
        Ok(Pattern { text, positions, states: states.unwrap_or(0), compiled: OnceLock::new() })
    }

    /// About what it takes once it is compiled and used.
    pub(super) fn memory_bytes(&self) -> usize {
        self.text.len() + (BASE_STATES + self.states) * STATE_BYTES
    }

    pub(super) fn can_be_evaluated(&self) -> bool {
        self.positions.is_some()
    }

    /// The steps to search `text` at worst.
    pub(super) fn steps(&self, text: &str) -> Option<usize> {
        Some(1 + self.positions?.saturating_mul(text.len()) / MATCHES_PER_STEP)
    }

    /// None if it cannot be evaluated, at all or within `budget`.
    pub(super) fn matches(&self, text: &str, budget: &mut Steps) -> Option<bool> {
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

/// The positions and the states of a pattern, if it can be compiled within the limits.
fn measure(text: &str, ast: &Ast, budget: &mut Steps) -> Option<(usize, usize)> {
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
    if !is_affordable || Translator::new().translate(text, ast).is_err() {
        return None;
    }
    let positions = size(ast, &|_| 1);
    let cached = match positions {
        ..=FEW_POSITIONS => 0,
        _ => dfa_bytes(text).unwrap_or(LARGE_DFA_BYTES) / STATE_BYTES,
    };
    // Its tables double as they grow.
    budget.spend(cached).then_some((positions, automaton + 2 * cached))
}

/// The memory of the pattern's whole DFA for ASCII text, if that is small. For `a.{20}$` it has a million states.
fn dfa_bytes(text: &str) -> Option<usize> {
    let config = DFA::config().cache_capacity(SMALL_DFA_BYTES).minimum_cache_clear_count(Some(0));
    let ascii = syntax::Config::new().unicode(false).utf8(false);
    let dfa = DFA::builder().configure(config).syntax(ascii).build(text).ok()?;
    let cache = &mut dfa.create_cache();
    let mut due = vec![dfa.start_state_forward(cache, &"".into()).ok()?];
    let bytes = Vec::from_iter(dfa.byte_classes().representatives(..).filter_map(|it| it.as_u8()));
    let mut seen = HashSet::new();
    while let Some(state) = due.pop() {
        for byte in &bytes {
            let next = dfa.next_state(cache, state, *byte).ok()?;
            // The validator stops at the first match.
            due.extend(Some(next).filter(|it| !it.is_match() && seen.insert(*it)));
        }
    }
    Some(cache.memory_usage())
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
