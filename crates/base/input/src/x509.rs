//! Finds the few fields of a certificate or a public key that the node shows or compares (RFC 5280). It verifies nothing:
//! rustls decides whether a certificate is trusted, and does not tell these fields. Every function gives `None` for damaged DER.

/// Tags of DER.
pub(crate) const INTEGER: u8 = 2;
pub(crate) const BIT_STRING: u8 = 3;
pub(crate) const IDENTIFIER: u8 = 6;
pub(crate) const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const UTC_TIME: u8 = 23;
const GENERALIZED_TIME: u8 = 24;
/// The optional first field of a certificate.
const VERSION: u8 = 0xA0;
/// UTF8String, NumericString, PrintableString and IA5String.
const TEXTS: [u8; 4] = [12, 18, 19, 22];

/// Attributes that have a name; others are written by number.
pub const ATTRIBUTE_NAMES: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// A certificate.
#[derive(Debug)]
pub struct Certificate<'a> {
    /// Whether it has the version that TLS needs.
    pub is_version_3: bool,
    /// Who signed it.
    pub issuer: Name<'a>,
    /// Whom it is about.
    pub subject: Name<'a>,
    /// When it becomes valid, as in RFC 3339.
    pub not_before: String,
    /// When it expires, as in RFC 3339.
    pub not_after: String,
    /// The subject's key, for [`PublicKey::parse`].
    pub public_key: &'a [u8],
}

impl Certificate<'_> {
    /// Reads a certificate in DER.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<Certificate<'_>> {
        let mut fields = Fields(der).enter(SEQUENCE)?.enter(SEQUENCE)?;
        let version = fields.take(VERSION);
        let _serial_number = fields.take(INTEGER)?;
        let _algorithm = fields.take(SEQUENCE)?;
        let issuer = Name(fields.take(SEQUENCE)?.content);
        let mut validity = fields.enter(SEQUENCE)?;
        Some(Certificate {
            is_version_3: version.is_some_and(|it| it.content == [INTEGER, 1, 2]),
            issuer,
            not_before: time(&validity.any()?)?,
            not_after: time(&validity.any()?)?,
            subject: Name(fields.take(SEQUENCE)?.content),
            public_key: fields.take(SEQUENCE)?.der,
        })
    }
}

/// A distinguished name.
#[derive(Debug, PartialEq, Eq)]
pub struct Name<'a>(&'a [u8]);

/// A part of a name, such as `CN=alice`.
#[derive(Debug)]
pub struct Attribute<'a> {
    /// Its object identifier, such as `2.5.4.3`.
    pub kind: String,
    /// Its value, if that is text in UTF-8 or ASCII.
    pub text: Option<&'a str>,
    /// Its value in DER.
    pub der: &'a [u8],
}

impl<'a> Name<'a> {
    /// Its units from the largest to the smallest. Most have one attribute.
    #[must_use]
    pub fn units(&self) -> Option<Vec<Vec<Attribute<'a>>>> {
        let mut units = Vec::new();
        let mut fields = Fields(self.0);
        while !fields.0.is_empty() {
            let mut attributes = Vec::new();
            let mut unit = fields.enter(SET)?;
            while !unit.0.is_empty() {
                let mut pair = unit.enter(SEQUENCE)?;
                let kind = pair.identifier()?;
                let value = pair.any()?;
                let text =
                    str::from_utf8(value.content).ok().filter(|_| TEXTS.contains(&value.tag));
                attributes.push(Attribute { kind, text, der: value.der });
            }
            units.push(attributes);
        }
        Some(units)
    }
}

/// A public key with its kind.
#[derive(Debug)]
pub struct PublicKey<'a> {
    /// The object identifier of its algorithm.
    pub algorithm: String,
    /// The algorithm's parameter, if that is an object identifier: the name of a curve.
    pub curve: Option<String>,
    /// The key in the form of its algorithm.
    pub key: &'a [u8],
}

impl PublicKey<'_> {
    /// Reads a SubjectPublicKeyInfo.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<PublicKey<'_>> {
        let mut fields = Fields(der).enter(SEQUENCE)?;
        let mut kind = fields.enter(SEQUENCE)?;
        let (_unused_bits, key) = fields.take(BIT_STRING)?.content.split_first()?;
        Some(PublicKey { algorithm: kind.identifier()?, curve: kind.identifier(), key })
    }
}

/// The modulus and the exponent of an RSA key in PKCS#1.
#[must_use]
pub fn rsa_numbers(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut fields = Fields(der).enter(SEQUENCE)?;
    Some((fields.take(INTEGER)?.content, fields.take(INTEGER)?.content))
}

