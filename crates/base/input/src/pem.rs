//! Splits a file with certificates or keys into its blocks, and says what each is. Owns PEM as people paste it, DER, and
//! base64 of either; what is inside a block is the caller's.
//!
//! Strict readers skip a block whose first line has anything before `-----BEGIN`, such as the byte-order mark of a file
//! that was appended. Here a block is read, or is commented out, or is an error.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use crate::x509::{self, BIT_STRING, IDENTIFIER, INTEGER, SEQUENCE};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// A tag of DER.
const OCTET_STRING: u8 = 4;

/// The label of a key that needs a password, whatever its form.
pub const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";
/// The label of a keystore in Java's own format.
pub const JAVA_KEYSTORE: &str = "JKS";

/// One certificate, key or the like.
#[derive(Clone, PartialEq, Eq)]
pub struct Block {
    /// What it is, as PEM names it: `CERTIFICATE`, `PRIVATE KEY`, `PKCS12`.
    pub label: String,
    /// Its bytes, in DER.
    pub der: Vec<u8>,
}

/// What is wrong with a PEM file.
#[derive(Debug, thiserror::Error)]
#[error("line {line} {what}")]
pub struct Damage {
    line: usize,
    what: &'static str,
}

/// The blocks of a file, in their order. None, if it is something else.
///
/// # Errors
/// A block is damaged.
pub fn blocks(bytes: &[u8]) -> Result<Vec<Block>, Damage> {
    let text = ascii(bytes);
    match base64(&text) {
        // As in a Secret of Kubernetes, or on the page of an identity provider.
        Some(inner) if !inner.is_empty() => pem_or_der(&inner, &ascii(&inner)),
        _ => pem_or_der(bytes, &text),
    }
}

/// The bytes of base64 text, which may have line ends and need no padding.
#[must_use]
pub fn base64(text: &str) -> Option<Vec<u8>> {
    let config =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    GeneralPurpose::new(&STANDARD, config).decode(text.split_whitespace().collect::<String>()).ok()
}

/// PEM is ASCII, so this undoes UTF-16 and byte-order marks, also in a file that was joined from several.
fn ascii(bytes: &[u8]) -> String {
    bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect()
}

fn pem_or_der(bytes: &[u8], text: &str) -> Result<Vec<Block>, Damage> {
    if !text.contains(BEGIN) && !text.contains(END) {
        return Ok(der_blocks(bytes));
    }
    let mut reader = Reader::default();
    for line in text.lines().flat_map(|line| line.split('\r')) {
        reader.line += 1;
        // JSON and environment variables have line ends so.
        let line = line.replace("\\n", " ").replace("\\r", " ");
        reader.read(line.trim()).map_err(|what| Damage { line: reader.line, what })?;
    }
    match reader.open {
        Some(open) => Err(Damage { line: open.line, what: "begins a block that has no END line" }),
        None => Ok(reader.blocks),
    }
}

#[derive(Default)]
struct Reader {
    line: usize,
    blocks: Vec<Block>,
    open: Option<Open>,
    /// Whether the last BEGIN was in a comment, so that its END is no damage.
    is_commented_out: bool,
}

/// A block whose END is still to come.
struct Open {
    line: usize,
    label: String,
    body: String,
}

impl Reader {
    fn read(&mut self, mut rest: &str) -> Result<(), &'static str> {
        while !rest.is_empty() {
            if rest.trim_start().starts_with(['#', ';']) {
                self.is_commented_out |= rest.contains(BEGIN);
                break;
            }
            rest = match self.open.take() {
                None => self.outside(rest)?,
                Some(open) => self.inside(open, rest)?,
            };
        }
        Ok(())
    }

    /// Gives what is left of the line.
    fn outside<'a>(&mut self, text: &'a str) -> Result<&'a str, &'static str> {
        let Some((before, after)) = text.split_once(BEGIN) else {
            if text.contains(END) && !std::mem::take(&mut self.is_commented_out) {
                return Err("ends a block that has no BEGIN line");
            }
            return Ok("");
        };
        let before = before.trim();
        if before.starts_with("//") {
            self.is_commented_out = true;
            return Ok("");
        }
        if !before.is_empty() && !before.ends_with(['"', '\'', '=', ':']) {
            return Err("has text before -----BEGIN");
        }
        let (label, rest) = after.split_once(DASHES).ok_or("lacks the five dashes at its end")?;
        self.open = Some(Open { line: self.line, label: label.to_owned(), body: String::new() });
        self.is_commented_out = false;
        Ok(rest)
    }

    /// Gives what is left of the line.
    fn inside<'a>(&mut self, mut open: Open, text: &'a str) -> Result<&'a str, &'static str> {
        let (body, end) = text.split_once(END).map_or((text, None), |(a, b)| (a, Some(b)));
        if body.contains(BEGIN) {
            return Err("begins a block before the last one has ended");
        }
        match body.split_once(':') {
            Some((_, header)) if header.contains("ENCRYPTED") => {
                ENCRYPTED.clone_into(&mut open.label)
            }
            Some(_) => {}
            None => open.body.push_str(body),
        }
        let Some(end) = end else {
            self.open = Some(open);
            return Ok("");
        };
        let der = base64(&open.body).ok_or("ends a block that is not base64")?;
        self.blocks.push(Block { label: open.label, der });
        Ok(end.split_once(DASHES).map_or("", |(_, rest)| rest))
    }
}

