//! Tests of the configuration's layers, origins and messages.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use thetis_types::Durability;

use super::layers::Layers;
use super::value::ByteSize;
use super::*;

/// Resolves the three layers given as texts.
fn config(file: &str, env: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let mut layers = Layers::default();
    layers.file(Path::new("thetis.toml"), file);
    layers.env(env.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))));
    layers.flags(&Vec::from_iter(flags.iter().map(|(key, text)| (*key, text.to_string()))));
    layers.resolve()
}

/// The messages of a configuration that is refused.
fn messages(file: &str, env: &[(&str, &str)], flags: &[(&str, &str)]) -> Vec<String> {
    let error = config(file, env, flags).unwrap_err();
    error.problems.iter().map(ToString::to_string).collect()
}

/// What is said of variables that are no settings.
fn unknown(env: &[(&str, &str)]) -> Vec<String> {
    let env = env.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
    layers::unknown_variables(env).iter().map(ToString::to_string).collect()
}

#[test]
fn a_linger_that_is_set_is_exceeded_only_on_request() {
    let longest =
        |flags| config("", &[], flags).ok().map(|it| it.settings.objects_linger_max.as_millis());
    assert_eq!(longest(&[]), Some(750));
    assert_eq!(longest(&[("objects.linger", "20ms")]), Some(20));
    assert_eq!(longest(&[("objects.linger", "20ms"), ("objects.linger_max", "1s")]), Some(1_000));
    assert_eq!(longest(&[("objects.linger_max", "100ms")]), None);
}

#[test]
fn the_packaged_files_are_valid() {
    for name in ["thetis.toml", "production.toml"] {
        let file = std::fs::read_to_string(Path::new("../../packaging").join(name)).unwrap();
        config(&file, &[], &[]).unwrap();
    }
}

#[test]
fn nothing_set_gives_the_documented_defaults() {
    let config = config("", &[], &[]).unwrap();
    let settings = &config.settings;
    assert_eq!(settings.data_dir, PathBuf::from("./data"));
    assert_eq!(settings.kafka_listen.to_string(), "127.0.0.1:9092");
    assert_eq!(settings.durability, Durability::Disk);
    assert_eq!(settings.topic_partitions, 4);
    assert_eq!(settings.topic_message_bytes_max, ByteSize(1_048_588));
    assert!(config.chosen.iter().all(|chosen| chosen.origin == Origin::Default));
}

#[test]
fn a_name_of_apache_kafka_leads_to_the_setting() {
    assert_eq!(
        messages("transaction.max.timeout.ms = 3600000\n", &[], &[]),
        [
            "thetis.toml:1: unknown setting transaction.max.timeout.ms; did you mean kafka.transaction_timeout_max?"
        ]
    );
}

#[test]
fn times_of_groups_have_to_suit_each_other() {
    assert_eq!(
        messages("", &[], &[("group.session_timeout_max", "2s")]),
        ["flag --group-session-timeout-max: group.session_timeout_min 6s is too long for \
          group.session_timeout_max 2s; lower the first, or raise the second"]
    );
    assert_eq!(messages("", &[], &[("group.consumer_session_timeout", "5s")]).len(), 1);
    assert_eq!(messages("", &[], &[("group.consumer_session_timeout_min", "2m")]).len(), 1);
}

#[test]
fn flags_win_over_environment_over_file_over_defaults_and_origins_say_so() {
    let file = "durability = \"memory\"\n\n[journal]\nfile_bytes = \"8MiB\"\n\
                os_flush_interval = \"5ms\"\n";
    let env = [("THETIS_DURABILITY", "os"), ("THETIS_JOURNAL_FILE_BYTES", "16MiB")];
    let config = config(file, &env, &[("durability", "disk")]).unwrap();
    assert_eq!(config.settings.durability, Durability::Disk);
    assert_eq!(config.settings.journal_file_bytes, ByteSize::mib(16));
    assert_eq!(config.settings.journal_os_flush_interval, Duration::from_millis(5));
    let origin = |key| origin_of(&config.chosen, key).to_string();
    assert_eq!(origin("durability"), "flag --durability");
    assert_eq!(origin("journal.file_bytes"), "env THETIS_JOURNAL_FILE_BYTES");
    assert_eq!(origin("journal.os_flush_interval"), "thetis.toml:5");
    assert_eq!(origin("log.level"), "default");
}

