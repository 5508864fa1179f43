//! Topics are administered; one that is deleted and made again under the same name is another topic.

use serde_json::json;
use thetis_e2e::builder::Listener::{Admin, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::seed::unique;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{EARLIEST, LATEST};
use thetis_e2e::wire::{Connection, code};

use crate::revoked::guarded_node;
use crate::text::Client;

/// New id, offsets from 0, nothing of the old one, and the group's commits for it are gone.
/// <https://github.com/apache/kafka/pull/10952>
#[test]
#[ignore = "ci: slow"]
fn o12_deleted_and_made_again() {
    let mut server = Server::start();
    let mut connection = server.connect();
    let (topic, group) = (unique("again"), unique("reader"));
    connection.create_topic(&topic, 1, &[]);
    append(&mut connection, &topic, 100, b"old");
    let bootstrap = server.bootstrap().to_owned();
    let act = |act: &str, more: &[&str]| {
        let options = ["--bootstrap", &bootstrap, "--topic", &topic, "--group", &group];
        Driver::python("records.py", &[&[act], &options[..], more].concat()).finish_json()
    };
    act("commit", &["--offset", "100", "--metadata", "all"]);
    let old_id = connection.topic_id(&topic).expect("the topic is there");
    assert_ne!(old_id, [0; 16]);
    assert_eq!(connection.fetch_code_by_id(old_id, 0), code::NONE);

    connection.delete_topic(&topic);
    eventually("the topic is gone", || connection.topic_id(&topic).is_none());
    let gone = connection.fetch_now(&topic, 0, 0);
    assert_eq!((gone.code, gone.batches.len()), (code::UNKNOWN_TOPIC_OR_PARTITION, 0));
    connection.create_topic(&topic, 1, &[]);
    let new_id = connection.topic_id(&topic).expect("the topic is there again");
    assert_ne!(new_id, old_id);
    assert_eq!(connection.list_offset(&topic, 0, LATEST).offset, 0);
    append(&mut connection, &topic, 5, b"new");

    for restart in [None, Some(Stop::Kill), Some(Stop::Term)] {
        if let Some(stop) = restart {
            server.restart(stop);
            connection = server.connect();
        }
        assert_eq!(connection.topic_id(&topic), Some(new_id), "{restart:?}");
        assert_eq!(connection.list_offset(&topic, 0, EARLIEST).offset, 0);
        assert_eq!(connection.list_offset(&topic, 0, LATEST).offset, 5);
        let by_old_id = connection.fetch_code_by_id(old_id, 0);
        let refusals = [code::UNKNOWN_TOPIC_ID, code::INCONSISTENT_TOPIC_ID];
        assert!(refusals.contains(&by_old_id), "a fetch by the old id got {by_old_id}");
        let found = act("consume", &[]);
        let values: Vec<&str> = found.iter().filter_map(|line| line["value"].as_str()).collect();
        assert_eq!(values, ["6e6577"; 5], "{restart:?}");
        eventually("the group's commit for the old topic is gone", || {
            act("committed", &[])[0]["offset"].is_null()
        });
    }
}

/// What scripts of platform engineers do all day, each answered as Apache Kafka answers.
#[test]
fn administered() {
    let server = Server::start();
    let (topic, group) = (unique("admin"), unique("admins"));
    let options = ["--bootstrap", server.bootstrap(), "--topic", &topic, "--group", &group];
    let seen = Driver::python("admin.py", &options).finish_json().remove(0);
    let expected = serde_json::json!({
        "create_too_replicated": "INVALID_REPLICATION_FACTOR",
        "create_bad_config": "INVALID_CONFIG",
        "validate_only": null,
        "after_validate_only": false,
        "create": null,
        "create_again": "TOPIC_ALREADY_EXISTS",
        "create_bad_name": "TOPIC_EXCEPTION",
        "partitions": 2,
        "fewer": "INVALID_PARTITIONS",
        "more": null,
        "partitions_after": 5,
        "retention": ["3600000", 1],
        "segment_is_default": true,
        "set": null,
        "append": null,
        "append_to_number": "INVALID_CONFIG",
        "unset": null,
        "unknown_key": "INVALID_CONFIG",
        "altered": {"max.message.bytes": "2000", "cleanup.policy": "delete,compact"},
        "too_large": "MSG_SIZE_TOO_LARGE",
        "end": 10,
        "low_watermark": 4,
        "received": ["4", "5", "6", "7", "8", "9"],
        "listed": ["STABLE"],
        "members": 1,
        "assigned": 5,
        "delete_used_group": "NON_EMPTY_GROUP",
        "committed": [10],
        "delete_group": null,
        "delete_group_again": "GROUP_ID_NOT_FOUND",
        "nodes": server.node_count(),
        "cluster_id_length": 22,
        "controller_is_a_node": true,
        "delete": null,
        "delete_again": "UNKNOWN_TOPIC_OR_PART",
    });
    for (name, expected) in expected.as_object().expect("an object") {
        assert_eq!(&seen[name], expected, "{name}");
    }
    assert!(seen["keys"].as_u64() >= Some(25), "all settings are listed: {}", seen["keys"]);
    assert_ne!(seen["retention_source_after"], 1, "an unset value is the topic's no more");
}

/// What groups have committed lies in a topic of the server's own: nobody else writes, cuts or changes it.
/// Records of a topic that is only compacted are not deleted from its start either.
#[test]
fn some_topics_are_not_cut() {
    const OFFSETS: &str = "__consumer_offsets";
    let mut server = Server::start();
    let mut connection = server.connect();
    let (topic, group) = (unique("kept"), unique("keeper"));
    connection.create_topic(&topic, 1, &[("cleanup.policy", "compact")]);
    let records = [Record { key: Some(b"key".to_vec()), ..Record::new(1, b"value") }];
    let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
    assert_eq!(connection.produce(&topic, 0, &bytes).expect("answered").code, code::NONE);
    assert_eq!(connection.delete_records(&topic, 0, 1), (-1, code::POLICY_VIOLATION));

    let bootstrap = server.bootstrap().to_owned();
    let act = |act: &str, more: &[&str]| {
        let options = ["--bootstrap", &bootstrap, "--topic", &topic, "--group", &group];
        Driver::python("records.py", &[&[act], &options[..], more].concat()).finish_json()
    };
    act("commit", &["--offset", "1", "--metadata", "all"]);
    for partition in [0, 49] {
        let refused = connection.produce(OFFSETS, partition, &bytes).expect("Produce is answered");
        assert_eq!(refused.code, code::INVALID_TOPIC_EXCEPTION);
        let refused = connection.delete_records(OFFSETS, partition, -1);
        assert_eq!(refused, (-1, code::INVALID_TOPIC_EXCEPTION));
    }
    server.restart(Stop::Kill);
    assert_eq!(act("committed", &[])[0]["offset"], 1);
}

/// Commands see the segments as partitions, but a place in each of them would leave gaps.
#[test]
fn a_place_in_a_topic_with_segments_is_one_offset() {
    let server = Server::builder().listen(&[Text, Admin]).start();
    let mut text = Client::connect(&server);
    assert_eq!(text.ask("REGISTER log segment=10"), "OK");
    (0..32).for_each(|at| assert_eq!(text.ask(&format!("PUT log {at}")), "OK"));
    let command = |line: &str| {
        let (verb, rest) = line.split_once(' ').unwrap();
        let at = if verb != "explain" {
            ["--server", server.bootstrap()]
        } else {
            ["--admin", server.admin()]
        };
        let output = run(verb).args(rest.split(' ')).args(at).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let records = |line: &str| {
        let mut all = Vec::from_iter(command(line).lines().filter_map(|it| it.parse::<u32>().ok()));
        all.sort_unstable();
        all
    };
    assert_eq!(records("consume log --from end-3"), [29, 30, 31]);
    assert_eq!(records("consume log --from 18 --until 22"), [18, 19, 20, 21]);
    assert!(command("explain log@25").contains("25"));

    server.api().ok("POST", "/topics/log/trim", Some(&json!({"before": {"offset": 12}})));
    assert_eq!(records("consume log"), Vec::from_iter(12..32));
    command("topic trim log --before 23");
    assert_eq!(records("consume log"), Vec::from_iter(23..32));
    command("topic trim log --before end-3");
    assert_eq!(records("consume log"), [29, 30, 31]);
}

#[test]
fn a_consumer_skips_nothing_when_a_later_segment_takes_its_partition() {
    let server = Server::builder().listen(&[Text]).flags(["--maintenance-interval=1s"]).start();
    let mut text = Client::connect(&server);
    assert_eq!(text.ask("REGISTER log segment=5"), "OK");
    (0..12).for_each(|at| assert_eq!(text.ask(&format!("PUT log {at}")), "OK"));
    assert!(text.ask("TRIM log 10").starts_with("OK"));
    let mut connection = server.connect();
    eventually("the third segment is partition 1", || {
        connection.list_offset_once("log", 1, LATEST).offset == 12
    });
    let fetched = connection.fetch_now("log", 1, 7);
    assert_eq!((fetched.code, fetched.batches[0].base_offset), (code::NONE, 10));
    assert!(text.ask("TRIM log 11").starts_with("OK"));
    assert_eq!(connection.fetch_now("log", 1, 10).code, code::OFFSET_OUT_OF_RANGE);
}

#[test]
fn a_place_in_segments_is_not_guessed_without_the_right_to_the_settings() {
    let files = tempfile::tempdir().unwrap();
    let login = files.path().join("root");
    std::fs::write(&login, "root:secret").unwrap();
    let server = guarded_node(&login).listen(&[Text, Admin]).start();
    let allow = |operations: &str| {
        let acl = format!("--user ANONYMOUS --topic log --operation {operations}");
        server.await_command(&format!("acl add {acl} --login {}", login.display()));
    };
    allow("create,read,write");
    let mut text = Client::connect(&server);
    assert_eq!(text.ask("REGISTER log segment=10"), "OK");
    (0..12).for_each(|at| assert_eq!(text.ask(&format!("PUT log {at}")), "OK"));
    let last = || {
        let words = ["log", "--from", "end-1", "--server", server.bootstrap()];
        run("consume").args(words).output().unwrap()
    };
    let refused = last();
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.stdout.is_empty() && said.contains("configuration of log"), "{refused:?}");
    allow("describe_configs");
    assert_eq!(last().stdout, b"11\n");
}

fn append(connection: &mut Connection, topic: &str, count: usize, value: &[u8]) {
    let records = vec![Record::new(1, value); count];
    let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
    let produced = connection.produce(topic, 0, &bytes).expect("Produce is answered");
    assert_eq!(produced.code, code::NONE);
}
