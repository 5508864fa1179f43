//! The spellings of a certificate's subject. RFC 2253 allows several, and ACLs have been written in two: that of Java, and
//! so of Apache Kafka, and that of `thetis_net`. Owns the one spelling in which they are compared.
//!
//! | Java | `thetis_net` |
//! |---|---|
//! | `CN=svc\=orders`, `CN=worker\#2` | `CN=svc=orders`, `CN=worker#2` |
//! | `CN=bmp`; in older releases `CN=\00b\00m\00p` | `2.5.4.3=#1e060062006d0070`, for a BMPString or T61String |
//! | `CN=#12023132`, for a NumericString | `CN=12` |

use std::borrow::Cow;

use thetis_input::x509::ATTRIBUTE_NAMES;

/// Tags of DER for text.
const UTF8_STRING: u8 = 0x0c;
const BMP_STRING: u8 = 0x1e;
/// NumericString, PrintableString, T61String, IA5String and GeneralString.
const LATIN_1_STRINGS: [u8; 5] = [0x12, 0x13, 0x14, 0x16, 0x1b];

/// A user's name or a principal as Java spells it, if it is a subject; otherwise as it is. Idempotent.
pub(crate) fn canonical(name: &str) -> Cow<'_, str> {
    let (kind, user) = name.strip_prefix("User:").map_or(("", name), |user| ("User:", user));
    match user.contains('=').then(|| respelled(user)).flatten() {
        Some(subject) => format!("{kind}{subject}").into(),
        None => name.into(),
    }
}

/// The subject of a certificate as Apache Kafka's mapping rules get it.
#[must_use]
pub fn as_java_spells(subject: &str) -> Cow<'_, str> {
    canonical(subject)
}

/// Whether a user's name could be that of a certificate.
pub(crate) fn is_subject(user: &str) -> bool {
    user.contains('=') && respelled(user).is_some()
}

fn respelled(subject: &str) -> Option<String> {
    let mut is_escaped = false;
    let parts = subject.split_inclusive(|letter| {
        let ends = !is_escaped && matches!(letter, ',' | '+');
        is_escaped = !is_escaped && letter == '\\';
        ends
    });
    let mut parts = parts.peekable();
    let mut respelled = String::new();
    while let Some(part) = parts.next() {
        let (part, separator) = part.split_at(part.len() - usize::from(parts.peek().is_some()));
        respelled += &attribute(part)?;
        respelled += separator;
    }
    Some(respelled)
}

fn attribute(text: &str) -> Option<String> {
    let (kind, value) = text.split_once('=')?;
    let Some((_, name)) =
        ATTRIBUTE_NAMES.iter().find(|(number, name)| kind == *number || kind == *name)
    else {
        let is_number = kind.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        return is_number.then(|| text.to_owned());
    };
    Some(match value.strip_prefix('#').map_or_else(|| Some(unescaped(value)), text_in) {
        Some(value) => format!("{name}={}", escaped(&value)),
        None => format!("{name}={value}"),
    })
}

/// The text in a value that is written as DER in hexadecimal.
fn text_in(digits: &str) -> Option<String> {
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let der: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
    let ([tag, 0..=0x7f, content @ ..]
    | [tag, 0x81, _, content @ ..]
    | [tag, 0x82, _, _, content @ ..]) = &der[..]
    else {
        return None;
    };
    match *tag {
        UTF8_STRING => String::from_utf8(content.to_vec()).ok(),
        BMP_STRING => {
            let (units, []) = content.as_chunks() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes))
                .map(Result::ok)
                .collect()
        }
        tag if LATIN_1_STRINGS.contains(&tag) => {
            Some(content.iter().copied().map(char::from).collect())
        }
        _ => None,
    }
}

fn unescaped(mut value: &str) -> String {
    // Each letter, and whether it was written `\00`.
    let mut letters = Vec::new();
    while !value.is_empty() {
        if let Some(rest) = value.strip_prefix(r"\00") {
            letters.push(('\0', true));
            value = rest;
        } else {
            let mut rest =
                value.strip_prefix('\\').filter(|it| !it.is_empty()).unwrap_or(value).chars();
            letters.extend(rest.next().map(|letter| (letter, false)));
            value = rest.as_str();
        }
    }
    // Older releases of Java read a BMPString as UTF-8. A zero that a certificate really has is never written so here,
    // and stays: `CN=\0a\0d\0m\0i\0n` must not become `CN=admin`.
    let is_bmp = letters.chunks(2).all(|pair| matches!(pair, [(_, true), (_, false)]));
    letters
        .into_iter()
        .filter(|(_, is_zero)| !(is_bmp && *is_zero))
        .map(|(letter, _)| letter)
        .collect()
}

fn escaped(value: &str) -> String {
    let start = value.len() - value.trim_start_matches([' ', '\r']).len();
    let end = value.trim_end_matches([' ', '\r']).len();
    let mut escaped = String::new();
    for (at, letter) in value.char_indices() {
        if r#",=+<>#;"\"#.contains(letter) || !(start..end).contains(&at) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_subject_becomes_that_of_java() {
        for (other, java) in [
            ("User:CN=svc=orders,O=a\\, b", "User:CN=svc\\=orders,O=a\\, b"),
            ("CN=worker#2+OU=c2E==", r"CN=worker\#2+OU=c2E\=\="),
            (r"CN=\  a \ ", r"CN=\ \ a\ \ "),
            ("2.5.4.3=#1e060062006d0070", "CN=bmp"),
            (r"CN=\00b\00m\00p", "CN=bmp"),
            ("2.5.4.3=#14032a2cfc", r"CN=*\,ü"),
            ("CN=#12023132", "CN=12"),
            ("2.5.4.3=#1c0400000061", "CN=#1c0400000061"),
            ("2.5.4.5=#13023132,CN=a=", r"2.5.4.5=#13023132,CN=a\="),
        ] {
            assert_eq!(canonical(other), java);
            assert_eq!(canonical(java), java);
        }
    }

    #[test]
    fn other_names_stay_and_no_subject_becomes_another() {
        for name in
            ["User:alice", "User:*", "a=b=c", "CN=a, O=b=c", r"CN=a\,O\=b", "CN=\0a\0b", "CN=#ü"]
        {
            assert_eq!(canonical(name), name);
        }
    }
}
