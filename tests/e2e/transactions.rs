//! Transactions: records are copied from topic to topic exactly once while the server is killed; aborted ones stay hidden.

use std::time::Duration;

use serde_json::json;
use thetis_e2e::driver::Driver;
use thetis_e2e::s3::S3Server;
use thetis_e2e::seed::{Dice, process_seed, unique};
use thetis_e2e::server::{Server, Stop};

use crate::profiles::PROFILES;

const RECORDS: usize = 1_000;
const KILLS: usize = 4;
/// When a kill comes, milliseconds after the last start.
const KILL_MS: std::ops::Range<u64> = 200..1500;

/// Topics of all profiles at once. A reader of committed records finds each record once and in order, one of all records
/// finds those of aborted transactions, too.
#[test]
#[ignore = "ci: s3"]
fn exactly_once_in_every_profile() {
    let objects = S3Server::start();
    let mut server = Server::builder().objects(&objects).flags(["--objects-linger", "5ms"]).start();
    let bootstrap = server.bootstrap().to_owned();
    let source = unique("source");
    let mut connection = server.connect();
    connection.create_topic(&source, 1, &[]);
    let records = |act: &str, topic: &str, settings: &str| {
        let arguments = ["--bootstrap", &bootstrap, "--topic", topic, "--settings", settings];
        Driver::python("records.py", &[&[act], &arguments[..]].concat())
    };
    let mut writer = records("produce", &source, "{}");
    for number in 0..RECORDS {
        writer.send(&json!({ "value": format!("{number:08x}") }).to_string());
    }
    writer.finish();
    let copies = PROFILES.map(|profile| {
        let target = unique(&profile.to_lowercase());
        connection.create_topic(&target, 1, &[("thetis.profile", profile)]);
        let count = RECORDS.to_string();
        let mut arguments = vec!["--bootstrap", &bootstrap, "--source", &source];
        arguments.extend(["--target", &target, "--id", profile, "--count", &count]);
        let copier = Driver::python("transactions.py", &arguments);
        (target, copier)
    });
    let mut dice = Dice::new(process_seed());
    for _ in 0..KILLS {
        // The moment of the kill is the experiment: there is nothing to wait for.
        std::thread::sleep(Duration::from_millis(dice.between(KILL_MS.start, KILL_MS.end)));
        server.restart(Stop::Kill);
    }
    for (target, copier) in copies {
        let told = copier.finish_json();
        assert!(told[0]["aborted"].as_u64() > Some(0), "{told:?}");
        let read = |isolation: &str| {
            let settings = json!({ "isolation.level": isolation }).to_string();
            records("consume", &target, &settings).finish_json()
        };
        let values: Vec<_> = read("read_committed").iter().map(|it| it["value"].clone()).collect();
        let expected: Vec<_> = (0..RECORDS).map(|number| json!(format!("{number:08x}"))).collect();
        assert!(values == expected, "{target}: {} records, not each once in order", values.len());
        assert!(read("read_uncommitted").len() > RECORDS, "{target}: nothing was aborted");
    }
}

#[test]
fn o04_aborted_records_stay_hidden() {
    let server = Server::start();
    let topic = unique("aborts");
    let mut connection = server.connect();
    connection.create_topic(&topic, 1, &[]);
    let read = Driver::python("aborts.py", &[server.bootstrap(), &topic]).finish_json();
    assert_eq!(read, [json!(["committed"])]);
    let mut consume = thetis_e2e::server::run("consume");
    consume.args([&topic, "--committed", "--server", server.bootstrap()]);
    assert_eq!(Driver::spawn(&mut consume).finish(), ["committed"]);
}

#[test]
fn librdkafka_loses_no_record_after_it_aborted_a_batch_that_had_timed_out() {
    let server = Server::builder().start();
    let (topic, process) = (unique("reused"), server.process().to_string());
    server.connect().create_topic(&topic, 1, &[]);
    let client = Driver::python("reused_sequences.py", &[server.bootstrap(), &process, &topic]);
    assert_eq!(client.finish_json(), [json!(["as", "many", "fewer", "last"])]);
}

/// Unless the node closes one of its connections, librdkafka waits for a group coordinator that it has dropped.
#[test]
fn librdkafka_commits_offsets_again_after_a_restart() {
    let mut server = Server::builder().start();
    let mut client = Driver::python("offsets_after_restart.py", &[server.bootstrap()]);
    client.await_word("committed");
    server.restart(Stop::Kill);
    client.send("restarted");
    client.await_word("committed");
    client.finish();
}
