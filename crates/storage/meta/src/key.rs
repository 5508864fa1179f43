//! The one codec of keys. Owns how typed components become bytes that sort like the components;
//! does not own which keys exist: each crate above builds its own.
//!
//! A key is a path of components. Each is a tag and a body, and no encoding of a component is the
//! beginning of another's, so:
//!
//! - two keys are equal exactly when their components are, whatever a user called a topic;
//! - byte order is the order of components: by tag first, then numbers by value, names by bytes;
//! - the keys "under" a key are exactly those that begin with its components.

use std::borrow::Cow;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Tags are on disk: explicit, never reused, zero reserved. All below 0xff, so that one byte of
/// 0xff after a key sorts over everything under it.
const TAG_WORD: u8 = 1;
const TAG_NUMBER: u8 = 2;
const TAG_TEXT: u8 = 3;
const TAG_BYTES: u8 = 4;

/// What stands for a zero inside a body of variable length, and what ends the body.
///
/// SUBTLE: the end needs its own second byte. With a bare zero as the end, the text `a` would be
/// the beginning of the text `a\0b`, and a topic could be found under another one.
const ZERO: u8 = 0;
const AFTER_ZERO_INSIDE: u8 = 0xff;
const AFTER_ZERO_AT_END: u8 = 1;

/// One component of a key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub enum Component {
    /// A word of the program, such as the kind of record. Never equal to a user's text.
    Word(String),
    /// A number; sorts by value.
    Number(u64),
    /// A name chosen by a user.
    Text(String),
    /// Bytes chosen by anybody.
    Bytes(Vec<u8>),
}

/// A key: typed components in their encoded form. Compares in the order of the store.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct Key(Vec<u8>);

/// Bytes that are not a key.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("no valid metadata key component at byte {at}")]
pub struct KeyError {
    /// Where the component begins that could not be read.
    pub at: usize,
}

impl Key {
    /// The key without components; every key is under it. It holds no value itself.
    #[must_use]
    pub const fn root() -> Key {
        Key(Vec::new())
    }

    /// A key beginning with a word of the program.
    #[must_use]
    pub fn of(word: &'static str) -> Key {
        Key::root().word(word)
    }

    /// This key with a word of the program added.
    #[must_use]
    pub fn word(self, word: &'static str) -> Key {
        self.delimited(TAG_WORD, word.as_bytes())
    }

    /// This key with a number added.
    #[must_use]
    pub fn number(mut self, number: u64) -> Key {
        self.0.push(TAG_NUMBER);
        self.0.extend_from_slice(&number.to_be_bytes());
        self
    }

    /// This key with a user's name added.
    #[must_use]
    pub fn text(self, text: &str) -> Key {
        self.delimited(TAG_TEXT, text.as_bytes())
    }

    /// This key with bytes added.
    #[must_use]
    pub fn bytes(self, bytes: &[u8]) -> Key {
        self.delimited(TAG_BYTES, bytes)
    }

    fn delimited(mut self, tag: u8, body: &[u8]) -> Key {
        self.0.reserve(body.len() + 3);
        self.0.push(tag);
        for &byte in body {
            self.0.push(byte);
            if byte == ZERO {
                self.0.push(AFTER_ZERO_INSIDE);
            }
        }
        self.0.extend_from_slice(&[ZERO, AFTER_ZERO_AT_END]);
        self
    }

    /// The encoded form.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether this key begins with the components of `prefix`. Every key is under itself.
    #[must_use]
    pub fn is_under(&self, prefix: &Key) -> bool {
        self.0.starts_with(&prefix.0)
    }

    /// The last component, if it is a user's name.
    #[must_use]
    pub fn last_text(&self) -> Option<String> {
        match self.components().pop()? {
            Component::Text(text) => Some(text),
            _ => None,
        }
    }

    /// The number in this key, if it has `prefix` and that.
    #[must_use]
    pub fn number_under(&self, prefix: &Key) -> Option<u64> {
        match self.0.strip_prefix(&prefix.0[..])? {
            [TAG_NUMBER, number @ ..] => Some(u64::from_be_bytes(number.try_into().ok()?)),
            _ => None,
        }
    }

    /// This key with the components of `other` added.
    #[must_use]
    pub fn join(mut self, other: &Key) -> Key {
        self.0.extend_from_slice(&other.0);
        self
    }

    /// What [`Key::join`] added to `prefix`; `None` for a key that is not under it.
    pub(crate) fn strip(&self, prefix: &Key) -> Option<Key> {
        self.0.strip_prefix(&prefix.0[..]).map(|rest| Key(rest.to_vec()))
    }

    /// Reads an encoded key.
    ///
    /// # Errors
    /// When the bytes are not exactly a sequence of components in their one encoding.
    pub fn decode(bytes: &[u8]) -> Result<Key, KeyError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            rest = split_component(rest).ok_or(KeyError { at: bytes.len() - rest.len() })?.1;
        }
        Ok(Key(bytes.to_vec()))
    }

    /// The components.
    #[must_use]
    pub fn components(&self) -> Vec<Component> {
        let mut found = Vec::new();
        let mut rest = self.0.as_slice();
        while !rest.is_empty() {
            let (component, after) =
                split_component(rest).expect("a key is made of whole components");
            found.push(component.into());
            rest = after;
        }
        found
    }

    /// The least sequence of bytes that is over every key under this one. Tags are below 0xff, so
    /// one such byte does it.
    pub(crate) fn end_of_children(&self) -> Vec<u8> {
        let mut end = self.0.clone();
        end.push(0xff);
        end
    }
}

