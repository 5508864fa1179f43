//! Evaluates one condition of a search: finds a field in JSON, and compares it with a literal. The JSON is read once, and no
//! tree is built, so a large value needs little memory.

use std::cmp::Ordering;
use std::fmt;

use serde::Deserialize as _;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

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

#[derive(Debug)]
pub(super) enum Literal {
    Null,
    /// With its text as it was written.
    Number(Number, String),
    Text(String),
}

impl Literal {
    /// A literal without quotes.
    pub(super) fn of_word(word: &str) -> Literal {
        match Number::parse(word) {
            Some(number) => Literal::Number(number, word.to_owned()),
            None if word == "null" => Literal::Null,
            None => Literal::Text(word.to_owned()),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Number {
    /// Ids of 64 bits do not fit a float.
    whole: Option<i128>,
    float: f64,
}

impl Number {
    fn parse(text: &str) -> Option<Number> {
        let float = text.parse().ok().filter(|it: &f64| it.is_finite())?;
        Some(Number { whole: text.parse().ok(), float })
    }

    fn compare(self, other: Number) -> Option<Ordering> {
        match self.whole.zip(other.whole) {
            Some((own, other)) => Some(own.cmp(&other)),
            None => self.float.partial_cmp(&other.float),
        }
    }
}

/// What a condition asks of its field.
#[derive(Debug)]
pub(super) struct Test {
    operator: Operator,
    literal: Literal,
}

impl Test {
    pub(super) fn new(operator: Operator, literal: Literal) -> Result<Test, String> {
        let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual);
        if matches!(literal, Literal::Null) && !is_equality {
            return Err(
                "only = and != work with null; put the word in quotes to mean a text".into()
            );
        }
        Ok(Test { operator, literal })
    }

    /// For a field with these values, which are not JSON. A missing field has none.
    pub(super) fn holds_for_bytes<'a>(&self, values: impl IntoIterator<Item = &'a [u8]>) -> bool {
        let fits = |bytes: &[u8]| match (self.operator, &self.literal) {
            (_, Literal::Null) => true,
            (Operator::Contains, _) => bytes.utf8_chunks().any(|it| self.fits(it.valid())),
            _ => str::from_utf8(bytes).is_ok_and(|it| self.fits(it)),
        };
        self.holds(values.into_iter().any(fits))
    }

    /// For the field at `path`. Bytes that are not JSON have no fields.
    pub(super) fn holds_for_json(&self, json: &[u8], path: &[String]) -> bool {
        let mut json = serde_json::Deserializer::from_slice(json);
        let found = Search { test: self, path, is_element: false }.deserialize(&mut json);
        self.holds(matches!(found, Ok(true)) && json.end().is_ok())
    }

    /// `!= x` holds if no value equals `x`, and `= null` if there is no value.
    fn holds(&self, any_fits: bool) -> bool {
        let is_negated = self.operator == Operator::NotEqual;
        any_fits != (is_negated != matches!(self.literal, Literal::Null))
    }

    /// Compares one value. `!=` compares as `=` does, and every value fits null: [`Test::holds`] negates both.
    fn fits(&self, value: &str) -> bool {
        let order = match (self.operator, &self.literal) {
            (_, Literal::Null) => return true,
            (Operator::Contains, Literal::Number(_, text) | Literal::Text(text)) => {
                return value.contains(text.as_str());
            }
            // Also a number in a string: decimals and Protobuf's 64-bit integers are shown so.
            (_, Literal::Number(number, _)) => {
                Number::parse(value).and_then(|it| it.compare(*number))
            }
            (_, Literal::Text(text)) => Some(value.cmp(text)),
        };
        order.is_some_and(match self.operator {
            Operator::Equal | Operator::NotEqual | Operator::Contains => Ordering::is_eq,
            Operator::Less => Ordering::is_lt,
            Operator::AtMost => Ordering::is_le,
            Operator::Greater => Ordering::is_gt,
            Operator::AtLeast => Ordering::is_ge,
        })
    }
}

/// Reads one JSON value, and returns whether a value at `path` below it fits the test.
#[derive(Clone, Copy)]
struct Search<'a> {
    test: &'a Test,
    path: &'a [String],
    /// Whether the field itself is an array, and this is one of its elements. Arrays in it are not opened: each level would
    /// read the text again.
    is_element: bool,
}

impl Search<'_> {
    fn fits(self, json: &str) -> serde_json::Result<bool> {
        let opens_array = !self.is_element && !matches!(self.test.literal, Literal::Null);
        match json.as_bytes().first() {
            Some(b'n') => Ok(false),
            Some(b'"') => Ok(self.test.fits(&serde_json::from_str::<String>(json)?)),
            Some(b'[') if opens_array => serde_json::Deserializer::from_str(json)
                .deserialize_seq(Search { is_element: true, ..self }),
            _ => Ok(self.test.fits(json)),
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
