//! Which user and which groups the claims of a verified token stand for, and which names a token may not have. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Claims, TokenError, field, text_of};
use crate::subject::{canonical, is_subject};
use crate::{ANONYMOUS, ANY_NAME, ANY_USER, Access, GROUP_PREFIX, Groups, principal_of};

/// Groups that are read from a token. If it has more, its groups count as incomplete.
const GROUPS_MAX: usize = 1024;

/// Stands before a name from the fallback claim, so that the user's claim cannot name a service.
const SERVICE_PREFIX: &str = "service:";

/// How claims are read.
#[derive(Clone, Default)]
pub struct Mapping {
    /// The claim that has the user's name.
    pub user_claim: String,
    /// The claim that names a service, whose token lacks `user_claim`.
    pub fallback_claim: Option<String>,
    /// Stands before every user's name.
    pub user_prefix: String,
    /// The claims that have groups.
    pub group_claims: Vec<String>,
    /// Whether a token without such a claim is in none of its groups.
    pub omits_empty_groups: bool,
    /// Claims that must have one of these values.
    pub required: BTreeMap<String, Vec<String>>,
    /// Principals that a token may name although they would be refused.
    pub trusted: BTreeSet<String>,
    /// Whether certificates with short names, or Pulsar's own tokens, prove names too. The node has no list of those.
    pub has_other_roles: bool,
}

/// Whether the subject of a token is the application that `claim` names, and not a person who uses it.
fn is_service(claims: &Claims, claim: &str) -> bool {
    let text = |name| claims.get(name).and_then(Value::as_str);
    let Some(name) = text(claim) else { return false };
    // As RFC 9068, Auth0 and Entra ID mark it.
    text("sub").is_none_or(|it| it == name || it.strip_suffix("@clients") == Some(name) || text("oid") == Some(it))
// Keycloak.
|| text("preferred_username").and_then(|it| it.strip_prefix("service-account-")) == Some(name)
}

fn has_scope(claims: &Claims, scope: &str) -> bool {
    let lists = ["scope", "scp"].into_iter().flat_map(|it| claims.values(it));
    lists.filter_map(Value::as_str).flat_map(|it| it.split(' ')).any(|it| it == scope)
}

impl Mapping {
    /// Whether `name` means `user`. A client need not know the prefixes.
    #[must_use]
    pub fn is_name_of(&self, name: &str, user: &str) -> bool {
        let bare = user.strip_prefix(&self.user_prefix).unwrap_or(user);
        [user, bare, bare.strip_prefix(SERVICE_PREFIX).unwrap_or(bare)].contains(&name)
    }

    /// Whether a token may name `user` in any case.
    pub(crate) fn trusts(&self, user: &str) -> bool {
        let principal = principal_of(user);
        self.trusted.iter().any(|it| it == ANY_USER || canonical(it) == canonical(&principal))
    }

    /// Whether a person could have chosen `name`, which a proxy has read from a token.
    #[must_use]
    pub fn distrusts_forwarded(&self, name: &str) -> bool {
        self.user_claim != "sub" && !self.trusts(name)
    }

    pub(super) fn user(&self, claims: &Claims, access: &Access) -> Result<String, TokenError> {
        // People's tokens often name their application too.
        let is_person = [self.user_claim.as_str(), "auth_time", "amr"]
            .iter()
            .any(|it| field(&claims.0, it).is_some());
        let (claim, kind) = match (claims.user(&self.user_claim), &self.fallback_claim) {
            (Err(_), Some(fallback)) if !is_person && is_service(claims, fallback) => {
                (fallback, SERVICE_PREFIX)
            }
            _ => (&self.user_claim, ""),
        };
        let name = claims.user(claim)?;
        let user = format!("{}{kind}{name}", self.user_prefix);
        if user == ANY_NAME || user.starts_with(GROUP_PREFIX) {
            return Err(TokenError::NoUser(user));
        }
        if self.trusts(&user) {
            return Ok(user);
        }
        let is_unverified = |it| !text_of(it).eq_ignore_ascii_case("true");
        let what = match claim.as_str() {
            _ if access.is_admin(&user) => "the administrator of access.admin_file",
            _ if user == ANONYMOUS => "the user of clients without a login",
            // The provider assigns it (OpenID Connect Core, 5.7), so a service can have both a password and tokens.
            "sub" => return Ok(user),
            "email" if claims.get("email_verified").is_some_and(is_unverified) => {
                "an address that the provider has not verified"
            }
            _ if access.has_password(&user) => "a user with a password",
            _ if access.is_proxy(&user) => "a Pulsar proxy",
            _ if is_subject(&user) => "the subject of a certificate",
            _ if self.fallback_claim.is_some() && name.starts_with(SERVICE_PREFIX) => "a service",
            // Entra ID assigns it.
            "oid" => return Ok(user),
            "email" if claims.get("email_verified").is_some() => return Ok(user),
            _ if self.has_other_roles && user == name && access.has_own_rights(&user) => {
                "a name that has rights, and may be that of a certificate or a Pulsar token"
            }
            _ => return Ok(user),
        };
        Err(TokenError::Reserved { user, what })
    }

    pub(super) fn groups(&self, claims: &Claims) -> Groups {
        let mut groups = Groups { are_from_token: true, ..Groups::default() };
        for claim in &self.group_claims {
            // Some providers send the claim only if the client asks for it, by the scope of that name.
            groups.are_incomplete |= claims.get(claim).is_none()
                && !self.omits_empty_groups
                && !has_scope(claims, claim);
            // How Entra ID says that the groups did not fit into the token.
            groups.are_incomplete |= claims.get(&format!("_claim_names.{claim}")).is_some()
                || (claim == "groups" && claims.get("hasgroups").is_some_and(|it| it != false));
            for value in claims.values(claim) {
                match value {
                    Value::String(name) if name.is_empty() => {}
                    Value::String(_) | Value::Number(_) if groups.names.len() < GROUPS_MAX => {
                        groups.names.insert(text_of(value));
                    }
                    _ => groups.are_incomplete = true,
                }
            }
        }
        groups
    }
}
