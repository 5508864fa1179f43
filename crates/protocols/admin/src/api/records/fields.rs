//! Evaluates one condition of a search: finds a field in JSON, and compares it with a literal. The JSON is read once, and no
//! tree is built, so a large value needs little memory.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::fmt;

use serde::Deserialize as _;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::literal::Literal;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Operator {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Contains,
}

impl Operator {
    pub(super) fn is_ordering(self) -> bool {
        !matches!(self, Operator::Equal | Operator::NotEqual | Operator::Contains)
    }
}

/// Whether a condition holds, or why that cannot be told.
pub(super) type Verdict = Result<bool, String>;

/// What a condition asks of its field.
#[derive(Debug)]
pub(super) struct Test {
    operator: Operator,
    /// None for null.
    literal: Option<Literal>,
}

impl Test {
    pub(super) fn new(operator: Operator, literal: Option<Literal>) -> Result<Test, String> {
        let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual);
        if literal.is_none() && !is_equality {
            return Err(
                "in a filter, only = and != work with null; put the word in quotes to mean a text"
                    .into(),
            );
        }
        Ok(Test { operator, literal })
    }

    /// For a field with these values, which are not JSON. A missing field has none.
    pub(super) fn holds_for_bytes<'a>(
        &self,
        values: impl IntoIterator<Item = &'a [u8]>,
    ) -> Verdict {
        let refusal = OnceCell::new();
        let text_fits = |text: &str| self.fits(text, true, &refusal);
        let fits = |bytes: &[u8]| match (self.operator, &self.literal) {
            (_, None) => true,
            (Operator::Contains, _) => bytes.utf8_chunks().any(|it| text_fits(it.valid())),
            _ => str::from_utf8(bytes).is_ok_and(text_fits),
        };
        let any_fits = values.into_iter().any(fits);
        self.holds(any_fits, refusal.into_inner())
    }

    /// For the field at `path`. Bytes that are not JSON have no fields.
    pub(super) fn holds_for_json(&self, json: &[u8], path: &[String]) -> Verdict {
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        let mut json = serde_json::Deserializer::from_slice(json);
        let refusal = OnceCell::new();
        let search = Search { test: self, refusal: &refusal, path, is_element: false };
        match search.deserialize(&mut json) {
            Ok(any_fits) if json.end().is_ok() => self.holds(any_fits, refusal.into_inner()),
            _ => self.holds(false, None),
        }
    }

    /// `!= x` holds if no value equals `x`, and `= null` if there is no value.
    fn holds(&self, any_fits: bool, refusal: Option<String>) -> Verdict {
        let is_negated = self.operator == Operator::NotEqual;
        match refusal {
            Some(why) if !any_fits => Err(why),
            _ => Ok(any_fits != (is_negated != self.literal.is_none())),
        }
    }

    /// Compares one value. `!=` compares as `=` does, and every value fits null: [`Test::holds`] negates both. The first value
    /// that cannot be compared sets `refusal`.
    fn fits(&self, value: &str, is_text: bool, refusal: &OnceCell<String>) -> bool {
        let Some(literal @ Literal { text, .. }) = &self.literal else { return true };
        if self.operator == Operator::Contains {
            return value.contains(text.as_str()) || has_escaped(value, text);
        }
        let order = literal.compare(value, is_text).unwrap_or_else(|remedy| {
            refusal.get_or_init(|| {
                format!(
                    "the filter cannot compare `{text:.64}` with a record's `{value:.64}`: {remedy}"
                )
            });
            None
        });
        order.is_some_and(match self.operator {
            Operator::Equal | Operator::NotEqual | Operator::Contains => Ordering::is_eq,
            Operator::Less => Ordering::is_lt,
            Operator::AtMost => Ordering::is_le,
            Operator::Greater => Ordering::is_gt,
            Operator::AtLeast => Ordering::is_ge,
        })
    }
}

/// Whether a string of `json` has `text` in another spelling, such as `\u00fc` for `ü`.
fn has_escaped(json: &str, text: &str) -> bool {
    if !json.contains('\\') {
        return false;
    }
    let mut rest = json;
    while let Some(start) = rest.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<String>();
        match strings.next() {
            Some(Ok(string)) if string.contains(text) => return true,
            Some(Ok(_)) => rest = &rest[start + strings.byte_offset()..],
            _ => return false,
        }
    }
    false
}

/// Reads one JSON value, and returns whether a value at `path` below it fits the test.
#[derive(Clone, Copy)]
struct Search<'a> {
    test: &'a Test,
    refusal: &'a OnceCell<String>,
    path: &'a [String],
    /// Whether the field itself is an array, and this is one of its elements. Arrays in it are not opened: each level would
    /// read the text again.
    is_element: bool,
}

impl Search<'_> {
    fn fits(self, json: &str) -> serde_json::Result<bool> {
        let opens_array = !self.is_element && self.test.literal.is_some();
        match json.as_bytes().first() {
            Some(b'n') => Ok(false),
            Some(b'"') => {
                Ok(self.test.fits(&serde_json::from_str::<String>(json)?, true, self.refusal))
            }
            Some(b'[') if opens_array => serde_json::Deserializer::from_str(json)
                .deserialize_seq(Search { is_element: true, ..self }),
            _ => Ok(self.test.fits(json, false, self.refusal)),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Search<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        match self.path {
            [] => Ok(self.fits(<&RawValue>::deserialize(json)?.get()).unwrap_or(false)),
            _ => json.deserialize_any(self),
        }
    }
}

/// A value that is neither an object nor an array has no fields.
macro_rules! without_fields {
    ($($method:ident($($type:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $type)?) -> Result<bool, E> { Ok(false) })*
    };
}

impl<'de> Visitor<'de> for Search<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<bool, A::Error> {
        let mut any_fits = false;
        while let Some(name) = fields.next_key::<String>()? {
            match self.path.split_first().filter(|(first, _)| **first == name) {
                Some((_, path)) => any_fits |= fields.next_value_seed(Search { path, ..self })?,
                None => drop(fields.next_value::<IgnoredAny>()?),
            }
        }
        Ok(any_fits)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<bool, A::Error> {
        let mut any_fits = false;
        while let Some(fits) = elements.next_element_seed(self)? {
            any_fits |= fits;
        }
        Ok(any_fits)
    }

    without_fields!(
        visit_unit(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );
}
