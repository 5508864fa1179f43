//! Reads JSON text, to a limited depth.

use std::borrow::Cow;

use super::{Json, merge_duplicates};
use crate::limits::{self, SCHEMA_DEPTH_MAX, VALUE_DEPTH_MAX, VALUE_PARTS_MAX};
use crate::mismatch::Mismatch;
use crate::{ParseError, ValueError};

/// Bytes of a number, as in Java's Jackson.
const NUMBER_BYTES_MAX: usize = 1000;

enum Error {
    Expected(&'static str),
    TooDeep,
    TooManyParts,
}

impl<'a> Json<'a> {
    /// Reads a schema. It may have comments, which Java's Avro allows.
    pub(crate) fn of_schema(text: &'a str) -> Result<Json<'a>, ParseError> {
        let mut reader = Reader { text, at: 0, parts: 0, allows_comments: true };
        reader.document(SCHEMA_DEPTH_MAX).map_err(|error| match error {
            Error::Expected(what) => ParseError::Invalid(format!(
                "the schema is not JSON: expected {what} at byte {}",
                reader.at
            )),
            Error::TooDeep => limits::too_deep(),
            Error::TooManyParts => ParseError::TooLarge("the schema is too long: split it".into()),
        })
    }

    pub(crate) fn of_payload(payload: &'a [u8]) -> Result<Json<'a>, ValueError> {
        let text = str::from_utf8(payload)
            .map_err(|error| ValueError(format!("the value is not JSON: {error}")))?;
        let mut reader = Reader { text, at: 0, parts: 0, allows_comments: false };
        reader.document(VALUE_DEPTH_MAX).map_err(|error| match error {
            Error::Expected(what) => {
                ValueError(format!("the value is not JSON: expected {what} at byte {}", reader.at))
            }
            Error::TooDeep => Mismatch::too_deep().into(),
            Error::TooManyParts => Mismatch::too_many_parts().into(),
        })
    }
}

struct Reader<'a> {
    text: &'a str,
    /// Always at the start of a character.
    at: usize,
    parts: usize,
    allows_comments: bool,
}

impl<'a> Reader<'a> {
    fn document(&mut self, levels: usize) -> Result<Json<'a>, Error> {
        let value = self.value(levels)?;
        self.skip_space();
        if self.at < self.text.len() { Err(Error::Expected("the end")) } else { Ok(value) }
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn token(&mut self, byte: u8) -> bool {
        self.skip_space();
        self.take(byte)
    }

    fn skip_space(&mut self) {
        loop {
            let bytes = match self.peek() {
                Some(b' ' | b'\n' | b'\r' | b'\t') => Some(1),
                Some(b'/') if self.allows_comments => comment_bytes(&self.text[self.at..]),
                _ => None,
            };
            let Some(bytes) = bytes else { return };
            self.at += bytes;
        }
    }

    fn value(&mut self, levels: usize) -> Result<Json<'a>, Error> {
        self.parts += 1;
        if self.parts > VALUE_PARTS_MAX {
            return Err(Error::TooManyParts);
        }
        self.skip_space();
        match self.peek() {
            Some(b'[' | b'{') if levels == 0 => Err(Error::TooDeep),
            Some(b'[') => self.array(levels - 1),
            Some(b'{') => self.object(levels - 1),
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.word("true", Json::Bool(true)),
            Some(b'f') => self.word("false", Json::Bool(false)),
            _ => self.word("null", Json::Null),
        }
    }

    fn word(&mut self, word: &str, value: Json<'a>) -> Result<Json<'a>, Error> {
        if !self.text[self.at..].starts_with(word) {
            return Err(Error::Expected("a value"));
        }
        self.at += word.len();
        Ok(value)
    }

    fn array(&mut self, levels: usize) -> Result<Json<'a>, Error> {
        self.at += 1;
        let mut items = Vec::new();
        while !self.token(b']') {
            if !items.is_empty() && !self.take(b',') {
                return Err(Error::Expected("',' or ']'"));
            }
            items.push(self.value(levels)?);
        }
        Ok(Json::Array(items))
    }

    fn object(&mut self, levels: usize) -> Result<Json<'a>, Error> {
        self.at += 1;
        let mut members = Vec::new();
        while !self.token(b'}') {
            if !members.is_empty() && !self.take(b',') {
                return Err(Error::Expected("',' or '}'"));
            }
            let key = self.string()?;
            if !self.token(b':') {
                return Err(Error::Expected("':'"));
            }
            members.push((key, self.value(levels)?));
        }
        Ok(Json::Object(merge_duplicates(members)))
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Error> {
        if !self.token(b'"') {
            return Err(Error::Expected("a string"));
        }
        let bytes = self.text.as_bytes();
        let mut end = self.at;
        let mut has_escapes = false;
        loop {
            match bytes.get(end) {
                Some(b'"') => break,
                Some(b'\\') => {
                    has_escapes = true;
                    end += 2;
                }
                Some(b' '..) => end += 1,
                _ => return Err(Error::Expected("a closed string without control characters")),
            }
        }
        let text = if has_escapes {
            let text = serde_json::from_str(&self.text[self.at - 1..=end]);
            Cow::Owned(text.map_err(|_| Error::Expected("a string with valid escapes"))?)
        } else {
            Cow::Borrowed(&self.text[self.at..end])
        };
        self.at = end + 1;
        Ok(text)
    }

    fn number(&mut self) -> Result<Json<'a>, Error> {
        let start = self.at;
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
        if self.at - start > NUMBER_BYTES_MAX {
            return Err(Error::Expected("a shorter number"));
        }
        Ok(Json::Number(self.text[start..self.at].into()))
    }

    fn digits(&mut self) -> Result<(), Error> {
        let start = self.at;
        while matches!(self.peek(), Some(b'0'..=b'9')) {
            self.at += 1;
        }
        if self.at == start { Err(Error::Expected("a digit")) } else { Ok(()) }
    }
}

/// The length of the comment at the start of `text`.
fn comment_bytes(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find(['\n', '\r']).unwrap_or(text.len()));
    }
    Some(text.strip_prefix("/*")?.find("*/")? + "/**/".len())
}