impl From<Key> for Bytes {
    fn from(key: Key) -> Bytes {
        key.0.into()
    }
}

impl TryFrom<Bytes> for Key {
    type Error = KeyError;

    fn try_from(bytes: Bytes) -> Result<Key, KeyError> {
        Key::decode(&bytes)
    }
}

/// A component as it lies in a key: checking keys, of which an opening store reads very many, copies
/// nothing.
enum Encoded<'a> {
    Word(Cow<'a, str>),
    Number(u64),
    Text(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
}

impl From<Encoded<'_>> for Component {
    fn from(encoded: Encoded<'_>) -> Component {
        match encoded {
            Encoded::Word(word) => Component::Word(word.into_owned()),
            Encoded::Number(number) => Component::Number(number),
            Encoded::Text(text) => Component::Text(text.into_owned()),
            Encoded::Bytes(bytes) => Component::Bytes(bytes.into_owned()),
        }
    }
}

/// The first component of `bytes` and what follows it.
fn split_component(bytes: &[u8]) -> Option<(Encoded<'_>, &[u8])> {
    let (&tag, body) = bytes.split_first()?;
    if tag == TAG_NUMBER {
        let (number, rest) = body.split_first_chunk::<8>()?;
        return Some((Encoded::Number(u64::from_be_bytes(*number)), rest));
    }
    let (body, rest) = split_delimited(body)?;
    let component = match tag {
        TAG_WORD => Encoded::Word(text_of(body)?),
        TAG_TEXT => Encoded::Text(text_of(body)?),
        TAG_BYTES => Encoded::Bytes(body),
        _ => return None,
    };
    Some((component, rest))
}

fn text_of(bytes: Cow<'_, [u8]>) -> Option<Cow<'_, str>> {
    match bytes {
        Cow::Borrowed(bytes) => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
    }
}

/// The body that `bytes` begin with, copied only where it has zeros inside, and what follows it.
fn split_delimited(bytes: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
    let mut body = Cow::Borrowed(&bytes[..0]);
    let mut rest = bytes;
    loop {
        let zero = rest.iter().position(|&byte| byte == ZERO)?;
        match body.is_empty() {
            true => body = Cow::Borrowed(&rest[..zero]),
            false => body.to_mut().extend_from_slice(&rest[..zero]),
        }
        let (&follower, after) = rest[zero + 1..].split_first()?;
        rest = after;
        match follower {
            AFTER_ZERO_INSIDE => body.to_mut().push(ZERO),
            AFTER_ZERO_AT_END => return Some((body, rest)),
            _ => return None,
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("/");
        }
        for component in self.components() {
            match component {
                Component::Word(word) => write!(f, "/{word}")?,
                Component::Number(number) => write!(f, "/{number}")?,
                Component::Text(text) => write!(f, "/{text:?}")?,
                Component::Bytes(bytes) => write!(f, "/x\"{}\"", bytes.escape_ascii())?,
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Keys under a prefix, from some key on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRange {
    prefix: Key,
    from: Bound<Key>,
}

impl KeyRange {
    /// All keys under `prefix`, itself included.
    #[must_use]
    pub fn under(prefix: Key) -> KeyRange {
        KeyRange { prefix, from: Bound::Unbounded }
    }

    /// The part of this range that begins at `key`.
    #[must_use]
    pub fn starting_at(self, key: Key) -> KeyRange {
        KeyRange { from: Bound::Included(key), ..self }
    }

    /// The part of this range that comes after `key`.
    #[must_use]
    pub fn after(self, key: Key) -> KeyRange {
        KeyRange { from: Bound::Excluded(key), ..self }
    }

    /// The prefix all keys of the range begin with.
    #[must_use]
    pub fn prefix(&self) -> &Key {
        &self.prefix
    }

    /// Where it begins, if not with its prefix.
    pub fn start(&self) -> Bound<&Key> {
        self.from.as_ref()
    }

    /// This range among the keys under `whole`. That key itself is none of them.
    pub(crate) fn within(self, whole: &Key) -> KeyRange {
        let inside = |key: Key| whole.clone().join(&key);
        let from = match self.from {
            Bound::Unbounded if self.prefix == Key::root() => Bound::Excluded(whole.clone()),
            from => from.map(inside),
        };
        KeyRange { prefix: inside(self.prefix), from }
    }

    /// Encoded bounds. Never inverted: a start outside the prefix gives what remains inside.
    pub(crate) fn bounds(&self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        let end = self.prefix.end_of_children();
        let start = match &self.from {
            Bound::Included(key) if *key >= self.prefix => Bound::Included(key.0.clone()),
            Bound::Excluded(key) if *key >= self.prefix => Bound::Excluded(key.0.clone()),
            _ => Bound::Included(self.prefix.0.clone()),
        };
        match start {
            Bound::Included(key) | Bound::Excluded(key) if key >= end => {
                (Bound::Included(end.clone()), Bound::Excluded(end))
            }
            start => (start, Bound::Excluded(end)),
        }
    }
}

#[cfg(test)]
mod tests;
