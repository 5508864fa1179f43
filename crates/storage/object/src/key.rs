//! Names of objects. Owns what a name may be; who names what is decided above.

use std::fmt;

/// Bytes of an object's key: what every store takes, less room for a prefix of the operator's.
pub const KEY_BYTES_MAX: usize = 512;

/// The name of an object: segments of `a-z A-Z 0-9 . _ -`, joined by `/`. Thetis makes all of them
/// itself; a name that a user chose never becomes part of one. Where `a/b` is an object, `a` is none:
/// a directory holds them as they are named, and there `a` cannot be both.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey(String);

/// A text that is no key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} cannot name an object: {what}; use up to {KEY_BYTES_MAX} letters, digits, dots, dashes \
     and underscores in segments joined by single slashes"
)]
pub struct KeyError {
    /// The text.
    pub text: String,
    /// What is wrong with it.
    pub what: &'static str,
}

impl ObjectKey {
    /// The key that is written so.
    ///
    /// # Errors
    /// It is empty, too long, or has a segment that is empty, made of dots, or of other characters.
    pub fn new(text: impl Into<String>) -> Result<ObjectKey, KeyError> {
        let text = text.into();
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let what = if text.len() > KEY_BYTES_MAX {
            "it is too long"
        } else if text.split('/').any(|segment| segment.chars().all(|c| c == '.')) {
            "a segment is empty or made of dots"
        } else if !text.chars().all(|c| plain(c) || c == '/') {
            "it has another character"
        } else {
            return Ok(ObjectKey(text));
        };
        Err(KeyError { text, what })
    }

    /// The key of an object that another program has named, which may also have `=`. Listings leave those out.
    ///
    /// # Errors
    /// As [`ObjectKey::new`].
    pub fn foreign(text: &str) -> Result<ObjectKey, KeyError> {
        match ObjectKey::new(text.replace('=', "-")) {
            Ok(_) => Ok(ObjectKey(text.to_owned())),
            Err(error) => Err(KeyError { text: text.to_owned(), ..error }),
        }
    }

    /// The key as it is written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this key lies beneath `prefix`: its segments, and at least one more.
    #[must_use]
    pub fn is_under(&self, prefix: &ObjectKey) -> bool {
        self.0.strip_prefix(&prefix.0).is_some_and(|rest| rest.starts_with('/'))
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_could_be_confused_or_escape_is_no_key() {
        for text in ["", "/", "a/", "/a", "a//b", ".", "a/..", "a/../b", "a b", "ä", "a\\b", "a%2f"]
        {
            assert!(ObjectKey::new(text).is_err(), "{text:?}");
        }
        assert!(ObjectKey::new("a".repeat(KEY_BYTES_MAX)).is_ok());
        assert!(ObjectKey::new("a".repeat(KEY_BYTES_MAX + 1)).is_err());
        assert_eq!(
            ObjectKey::new("wal/0a/1.tho").map(|key| key.to_string()),
            Ok("wal/0a/1.tho".into())
        );
    }

    #[test]
    fn a_prefix_is_whole_segments() {
        let key = |text: &str| ObjectKey::new(text).unwrap();
        assert!(key("wal/1/2").is_under(&key("wal/1")));
        assert!(!key("wal/12").is_under(&key("wal/1")));
        assert!(!key("wal/1").is_under(&key("wal/1")));
    }
}
