//! Who a client is: by password, token or certificate. The same for the binary protocol and for HTTP.

use thetis_access::ANONYMOUS;
use tokio::task::block_in_place;

use crate::front::Settings;

/// When a proof expires that never does.
pub(crate) const NEVER: i64 = i64::MAX;

/// The user that a client proves to be, and until when, in seconds since 1970. `subject` is the name in its certificate.
pub(crate) fn user(
    settings: &Settings,
    method: &str,
    data: &[u8],
    subject: Option<&str>,
) -> Option<(String, i64)> {
    let Settings { authenticates, access, token_secret, .. } = settings;
    // Credentials that nobody asked for have to be right as well, where they can be checked.
    let is_checked =
        *authenticates || access.has_users() || access.issuer().is_some() || token_secret.is_some();
    let said = std::str::from_utf8(data).ok();
    match method {
        "basic" if is_checked => {
            let (user, password) = said?.split_once(':')?;
            block_in_place(|| access.log_in(user, password)).then(|| (user.to_owned(), NEVER))
        }
        "token" if is_checked => {
            let token = said?.trim();
            let by_secret = token_secret.as_ref().and_then(|secret| secret.check(token).ok());
            by_secret.or_else(|| block_in_place(|| access.issuer()?.check(token).ok()))
        }
        _ => Some((
            subject.map(role_of).or((!authenticates).then_some(ANONYMOUS))?.to_owned(),
            NEVER,
        )),
    }
}

/// The role of a certificate, as in Pulsar: the common name in its subject. Without one, the whole subject.
fn role_of(subject: &str) -> &str {
    let mut is_escaped = false;
    let mut parts = subject.split(|letter| {
        let ends = !is_escaped && matches!(letter, ',' | '+');
        is_escaped = !is_escaped && letter == '\\';
        ends
    });
    parts.find_map(|part| part.strip_prefix("CN=")).unwrap_or(subject)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_of_a_certificate_is_its_cn() {
        assert_eq!(role_of("CN=alice,O=Example"), "alice");
        assert_eq!(role_of(r"OU=a\,CN=admin,CN=bob"), "bob");
        assert_eq!(role_of("O=Example"), "O=Example");
    }
}