struct Field<'a> {
    tag: u8,
    content: &'a [u8],
    /// With tag and length.
    der: &'a [u8],
}

/// The fields that are still to be read.
#[derive(Clone, Copy)]
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn any(&mut self) -> Option<Field<'a>> {
        let (tag, rest) = self.0.split_first()?;
        let (length, rest) = length(rest)?;
        let (content, rest) = rest.split_at_checked(length)?;
        let der = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Field { tag: *tag, content, der })
    }

    /// The next field if it has this tag; another one stays.
    fn take(&mut self, tag: u8) -> Option<Field<'a>> {
        if self.0.first() == Some(&tag) { self.any() } else { None }
    }

    fn enter(&mut self, tag: u8) -> Option<Fields<'a>> {
        self.take(tag).map(|field| Fields(field.content))
    }

    /// An object identifier, as numbers with dots.
    fn identifier(&mut self) -> Option<String> {
        let mut numbers = Vec::new();
        // Seven bits of each byte count, and the eighth says that more follow. The largest numbers in use are UUIDs.
        for bytes in self.take(IDENTIFIER)?.content.split_inclusive(|byte| byte & 0x80 == 0) {
            let add = |sum: u128, byte: &u8| Some(sum.checked_mul(128)? + u128::from(byte & 0x7f));
            numbers.push(bytes.iter().try_fold(0, add)?);
        }
        // The first two numbers share one.
        let (both, rest) = numbers.split_first()?;
        let first = (both / 40).min(2);
        let rest: String = rest.iter().map(|number| format!(".{number}")).collect();
        Some(format!("{first}.{}{rest}", both - 40 * first))
    }
}

/// The length at the start of `bytes`, and what follows it.
pub(crate) fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match bytes.split_first()? {
        (short @ 0..0x80, rest) => Some((usize::from(*short), rest)),
        // The length is left open, which DER forbids.
        (0x80, _) => None,
        (long @ 0x81..=0x83, rest) => {
            let (digits, rest) = rest.split_at_checked(usize::from(long & 0x7f))?;
            Some((digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest))
        }
        _ => None,
    }
}

fn time(field: &Field<'_>) -> Option<String> {
    let digits = str::from_utf8(field.content).ok()?.strip_suffix('Z')?;
    let digits = match field.tag {
        UTC_TIME if digits < "50" => format!("20{digits}"),
        UTC_TIME => format!("19{digits}"),
        GENERALIZED_TIME => digits.to_owned(),
        _ => return None,
    };
    if digits.len() != 14 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let two = |at: usize| &digits[at..at + 2];
    Some(format!("{}-{}-{}T{}:{}:{}Z", &digits[..4], two(4), two(6), two(8), two(10), two(12)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made by `openssl req -x509`, with the options in the test below.
    const DER: &[u8] = include_bytes!("../golden/certificate.der");

    #[test]
    fn fields_are_those_that_openssl_shows() {
        // -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 36500 -subj '/O=Example/CN=alice+UID=7'
        let certificate = Certificate::parse(DER).unwrap();
        assert!(certificate.is_version_3 && certificate.issuer == certificate.subject);
        assert_eq!(certificate.not_before, "2026-12-29T00:41:30Z");
        assert_eq!(certificate.not_after, "2126-12-05T00:41:30Z");
        let units = certificate.subject.units().unwrap();
        assert_eq!(units.iter().map(Vec::len).collect::<Vec<_>>(), [1, 2]);
        let attributes: Vec<_> = units.iter().flatten().map(|it| (&it.kind[..], it.text)).collect();
        let expected = [
            ("2.5.4.10", Some("Example")),
            ("2.5.4.3", Some("alice")),
            ("0.9.2342.19200300.100.1.1", Some("7")),
        ];
        assert_eq!(attributes, expected);
        let key = PublicKey::parse(certificate.public_key).unwrap();
        assert_eq!(key.algorithm, "1.2.840.10045.2.1");
        assert_eq!(key.curve.as_deref(), Some("1.2.840.10045.3.1.7"));
        assert_eq!(key.key.len(), 65);
    }

    #[test]
    fn a_cut_certificate_is_refused_and_no_changed_byte_causes_a_panic() {
        for at in 0..DER.len() {
            assert!(Certificate::parse(&DER[..at]).is_none(), "cut at {at}");
            for byte in [0, 1, 0x7f, 0x80, 0x81, 0x83, 0xff] {
                let mut changed = DER.to_vec();
                changed[at] = byte;
                if let Some(certificate) = Certificate::parse(&changed) {
                    let _ = (certificate.subject.units(), PublicKey::parse(certificate.public_key));
                }
            }
        }
    }
}
