//! Reads JSON text as a stream, to a limited depth. The caller decides what is built of it.

use std::borrow::Cow;
use std::fmt;

use super::{Json, merge_duplicates, quote};
use crate::limits::{self, SCHEMA_DEPTH_MAX, VALUE_DEPTH_MAX};
use crate::mismatch::Mismatch;
use crate::text::found;
use crate::{Budget, ParseError, ValueError};

/// Bytes of a number, as in Java's Jackson.
const NUMBER_BYTES_MAX: usize = 1000;

/// Bytes that count as one part of a value when they are read again.
const REREAD_BYTES_PER_PART: usize = 16;

type Result<T, E = Mismatch> = std::result::Result<T, E>;

impl<'a> Json<'a> {
    /// A value without white space and with sorted keys, so that equal keys of records get equal bytes.
    pub(crate) fn sorted_text(text: &[u8], budget: &mut Budget) -> Result<String, ValueError> {
        let mut json = Input::read_all(text, budget, Input::tree)?;
        json.sort();
        budget.print(&json)
    }

    /// Reads a schema. It may have comments, which Java's Avro allows.
    pub(crate) fn of_schema(text: &'a str) -> Result<Json<'a>, ParseError> {
        let budget = &mut Budget::default();
        let mut input = Input { place: Place::start_of(text, 0), is_schema: true, budget };
        let json = input.tree().and_then(|json| input.end().map(|()| json));
        json.map_err(|error| {
            if input.place.depth > SCHEMA_DEPTH_MAX {
                limits::too_deep()
            } else if input.budget.is_exhausted() {
                ParseError::TooLarge("the schema is too long: split it".into())
            } else {
                ParseError::Invalid(ValueError::from(error).0)
            }
        })
    }
}

/// A position in a text.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    text: &'a str,
    at: usize,
    /// The arrays and objects that are open.
    pub(crate) depth: usize,
    /// Whether the innermost of them has had no element yet.
    is_first: bool,
}

impl<'a> Place<'a> {
    pub(crate) fn start_of(text: &'a str, depth: usize) -> Place<'a> {
        Place { text, at: 0, depth, is_first: false }
    }
}

pub(crate) struct Input<'a, 'b> {
    pub(crate) place: Place<'a>,
    pub(crate) budget: &'b mut Budget,
    is_schema: bool,
}

impl<'a, 'b> Input<'a, 'b> {
    /// What `read` makes of a payload, which must be one value.
    pub(crate) fn read_all<T>(
        payload: &'a [u8],
        budget: &'b mut Budget,
        read: impl FnOnce(&mut Input<'a, 'b>) -> Result<T>,
    ) -> Result<T, ValueError> {
        budget.begin(payload)?;
        let text = str::from_utf8(payload)
            .map_err(|error| ValueError(format!("the value is not JSON: {error}")))?;
        let mut input = Input { place: Place::start_of(text, 0), is_schema: false, budget };
        let value = read(&mut input)?;
        input.end()?;
        Ok(value)
    }

    /// The next value. An array or an object comes empty, and its content follows: see [`Input::has_item`] and [`Input::key`].
    #[inline]
    pub(crate) fn token(&mut self) -> Result<Json<'a>> {
        self.budget.work(1)?;
        self.skip_space();
        match self.peek() {
            Some(b'[') => self.open().map(|()| Json::Array(Vec::new())),
            Some(b'{') => self.open().map(|()| Json::Object(Vec::new())),
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.word("true").map(|()| Json::Bool(true)),
            Some(b'f') => self.word("false").map(|()| Json::Bool(false)),
            _ => self.word("null").map(|()| Json::Null),
        }
    }

    /// Reads the next value if it is null.
    pub(crate) fn null(&mut self) -> Result<bool> {
        self.skip_space();
        if self.peek() == Some(b'n') { self.token().map(|_| true) } else { Ok(false) }
    }

    /// Whether the open array goes on. Otherwise it is closed.
    pub(crate) fn has_item(&mut self) -> Result<bool> {
        self.goes_on(b']', "',' or ']'")
    }

