//! The five storage profiles, with a real S3 server: the same file goes through a topic of each, and is
//! read back from wherever its bytes are at the time.

use std::fs;
use std::time::Duration;

use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::corpus::corpus;
use thetis_e2e::driver::Driver;
use thetis_e2e::s3::S3Server;
use thetis_e2e::say;
use thetis_e2e::seed::{Dice, process_seed, unique};
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::{eventually, such_that};

pub(crate) const PROFILES: [&str; 5] = [
    "WAL_ONLY",
    "WAL_ASYNC_OBJECT",
    "WAL_SYNC_OBJECT",
    "OBJECT_WAL_SYNC_OBJECT",
    "OBJECT_WAL_ASYNC_OBJECT",
];
const PARTITIONS: i32 = 4;
/// Chunks into which the client program cuts the file.
const CHUNKS: u64 = 1454;
/// When a random kill comes, milliseconds after its phase began.
const KILL_MS: std::ops::Range<u64> = 50..1500;

/// Small journal files and short rounds of upkeep, so that what takes minutes in production takes seconds here.
fn quick(objects: &S3Server) -> Builder {
    let flags = ["--journal-file-bytes=8MiB", "--upkeep-interval=500ms", "--objects-linger=20ms"];
    Server::builder().listen(&[Admin]).objects(objects).flags(flags)
}

/// Waits until a figure is at most `most`.
fn await_figure(node: &Server, family: &str, most: f64) {
    let what = format!("{family} is at most {most}");
    eventually(&what, || such_that(node.metric(&format!("thetis_{family}")), |it| *it <= most));
}

fn client(node: &Server, act: &str, topic: &str, file: &str, more: &[&str]) -> Driver {
    let mut arguments = vec![act, "--bootstrap", node.bootstrap()];
    arguments.extend(["--topic", topic, "--file", file]);
    arguments.extend(more);
    Driver::python("chunks.py", &arguments)
}

/// Reads every topic back at once, and compares.
fn read_back(node: &Server, topics: &[String], when: &str) {
    say(&format!("  reading back {when}"));
    let file = |_: &String| tempfile::NamedTempFile::new().expect("a temporary file can be made");
    let files: Vec<_> = topics.iter().map(file).collect();
    let path = |file: &tempfile::NamedTempFile| file.path().display().to_string();
    let readers: Vec<Driver> = topics
        .iter()
        .zip(&files)
        .map(|(topic, file)| client(node, "consume", topic, &path(file), &[]))
        .collect();
    for ((topic, file), reader) in topics.iter().zip(&files).zip(readers) {
        assert_eq!(reader.finish().last(), Some(&format!("chunks {CHUNKS}")), "{topic} {when}");
        assert_same(file, &format!("{topic} {when}"));
    }
}

fn set_profile(node: &Server, topic: &str, profile: &str) {
    let setting = format!("thetis.profile={profile}");
    let arguments = ["--bootstrap", node.bootstrap(), "--topic", topic, &setting];
    Driver::python("configure.py", &arguments).finish();
}

fn assert_same(file: &tempfile::NamedTempFile, context: &str) {
    let found = fs::read(file.path()).expect("the file can be read");
    let expected = fs::read(corpus()).expect("the corpus can be read");
    // Not assert_eq: it would print both files.
    assert!(found == expected, "{context}: the file came out with other bytes than it went in");
}

fn create(server: &Server, name: &str, profile: &str) -> String {
    let topic = unique(name);
    let mut connection = server.connect();
    connection.create_topic(&topic, PARTITIONS, &[("thetis.profile", profile)]);
    topic
}

/// One file through all profiles at once, with readers beside the writers, and SIGKILL at a random moment
/// of each phase: while it is written, while it is copied to objects, while the journal gives it back.
#[test]
#[ignore = "ci: s3, alone, nightly"]
fn one_file_through_each() {
    send_one_file(&S3Server::start());
}

#[test]
#[ignore = "ci: seaweedfs, alone, nightly"]
fn one_file_through_each_on_seaweedfs() {
    send_one_file(&S3Server::start_seaweed());
}

