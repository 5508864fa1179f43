//! The types of settings, and how each is read from its text.

use thetis_types::{Durability, Profile};

/// The type of a field of [`super::TopicConfig`].
pub(super) trait Setting {
    /// The value of a text that has passed its key's check.
    fn of(checked: &str) -> Self;
}

macro_rules! parsed {
    ($($type:ty),+) => {
        $(impl Setting for $type {
            fn of(checked: &str) -> $type {
                checked.parse().expect("checked when it was set")
            }
        })+
    };
}

parsed!(bool, i64, usize, f64, String, Profile);

impl Setting for Option<Durability> {
    fn of(checked: &str) -> Option<Durability> {
        checked.parse().ok()
    }
}

/// What happens to old records. A topic may have both, or neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cleanup {
    /// Only the last record of each key stays.
    pub compacts: bool,
    /// Records beyond the retention go.
    pub deletes: bool,
}

impl Setting for Cleanup {
    fn of(checked: &str) -> Cleanup {
        let has = |policy| checked.split(',').any(|part| part.trim() == policy);
        Cleanup { compacts: has("compact"), deletes: has("delete") }
    }
}

/// Declares the types of settings that are one of several words, each variant with its word.
macro_rules! word_settings {
    ($(#[$doc:meta] pub enum $name:ident { $(#[$about:meta] $variant:ident = $word:literal,)+ })+) => {$(
        #[$doc]
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $(#[$about] $variant,)+ }

        impl Setting for $name {
            fn of(checked: &str) -> $name {
                match checked {
                    $($word => $name::$variant,)+
                    _ => unreachable!("checked when it was set"),
                }
            }
        }
    )+};
}

word_settings! {
    /// The codec of stored batches.
    pub enum Compression {
        /// The one that the producer chose.
        Producer = "producer",
        /// None.
        Uncompressed = "uncompressed",
        /// Gzip.
        Gzip = "gzip",
        /// Snappy.
        Snappy = "snappy",
        /// LZ4.
        Lz4 = "lz4",
        /// Zstandard.
        Zstd = "zstd",
    }

    /// Whose clock stamps records.
    pub enum TimestampType {
        /// The producer's.
        CreateTime = "CreateTime",
        /// The server's.
        LogAppendTime = "LogAppendTime",
    }

    /// Whether a topic has a table, and with which columns.
    pub enum TableMode {
        /// It has none.
        Off = "off",
        /// The columns come from the schemas of the records.
        Schema = "schema",
        /// One column has the bytes of each value.
        Raw = "raw",
        /// It is a copy of the database table whose changes the records are.
        Cdc = "cdc",
    }

    /// What of a new record must fit a schema of its topic.
    pub enum Validation {
        /// Nothing.
        Off = "off",
        /// Its value.
        Value = "value",
        /// Its key, too.
        KeyAndValue = "key-and-value",
    }
}

/// A shorter placeholder could not be told from data.
const PLACEHOLDER_BYTES_MIN: usize = 4;
const PLACEHOLDER_BYTES_MAX: usize = 256;

/// Reads a placeholder as Debezium does.
pub(super) fn placeholder(text: &str) -> Result<Option<Vec<u8>>, String> {
    let byte = |pair: &[u8]| {
        let digit = |place: usize| char::from(*pair.get(place)?).to_digit(16);
        u8::try_from(digit(0)? * 16 + digit(1)?).ok()
    };
    let bytes = match text.strip_prefix("hex:") {
        Some(digits) => Option::from_iter(digits.as_bytes().chunks(2).map(byte))
            .ok_or("expected pairs of hexadecimal digits after hex:")?,
        None if text.is_empty() => return Ok(None),
        None => text.as_bytes().to_vec(),
    };
    if !(PLACEHOLDER_BYTES_MIN..=PLACEHOLDER_BYTES_MAX).contains(&bytes.len()) {
        return Err(format!(
            "expected {PLACEHOLDER_BYTES_MIN} to {PLACEHOLDER_BYTES_MAX} bytes; give the connector such a placeholder"
        ));
    }
    Ok(Some(bytes))
}

impl Setting for Option<Vec<u8>> {
    fn of(checked: &str) -> Option<Vec<u8>> {
        placeholder(checked).expect("checked when it was set")
    }
}
