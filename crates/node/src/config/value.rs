//! The types a setting can have: how each is read from text, bounded and shown again. One reader
//! serves the file, the environment and the flags, so that a value means the same in all three.
//! Owns no key and no default; those are in `settings.rs`. Numbers and their units are read in `thetis_types::quantity`.

mod address;
mod path;

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use thetis_meta_external::{StoreUrl, UrlError};
use thetis_types::quantity::{self, QuantityError, TIME_UNITS, bare};
use thetis_types::spelling::nearest;
use thetis_types::{Durability, Profile, ProfileError};

pub use self::address::{Address, Advertised, Listen};
pub use self::path::OptionalFile;

/// A type that settings can have.
pub trait Value: Sized + PartialOrd {
    /// What the text looks like, for documentation: `size`, `duration`, ...
    const UNIT: &'static str;
    /// For a list, what stands between two items. A list may be an array in the file, and its flag may be repeated.
    const SEPARATOR: Option<&'static str> = None;
    /// Reads the text a user wrote. Blanks and quotes around it are no part of the value.
    fn parse(text: &str) -> Result<Self, ValueError>;
    /// The canonical text; [`Value::parse`] reads it back to the same value.
    fn show(&self) -> String;
}

/// Why a text is not a value of its setting. The message names the text and what to write instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the message of each variant explains it")]
#[non_exhaustive]
pub enum ValueError {
    #[error(transparent)]
    Quantity(#[from] QuantityError),
    #[error("{found:?} is not a size; write one such as 64MiB, or 0 where that means no limit")]
    Unlimited { found: String },
    #[error("{found:?} is not a price; write a decimal number, such as 0.005")]
    Price { found: String },
    #[error("{found:?} is not one of {allowed}")]
    Choice { found: String, allowed: &'static str },
    #[error("{found:?} is not an address: {cause}; write host:port, such as {example}")]
    Address { found: String, cause: &'static str, example: &'static str },
    #[error("{found:?} is no principal; write User:NAME, and a semicolon between two")]
    Principal { found: String },
    #[error(
        "{found:?} is no listener; write NAME=SECURITY://HOST:PORT, such as \
         outside=SASL_SSL://0.0.0.0:9094?advertised=broker.example.com:9094. SECURITY is PLAINTEXT, SSL, \
         SASL_PLAINTEXT or SASL_SSL; SSL also takes certificate=FILE&key=FILE and client_ca=FILE"
    )]
    Listener { found: String },
    #[error("{found:?} is not understood; write {expected}, or * for all")]
    Site { found: String, expected: &'static str },
    #[error("two listeners have the name {found:?}")]
    Twice { found: String },
    #[error("the path is empty; name a directory, such as ./data")]
    PathEmpty,
    #[error("{found:?} {fault}")]
    Path { found: String, fault: &'static str },
    #[error(transparent)]
    Profile(#[from] ProfileError),
    #[error(transparent)]
    BookKeeper(#[from] thetis_bookkeeper::client::UrlError),
    #[error(transparent)]
    Store(#[from] UrlError),
    #[error("{found} is outside {min} to {max}")]
    Range { found: String, min: String, max: String },
}

/// A number of bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ByteSize(pub u64);

impl ByteSize {
    /// `count` mebibytes.
    pub const fn mib(count: u64) -> ByteSize {
        ByteSize(count << 20)
    }
}

/// Largest first, so that showing picks the largest unit that divides the value.
const BINARY_UNITS: [(&str, u64); 4] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

impl Value for ByteSize {
    const UNIT: &'static str = "size";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if quantity::is_unlimited(text) {
            return Err(ValueError::Unlimited { found: text.to_owned() });
        }
        Ok(ByteSize(quantity::bytes(text)?))
    }

    fn show(&self) -> String {
        let unit = BINARY_UNITS
            .iter()
            .find(|(_, factor)| self.0 >= *factor && self.0.is_multiple_of(*factor));
        match unit {
            Some((name, factor)) => format!("{}{name}", self.0 / factor),
            None => format!("{}B", self.0),
        }
    }
}

impl Value for Duration {
    const UNIT: &'static str = "duration";

    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(quantity::duration(text)?)
    }

    fn show(&self) -> String {
        let millis = self.as_millis();
        let unit = TIME_UNITS.iter().find(|(_, factor)| {
            millis >= u128::from(*factor) && millis.is_multiple_of(u128::from(*factor))
        });
        match unit {
            Some((name, factor)) => format!("{}{name}", millis / u128::from(*factor)),
            None => "0ms".to_owned(),
        }
    }
}

/// Reads the longest wait for a response from the command line.
pub fn wait(text: &str) -> Result<Duration, ValueError> {
    read(text, Some((Duration::from_millis(1), Duration::from_secs(86_400))))
}

/// Reads `text` and holds it against the bounds of its setting.
pub(super) fn read<T: Value>(text: &str, bounds: Option<(T, T)>) -> Result<T, ValueError> {
    let value = T::parse(text)?;
    match bounds {
        Some((min, max)) if value < min || value > max => {
            Err(ValueError::Range { found: value.show(), min: min.show(), max: max.show() })
        }
        _ => Ok(value),
    }
}

/// How long records are kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Retention {
    /// At least this long after the record's timestamp.
    For(Duration),
    /// Until deleted by name.
    Forever,
}

impl Value for Retention {
    const UNIT: &'static str = "duration|forever";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if quantity::is_unlimited(text) {
            return Ok(Retention::Forever);
        }
        Duration::parse(text).map(Retention::For)
    }

    fn show(&self) -> String {
        match self {
            Retention::For(time) => time.show(),
            Retention::Forever => "forever".to_owned(),
        }
    }
}