/// The values of a binary file, which may be several in a row.
fn der_blocks(mut bytes: &[u8]) -> Vec<Block> {
    if bytes.starts_with(b"\xFE\xED\xFE\xED") || bytes.starts_with(b"\xCE\xCE\xCE\xCE") {
        return vec![Block { label: JAVA_KEYSTORE.to_owned(), der: bytes.to_vec() }];
    }
    let mut blocks = Vec::new();
    while let Some((content, rest)) = sequence(bytes) {
        let Some(label) = label(content) else { break };
        blocks.push(Block {
            label: label.to_owned(),
            der: bytes[..bytes.len() - rest.len()].to_vec(),
        });
        bytes = rest;
    }
    blocks
}

/// The content of the sequence at the start of `bytes`, and what follows it. One that is cut short ends with `bytes`, so
/// that the caller's parser reports it.
fn sequence(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = match bytes {
        // Keystores may leave the length open.
        [SEQUENCE, 0x80, rest @ ..] => (rest.len(), rest),
        [SEQUENCE, rest @ ..] => x509::length(rest)?,
        _ => return None,
    };
    Some(rest.split_at(length.min(rest.len())))
}

/// What a sequence with this content is, told by its first fields.
fn label(content: &[u8]) -> Option<&'static str> {
    Some(match content {
        [INTEGER, 1, 3, ..] => "PKCS12",
        [INTEGER, 1, _, SEQUENCE, ..] => "PRIVATE KEY",
        [INTEGER, 1, _, INTEGER, ..] => "RSA PRIVATE KEY",
        [INTEGER, 1, _, OCTET_STRING, ..] => "EC PRIVATE KEY",
        [INTEGER, ..] => "RSA PUBLIC KEY",
        [IDENTIFIER, ..] => "PKCS7",
        _ => match sequence(content)? {
            ([IDENTIFIER, ..], [BIT_STRING, ..]) => "PUBLIC KEY",
            ([IDENTIFIER, ..], [OCTET_STRING, ..]) => ENCRYPTED,
            _ => "CERTIFICATE",
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "-----BEGIN A-----\nYW\nFh\n-----END A-----";
    const B: &str = "-----BEGIN B-----\nYg==\n-----END B-----";

    fn read(text: &str) -> Result<String, String> {
        let show = |it: &Block| format!("{}={}", it.label, String::from_utf8_lossy(&it.der));
        let blocks = blocks(text.as_bytes()).map_err(|damage| damage.to_string())?;
        Ok(blocks.iter().map(show).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn all_blocks_are_found_however_they_were_joined() {
        let both = format!("{A}\n{B}\n");
        for text in [
            format!("{A}{B}"),
            format!("\u{feff}{A}\n\u{feff}{B}"),
            format!("Bag Attributes\nsubject=CN = ü\n{A}\n\n# next\n{B}"),
            format!("CHAIN=\"{}\"", both.replace('\n', "\\n")),
            both.replace('\n', "\r"),
            both.replace('\n', " \r\n    "),
            both.replace('\n', " "),
            base64::engine::general_purpose::STANDARD.encode(&both),
        ] {
            assert_eq!(read(&text).unwrap(), "A=aaa B=b", "{text}");
        }
    }

    #[test]
    fn a_block_that_is_commented_out_stays_out() {
        assert_eq!(read(&format!("# {}\n{B}", A.replace('\n', "\n# "))).unwrap(), "B=b");
        assert_eq!(read(&format!("#{A}\n{B}")).unwrap(), "B=b");
    }

    #[test]
    fn a_damaged_block_is_never_skipped() {
        for (text, damage) in [
            (format!("{A}\n{}", &B[..22]), "line 5 begins a block that has no END"),
            (format!("{A}\n{}", &B[1..]), "line 7 ends a block that has no BEGIN"),
            (format!("{}\n{B}", &A[..20]), "before the last one has ended"),
            (format!("{A}\nold {B}"), "line 5 has text before"),
            (A.replace("YW", "Y!"), "not base64"),
        ] {
            let error = read(&text).unwrap_err();
            assert!(error.contains(damage), "{error}");
        }
    }
}
