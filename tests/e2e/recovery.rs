//! `thetis recover` after trims, compactions and changes of profile: no offset is given twice, no deleted record comes
//! back, and only records that are lost are reported.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use serde_json::Value;
use thetis_e2e::builder::Builder;
use thetis_e2e::s3::{CREDENTIALS, S3Server};
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::{eventually, such_that};

fn node(bucket: &Path, flags: &str) -> Builder {
    let url = format!("file://{}", bucket.display());
    Server::builder().flags(flags.split(' ')).flags(["--objects", &url, "--objects-linger=1ms"])
}

/// Runs a command that must succeed, and returns what it prints.
fn thetis(server: &Server, line: &str, input: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let mut command = run(words[0]);
    command.args(&words[1..]).env("THETIS_SERVER", server.bootstrap());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    child.stdin.take().expect("it is piped").write_all(input.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("it prints text")
}

fn produce(server: &Server, topic: &str, records: usize) {
    thetis(server, &format!("produce {topic} --key k"), &"value\n".repeat(records));
}

fn recover(bucket: &Path, data: &Path, flag: &str) -> Output {
    let url = format!("file://{}", bucket.display());
    run("recover").args([flag, "--from", &url, "--data"]).arg(data).output().expect("it runs")
}

/// What a recovery would bring back: topic, offsets and lost offsets.
fn forecast(bucket: &Path) -> Vec<String> {
    forecast_from(&format!("file://{}", bucket.display()))
}

fn forecast_from(url: &str) -> Vec<String> {
    let output =
        run("recover").args(["--dry-run", "--json", "--from", url]).envs(CREDENTIALS).output();
    let said = String::from_utf8(output.expect("it runs").stdout).expect("it prints text");
    let row = |line| {
        let it: Value = serde_json::from_str(line).expect("a line of JSON");
        let topic = it["topic"].as_str().filter(|name| !name.starts_with("__"))?;
        Some(format!("{topic} {}..{} {}", it["start"], it["end"], it["lost"]))
    };
    said.lines().filter_map(row).collect()
}

/// The objects with records under `path`.
fn objects(path: &Path) -> BTreeSet<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let own = path.extension().is_some_and(|it| it == "tho").then(|| path.to_owned());
    entries.flat_map(|entry| objects(&entry.path())).chain(own).collect()
}

#[test]
fn replaced_segments_are_no_gaps_and_a_real_gap_names_its_topic() {
    let home = tempfile::tempdir().unwrap();
    let bucket = home.path().join("bucket");
    let flags = "--topic-profile OBJECT_WAL_SYNC_OBJECT --maintenance-interval 200ms";
    let mut server = node(&bucket, flags).start();
    // Two segments of two records, each record in an object of its own.
    let [compacted, damaged, trimmed] = ["compacted", "damaged", "trimmed"].map(|topic| {
        thetis(&server, &format!("topic create {topic} -p 1"), "");
        [0, 1, 2, 3].map(|offset| {
            if offset == 2 {
                let alter = format!("topic alter {topic} --set thetis.profile=WAL_SYNC_OBJECT");
                thetis(&server, &alter, "");
            }
            let before = objects(&bucket);
            produce(&server, topic, 1);
            (&objects(&bucket) - &before).pop_first().expect("the record is in an object")
        })
    });
    let kept = [&compacted[1], &trimmed[0]].map(|path| (path, std::fs::read(path).unwrap()));
    thetis(&server, "topic trim trimmed --before 3", "");
    let compact = "--set cleanup.policy=compact --set max.compaction.lag.ms=1";
    thetis(&server, &format!("topic alter compacted {compact}"), "");
    let dead = || compacted.iter().chain(&trimmed[..3]);
    eventually("dead objects are deleted", || !dead().any(|path| path.exists()));
    server.stop(Stop::Term);
    // An object stays if another topic has a slice in it.
    for (path, bytes) in kept {
        std::fs::write(path, bytes).unwrap();
    }
    server.recover();
    assert_eq!(forecast(&bucket), ["compacted 0..4 []", "damaged 0..4 []", "trimmed 3..4 []"]);

    std::fs::remove_file(&damaged[2]).unwrap();
    assert_eq!(forecast(&bucket)[1], "damaged 0..4 [[2,3]]");
    let output = recover(&bucket, &home.path().join("data"), "--force");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("damaged/0: ") && said.contains(": 1 findings"), "{said}");
    assert_eq!(output.status.code(), Some(3));
}