#[test]
fn the_file_takes_numbers_switches_and_dotted_keys() {
    let file = "journal.file_bytes = 8_388_608\ntopic = { partitions = 7, auto_create = false }\n\
                [log]\n";
    let config = config(file, &[], &[]).unwrap();
    assert_eq!(config.settings.journal_file_bytes, ByteSize::mib(8));
    assert_eq!(config.settings.topic_partitions, 7);
    assert!(!config.settings.topic_auto_create);
}

#[test]
fn an_unknown_key_of_the_file_names_its_line_and_the_nearest_key() {
    assert_eq!(
        messages("\n[kafka]\nlisen = \"127.0.0.1:1\"\n", &[], &[]),
        ["thetis.toml:3: unknown setting kafka.lisen; did you mean kafka.listen?"]
    );
    assert_eq!(
        messages("partitions = 3\n", &[], &[]),
        ["thetis.toml:1: unknown setting partitions; did you mean topic.partitions?"]
    );
    assert_eq!(
        messages("colour = true\n", &[], &[]),
        ["thetis.toml:1: unknown setting colour; `thetis config explain` lists all"]
    );
}

#[test]
fn an_unknown_variable_names_the_nearest_one() {
    let set = [("THETIS_VERSION", "1.2"), ("THETIS_DURABILTY", "os"), ("HOME", "/root")];
    assert!(config("", &set, &[]).is_ok());
    assert_eq!(
        unknown(&set),
        [
            "env THETIS_DURABILTY is ignored: it is no setting; did you mean THETIS_DURABILITY?",
            "env THETIS_VERSION is ignored: it is no setting; `thetis config explain` lists all",
        ]
    );
}

#[test]
fn variables_of_container_platforms_are_nobodys_mistake() {
    let links = [
        ("THETIS_SERVICE_HOST", "10.0.0.1"),
        ("THETIS_SERVICE_PORT_KAFKA", "9092"),
        ("THETIS_PORT", "tcp://10.0.0.1:9092"),
        ("THETIS_KAFKA_PORT_9092_TCP_ADDR", "10.0.0.1"),
        ("THETIS_CONFIG", "/etc/thetis.toml"),
        ("THETIS_SERVER", "127.0.0.1:9092"),
    ];
    assert!(config("", &links, &[]).is_ok());
    assert!(unknown(&links).is_empty());
}

#[test]
fn bad_values_are_named_in_every_layer_at_once_even_when_overridden() {
    let found = messages(
        "durability = \"paper\"\n[topic]\npartitions = [1]\n",
        &[("THETIS_JOURNAL_OS_FLUSH_INTERVAL", "250")],
        &[("durability", "disk"), ("kafka.listen", "9092")],
    );
    assert_eq!(
        found,
        [
            "thetis.toml:1: durability: \"paper\" is not one of disk|os|memory",
            "thetis.toml:3: topic.partitions cannot be an array; write one value (count)",
            "env THETIS_JOURNAL_OS_FLUSH_INTERVAL: journal.os_flush_interval: \"250\" has no unit; \
             write 250ms, 250s, 250m, 250h or 250d",
            "flag --kafka: kafka.listen: \"9092\" is not an address: it has no host; write \
             host:port, such as 127.0.0.1:9092 or [::1]:9092",
        ]
    );
}

