//! Files with a login, a password, a token or a shared secret. Owns which of their lines count.
//!
//! Blank lines and comments are skipped. A password is taken exactly as it stands, because any character may be part of
//! it; what looks like an accident goes to the caller's `warn`. No message quotes the file.

use std::fmt;
use std::path::Path;

use crate::{encoding, escape};

/// What a comment begins with.
const COMMENT_MARKS: [&str; 3] = ["#", ";", "//"];

/// Quotes that shells and word processors leave around a value.
const QUOTES: [(char, char); 4] =
    [('"', '"'), ('\'', '\''), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')];

/// Parts of the keys in the configuration of a Kafka client.
const CLIENT_KEYS: [&str; 15] = [
    "bootstrap.servers",
    "metadata.broker.list",
    "security.protocol",
    "sasl.jaas",
    "sasl.mechanism",
    "sasl.username",
    "sasl.password",
    "sasl.oauthbearer.",
    "ssl.truststore.",
    "ssl.keystore.",
    "ssl.key.password",
    "ssl.ca.location",
    "basic.auth.user.info",
    "schema.registry.url",
    "loginmodule ",
];

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SecretError(String);

impl SecretError {
    /// A line, counted from one, does not have the `wanted` form.
    fn form(path: &Path, line: usize, wanted: &str) -> SecretError {
        SecretError(format!("line {line} of {} is not {wanted}", path.display()))
    }
}

/// A user's name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The name.
    pub user: String,
    /// The password.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({})", self.user)
    }
}

/// Reads a file with the line `NAME:PASSWORD`.
///
/// # Errors
/// It has no such line.
pub fn login(path: &Path, warn: impl FnMut(String)) -> Result<Login, SecretError> {
    login_of(path, &read(path)?, warn)
}

/// Whether a text has settings, such as those of a Kafka client. What stands before its first colon may be part of a secret.
#[must_use]
pub fn has_settings(text: &str) -> bool {
    let lines = lines(text).filter(|(_, line)| after_comment_mark(line).is_none());
    let names = lines.filter_map(|(_, line)| trim(line).split(':').next());
    let names = Vec::from_iter(names.map(str::to_lowercase));
    // A user's name may have dots, or an equals sign as in CN=alice.
    let is_setting = |name: &String| {
        // An id in base64 may end with one.
        let pair = name.split_once('=').filter(|(_, value)| !matches!(*value, "" | "="));
        let Some((key, _)) = pair else { return name.starts_with('{') };
        key.contains(['.', '_']) || ["passw", "secret"].iter().any(|it| name.contains(it))
    };
    names.first().is_some_and(is_setting)
        || names.iter().filter(|name| name.contains('=')).count() > 1
        || names.iter().any(|name| CLIENT_KEYS.iter().any(|key| name.contains(key)))
}

/// [`login`] for the text of the file.
///
/// # Errors
/// It has no such line.
pub fn login_of(
    path: &Path,
    text: &str,
    mut warn: impl FnMut(String),
) -> Result<Login, SecretError> {
    const WANTED: &str = "NAME:PASSWORD";
    if has_settings(text) {
        return Err(SecretError(format!(
            "{} has settings, as a client.properties does; here, name a file with only the line NAME:PASSWORD",
            path.display()
        )));
    }
    // No name begins like a comment, so a login that was commented out stays out.
    let lines = lines(text).filter(|(_, line)| after_comment_mark(line).is_none());
    let (number, line) = first(path, lines, WANTED, &mut warn)?;
    // `echo "NAME:PASSWORD"` keeps the quotes on Windows.
    let whole = unquoted(trim(line)).filter(|inner| !inner.contains(['"', '\'']));
    let parts = whole.unwrap_or(line).split_once(':').map(|(user, rest)| (trim(user), rest));
    let Some((user, password)) = parts.filter(|(user, rest)| !user.is_empty() && !rest.is_empty())
    else {
        return Err(SecretError::form(path, number, WANTED));
    };
    warn_of_accidents(path, "password", password, &mut warn);
    Ok(Login { user: unquoted(user).unwrap_or(user).to_owned(), password: password.to_owned() })
}

