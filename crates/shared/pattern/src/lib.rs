//! Regular expressions that clients give, for all protocols. Owns their syntax and what they may cost, and does not know
//! what the names are that they match.
//!
//! | step | limited by |
//! |---|---|
//! | parsing | the bytes of the text |
//! | translating, compiling | what `syntax` counts before, and the size of the automaton |
//! | matching | the steps and the memory to build a DFA, as far as the names need it |
//!
//! The limits count work and not time, so a busy node accepts the same patterns as an idle one. Apart from building the
//! DFA, a name costs one lookup in a table for each byte.

mod finder;
mod replacer;
mod syntax;

use std::collections::HashMap;

use regex_automata::Anchored;
use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::start;
use regex_syntax::hir::{Hir, Look};
use thetis_net::Clients;

pub use finder::Finder;
pub use replacer::Replacer;

/// Bytes of a pattern: an alternation of a thousand long names.
pub const PATTERN_BYTES_MAX: usize = 64 << 10;

/// Bytes of the compiled pattern.
const COMPILED_BYTES_MAX: usize = 8 << 20;

/// Bytes of the DFA that is built while names are matched.
const DFA_BYTES_MAX: usize = 16 << 20;

/// Steps to build that DFA: some tenths of a second.
const STEPS_MAX: usize = 30_000_000;

/// Bytes that a pattern may need while it is used.
const WORK_BYTES: usize = 2 * COMPILED_BYTES_MAX + DFA_BYTES_MAX;

/// Why a pattern is refused. It does not repeat the pattern, which may be long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// It is no regular expression.
    #[error("the pattern is not a regular expression: {why}, at byte {at}")]
    Syntax {
        /// What is wrong.
        why: String,
        /// Where.
        at: usize,
    },
    /// It is too long.
    #[error("the pattern has {0} bytes; the limit is {PATTERN_BYTES_MAX}")]
    Long(usize),
    /// Compiling it would cost too much.
    #[error(
        "the pattern is too large: the limits are {} elements with all repetitions written out, and \
         {COMPILED_BYTES_MAX} bytes when compiled; use * or + instead of large counts",
        syntax::ELEMENTS_MAX
    )]
    Large,
    /// Its character classes would cost too much.
    #[error(
        "the pattern has too many Unicode classes: the limits are {} wide ones such as \\p{{L}}, {} with (?i), or {} \
         non-ASCII characters in brackets",
        syntax::WIDE_CLASSES_MAX,
        syntax::FOLDED_CLASSES_MAX,
        syntax::CLASS_COST_MAX
    )]
    Classes,
    /// Matching it costs too much.
    #[error(
        "matching the pattern exceeds the limit of {STEPS_MAX} steps or {DFA_BYTES_MAX} bytes; use fewer wildcards \
         and counted repetitions"
    )]
    Costly,
}

/// Compiles `text` and has `work` match names with it, on a thread that serves nobody else and within the node's memory
/// for clients. Needs tokio's runtime of several threads. Cancel safe.
///
/// # Errors
/// The pattern is refused, here or by `work`.
pub async fn with_pattern<T>(
    clients: &Clients,
    text: &str,
    work: impl FnOnce(&mut Pattern) -> Result<T, PatternError>,
) -> Result<T, PatternError> {
    check_length(text)?;
    clients.work(WORK_BYTES, || work(&mut Pattern::new(text)?)).await
}

fn check_length(text: &str) -> Result<(), PatternError> {
    if text.len() > PATTERN_BYTES_MAX { Err(PatternError::Long(text.len())) } else { Ok(()) }
}

/// A compiled pattern, and what matching has cost so far.
#[derive(Debug)]
pub struct Pattern {
    dfa: DFA,
    cache: Cache,
    start: LazyStateID,
    /// For each state of the DFA, about how many states of the compiled pattern it stands for.
    sizes: HashMap<LazyStateID, usize>,
    steps: usize,
}

impl Pattern {
    fn new(text: &str) -> Result<Pattern, PatternError> {
        let whole = Hir::concat(vec![syntax::read(text, false)?, Hir::look(Look::End)]);
        Pattern::compile(&whole, Anchored::Yes)
    }

