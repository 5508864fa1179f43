//! The settings that should be the same on all nodes of a cluster, because they guard records or rights.

use thetis_cluster::SharedSettings;
use thetis_types::map_of;

use super::settings::{Setting, Settings};
use super::value::{Listen, OptionalFile, Value as _};
use super::{Config, Origin, origin_of};

const ADMIN_LOGIN: &str = "admin.authenticate";

/// The key of `group.offsets_retention` among the retentions of the nodes.
pub(crate) const OFFSETS_RETENTION_MS: &str = "offsets.retention.ms";

/// The API reads records and changes users, so it must be no way around the login of another listener.
pub(crate) fn authenticates_anywhere(settings: &Settings) -> bool {
    let proofs = [
        &settings.kafka_tls_client_ca_file,
        &settings.text_token_file,
        &settings.pulsar_tls_client_ca_file,
        &settings.pulsar_token_secret_file,
        &settings.pulsar_token_public_key_file,
    ];
    settings.admin_authenticate
        || settings.kafka_authenticate
        || settings.text_authenticate
        || settings.pulsar_authenticate
        || settings.registry_authenticate
        || proofs.iter().any(|file| file.0.is_some())
        || settings.kafka_listeners.0.iter().any(|it| it.authenticates || it.client_ca.is_some())
}

/// The keys of the access settings that this node's listeners could use, and that its configuration leaves out.
pub(crate) fn omitted_guards(Config { settings, chosen, .. }: &Config) -> Vec<&'static str> {
    let is_on = |listener: &Listen| *listener != Listen::Off;
    let pulsar_tls = [&settings.pulsar_tls_listen, &settings.pulsar_https_listen].map(is_on);
    let pulsar = [&settings.pulsar_listen, &settings.pulsar_http_listen].map(is_on);
    let is_omitted = |key| *origin_of(chosen, key) == Origin::Default;
    // The API asks for a login as long as any listener does.
    let is_open_by_omission = !authenticates_anywhere(settings)
        && ["kafka.authenticate", "pulsar.authenticate", "text.authenticate"]
            .into_iter()
            .all(is_omitted);
    let has_tokens =
        settings.access_token_keys_file.0.is_some() || !settings.access_token_keys_url.is_empty();
    let guards = [
        ("access.enforce_acls", true),
        ("kafka.authenticate", true),
        ("kafka.tls_certificate_file", true),
        ("kafka.tls_client_ca_file", true),
        // Without these, a client has another name or no groups, and escapes its DENYs.
        ("kafka.tls_principal_mapping_rules", true),
        ("access.token_user_claim", has_tokens),
        ("access.token_user_prefix", has_tokens),
        ("access.token_fallback_claim", has_tokens),
        ("access.token_groups_claim", has_tokens),
        ("access.token_required_claims", has_tokens),
        ("access.token_audience", has_tokens),
        ("pulsar.authenticate", pulsar.contains(&true) || pulsar_tls.contains(&true)),
        ("pulsar.tls_client_ca_file", pulsar_tls.contains(&true)),
        ("text.authenticate", is_on(&settings.text_listen)),
        ("text.token_file", is_on(&settings.text_listen)),
        ("registry.authenticate", is_on(&settings.registry_listen)),
        (ADMIN_LOGIN, is_on(&settings.admin_listen) && is_open_by_omission),
    ];
    guards.into_iter().filter(|(key, matters)| *matters && is_omitted(key)).map(|it| it.0).collect()
}

/// What the cluster is to know.
pub(crate) fn shared_settings(
    settings: &Settings,
    omitted_guards: &[&'static str],
) -> SharedSettings {
    // Each node may have the file elsewhere.
    let file = |it: &OptionalFile| if it.0.is_some() { "set".to_owned() } else { String::new() };
    let all = [
        ("access.enforce_acls", settings.access_enforce_acls.show()),
        ("access.allow_without_acls", settings.access_allow_without_acls.show()),
        ("kafka.authenticate", settings.kafka_authenticate.show()),
        ("pulsar.authenticate", settings.pulsar_authenticate.show()),
        ("text.authenticate", settings.text_authenticate.show()),
        ("registry.authenticate", settings.registry_authenticate.show()),
        (ADMIN_LOGIN, authenticates_anywhere(settings).show()),
        ("access.super_users", settings.access_super_users.show()),
        ("kafka.tls_principal_mapping_rules", settings.kafka_tls_principal_mapping_rules.show()),
        ("access.token_user_claim", settings.access_token_user_claim.show()),
        ("access.token_user_prefix", settings.access_token_user_prefix.show()),
        ("access.token_fallback_claim", settings.access_token_fallback_claim.show()),
        ("access.token_groups_claim", settings.access_token_groups_claim.show()),
        ("access.token_required_claims", settings.access_token_required_claims.show()),
        ("access.token_audience", settings.access_token_audience.show()),
        ("kafka.tls_certificate_file", file(&settings.kafka_tls_certificate_file)),
        ("kafka.tls_client_ca_file", file(&settings.kafka_tls_client_ca_file)),
        ("pulsar.tls_client_ca_file", file(&settings.pulsar_tls_client_ca_file)),
        ("text.token_file", file(&settings.text_token_file)),
        ("durability", settings.durability.show()),
        ("group.offsets_retention", settings.group_offsets_retention.show()),
        ("topic.min_insync_replicas", settings.topic_min_insync_replicas.show()),
        ("topic.profile", settings.topic_profile.show()),
        ("topic.retention", settings.topic_retention.show()),
        ("topic.retention_bytes", settings.topic_retention_bytes.show()),
        ("topic.undo", settings.topic_undo.show()),
    ];
    let is_set = |(key, value): &(&str, String)| {
        Setting::by_key(key).expect("it is a setting").0.default != value
    };
    let values = map_of(all.into_iter().filter(is_set).map(|(key, value)| (key.to_owned(), value)));
    let kept_ms = i64::try_from(settings.group_offsets_retention.as_millis()).unwrap_or(i64::MAX);
    let retention = map_of([(OFFSETS_RETENTION_MS.to_owned(), kept_ms)]);
    SharedSettings { values, omitted_guards: omitted_guards.to_vec(), retention }
}