/// Reads a file with a password on a line.
///
/// # Errors
/// It has none.
pub fn password(path: &Path, mut warn: impl FnMut(String)) -> Result<String, SecretError> {
    let text = read(path)?;
    let (_, password) = first(path, values(&text).into_iter(), "password", &mut warn)?;
    warn_of_accidents(path, "password", password, &mut warn);
    Ok(password.to_owned())
}

/// Reads a file with a token: one word on a line.
///
/// # Errors
/// It has none.
pub fn token(path: &Path, mut warn: impl FnMut(String)) -> Result<String, SecretError> {
    let text = read(path)?;
    let (number, line) = first(path, values(&text).into_iter(), "token", &mut warn)?;
    let token = line.trim();
    if token.contains(char::is_whitespace) {
        return Err(SecretError::form(path, number, "a token: one word without spaces"));
    }
    warn_of_accidents(path, "token", token, &mut warn);
    Ok(token.to_owned())
}

/// Reads a file with a secret of one or more lines. Copies that were saved on different systems give the same secret.
///
/// # Errors
/// It cannot be read.
pub fn shared(path: &Path) -> Result<String, SecretError> {
    read(path).map(|text| shared_in(&text))
}

/// The same for the text of such a file.
#[must_use]
pub fn shared_in(text: &str) -> String {
    let lines = values(text).into_iter().map(|(_, line)| trim(line));
    let secret = lines.collect::<Vec<_>>().join("\n");
    unquoted(&secret).unwrap_or(&secret).to_owned()
}

/// The text of a file.
///
/// # Errors
/// It cannot be read.
pub fn read(path: &Path) -> Result<String, SecretError> {
    encoding::read(path)
        .map_err(|error| SecretError(format!("could not read {}: {error}", path.display())))
}

/// The lines that are not blank, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = text.lines().flat_map(|line| line.split('\r'));
    (1..).zip(all).filter(|(_, line)| !trim(line).is_empty())
}

/// The lines of a file whose values may begin like a comment. There a comment has a blank after its mark, and a file
/// with one line has none.
fn values(text: &str) -> Vec<(usize, &str)> {
    let is_comment = |line: &str| {
        let rest = after_comment_mark(line).map(|it| it.trim_start_matches(['#', ';', '/']));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
    };
    let mut lines: Vec<_> = lines(text).collect();
    if lines.len() > 1 {
        lines.retain(|(_, line)| !is_comment(line));
    }
    lines
}

fn after_comment_mark(line: &str) -> Option<&str> {
    COMMENT_MARKS.iter().find_map(|mark| trim(line).strip_prefix(mark))
}

fn first<'a>(
    path: &Path,
    mut lines: impl Iterator<Item = (usize, &'a str)>,
    wanted: &'static str,
    warn: &mut impl FnMut(String),
) -> Result<(usize, &'a str), SecretError> {
    let first = lines.next().ok_or_else(|| {
        SecretError(format!(
            "{} has no {wanted}: it is empty, or has only comments",
            path.display()
        ))
    })?;
    if let Some((ignored, _)) = lines.next() {
        warn(format!(
            "only line {} of {} is used as the {wanted}, and line {ignored} is ignored; remove it, or begin \
             comments with \"# \"",
            first.0,
            path.display()
        ));
    }
    Ok(first)
}

fn warn_of_accidents(path: &Path, what: &str, value: &str, warn: &mut impl FnMut(String)) {
    let accident = if value.trim() != value {
        "begins or ends with a blank"
    } else if value.contains(is_invisible) {
        "has an invisible character"
    } else if unquoted(value).is_some() {
        "is in quotes"
    } else if value.contains(" #") || value.starts_with("# ") {
        "has what looks like a comment"
    } else {
        return;
    };
    warn(format!(
        "the {what} in {} {accident}, and that counts as part of it; correct the file if this is not intended",
        path.display()
    ));
}

fn is_invisible(character: char) -> bool {
    escape::is_control(character)
        || matches!(character, '\u{a0}' | '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}')
}

fn trim(text: &str) -> &str {
    text.trim_matches(|character: char| character.is_whitespace() || is_invisible(character))
}