/// Principals of ACLs, by name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Principals(pub BTreeSet<String>);

impl Value for Principals {
    const UNIT: &'static str = "User:NAME;...|empty";
    const SEPARATOR: Option<&'static str> = Some(";");

    fn parse(text: &str) -> Result<Self, ValueError> {
        // A slip in `User` would give nobody any right, and say nothing.
        let is_kind = |kind: &str| {
            let is_slip = nearest(&kind.to_ascii_lowercase(), ["user", "group"]).is_some();
            matches!(kind, "User" | "Group") || (!is_slip && kind.starts_with(char::is_alphabetic))
        };
        let names = bare(text).split(';').flat_map(principals).filter(|name| !name.is_empty());
        let checked = names.map(|name| match name.split_once(':') {
            Some((kind, user)) if is_kind(kind) && !user.trim().is_empty() => {
                Ok(format!("{kind}:{}", user.trim()))
            }
            _ => Err(ValueError::Principal { found: name.to_owned() }),
        });
        checked.collect::<Result<_, _>>().map(Principals)
    }

    fn show(&self) -> String {
        self.0.iter().map(String::as_str).collect::<Vec<_>>().join(";")
    }
}

/// Splits `text` before each `User:` or `Group:` that follows a comma or a blank. Other commas belong to the subject of a certificate.
fn principals(text: &str) -> Vec<&str> {
    let is_gap = |c: char| c == ',' || c.is_whitespace();
    let mut rest = bare(text);
    let mut names = Vec::new();
    let begins_name = |before: &str| before.ends_with(is_gap) && !before.ends_with("\\,");
    let next = |rest: &str| {
        let starts = ["User:", "Group:"].into_iter().flat_map(|it| rest.match_indices(it));
        starts.map(|it| it.0).filter(|at| begins_name(&rest[..*at])).min()
    };
    while let Some(at) = next(rest) {
        names.push(rest[..at].trim_end_matches(is_gap));
        rest = &rest[at..];
    }
    names.push(if rest.ends_with("\\,") { rest } else { rest.trim_end_matches(',') });
    names
}

/// An address with a scheme, or none. What it may say is checked where it is used.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OptionalUrl(pub Option<String>);

impl Value for OptionalUrl {
    const UNIT: &'static str = "url|empty";

    fn parse(text: &str) -> Result<Self, ValueError> {
        let text = bare(text);
        Ok(OptionalUrl((!text.is_empty()).then(|| text.to_owned())))
    }

    fn show(&self) -> String {
        self.0.clone().unwrap_or_default()
    }
}

/// The URL of another service, whose client parses it.
pub trait ServiceUrl: FromStr<Err: Into<ValueError>> + ToString + PartialOrd {}
impl ServiceUrl for StoreUrl {}
impl ServiceUrl for thetis_bookkeeper::client::Url {}

impl<T: ServiceUrl> Value for Option<T> {
    const UNIT: &'static str = "url|empty";

    fn parse(text: &str) -> Result<Self, ValueError> {
        let text = bare(text);
        (!text.is_empty()).then(|| T::from_str(text)).transpose().map_err(Into::into)
    }

    fn show(&self) -> String {
        self.as_ref().map(ToString::to_string).unwrap_or_default()
    }
}

impl Value for String {
    const UNIT: &'static str = "text";

    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(bare(text).to_owned())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

impl Value for u32 {
    const UNIT: &'static str = "count";

    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(quantity::count(text)?)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for bool {
    const UNIT: &'static str = "true|false";

    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(quantity::switch(text)?)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for Durability {
    const UNIT: &'static str = "disk|os|memory";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, Durability::ALL.map(|level| (level.name(), level)))
    }

    fn show(&self) -> String {
        self.name().to_owned()
    }
}

impl Value for Profile {
    const UNIT: &'static str = "profile";

