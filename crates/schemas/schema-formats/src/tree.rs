//! JSON that keeps the order of keys and the digits of numbers, which `serde_json::Value` does not, and borrows its strings.

mod read;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::fmt::{self, Write as _};

pub(crate) use self::read::{Input, Place};
use crate::limits::{excerpt, steps_of};
use crate::{Budget, ValueError};

/// Entries up to which comparing all pairs of keys is faster than sorting.
const FEW_ENTRIES: usize = 16;

/// The members of an object; each key once.
pub(crate) type Members<'a> = Vec<(Cow<'a, str>, Json<'a>)>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Json<'a> {
    Null,
    Bool(bool),
    Number(Cow<'a, str>),
    String(Cow<'a, str>),
    Array(Vec<Json<'a>>),
    Object(Members<'a>),
}

impl<'a> Json<'a> {
    pub(crate) fn text(text: &'a str) -> Json<'a> {
        Json::String(text.into())
    }

    /// The member of an object, by a linear search.
    pub(crate) fn get(&self, key: &str) -> Option<&Json<'a>> {
        self.members().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// The member of an object, if it is a string.
    pub(crate) fn get_str(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    /// Empty unless it is an object.
    pub(crate) fn members(&self) -> &[(Cow<'a, str>, Json<'a>)] {
        if let Json::Object(members) = self { members } else { &[] }
    }

    pub(crate) fn by_key(&self) -> HashMap<&str, &Json<'a>> {
        self.members().iter().map(|(key, value)| (&**key, value)).collect()
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Json::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_array(&self) -> Option<&[Json<'a>]> {
        if let Json::Array(items) = self { Some(items) } else { None }
    }

    pub(crate) fn number<T: std::str::FromStr>(&self) -> Option<T> {
        if let Json::Number(digits) = self { digits.parse().ok() } else { None }
    }

    /// A few words for an error.
    pub(crate) fn describe(&self) -> String {
        match self {
            Json::Array(_) => "an array".to_owned(),
            Json::Object(_) => "an object".to_owned(),
            Json::String(text) => format!("{:?}", excerpt(text)),
            Json::Number(digits) => excerpt(digits),
            Json::Null | Json::Bool(_) => self.to_string(),
        }
    }

    /// Its levels of arrays and objects.
    pub(crate) fn depth(&self) -> usize {
        match self {
            Json::Array(items) => 1 + items.iter().map(Json::depth).max().unwrap_or(0),
            Json::Object(members) => 1 + members.iter().map(|it| it.1.depth()).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// The steps to copy or compare it.
    pub(crate) fn steps(&self) -> usize {
        match self {
            Json::Array(items) => 1 + items.iter().map(Json::steps).sum::<usize>(),
            Json::Object(members) => {
                1 + members.iter().map(|(key, it)| steps_of(key) + it.steps()).sum::<usize>()
            }
            Json::String(text) | Json::Number(text) => steps_of(text),
            Json::Null | Json::Bool(_) => 1,
        }
    }

    /// A copy that borrows nothing, with each number rewritten.
    pub(crate) fn map_numbers(&self, rewrite: fn(&str) -> Json<'static>) -> Json<'static> {
        match self {
            Json::Null => Json::Null,
            Json::Bool(value) => Json::Bool(*value),
            Json::Number(digits) => rewrite(digits),
            Json::String(text) => Json::String(text.to_string().into()),
            Json::Array(items) => {
                let mut copies = Vec::with_capacity(items.len());
                for item in items {
                    copies.push(item.map_numbers(rewrite));
                }
                Json::Array(copies)
            }
            Json::Object(members) => {
                let mut copies = Vec::with_capacity(members.len());
                for (key, value) in members {
                    copies.push((key.to_string().into(), value.map_numbers(rewrite)));
                }
                Json::Object(copies)
            }
        }
    }

    /// The tree of `serde_json`, if `number` converts each number.
    pub(crate) fn to_value(
        &self,
        number: fn(&str) -> Option<serde_json::Value>,
    ) -> Option<serde_json::Value> {
        Some(match self {
            Json::Null => serde_json::Value::Null,
            Json::Bool(value) => (*value).into(),
            Json::Number(digits) => number(digits)?,
            Json::String(text) => text.to_string().into(),
            Json::Array(items) => {
                items.iter().map(|it| it.to_value(number)).collect::<Option<Vec<_>>>()?.into()
            }
            Json::Object(members) => {
                let mut object = serde_json::Map::new();
                for (key, json) in members {
                    object.insert(key.to_string(), json.to_value(number)?);
                }
                object.into()
            }
        })
    }

    /// Sorts the keys of all objects in it.
    pub(crate) fn sort(&mut self) {
        match self {
            Json::Array(items) => items.iter_mut().for_each(Json::sort),
            Json::Object(members) => sort_members(members),
            _ => {}
        }
    }
}

pub(crate) fn sort_members(members: &mut Members<'_>) {
    members.sort_by(|a, b| a.0.cmp(&b.0));
    members.iter_mut().for_each(|(_, value)| value.sort());
}

impl fmt::Display for Json<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Json::Null => f.write_str("null"),
            Json::Bool(value) => value.fmt(f),
            Json::Number(digits) => f.write_str(digits),
            Json::String(text) => quote(f, text),
            Json::Array(items) => sequence(f, ['[', ']'], items, |f, item| item.fmt(f)),
            Json::Object(members) => sequence(f, ['{', '}'], members, |f, (key, value)| {
                quote(f, key)?;
                f.write_char(':')?;
                value.fmt(f)
            }),
        }
    }
}

/// Writes `items` between brackets, with commas.
pub(crate) fn sequence<T>(
    f: &mut fmt::Formatter<'_>,
    [open, close]: [char; 2],
    items: impl IntoIterator<Item = T>,
    write: impl Fn(&mut fmt::Formatter<'_>, T) -> fmt::Result,
) -> fmt::Result {
    f.write_char(open)?;
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            f.write_char(',')?;
        }
        write(f, item)?;
    }
    f.write_char(close)
}

/// Writes a string with the escapes of Java's Jackson, on which the canonical texts depend.
pub(crate) fn quote(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    f.write_char('"')?;
    let mut written = 0;
    for (at, &byte) in text.as_bytes().iter().enumerate() {
        if byte >= b' ' && byte != b'"' && byte != b'\\' {
            continue;
        }
        if written < at {
            f.write_str(&text[written..at])?;
        }
        written = at + 1;
        match byte {
            b'"' => f.write_str("\\\""),
            b'\\' => f.write_str("\\\\"),
            b'\n' => f.write_str("\\n"),
            b'\r' => f.write_str("\\r"),
            b'\t' => f.write_str("\\t"),
            0x08 => f.write_str("\\b"),
            0x0c => f.write_str("\\f"),
            _ => {
                f.write_str(if byte < 0x10 { "\\u000" } else { "\\u001" })?;
                f.write_str(&"0123456789ABCDEF"[usize::from(byte % 0x10)..][..1])
            }
        }?;
    }
    f.write_str(&text[written..])?;
    f.write_char('"')
}

/// Leaves each key once: at its first place, with its last value.
pub(crate) fn merge_duplicates<K, V>(
    entries: &mut Vec<(K, V)>,
    order: impl Fn(&K, &K) -> Ordering,
    budget: &mut Budget,
) -> Result<(), ValueError> {
    let is_new = |at: usize| entries[..at].iter().all(|it| order(&it.0, &entries[at].0).is_ne());
    if entries.len() <= FEW_ENTRIES && (1..entries.len()).all(is_new) {
        return Ok(());
    }
    let mark = budget.mark();
    budget.work(entries.len() * entries.len().ilog2() as usize / 4)?;
    budget.allocate(entries.len() * (size_of::<usize>() + size_of::<bool>()))?;
    let mut places = Vec::from_iter(0..entries.len());
    places.sort_unstable_by(|a, b| order(&entries[*a].0, &entries[*b].0).then(b.cmp(a)));
    let mut is_kept = vec![true; entries.len()];
    // Equal keys are sorted from the last to the first, so the last value moves forward.
    for pair in places.windows(2) {
        if order(&entries[pair[0]].0, &entries[pair[1]].0).is_eq() {
            entries.swap(pair[0], pair[1]);
            is_kept[pair[0]] = false;
        }
    }
    let mut is_kept = is_kept.into_iter();
    entries.retain(|_| is_kept.next() == Some(true));
    budget.rewind(mark);
    Ok(())
}