fn unquoted(text: &str) -> Option<&str> {
    QUOTES.iter().find_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Reader<T> = fn(&Path, &mut dyn FnMut(String)) -> Result<T, SecretError>;

    /// The value or the error, and the warnings.
    fn reading<T>(text: &str, reader: Reader<T>) -> (Result<T, String>, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let mut warnings = String::new();
        let value = reader(file.path(), &mut |warning| warnings += &warning);
        (value.map_err(|error| error.to_string()), warnings)
    }

    fn login_in(text: &str) -> (Result<String, String>, String) {
        reading(text, |path, warn| login(path, warn).map(|it| it.user + "/" + &it.password))
    }

    #[test]
    fn a_login_is_found_however_it_is_saved() {
        for text in [
            "admin:s:#t",
            "\u{feff}admin:s:#t\r\n\r\n",
            "# user:password\nadmin:s:#t\n#old:one\n",
            "\n \n; a:b\r// c:d\r  admin:s:#t\r",
            "\u{feff}# joined\n\u{feff}admin:s:#t\n\x1a",
            "\"admin:s:#t\" \r\n",
        ] {
            assert_eq!(login_in(text), (Ok("admin/s:#t".to_owned()), String::new()), "{text:?}");
        }
    }

    #[test]
    fn a_password_stays_as_it_is_and_accidents_are_named() {
        for (password, accident) in [
            ("s3cret ", "blank"),
            (" s3cret", "blank"),
            ("\"s3cret\"", "quotes"),
            ("s3cret\u{200b}", "invisible"),
            ("s3cret # the old one", "comment"),
        ] {
            let (read, warnings) = login_in(&format!("admin:{password}\r\n"));
            assert_eq!(read.unwrap(), format!("admin/{password}"));
            assert!(warnings.contains(accident) && !warnings.contains("s3cret"), "{warnings}");
        }
        assert!(login_in("a:b\nc:d\n").1.contains("line 2 is ignored"));
    }

    #[test]
    fn a_file_without_a_login_is_refused() {
        for (text, cause) in [
            ("", "it is empty"),
            ("#admin:s3cret\n", "only comments"),
            ("# who\nadmin=s3cret\n", "line 2 of"),
            ("admin:\n", "is not NAME:PASSWORD"),
        ] {
            let error = login_in(text).0.unwrap_err();
            assert!(error.contains(cause) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn settings_are_not_taken_for_a_login() {
        for text in [
            "bootstrap.servers=kafka:9092",
            "! made at 12:00\nsasl.password: s3cret",
            "sasl.jaas.config a.PlainLoginModule required password='s3cret:1';",
            "export KAFKA_KEY=s3cret:1",
            "user=a password=s3cret:1",
            "key=s3cret:1\nuser=a",
            "{\"s3cret\": 1}",
        ] {
            let error = login_in(text).0.unwrap_err();
            assert!(error.contains("has settings") && !error.contains("s3cret"), "{error}");
        }
        for user in ["ann.lee", "CN=a.example,O=b", "sasl.user", "a_b=="] {
            let read = login_in(&format!("{user}:sasl.password=1")).0;
            assert_eq!(read, Ok(format!("{user}/sasl.password=1")));
        }
    }

    #[test]
    fn a_value_may_begin_like_a_comment() {
        for (text, value) in [("#x\n", "#x"), ("# of alice\n####\n#x\n", "#x"), ("\nx\n# y", "x")] {
            let expected = (Ok(value.to_owned()), String::new());
            assert_eq!(reading(text, |path, warn| password(path, warn)), expected);
            assert_eq!(reading(text, |path, warn| token(path, warn)), expected);
        }
        assert!(reading("a b", |path, warn| token(path, warn)).0.unwrap_err().contains("one word"));
    }

    #[test]
    fn copies_of_a_shared_secret_agree() {
        for text in ["ab\ncd", "# nodes\r\nab \r\ncd\r\n\r\n", "\"ab\ncd\"\n"] {
            assert_eq!(shared_in(text), "ab\ncd");
        }
    }
}
