//! How settings, defaults and policies combine.

use super::*;
use crate::Defaults;

const WEEK_MS: u64 = 604_800_000;

/// The age that holds, with policies of these ages for the topic and its namespace.
fn age(format: Format, set: &[(&str, &str)], policies: [Option<i64>; 2]) -> Option<u64> {
    let set = set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let configs = Configs::parse(&set, &Defaults::default()).unwrap();
    let [of_topic, of_namespace] = policies.map(|ms| ms.map(|ms| Retention::of(ms, -1)));
    let policy = RetentionPolicy { of_topic, of_namespace, keeps_backlog: false };
    combine(format, &configs, &policy).age_ms
}

#[test]
fn forever_holds_whoever_made_the_topic() {
    for format in [Format::Kafka, Format::Plain, Format::Pulsar] {
        assert_eq!(age(format, &[], [None, None]), Some(WEEK_MS));
        assert_eq!(age(format, &[], [Some(-1), None]), None);
        assert_eq!(age(format, &[], [None, Some(-1)]), None);
        assert_eq!(age(format, &[(RETENTION_MS, "-1")], [None, None]), None);
        assert_eq!(age(format, &[(RETENTION_MS, "5")], [Some(-1), None]), None);
        assert_eq!(age(format, &[(RETENTION_BYTES, "5")], [None, Some(-1)]), None);
        assert_eq!(age(format, &[("cleanup.policy", "compact")], [Some(0), Some(0)]), None);
        let chosen = [(RETENTION_MS, "-1"), (RETENTION_BYTES, "-1")];
        assert_eq!(age(format, &chosen, [Some(0), Some(0)]), None);
    }
}

#[test]
fn a_namespace_shortens_only_what_pulsar_made_and_yields_to_the_topic() {
    assert_eq!(age(Format::Kafka, &[], [None, Some(5)]), Some(WEEK_MS));
    assert_eq!(age(Format::Pulsar, &[], [None, Some(5)]), Some(5));
    assert_eq!(age(Format::Kafka, &[(RETENTION_MS, "7")], [None, Some(-1)]), Some(7));
}

#[test]
fn policies_go_on_working_on_topics_of_an_earlier_release() {
    assert_eq!(age(Format::Pulsar, &[(RETENTION_MS, "-1")], [Some(5), None]), Some(5));
    assert_eq!(age(Format::Pulsar, &[(RETENTION_MS, "-1")], [None, Some(5)]), Some(5));
}

#[test]
fn only_limits_that_the_topic_sets_delete_a_backlog() {
    let defaults = Defaults::new([(RETENTION_BYTES.to_owned(), "9".to_owned())].into()).unwrap();
    let limits = |format, set: &[(&str, &str)]| {
        let set = set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        of_backlog(format, &Configs::parse(&set, &defaults).unwrap(), &RetentionPolicy::default())
    };
    for format in [Format::Kafka, Format::Plain, Format::Pulsar] {
        assert_eq!(limits(format, &[]), Retention::FOREVER);
        assert_eq!(limits(format, &[(RETENTION_MS, "5")]), Retention::of(5, -1));
        let both = [(RETENTION_MS, "5"), (RETENTION_BYTES, "7")];
        assert_eq!(limits(format, &both), Retention::of(5, 7));
    }
    assert_eq!(limits(Format::Kafka, &[(RETENTION_BYTES, "7")]), Retention::of(-1, 7));
    assert_eq!(limits(Format::Pulsar, &[(RETENTION_BYTES, "7")]), Retention::FOREVER);
}
