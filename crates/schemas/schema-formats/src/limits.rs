//! The limits that the languages share. They count work and not time, so a busy node gives the answers of an idle one.

use crate::{Dependency, ParseError};

/// Bytes of a schema with all that it refers to.
pub const SCHEMA_BYTES_MAX: usize = 4 << 20;

/// Levels of arrays and objects in a schema that is written in JSON.
pub const SCHEMA_DEPTH_MAX: usize = 256;

/// Bytes of a full name in Avro, or of a property's name or an address in JSON Schema.
pub const NAME_BYTES_MAX: usize = 1024;

/// Steps to parse a schema, or to compare two.
pub const STEPS_MAX: usize = 2_000_000;

/// Reasons that a comparison returns.
pub const REASONS_MAX: usize = 20;

/// Levels of a value.
pub const VALUE_DEPTH_MAX: usize = 100;

/// Fields and elements of a value.
pub const VALUE_PARTS_MAX: usize = 4_000_000;

/// Bytes of memory that decoding one value may take on any node.
pub const VALUE_MEMORY_BYTES_MAX: usize = 256 << 20;

/// Fields and elements for each byte of a payload. Nulls and empty records take no bytes.
const PARTS_PER_BYTE: usize = 16;

/// Fields and elements that even an empty payload may have.
const PARTS_FREE: usize = 16_384;

/// Bytes of a text that count as one more step or part.
pub(crate) const BYTES_PER_STEP: usize = 32;

/// Characters of a value that an error repeats.
const EXCERPT_CHARS: usize = 200;

/// The steps that a piece of work has left.
pub(crate) struct Steps(Option<usize>);

impl Steps {
    pub(crate) fn new(steps: usize) -> Steps {
        Steps(Some(steps))
    }

    /// The parts that a payload of this size may decode to.
    pub(crate) fn for_payload(bytes: usize) -> Steps {
        let parts = bytes.saturating_mul(PARTS_PER_BYTE).saturating_add(PARTS_FREE);
        Steps::new(parts.min(VALUE_PARTS_MAX))
    }

    /// Whether that many were left. After one failure, all calls fail.
    #[inline]
    pub(crate) fn spend(&mut self, steps: usize) -> bool {
        self.0 = self.0.and_then(|left| left.checked_sub(steps));
        self.0.is_some()
    }

    pub(crate) fn exhaust(&mut self) {
        self.0 = None;
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.0.is_none()
    }
}

/// The steps to copy, hash or print `text`.
#[inline]
pub(crate) fn steps_of(text: &str) -> usize {
    1 + text.len() / BYTES_PER_STEP
}

pub(crate) fn check_size(text: &str, dependencies: &[Dependency<'_>]) -> Result<(), ParseError> {
    let bytes = text.len() + dependencies.iter().map(|it| it.text.len()).sum::<usize>();
    if bytes > SCHEMA_BYTES_MAX {
        return Err(ParseError::TooLarge(format!(
            "the schema and its references have {bytes} bytes: shorten them to {SCHEMA_BYTES_MAX}"
        )));
    }
    Ok(())
}

pub(crate) fn check_name(name: &str) -> Result<(), ParseError> {
    if name.len() > NAME_BYTES_MAX {
        return Err(ParseError::TooLarge(format!(
            "the name {} has {} bytes: shorten it to {NAME_BYTES_MAX}",
            excerpt(name),
            name.len()
        )));
    }
    Ok(())
}

pub(crate) fn too_deep() -> ParseError {
    ParseError::TooLarge(format!(
        "the schema is nested more than {SCHEMA_DEPTH_MAX} levels deep: flatten it"
    ))
}

/// The start of `text`, for an error.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