#[test]
fn a_trim_reaches_the_bucket_when_the_node_stops() {
    let bucket = tempfile::tempdir().unwrap();
    let mut server = node(bucket.path(), "--maintenance-interval 1h").start();
    let profiles = ["OBJECT_WAL_ASYNC_OBJECT", "WAL_ASYNC_OBJECT", "WAL_SYNC_OBJECT"];
    for name in profiles {
        thetis(&server, &format!("topic create {name} -p 1 --set thetis.profile={name}"), "");
    }
    for end in [5, 10] {
        for name in profiles {
            produce(&server, name, 5);
            thetis(&server, &format!("topic trim {name} --before end"), "");
        }
        server.stop(Stop::Term);
        assert_eq!(forecast(bucket.path()), profiles.map(|it| format!("{it} {end}..{end} []")));
        server.recover();
        server.start_again();
    }
}

#[test]
#[ignore = "ci: slow"]
fn moved_partitions_keep_the_offsets_of_records_that_were_never_copied() {
    let home = tempfile::tempdir().unwrap();
    let bucket = home.path().join("bucket");
    let flags = "--topic-profile WAL_ASYNC_OBJECT --maintenance-interval 300ms";
    let nodes = node(&bucket, flags).cluster(3);
    nodes.await_balance();
    let command = |line: String| thetis(&nodes[0], &line, "");
    for (topic, setting, drain) in [
        ("expired", "retention.ms=500", " --drain"),
        ("partly", "thetis.profile=WAL_SYNC_OBJECT", ""),
        ("trimmed", "retention.ms=-1", ""),
    ] {
        command(format!("topic create {topic} -p 1 --set {setting}"));
        produce(&nodes[0], topic, 17);
        // One of the two is not its leader.
        for (node, drain) in [(1, ""), (2, drain)] {
            nodes[0].await_command(&format!("cluster move {topic} --to {node}{drain}"));
        }
        produce(&nodes[0], topic, 2);
    }
    command("topic trim partly --before 9".to_owned());
    command("topic trim trimmed --before end".to_owned());
    let expected = ["expired 19..19 []", "partly 9..19 []", "trimmed 19..19 []"];
    eventually("the bucket has the trim offsets", || {
        such_that(forecast(&bucket), |it| *it == expected)
    });
    drop(nodes);

    let mut restored =
        Server::builder().flags([format!("--objects=file://{}", bucket.display())]).build();
    let output = recover(&bucket, &restored.data().unwrap(), "--force");
    assert!(output.status.success(), "{output:?}");
    restored.start_again();
    for (topic, first) in [("partly", 9), ("trimmed", 19)] {
        produce(&restored, topic, 1);
        let read = thetis(&restored, &format!("consume {topic} --count 1 --json"), "");
        assert_eq!(serde_json::from_str::<Value>(&read).unwrap()["offset"], first);
    }
}

#[test]
#[ignore = "ci: s3"]
fn the_next_leader_copies_what_a_change_of_profile_left() {
    let objects = S3Server::start();
    let mut nodes =
        Server::builder().objects(&objects).flags(["--maintenance-interval=300ms"]).cluster(3);
    nodes.await_balance();
    thetis(&nodes[0], "topic create orders -p 3 --set thetis.profile=WAL_ASYNC_OBJECT", "");
    objects.way().set_away(true);
    for partition in 0..3 {
        thetis(&nodes[0], &format!("produce orders --partition {partition}"), "one\ntwo\n");
    }
    thetis(&nodes[0], "topic alter orders --set thetis.profile=WAL_ONLY", "");
    nodes[1].stop(Stop::Kill);
    objects.way().set_away(false);
    let is_complete = || forecast_from(&objects.url("e2e")) == ["orders 0..2 []"; 3];
    eventually("the bucket has the records of each partition", is_complete);
}
