//! Looks for a text or a regular expression anywhere in bytes that need not be UTF-8.

use regex_automata::Anchored;
use regex_automata::hybrid::LazyStateID;

use crate::{Pattern, PatternError, WORK_BYTES, syntax};

/// A byte that is in no UTF-8 text, and so in no match.
const NO_TEXT: u8 = 0xff;

/// A compiled search, with the limits of a [`Pattern`].
#[derive(Debug)]
pub struct Finder {
    pattern: Pattern,
    /// The state while no match has begun, and the bytes that leave it. Skipping the others is several times faster than
    /// following the DFA, where each lookup waits for the one before.
    idle: LazyStateID,
    leaves_idle: [bool; 256],
}

impl Finder {
    /// Bytes that a finder may need, which the caller takes from the node's memory for clients.
    pub const BYTES_MAX: usize = WORK_BYTES;

    /// Compiles a search for `text`, which is taken literally unless it `is_regex`. May take some tenths of a second.
    ///
    /// # Errors
    /// The pattern is refused.
    pub fn new(text: &str, is_regex: bool, ignores_case: bool) -> Result<Finder, PatternError> {
        crate::check_length(text)?;
        let text = if is_regex { text.to_owned() } else { regex_syntax::escape(text) };
        let mut pattern = Pattern::compile(&syntax::read(&text, ignores_case)?, Anchored::No)?;
        let idle = pattern.build(pattern.start, NO_TEXT)?;
        let mut leaves_idle = [true; 256];
        for (byte, leaves) in (0..=u8::MAX).zip(&mut leaves_idle) {
            *leaves = pattern.build(idle, byte)? != idle;
        }
        Ok(Finder { pattern, idle, leaves_idle })
    }

    /// Whether some part of `bytes` matches.
    ///
    /// # Errors
    /// These bytes and those before them have cost too much.
    pub fn is_in(&mut self, bytes: &[u8]) -> Result<bool, PatternError> {
        let mut state = self.pattern.start;
        let mut bytes = bytes.iter();
        // A tagged state is a match, or one from which no match can be reached.
        while !state.is_tagged() {
            let byte = match state == self.idle {
                true => bytes.find(|byte| self.leaves_idle[usize::from(**byte)]),
                false => bytes.next(),
            };
            let Some(byte) = byte else { return self.pattern.matches_at_end(state) };
            state = self.pattern.next(state, *byte)?;
        }
        Ok(state.is_match())
    }
}
