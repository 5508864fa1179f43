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

/// The codec of stored batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    /// The one that the producer chose.
    Producer,
    /// None.
    Uncompressed,
    /// Gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

impl Setting for Compression {
    fn of(checked: &str) -> Compression {
        match checked {
            "uncompressed" => Compression::Uncompressed,
            "gzip" => Compression::Gzip,
            "snappy" => Compression::Snappy,
            "lz4" => Compression::Lz4,
            "zstd" => Compression::Zstd,
            _ => Compression::Producer,
        }
    }
}

/// Whose clock stamps records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimestampType {
    /// The producer's.
    CreateTime,
    /// The server's.
    LogAppendTime,
}

impl Setting for TimestampType {
    fn of(checked: &str) -> TimestampType {
        match checked {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        }
    }
}

/// Whether a topic has a table, and with which columns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableMode {
    /// It has none.
    Off,
    /// The columns come from the schemas of the records.
    Schema,
    /// One column has the bytes of each value.
    Raw,
    /// It is a copy of the database table whose changes the records are.
    Cdc,
}

impl Setting for TableMode {
    fn of(checked: &str) -> TableMode {
        match checked {
            "schema" => TableMode::Schema,
            "raw" => TableMode::Raw,
            "cdc" => TableMode::Cdc,
            _ => TableMode::Off,
        }
    }
}

/// What of a new record must fit a schema of its topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Validation {
    /// Nothing.
    Off,
    /// Its value.
    Value,
    /// Its key, too.
    KeyAndValue,
}

impl Setting for Validation {
    fn of(checked: &str) -> Validation {
        match checked {
            "value" => Validation::Value,
            "key-and-value" => Validation::KeyAndValue,
            _ => Validation::Off,
        }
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
