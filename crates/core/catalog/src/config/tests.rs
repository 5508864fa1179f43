//! Settings are checked, defaulted and parsed.

use super::*;

fn parse(name: &str, value: &str) -> Result<Configs, CatalogError> {
    Configs::parse(&[(name.to_string(), value.to_string())].into(), &Defaults::default())
}

#[test]
fn defaults_suit_their_keys_and_the_table_is_in_order() {
    for key in KEYS {
        key.check(key.default).unwrap();
    }
    assert!(KEYS.is_sorted_by_key(|key| key.name));
}

#[test]
fn values_are_checked_by_type_and_range() {
    assert_eq!(parse("retention.ms", "-1").unwrap().number("retention.ms"), -1);
    assert_eq!(parse("thetis.durability", "os").unwrap().durability(), Some(Durability::Os));
    assert_eq!(Configs::default().durability(), None);
    for (name, value) in [
        ("retention.ms", "-2"),
        ("retention.ms", "soon"),
        ("max.message.bytes", "3000000000"),
        ("cleanup.policy", "compact,keep"),
        ("min.cleanable.dirty.ratio", "2"),
        ("thetis.durability", "tape"),
        ("max.compaction.lag.ms", "0"),
        ("thetis.profile", "wal_only"),
    ] {
        let error = parse(name, value).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(value), "{error}");
    }
}

#[test]
fn a_profile_that_is_not_here_is_refused_with_a_way_out() {
    let profile = |name| parse("thetis.profile", name).map(|configs| configs.profile());
    assert_eq!(profile("WAL_SYNC_OBJECT").unwrap(), Profile::WalSyncObject);
    let error = profile("BOOKKEEPER").unwrap_err().to_string();
    assert!(error.contains("use WAL_ONLY"), "{error}");
}

#[test]
fn the_server_has_its_own_defaults() {
    let own = [("retention.ms".to_string(), "5".to_string())].into();
    let defaults = Defaults::new(own).unwrap();
    let unset = Configs::parse(&BTreeMap::new(), &defaults).unwrap();
    assert_eq!(unset.number("retention.ms"), 5);
    let set = [("retention.ms".to_string(), "7".to_string())].into();
    assert_eq!(Configs::parse(&set, &defaults).unwrap().number("retention.ms"), 7);
    assert!(Defaults::new([("retention.ms".to_string(), "x".to_string())].into()).is_err());
}

#[test]
fn a_server_that_sets_what_is_the_default_anyway_sets_nothing() {
    let of = |ms: &str| Defaults::new([("retention.ms".to_string(), ms.to_string())].into());
    let key = ConfigKey::find("retention.ms").unwrap();
    assert_eq!(of("604800000").unwrap().get(key), ("604800000", false));
    assert_eq!(of("604800001").unwrap().get(key), ("604800001", true));
}

#[test]
fn an_unknown_key_names_the_nearest() {
    let error = parse("retention.mss", "1").unwrap_err().to_string();
    assert!(error.contains("did you mean \"retention.ms\""), "{error}");
}

#[test]
fn typed_values_come_from_the_topic_then_the_server_then_the_table() {
    let pairs =
        |all: &[(&str, &str)]| all.iter().map(|(key, it)| ((*key).into(), (*it).into())).collect();
    let defaults =
        Defaults::new(pairs(&[("retention.ms", "5"), ("retention.bytes", "6")])).unwrap();
    let set = pairs(&[
        ("retention.ms", "7"),
        ("cleanup.policy", "delete, compact"),
        ("compression.type", "lz4"),
        ("message.timestamp.type", "LogAppendTime"),
    ]);
    let configs = Configs::parse(&set, &defaults).unwrap();
    let typed = configs.typed();
    assert_eq!(
        [typed.retention_ms, typed.retention_bytes, typed.max_message_bytes],
        [7, 6, 1_048_588]
    );
    assert_eq!(typed.cleanup, Cleanup { compacts: true, deletes: true });
    assert_eq!(typed.compression, Compression::Lz4);
    assert_eq!(typed.timestamp_type, TimestampType::LogAppendTime);
    assert_eq!(defaults.typed().retention_ms, 5);
}

#[test]
fn tiering_is_refused_without_a_profile_that_has_objects() {
    let error = parse("remote.storage.enable", "true").unwrap().check_effect(None).unwrap_err();
    assert!(error.to_string().contains("thetis.profile=WAL_ASYNC_OBJECT"), "{error}");
    let set = [("remote.storage.enable", "true"), (PROFILE, "WAL_ASYNC_OBJECT")];
    let set = set.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    Configs::parse(&set, &Defaults::default()).unwrap().check_effect(None).unwrap();
}

#[test]
fn the_least_lag_of_compaction_is_not_above_the_largest() {
    let check = |lag_min: &str| {
        let set = [("min.compaction.lag.ms", lag_min), ("max.compaction.lag.ms", "1000")];
        let set = set.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Configs::parse(&set, &Defaults::default()).unwrap().check_effect(None)
    };
    check("1000").unwrap();
    let error = check("1001").unwrap_err();
    assert!(error.to_string().contains("max.compaction.lag.ms is 1000"), "{error}");
}

#[test]
fn a_flush_of_each_record_wins_over_a_weaker_durability() {
    let durability = |key: &str, value: &str| {
        let set = [(key.to_owned(), value.to_owned()), (DURABILITY.to_owned(), "os".to_owned())];
        Configs::parse(&set.into(), &Defaults::default()).unwrap().durability()
    };
    assert_eq!(durability("flush.messages", "1"), Some(Durability::Disk));
    assert_eq!(durability("flush.ms", "0"), Some(Durability::Disk));
    assert_eq!(durability("flush.ms", "1000"), Some(Durability::Os));
}

#[test]
fn each_setting_has_a_field_or_is_listed_as_without_effect() {
    let idle = KEYS.iter().map(|key| key.name).filter(|name| !table::WITH_FIELD.contains(name));
    // Kafka's reassignment reads these as text.
    let idle = idle.filter(|name| !name.ends_with(".replication.throttled.replicas"));
    let listed = effect::WITHOUT_EFFECT.iter().map(|(name, _)| *name);
    assert_eq!(idle.collect::<Vec<_>>(), listed.collect::<Vec<_>>());
}

#[test]
fn every_allowed_word_has_a_typed_value() {
    for key in KEYS {
        let OneOf(words) = key.allowed else { continue };
        for word in words {
            let set = [(key.name.to_owned(), (*word).to_owned())].into();
            Configs::parse(&set, &Defaults::default()).unwrap();
        }
    }
}