fn send_one_file(objects: &S3Server) {
    let mut node = quick(objects).start();
    let mut dice = Dice::new(process_seed());
    let mut kill = |node: &mut Server, phase: &str| {
        let after = dice.between(KILL_MS.start, KILL_MS.end);
        say(&format!("  killed {after} ms after it {phase}"));
        // The moment of the kill is the experiment: there is nothing to wait for.
        std::thread::sleep(Duration::from_millis(after));
        node.restart(Stop::Kill);
    };
    let topics: Vec<String> =
        PROFILES.iter().map(|profile| create(&node, &profile.to_lowercase(), profile)).collect();
    let file = corpus().to_str().expect("the paths of the tests are UTF-8");
    let writers: Vec<Driver> =
        topics.iter().map(|topic| client(&node, "produce", topic, file, &[])).collect();
    // Two profiles are enough to read beside the writers on two cores.
    let count = CHUNKS.to_string();
    let beside = [&topics[1], &topics[4]].map(|topic| {
        let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let path = file.path().display().to_string();
        (client(&node, "consume", topic, &path, &["--count", &count]), file)
    });
    kill(&mut node, "began to be written");
    for writer in writers {
        assert_eq!(writer.finish().last(), Some(&format!("done {CHUNKS}")));
    }
    for (reader, file) in beside {
        reader.finish();
        assert_same(&file, "read while it was written");
    }
    kill(&mut node, "was written");
    read_back(&node, &topics, "after roll-over and a kill");
    await_figure(&node, "materialize_lag_records", 0.0);
    kill(&mut node, "was copied to objects");
    // What is left in the journal is WAL_ONLY's, and the tails that stay for readers.
    let kept = 1.6 * corpus().metadata().expect("the corpus is there").len() as f64;
    await_figure(&node, "journal_live_bytes", kept);
    read_back(&node, &topics, "after the journal gave it back");
    node.restart(Stop::Term);
    read_back(&node, &topics, "after a restart");
}

/// A producer goes on while its topic moves from the journal to objects and back again.
#[test]
#[ignore = "ci: s3"]
fn changed_under_load() {
    let objects = S3Server::start();
    let mut node = quick(&objects).start();
    let topic = create(&node, "changing", "WAL_ONLY");
    let file = corpus().to_str().expect("the paths of the tests are UTF-8");
    let mut writer = client(&node, "produce", &topic, file, &[]);
    for (share, profile) in [(4, "OBJECT_WAL_ASYNC_OBJECT"), (2, "WAL_ASYNC_OBJECT")] {
        while writer.await_word("acked ").parse::<u64>().expect("a count") < CHUNKS / share {}
        set_profile(&node, &topic, profile);
    }
    assert_eq!(writer.finish().last(), Some(&format!("done {CHUNKS}")));
    read_back(&node, std::slice::from_ref(&topic), "after two changes");
    node.restart(Stop::Kill);
    read_back(&node, &[topic], "after two changes and a kill");
}

/// How long the object store is away: longer than clients wait for one answer, so that they ask again.
const AWAY: Duration = Duration::from_secs(60);
/// What a stream of the journal may be ahead of its copy meanwhile.
const LAG_MAX_MIB: u64 = 16;

/// While the object store is away, topics of the journal go on, one that is copied to its bound; the
/// others wait. Afterwards all catch up, and nothing is lost or doubled.
/// It runs alone, because s3s-fs switches threads for each 4 KiB: on a busy machine, a large read misses its deadline.
#[test]
#[ignore = "ci: nightly, s3, alone"]
fn objects_away_under_load() {
    let mut objects = S3Server::start();
    let lag_max = format!("{LAG_MAX_MIB}MiB");
    let node = quick(&objects).flags(["--objects-lag-max", &lag_max]).start();
    let file = corpus().to_str().expect("the paths of the tests are UTF-8");
    let mut writers = Vec::new();
    // The one that is to meet its bound comes last, so that most of its file is still to come.
    for profile in [0, 2, 3, 4, 1].map(|place| PROFILES[place]) {
        let topic = create(&node, &format!("away-{}", profile.to_lowercase()), profile);
        let mut writer = client(&node, "produce", &topic, file, &[]);
        writer.await_word("acked ");
        writers.push((topic, writer));
    }
    objects.stop();
    let (kept, writer) = writers.remove(0);
    assert_eq!(writer.finish().last(), Some(&format!("done {CHUNKS}")), "the journal goes on");
    read_back(&node, &[kept], "while the object store is away");
    // That it stays away for so long is the experiment.
    std::thread::sleep(AWAY);
    let lag = node.metric("thetis_materialize_lag_highest_bytes");
    say(&format!("  the copy is {lag} bytes behind"));
    // A partition stops behind the append that went over the bound.
    let bound = (LAG_MAX_MIB << 20) as f64;
    assert!(lag > bound && lag < bound + 2e6, "{lag} bytes behind, bound {bound}");
    objects.start_again();
    let mut topics = Vec::new();
    for (topic, writer) in writers {
        assert_eq!(writer.finish().last(), Some(&format!("done {CHUNKS}")), "{topic}");
        topics.push(topic);
    }
    await_figure(&node, "materialize_lag_records", 0.0);
    read_back(&node, &topics, "after the object store came back");
}
