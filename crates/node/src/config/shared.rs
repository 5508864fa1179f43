//! The settings that should be the same on all nodes of a cluster, because they guard records or rights.

use thetis_cluster::SharedSettings;
use thetis_types::map_of;

use super::settings::{Setting, Settings};
use super::value::{Listen, Value as _};
use super::{Config, Origin, origin_of};

/// The keys of the settings that would keep clients out of this node, and that nobody has set.
pub(crate) fn omitted_guards(Config { settings, chosen, .. }: &Config) -> Vec<&'static str> {
    let is_on = |listener: &Listen| *listener != Listen::Off;
    let guards = [
        ("access.enforce_acls", true),
        ("kafka.authenticate", true),
        (
            "pulsar.authenticate",
            is_on(&settings.pulsar_listen) || is_on(&settings.pulsar_tls_listen),
        ),
        ("text.authenticate", is_on(&settings.text_listen)),
    ];
    let is_omitted = |key| *origin_of(chosen, key) == Origin::Default;
    guards.into_iter().filter(|(key, matters)| *matters && is_omitted(key)).map(|it| it.0).collect()
}

/// What the cluster is to know.
pub(crate) fn shared_settings(
    settings: &Settings,
    omitted_guards: &[&'static str],
) -> SharedSettings {
    let all = [
        ("access.enforce_acls", settings.access_enforce_acls.show()),
        ("access.allow_without_acls", settings.access_allow_without_acls.show()),
        ("kafka.authenticate", settings.kafka_authenticate.show()),
        ("pulsar.authenticate", settings.pulsar_authenticate.show()),
        ("text.authenticate", settings.text_authenticate.show()),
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
    SharedSettings { values, omitted_guards: omitted_guards.to_vec() }
}
