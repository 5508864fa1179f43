//! Keys as text that people can read and that sorts as the keys do (docs/formats/external-metadata.md).

use std::fmt::Write as _;
use std::ops::{Bound, Range};

use thetis_meta::{Component, Key, KeyRange};

use crate::Trouble;

// What begins a component, in the order of their tags. All sort below every character inside of a component.
const WORD: char = '!';
const NUMBER: char = '#';
const TEXT: char = '$';
const BYTES: char = '%';
const SIGNS: [char; 4] = [WORD, NUMBER, TEXT, BYTES];
/// Sorts between a key and the first key under it.
const BELOW_SIGNS: char = ' ';
/// Sorts between the last key under a key and the next one beside it.
const ABOVE_SIGNS: char = '&';
/// Stands for a slash, because Oxia sorts keys by their number of slashes first. Sorts between `.` and `0` like it.
const SLASH: &str = ".~~";

/// The keys under a prefix.
#[derive(Clone)]
pub(crate) struct Keys {
    pub(crate) prefix: String,
}

impl Keys {
    pub(crate) fn marker(&self) -> String {
        format!("{}store", self.prefix)
    }

    /// A key that is written to get a version: stores give none for a delete, or not for each.
    pub(crate) fn counter(&self) -> String {
        format!("{}counter", self.prefix)
    }

    /// In Oxia: has the number of the shard in which the keys with a lease were last bound to their sessions.
    pub(crate) fn shard(&self) -> String {
        format!("{}shard", self.prefix)
    }

    pub(crate) fn text(&self, key: &Key) -> String {
        let mut text = self.prefix.clone();
        for component in key.components() {
            match component {
                Component::Word(word) => escape(WORD, word.as_bytes(), &mut text),
                Component::Text(name) => escape(TEXT, name.as_bytes(), &mut text),
                Component::Bytes(bytes) => escape(BYTES, &bytes, &mut text),
                Component::Number(number) => {
                    // A letter for the count of digits, so that 10 sorts after 9.
                    let digits = number.to_string();
                    text.push(NUMBER);
                    text.extend(('a'..).nth(digits.len() - 1));
                    text.push_str(&digits);
                }
            }
        }
        text
    }

    pub(crate) fn key(&self, text: &str) -> Result<Key, Trouble> {
        let key = text.strip_prefix(&self.prefix).and_then(parse);
        key.filter(|key| self.text(key) == text).ok_or_else(|| Trouble::Unreadable(text.to_owned()))
    }

    /// The texts of the keys in `range`. Empty if it starts behind its prefix.
    pub(crate) fn span(&self, range: &KeyRange) -> Range<String> {
        let prefix = self.text(range.prefix());
        let first = match range.prefix() == &Key::root() {
            true => format!("{prefix}{BELOW_SIGNS}"),
            false => prefix.clone(),
        };
        let start = match range.start().cloned() {
            Bound::Unbounded => first,
            Bound::Included(key) => first.max(self.text(&key)),
            Bound::Excluded(key) => first.max(format!("{}{BELOW_SIGNS}", self.text(&key))),
        };
        start..format!("{prefix}{ABOVE_SIGNS}")
    }
}

fn escape(sign: char, body: &[u8], text: &mut String) {
    text.push(sign);
    for &byte in body {
        // Writing to a string cannot fail.
        let _ = match byte {
            ..=b'+' => write!(text, "+{byte:02x}"),
            b'/' => text.write_str(SLASH),
            b'~'.. => write!(text, "~{byte:02x}"),
            _ => text.write_char(byte.into()),
        };
    }
}

fn unescape(text: &str) -> Option<Vec<u8>> {
    let text = text.replace(SLASH, "/");
    let mut parts = text.split(['+', '~']);
    let mut body = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, plain) = part.split_at_checked(2)?;
        body.push(u8::from_str_radix(digits, 16).ok()?);
        body.extend_from_slice(plain.as_bytes());
    }
    Some(body)
}

fn parse(text: &str) -> Option<Key> {
    let mut key = Key::root();
    let signs = text.chars().filter(|it| SIGNS.contains(it));
    for (sign, body) in signs.zip(text.split(SIGNS).skip(1)) {
        key = match sign {
            NUMBER => key.number(body.get(1..)?.parse().ok()?),
            TEXT => key.text(std::str::from_utf8(&unescape(body)?).ok()?),
            BYTES => key.bytes(&unescape(body)?),
            _ => {
                // Only constants can be added as words. A word is encoded like bytes, with another tag.
                let (word, bytes) = (Key::of(""), Key::root().bytes(&unescape(body)?));
                let parts = [key.as_bytes(), &word.as_bytes()[..1], &bytes.as_bytes()[1..]];
                Key::decode(&parts.concat()).ok()?
            }
        };
    }
    Some(key)
}