    fn parse(text: &str) -> Result<Self, ValueError> {
        let name = bare(text).to_ascii_uppercase().replace('-', "_");
        Ok(name.parse().map_err(|_| ProfileError::Unknown { name: text.to_owned() })?)
    }

    fn show(&self) -> String {
        self.name().to_owned()
    }
}

/// How log lines look.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

impl Value for LogFormat {
    const UNIT: &'static str = "text|json";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, [("text", LogFormat::Text), ("json", LogFormat::Json)])
    }

    fn show(&self) -> String {
        match self {
            LogFormat::Text => "text".to_owned(),
            LogFormat::Json => "json".to_owned(),
        }
    }
}

/// The least severe log line that is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogLevel {
    /// Someone must look.
    Error,
    /// Unexpected, and continued.
    Warn,
    /// Changes of state.
    Info,
    /// What a developer asks for.
    Debug,
    /// Everything.
    Trace,
}

const LOG_LEVELS: [(&str, LogLevel); 5] = [
    ("error", LogLevel::Error),
    ("warn", LogLevel::Warn),
    ("info", LogLevel::Info),
    ("debug", LogLevel::Debug),
    ("trace", LogLevel::Trace),
];

impl Value for LogLevel {
    const UNIT: &'static str = "error|warn|info|debug|trace";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, LOG_LEVELS.into_iter().chain([("warning", LogLevel::Warn)]))
    }

    fn show(&self) -> String {
        LOG_LEVELS.iter().find(|(_, level)| level == self).map_or("", |(name, _)| name).to_owned()
    }
}

/// The choice that `text` names, in any case.
fn choose<T: Value>(
    text: &str,
    choices: impl IntoIterator<Item = (&'static str, T)>,
) -> Result<T, ValueError> {
    let text = bare(text);
    let found = choices.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    let error = || ValueError::Choice { found: text.to_owned(), allowed: T::UNIT };
    found.map(|(_, choice)| choice).ok_or_else(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_in_the_largest_exact_unit_and_read_back() {
        for text in ["64MiB", "1048588B", "1KiB", "3TiB", "0B"] {
            assert_eq!(ByteSize::parse(text).unwrap().show(), text);
        }
        for text in ["250ms", "90s", "7d", "0ms", "36h"] {
            assert_eq!(Duration::parse(text).unwrap().show(), text);
        }
        assert_eq!(Duration::parse("120s").unwrap().show(), "2m");
        assert_eq!(Retention::parse("forever").unwrap().show(), "forever");
        for (name, level) in LOG_LEVELS {
            assert_eq!(level.show(), name);
        }
    }

    #[test]
    fn addresses_keep_brackets_apart_from_ports() {
        assert_eq!(Address::parse("[::1]:9092").unwrap().host, "::1");
        assert_eq!(Address::parse("[::1]:9092").unwrap().show(), "[::1]:9092");
        assert_eq!(Address::parse("localhost:0").unwrap().port, 0);
        assert!(Address::parse("0.0.0.0:9092").unwrap().is_unspecified());
        for (bad, cause) in [
            ("9092", "no host"),
            ("localhost", "no port"),
            ("[::1]", "no port"),
            (":9092", "no host"),
            ("::1:9092", "brackets"),
            ("a b:1", "its host"),
            ("$HOST:1", "its host"),
            ("[[x]:1", "its host"),
            ("localhost:70000", "its port"),
            ("http://x:1", "scheme"),
            ("a:1,b:2", "list"),
        ] {
            assert!(Address::parse(bad).unwrap_err().to_string().contains(cause), "{bad}");
        }
    }

    #[test]
    fn a_comma_separates_principals_unless_it_is_part_of_a_subject() {
        for (text, shown) in [
            ("User:a,User:b", "User:a;User:b"),
            ("User: a, User:b User:c,", "User:a;User:b;User:c"),
            ("User:CN=a,OU=b,User:CN=c, O=d;", "User:CN=a,OU=b;User:CN=c, O=d"),
            ("User:CN=a\\,User:b", "User:CN=a\\,User:b"),
        ] {
            assert_eq!(Principals::parse(text).unwrap().show(), shown);
        }
        for wrong in ["alice", "user:alice", "Users:alice", "User:", "[User:a]"] {
            assert!(Principals::parse(wrong).is_err(), "{wrong}");
        }
    }
}