    /// The next key of the open object. Without one, the object is closed.
    #[inline]
    pub(crate) fn key(&mut self) -> Result<Option<Cow<'a, str>>> {
        if !self.goes_on(b'}', "',' or '}'")? {
            return Ok(None);
        }
        let key = self.string()?;
        if self.sign(b':') { Ok(Some(key)) } else { Err(self.expected("':'")) }
    }

    /// Goes back, to read the same text in another way.
    pub(crate) fn return_to(&mut self, place: Place<'a>) -> Result<()> {
        let bytes = std::mem::replace(&mut self.place, place).at - place.at;
        Ok(self.budget.spend(bytes / REREAD_BYTES_PER_PART)?)
    }

    /// For the value of `key` at `start`, which does not fit: skips it if the key comes again, as only its last value counts.
    #[cold]
    pub(crate) fn skip_if_replaced(
        &mut self,
        start: Place<'a>,
        key: &str,
        error: Mismatch,
    ) -> Result<()> {
        let mut is_replaced = || -> Result<bool> {
            self.return_to(start)?;
            self.skip()?;
            let after = self.place;
            while let Some(later) = self.key()? {
                if later == key {
                    return self.return_to(after).map(|()| true);
                }
                self.skip()?;
            }
            Ok(false)
        };
        if matches!(is_replaced(), Ok(true)) { Ok(()) } else { Err(error.in_field(key)) }
    }

    /// Checks the next value, and builds nothing.
    pub(crate) fn skip(&mut self) -> Result<()> {
        let mark = self.budget.mark();
        match self.token()? {
            Json::Array(_) => {
                while self.has_item()? {
                    self.skip()?;
                }
            }
            Json::Object(_) => {
                while self.key()?.is_some() {
                    self.budget.rewind(mark);
                    self.skip()?;
                }
            }
            _ => {}
        }
        self.budget.rewind(mark);
        Ok(())
    }

    /// The next value as a tree.
    pub(crate) fn tree(&mut self) -> Result<Json<'a>> {
        let mut json = self.token()?;
        match &mut json {
            Json::Array(items) => {
                while self.has_item()? {
                    let item = self.tree()?;
                    self.budget.push(items, item)?;
                }
            }
            Json::Object(members) => {
                while let Some(key) = self.key()? {
                    let value = self.tree()?;
                    self.budget.push(members, (key, value))?;
                }
                merge_duplicates(members, Ord::cmp, self.budget)?;
            }
            _ => {}
        }
        Ok(json)
    }

    /// The next value as text, without white space and with each key once. Empty if the value is only checked.
    pub(crate) fn text(&mut self) -> Result<String> {
        let mut text = String::new();
        if self.budget.discards() {
            return self.skip().map(|()| text);
        }
        let start = self.place;
        if !self.copy(&mut text, &mut Vec::new())? {
            self.place = start;
            text.clear();
            let tree = self.tree()?;
            self.budget.write(&mut text, &tree)?;
        }
        Ok(text)
    }

    /// False if an object may have a key twice, which only a tree can resolve. `keys` has hashes for the open objects.
    fn copy(&mut self, text: &mut String, keys: &mut Vec<u64>) -> Result<bool> {
        let mut separator = "";
        let close = match self.token()? {
            Json::Array(_) => {
                self.budget.append(text, "[")?;
                while self.has_item()? {
                    self.budget.append(text, std::mem::replace(&mut separator, ","))?;
                    if !self.copy(text, keys)? {
                        return Ok(false);
                    }
                }
                "]"
            }
            Json::Object(_) => {
                self.budget.append(text, "{")?;
                let outer = keys.len();
                while let Some(key) = self.key()? {
                    self.budget.push(keys, hash(&key))?;
                    self.budget.append(text, std::mem::replace(&mut separator, ","))?;
                    self.budget.write(text, &fmt::from_fn(|f| quote(f, &key)))?;
                    self.budget.append(text, ":")?;
                    if !self.copy(text, keys)? {
                        return Ok(false);
                    }
                }
                keys[outer..].sort_unstable();
                if keys[outer..].windows(2).any(|pair| pair[0] == pair[1]) {
                    return Ok(false);
                }
                keys.truncate(outer);
                "}"
            }
            scalar => return Ok(self.budget.write(text, &scalar).map(|()| true)?),
        };
        self.budget.append(text, close)?;
        Ok(true)
    }

    #[cold]
    fn expected(&self, what: &str) -> Mismatch {
        let Place { text, at, .. } = self.place;
        Mismatch::new(match self.is_schema {
            true => format!("the schema is not JSON: expected {what}, found {}", found(text, at)),
            false => format!("the value is not JSON: expected {what} at byte {at}"),
        })
    }

    fn end(&mut self) -> Result<()> {
        self.skip_space();
        if self.peek().is_some() { Err(self.expected("the end")) } else { Ok(()) }
    }

    fn open(&mut self) -> Result<()> {
        self.place.at += 1;
        self.place.depth += 1;
        self.place.is_first = true;
        let depth_max = if self.is_schema { SCHEMA_DEPTH_MAX } else { VALUE_DEPTH_MAX };
        if self.place.depth > depth_max { Err(Mismatch::too_deep()) } else { Ok(()) }
    }

    #[inline]
    fn goes_on(&mut self, close: u8, expected: &str) -> Result<bool> {
        let is_first = std::mem::take(&mut self.place.is_first);
        if self.sign(close) {
            self.place.depth -= 1;
            return Ok(false);
        }
        if is_first || self.take(b',') { Ok(true) } else { Err(self.expected(expected)) }
    }

    /// The text that is still to be read.
    pub(crate) fn rest(&self) -> &'a str {
        &self.place.text[self.place.at..]
    }

    fn peek(&self) -> Option<u8> {
        self.place.text.as_bytes().get(self.place.at).copied()
    }

    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.place.at += usize::from(is_next);
        is_next
    }

    fn sign(&mut self, byte: u8) -> bool {
        self.skip_space();
        self.take(byte)
    }

    #[inline]
    fn skip_space(&mut self) {
        loop {
            let bytes = match self.peek() {
                Some(b' ' | b'\n' | b'\r' | b'\t') => Some(1),
                Some(b'/') if self.is_schema => comment_bytes(self.rest()),
                _ => None,
            };
            let Some(bytes) = bytes else { return };
            self.place.at += bytes;
        }
    }

    fn word(&mut self, word: &str) -> Result<()> {
        if !self.rest().starts_with(word) {
            return Err(self.expected("a value"));
        }
        self.place.at += word.len();
        Ok(())
    }

    /// Moves on also if it fails, so that [`Input::return_to`] counts the work.
    fn string(&mut self) -> Result<Cow<'a, str>> {
        if !self.sign(b'"') {
            return Err(self.expected("a string"));
        }
        let Place { text, at: start, .. } = self.place;
        let mut end = start;
        let mut has_escapes = false;
        loop {
            match text.as_bytes().get(end) {
                Some(b'"') => break,
                Some(b'\\') => {
                    has_escapes = true;
                    end += 2;
                }
                Some(b' '..) => end += 1,
                _ => {
                    self.place.at = end.min(text.len());
                    return Err(self.expected("a closed string without control characters"));
                }
            }
        }
        self.place.at = end + 1;
        if has_escapes {
            self.unescape(&text[start - 1..=end])
        } else {
            Ok(text[start..end].into())
        }
    }

    fn unescape(&mut self, quoted: &str) -> Result<Cow<'a, str>> {
        // The library copies the string from a buffer that doubles.
        self.budget.allocate(3 * quoted.len())?;
        self.budget.work(quoted.len() / 8)?;
        let text = serde_json::from_str(quoted);
        self.budget.free(2 * quoted.len());
        text.map(Cow::Owned).map_err(|_| self.expected("a string with valid escapes"))
    }

    fn number(&mut self) -> Result<Json<'a>> {
        let start = self.place.at;
        self.take(b'-');
        if !self.take(b'0') {
            self.digits()?;
        }
        if self.take(b'.') {
            self.digits()?;
        }
        if self.take(b'e') || self.take(b'E') {
            if !self.take(b'+') {
                self.take(b'-');
            }
            self.digits()?;
        }
        if self.place.at - start > NUMBER_BYTES_MAX {
            return Err(self.expected("a shorter number"));
        }
        Ok(Json::Number(self.place.text[start..self.place.at].into()))
    }

    fn digits(&mut self) -> Result<()> {
        let start = self.place.at;
        while matches!(self.peek(), Some(b'0'..=b'9')) {
            self.place.at += 1;
        }
        if self.place.at == start { Err(self.expected("a digit")) } else { Ok(()) }
    }
}

/// FNV-1a. A collision costs only time.
fn hash(key: &str) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    key.bytes().fold(0xcbf2_9ce4_8422_2325, mix)
}

/// The length of the comment at the start of `text`.
fn comment_bytes(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find(['\n', '\r']).unwrap_or(text.len()));
    }
    Some(text.strip_prefix("/*")?.find("*/")? + "/**/".len())
}