#[test]
fn broken_toml_names_the_line() {
    let found = messages("durability = \"os\"\nkafka = {\n", &[], &[]);
    assert_eq!(found.len(), 1);
    assert!(found[0].starts_with("thetis.toml:"), "{found:?}");
    assert!(!found[0].contains('\n'), "{found:?}");
    assert!(messages("durability = \"os\"\ndurability = \"disk\"\n", &[], &[])[0].contains(":2:"));
}

#[test]
fn listening_everywhere_needs_an_advertised_address() {
    let found = messages("", &[], &[("kafka.listen", "0.0.0.0:9092")]);
    assert!(found[0].contains("flag --kafka") && found[0].contains("set kafka.advertised"));
    let advertised = ("kafka.advertised", "broker.example.com:9092");
    assert!(config("", &[], &[("kafka.listen", "0.0.0.0:9092"), advertised]).is_ok());
    let found = messages("kafka.advertised = \"0.0.0.0:9092\"", &[], &[]);
    assert!(found[0].contains("is not an address that clients can connect to"), "{found:?}");
}

#[test]
fn the_explanation_is_a_file_that_says_what_it_shows() {
    let flags =
        [("data.dir", "/srv/a \"b\""), ("topic.partitions", "9"), ("topic.retention", "forever")];
    let first = config("", &[("THETIS_LOG_FORMAT", "json")], &flags).unwrap();
    let text = explain::toml(&first);
    assert!(text.contains("# flag --topic-partitions"), "{text}");
    assert!(text.contains("# env THETIS_LOG_FORMAT"), "{text}");
    let second = config(&text, &[], &[]).unwrap();
    assert_eq!(first.settings, second.settings);
    assert!(second.chosen.iter().all(|chosen| matches!(chosen.origin, Origin::File { .. })));
}

#[test]
fn a_certificate_and_its_key_come_together() {
    assert_eq!(
        messages("text.tls_certificate_file = \"c\"\n", &[], &[("kafka.tls_key_file", "k")]),
        [
            "flag --kafka-tls-key-file: kafka.tls_key_file is set and kafka.tls_certificate_file is \
             not; TLS needs both files",
            "thetis.toml:1: text.tls_certificate_file is set and text.tls_key_file is not; TLS needs \
             both files",
        ]
    );
    let both = "text.tls_certificate_file = \"c\"\ntext.tls_key_file = \"k\"\n";
    assert!(config(both, &[], &[]).is_ok());
}

#[test]
fn an_alias_works_as_key_variable_and_flag() {
    let by_name = "access.enforce_acls = true\naccess.allow_without_acls = true\nmaintenance.interval = \"1s\"";
    let expected = config(by_name, &[], &[]).unwrap().settings;
    assert!(expected.access_enforce_acls && expected.access_allow_without_acls);
    assert_eq!(expected.maintenance_interval, Duration::from_secs(1));

    let file =
        "access.obey_rules = true\naccess.allow_without_rules = true\nupkeep.interval = \"1s\"";
    let env = [
        ("THETIS_ACCESS_OBEY_RULES", "true"),
        ("THETIS_ACCESS_ALLOW_WITHOUT_RULES", "true"),
        ("THETIS_UPKEEP_INTERVAL", "1s"),
    ];
    let flags = [
        ("access.obey_rules", "true"),
        ("access.allow_without_rules", "true"),
        ("upkeep.interval", "1s"),
    ];
    assert_eq!(config(file, &[], &[]).unwrap().settings, expected);
    assert_eq!(config("", &env, &[]).unwrap().settings, expected);
    assert!(unknown(&env).is_empty());
    let by_flags = config("maintenance.interval = \"5s\"", &[], &flags).unwrap();
    assert_eq!(by_flags.settings, expected);
    assert_eq!(
        origin_of(&by_flags.chosen, "maintenance.interval").to_string(),
        "flag --upkeep-interval"
    );
}