    fn compile(tree: &Hir, anchored: Anchored) -> Result<Pattern, PatternError> {
        let compiled = thompson::Config::new()
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(COMPILED_BYTES_MAX));
        let nfa = thompson::Compiler::new().configure(compiled).build_from_hir(tree);
        let nfa = nfa.map_err(|_| PatternError::Large)?;
        // A full cache is an error, so the ids of states stay valid.
        let lazy = DFA::config().cache_capacity(DFA_BYTES_MAX).minimum_cache_clear_count(Some(0));
        let dfa = DFA::builder().configure(lazy).build_from_nfa(nfa);
        let dfa = dfa.map_err(|_| PatternError::Large)?;
        let mut cache = dfa.create_cache();
        let before = cache.memory_usage();
        let start = dfa.start_state(&mut cache, &start::Config::new().anchored(anchored));
        let start = start.map_err(|_| PatternError::Large)?;
        let mut pattern = Pattern { dfa, cache, start, sizes: HashMap::new(), steps: 0 };
        pattern.size_of(start, before);
        Ok(pattern)
    }

    /// Whether it matches all of `name`.
    ///
    /// # Errors
    /// This name and those before it have cost too much.
    pub fn matches(&mut self, name: &str) -> Result<bool, PatternError> {
        let mut state = self.start;
        for byte in name.bytes() {
            // Only the end of a name leads to a match, so no other state is tagged than the one of failure.
            if state.is_tagged() {
                return Ok(false);
            }
            state = self.next(state, byte)?;
        }
        self.matches_at_end(state)
    }

    /// The state after one that is not tagged.
    #[inline]
    fn next(&mut self, state: LazyStateID, byte: u8) -> Result<LazyStateID, PatternError> {
        let known = self.dfa.next_state_untagged(&self.cache, state, byte);
        if known.is_unknown() { self.build(state, byte) } else { Ok(known) }
    }

    fn matches_at_end(&mut self, state: LazyStateID) -> Result<bool, PatternError> {
        let last = self.dfa.next_eoi_state(&mut self.cache, state);
        Ok(last.map_err(|_| PatternError::Costly)?.is_match())
    }

    /// Adds a transition to the DFA, which takes a step for each state of the compiled pattern on either side.
    fn build(&mut self, from: LazyStateID, byte: u8) -> Result<LazyStateID, PatternError> {
        let before = self.cache.memory_usage();
        let to = self.dfa.next_state(&mut self.cache, from, byte);
        let to = to.map_err(|_| PatternError::Costly)?;
        self.steps += self.size_of(to, before) + self.size_of(from, before);
        if self.steps > STEPS_MAX { Err(PatternError::Costly) } else { Ok(to) }
    }

    /// The size of a state. That of a new one is what the cache has grown by, without its row of transitions.
    fn size_of(&mut self, state: LazyStateID, bytes_before: usize) -> usize {
        let row_bytes = size_of::<LazyStateID>() << self.dfa.byte_classes().stride2();
        let grown = self.cache.memory_usage().saturating_sub(bytes_before + row_bytes);
        *self.sizes.entry(state).or_insert(grown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Pattern::new(pattern).unwrap().matches(name).unwrap()
    }

    /// Names that look random, and are the same in each run.
    fn names() -> impl Iterator<Item = String> {
        (1..).map(|n: u64| format!("{:b}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    #[test]
    fn whole_names_match() {
        for (pattern, yes, no) in [
            ("a|ab", "ab", "abc"),
            ("orders-.*?", "orders-eu", "my-orders-eu"),
            ("^a.c$", "aäc", "ac"),
            (r"(?i)\w+\b-[\d_]{2}", "Ab-1_", "ä-12"),
            (r"[^\W]\S\p{Cyrillic}", "aäя", "äaя"),
            ("(?x) a b # a comment", "ab", "a b"),
            ("", "", "a"),
        ] {
            assert!(matches(pattern, yes) && !matches(pattern, no), "{pattern}");
        }
        assert!(matches!(Pattern::new("a)|(b"), Err(PatternError::Syntax { at: 1, .. })));
    }

    #[test]
    fn a_thousand_names_and_usual_wildcards_are_accepted() {
        let name = |n: u64| format!("shop.{:08x}.orders.created.v1", n * 2_654_435_761 % (1 << 32));
        let all = Vec::from_iter((0..1_000).map(name)).join("|");
        let wildcards = r"(?i).*\.[0-9a-f]{8}\.\w{1,249}\.(created|paid).*v\d+";
        for (text, expected) in
            [(format!("({all})"), 1_000), (format!("(?i){all}"), 1_000), (wildcards.into(), 20_000)]
        {
            let mut pattern = Pattern::new(&text).unwrap();
            let found = (0..20_000).filter(|n| pattern.matches(&name(*n)).unwrap());
            assert_eq!(found.count(), expected);
        }
    }

    #[test]
    fn what_is_costly_to_compile_is_refused_before() {
        for (text, error) in [
            (format!("(?i){}", r"\p{Any}".repeat(9)), PatternError::Classes),
            (format!("(?i:{})", r"[\x00-\x{10FFFF}]".repeat(9)), PatternError::Classes),
            (format!("(?i){}", r"[a\W]".repeat(9)), PatternError::Classes),
            (format!("(?i){}^a{}", "[a".repeat(20), "]".repeat(20)), PatternError::Classes),
            (r"\pL".repeat(257), PatternError::Classes),
            (format!("[{}]", "я".repeat(1_025)), PatternError::Classes),
            ("((a{1000}){1000}){1000}".into(), PatternError::Large),
            (format!("({}b){{30000}}", "ab|".repeat(10_000)), PatternError::Large),
            (r"\pL{5000}".into(), PatternError::Large),
        ] {
            assert_eq!(Pattern::new(&text).unwrap_err(), error, "{text:.40}");
        }
    }

    #[test]
    fn what_is_costly_to_match_is_refused_after_some_names() {
        for text in [".*1.{30}", "(.?){5000}1.{30}"] {
            let mut pattern = Pattern::new(text).unwrap();
            let refused = names().take(100_000).find_map(|name| pattern.matches(&name).err());
            assert_eq!(refused, Some(PatternError::Costly), "{text}");
        }
    }
}
