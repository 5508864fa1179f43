//! The name in a client's certificate, written as in RFC 2253. Nodes pass this text to each other and ACLs name it, so its
//! spelling never changes; `thetis_access` knows that Java, and so Apache Kafka, spells some names differently.

use rustls::pki_types::CertificateDer;
use thetis_input::x509::{ATTRIBUTE_NAMES, Attribute, Certificate};

/// Whom a certificate is about, such as `CN=alice,O=Example`.
pub(crate) fn subject(certificate: &CertificateDer<'_>) -> Option<String> {
    let mut parts: Vec<String> = Certificate::parse(certificate)?
        .subject
        .units()?
        .iter()
        .map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+"))
        .collect();
    // The certificate begins with the largest unit, the text with the smallest.
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &Attribute<'_>) -> String {
    let number = &attribute.kind;
    let name = ATTRIBUTE_NAMES.iter().find(|(known, _)| known == number).map(|(_, name)| *name);
    match (name, attribute.text) {
        (Some(name), Some(value)) => format!("{name}={}", escaped(value)),
        _ => {
            let digits: String = attribute.der.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{number}=#{digits}")
        }
    }
}

fn escaped(value: &str) -> String {
    let last = value.chars().count().saturating_sub(1);
    let is_special = |at: usize, letter: char| match letter {
        ',' | '+' | '"' | '\\' | '<' | '>' | ';' => true,
        '#' => at == 0,
        ' ' => at == 0 || at == last,
        _ => false,
    };
    let escape = |(at, letter)| match is_special(at, letter) {
        true => format!("\\{letter}"),
        false => letter.to_string(),
    };
    value.chars().enumerate().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    #[test]
    fn subjects_are_written_as_java_writes_them() {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in [
            (DnType::CountryName, "DE"),
            (DnType::OrganizationName, "Example, Inc."),
            (DnType::CommonName, "alice"),
            // An e-mail address.
            (DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]), "a@b"),
        ] {
            params.distinguished_name.push(kind, value);
        }
        let made = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let written = subject(made.der()).unwrap();
        assert_eq!(written, r"1.2.840.113549.1.9.1=#0c03614062,CN=alice,O=Example\, Inc.,C=DE");
    }
}
