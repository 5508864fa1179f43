//! Checks the settings that say how the claims of a token are read.

use thetis_access::{GROUP_PREFIX, Mapping};

use crate::Error;
use crate::config::settings::Settings;

/// Parts of Entra ID's issuers for all tenants, which no token has.
const ANY_TENANT: [&str; 3] =
    ["{tenantid}", "microsoftonline.com/common", "microsoftonline.com/organizations"];

pub(super) fn of(settings: &Settings) -> Result<Mapping, Error> {
    check(settings)?;
    let mut mapping = Mapping {
        user_claim: settings.access_token_user_claim.clone(),
        fallback_claim: Some(settings.access_token_fallback_claim.clone())
            .filter(|it| !it.is_empty()),
        user_prefix: settings.access_token_user_prefix.clone(),
        group_claims: items(&settings.access_token_groups_claim).map(str::to_owned).collect(),
        omits_empty_groups: settings.access_token_omits_empty_groups,
        trusted: settings.access_token_trusted_users.0.clone(),
        ..Mapping::default()
    };
    for pair in items(&settings.access_token_required_claims) {
        let parts = pair.split_once('=').filter(|it| !it.0.is_empty() && !it.1.is_empty());
        let (claim, value) = parts.ok_or_else(|| {
            Error::settings(format!("access.token_required_claims has {pair:?}"))
                .hint("write CLAIM=VALUE, such as hd=example.com")
        })?;
        mapping.required.entry(claim.trim().to_owned()).or_default().push(value.trim().to_owned());
    }

    let others = [
        &settings.pulsar_tls_client_ca_file,
        &settings.pulsar_token_secret_file,
        &settings.pulsar_token_public_key_file,
    ];
    mapping.has_other_roles = others.iter().any(|it| it.0.is_some())
        || !settings.kafka_tls_principal_mapping_rules.is_empty();
    Ok(mapping)
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ';']).map(str::trim).filter(|it| !it.is_empty())
}

fn check(settings: &Settings) -> Result<(), Error> {
    let refuse = |message: String, hint: &str| Err(Error::settings(message).hint(hint));
    let (issuer, prefix) = (&settings.access_token_issuer, &settings.access_token_user_prefix);
    let (groups, trusted) =
        (&settings.access_token_groups_claim, &settings.access_token_trusted_users.0);
    let changed = [
        ("token_fallback_claim", !settings.access_token_fallback_claim.is_empty()),
        ("token_user_prefix", !prefix.is_empty()),
        ("token_trusted_users", !trusted.is_empty()),
        ("token_groups_claim", !matches!(groups.as_str(), "" | "groups")),
        ("token_required_claims", !settings.access_token_required_claims.is_empty()),
        ("token_omits_empty_groups", settings.access_token_omits_empty_groups),
        ("links_share_groups", settings.access_links_share_groups),
    ];
    if settings.access_token_keys_file.0.is_none() && settings.access_token_keys_url.is_empty() {
        let Some((key, _)) = changed.iter().find(|it| it.1) else { return Ok(()) };
        let hint = "set access.token_keys_url, access.token_issuer and access.token_audience";
        return refuse(format!("access.{key} is set without an identity provider"), hint);
    }
    if ANY_TENANT.iter().any(|it| issuer.contains(it)) {
        let hint = "use https://login.microsoftonline.com/TENANT/v2.0 with your tenant's id";
        return refuse(format!("access.token_issuer is {issuer:?}, which names no tenant"), hint);
    }
    if let Some(claim) = items(groups).find(|it| it.contains(['$', '[', ' '])) {
        let hint = "write names or paths with commas between them, as in groups,realm_access.roles";
        return refuse(format!("access.token_groups_claim has {claim:?}"), hint);
    }
    if prefix.starts_with(GROUP_PREFIX) {
        return refuse(format!("access.token_user_prefix is {prefix:?}"), "use one such as sso:");
    }
    if !prefix.is_empty() && !settings.pulsar_proxy_roles.0.is_empty() {
        let why = "access.token_user_prefix would not apply to the users that a Pulsar proxy names";
        return refuse(why.to_owned(), "remove it or pulsar.proxy_roles");
    }
    match trusted.iter().find(|it| !it.starts_with("User:")) {
        Some(it) => refuse(format!("access.token_trusted_users has {it:?}"), "write User:NAME"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_would_have_no_effect_are_refused() {
        for (key, text, keys) in [
            ("access.token_user_prefix", "sso:", ""),
            ("access.token_user_prefix", "Group:", "url"),
            ("access.token_issuer", "https://login.example/{tenantid}/v2.0", "url"),
            ("access.token_groups_claim", "$.groups", "url"),
            ("access.token_required_claims", "hd=a.example,b.example", "url"),
            ("access.token_trusted_users", "Group:staff", "url"),
        ] {
            let values = [(key, text.to_owned()), ("access.token_keys_url", keys.to_owned())];
            let error = of(&Settings::with(&values).unwrap()).err().unwrap().to_string();
            assert!(error.contains(key), "{error}");
        }
    }
}