#[test]
fn a_name_and_its_alias_must_agree_within_a_layer() {
    assert!(config("access.enforce_acls = true\naccess.obey_rules = true", &[], &[]).is_ok());
    assert_eq!(
        messages("", &[], &[("access.enforce_acls", "true"), ("access.obey_rules", "false")]),
        ["flag --access-obey-rules: access.enforce_acls has another value under its other name \
          (flag --access-enforce-acls); remove one of the two"]
    );
}

/// `docker run --env-file` keeps quotes, blanks and the CR of a file from Windows.
#[test]
fn every_setting_takes_its_value_in_quotes_and_blanks() {
    for setting in settings::TABLE {
        for (before, after) in [(" ", " \r"), ("\"", "\""), ("'", "'\r"), ("“", "”")] {
            let text = format!("{before}{}{after}", setting.default);
            let read = (setting.check)(&text);
            assert_eq!(read.as_deref(), Ok(setting.default), "{}={text:?}", setting.name.key);
        }
    }
}

#[test]
fn other_spellings_mean_the_same() {
    let typed = r#"
        clients.memory = "1.5Gi"
        topic.retention = -1
        topic.auto_create = "No"
        topic.profile = "wal-async-object"
        group.offsets_retention = "2w"
        group.size_max = "1,000"
        log.level = "WARNING"
        durability = "OS"
        cluster.join = ["a:1", "b:2"]
        access.super_users = ["User:CN=a,O=b", "User:c,User:d"]
        kafka.listeners = ["SSL://a:1,PLAINTEXT://a:2", "SASL_SSL://a:3"]
    "#;
    let canonical = r#"
        clients.memory = "1536MiB"
        topic.retention = "forever"
        topic.auto_create = false
        topic.profile = "WAL_ASYNC_OBJECT"
        group.offsets_retention = "14d"
        group.size_max = 1000
        log.level = "warn"
        durability = "os"
        cluster.join = "a:1,b:2"
        access.super_users = "User:CN=a,O=b;User:c;User:d"
        kafka.listeners = "SSL://a:1 PLAINTEXT://a:2 SASL_SSL://a:3"
    "#;
    let expected = config(canonical, &[], &[]).unwrap().settings;
    for line_end in ["\n", "\r\n", "\r"] {
        assert_eq!(config(&typed.replace('\n', line_end), &[], &[]).unwrap().settings, expected);
    }
}

#[test]
fn a_file_that_is_not_toml_is_refused_by_its_cause() {
    for (file, cause) in [
        ("durability = “os”", "typographic quotes"),
        ("durability\u{a0}= \"os\"", "U+00A0"),
        ("kafka.listen=localhost:9092", "double quotes"),
        ("topic.retention = 7d", "double quotes"),
        ("topic.auto_create = True # as in Python", "small letters"),
        ("kafka:\n  listen: localhost:9092", "YAML"),
        ("{\"durability\": \"os\"}", "JSON"),
        ("export THETIS_DURABILITY=os", "environment variables"),
        ("THETIS_DURABILITY=\"os\"", "did you mean durability?"),
        ("; the level", "begins with #"),
        ("data.dir = \"C:\\Users\\me\"", "backslash"),
        ("data.dir = 'C:\\Users\\me'", "Windows"),
        ("durability = \"os\"\ndurability = \"disk\"", "durability appears in the file twice"),
        ("\"log.level\" = \"warn\"\n[log]\nlevel = \"info\"", "another value"),
        ("[kafka]\ndata.dir = \"x\"", "did you mean data.dir?"),
    ] {
        let found = messages(file, &[], &[]);
        assert!(found[0].starts_with("thetis.toml:") && found[0].contains(cause), "{found:?}");
    }
}

#[test]
fn the_settings_that_name_a_client_are_guards() {
    let key = "kafka.tls_principal_mapping_rules";
    let omitted = |flags| super::shared::omitted_guards(&config("", &[], flags).ok().unwrap());
    assert!(omitted(&[]).contains(&key));
    assert!(!omitted(&[("kafka.tls_principal_mapping_rules", "")]).contains(&key));
}
