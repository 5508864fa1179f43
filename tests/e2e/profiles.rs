//! The five storage profiles, with a real S3 server: the same file goes through a topic of each, and is
//! read back from wherever its bytes are at the time.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use thetis_e2e::corpus::corpus;
use thetis_e2e::driver::Driver;
use thetis_e2e::s3::S3Server;
use thetis_e2e::seed::{Dice, process_seed, unique};
use thetis_e2e::server::{Server, Stop, free_address};
use thetis_e2e::wire::Connection;
use thetis_e2e::wire::requests::eventually;
use thetis_e2e::{reproduce, say};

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

/// A server with objects, and where it tells its figures.
struct Node {
    server: Server,
    admin: String,
}

impl Node {
    /// Small journal files and short rounds of upkeep, so that what takes minutes in production takes
    /// seconds here.
    fn start(test: &str, objects: &S3Server, flags: &[&str]) -> Option<Node> {
        let admin = free_address();
        let mut all = vec!["--admin", &admin, "--journal-file-bytes", "8MiB"];
        all.extend(["--upkeep-interval", "500ms", "--objects-linger", "20ms"]);
        all.extend(flags);
        let flags: Vec<String> = all.into_iter().map(str::to_owned).collect();
        let server = Server::start_with_objects(test, objects, &flags)?;
        Some(Node { server, admin })
    }

    /// The figure of a family without labels.
    fn figure(&self, family: &str) -> Option<f64> {
        let mut stream = TcpStream::connect(&self.admin).ok()?;
        let request = "GET /metrics HTTP/1.1\r\nhost: thetis\r\nconnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let line = answer.lines().find_map(|line| line.strip_prefix(&format!("thetis_{family} ")));
        line.and_then(|figure| figure.trim().parse().ok())
    }

    /// Waits until a figure is at most `most`.
    fn await_figure(&self, family: &str, most: f64) {
        let what = format!("{family} is at most {most}");
        eventually(&what, || self.figure(family).filter(|figure| *figure <= most));
    }

    fn client(&self, act: &str, topic: &str, file: &str, more: &[&str]) -> Driver {
        let mut arguments = vec![act, "--bootstrap", self.server.bootstrap()];
        arguments.extend(["--topic", topic, "--file", file]);
        arguments.extend(more);
        Driver::python("chunks.py", &arguments)
    }

    /// Reads every topic back at once, and compares.
    fn read_back(&self, topics: &[String], when: &str) {
        say(&format!("  reading back {when}"));
        let file =
            |_: &String| tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let files: Vec<_> = topics.iter().map(file).collect();
        let path = |file: &tempfile::NamedTempFile| file.path().display().to_string();
        let readers: Vec<Driver> = topics
            .iter()
            .zip(&files)
            .map(|(topic, file)| self.client("consume", topic, &path(file), &[]))
            .collect();
        for ((topic, file), reader) in topics.iter().zip(&files).zip(readers) {
            assert_eq!(reader.finish().last(), Some(&format!("chunks {CHUNKS}")), "{topic} {when}");
            assert_same(file, &format!("{topic} {when}"));
        }
    }

    fn set_profile(&self, topic: &str, profile: &str) {
        let setting = format!("thetis.profile={profile}");
        let arguments = ["--bootstrap", self.server.bootstrap(), "--topic", topic, &setting];
        Driver::python("configure.py", &arguments).finish();
    }
}

fn assert_same(file: &tempfile::NamedTempFile, context: &str) {
    let found = fs::read(file.path()).expect("the file can be read");
    let expected = fs::read(corpus()).expect("the corpus can be read");
    // Not assert_eq: it would print both files.
    assert!(found == expected, "{context}: the file came out with other bytes than it went in");
}

fn create(server: &Server, name: &str, profile: &str) -> String {
    let topic = unique(name);
    let mut connection = Connection::open(server.bootstrap()).expect("the server listens");
    connection.create_topic(&topic, PARTITIONS, &[("thetis.profile", profile)]);
    topic
}

/// One file through all profiles at once, with readers beside the writers, and SIGKILL at a random moment
/// of each phase: while it is written, while it is copied to objects, while the journal gives it back.
#[test]
#[ignore = "ci: s3, alone"]
fn one_file_through_each() {
    let test = "profiles::one_file_through_each";
    reproduce(test);
    let objects = S3Server::start();
    let Some(mut node) = Node::start(test, &objects, &[]) else { return };
    let mut dice = Dice::new(process_seed());
    let mut kill = |node: &mut Node, phase: &str| {
        let after = dice.between(KILL_MS.start, KILL_MS.end);
        say(&format!("  killed {after} ms after it {phase}"));
        // The moment of the kill is the experiment: there is nothing to wait for.
        std::thread::sleep(Duration::from_millis(after));
        node.server.restart(Stop::Kill);
    };
    let topics: Vec<String> = PROFILES
        .iter()
        .map(|profile| create(&node.server, &profile.to_lowercase(), profile))
        .collect();
    let file = corpus().to_str().expect("the paths of the tests are UTF-8");
    let writers: Vec<Driver> =
        topics.iter().map(|topic| node.client("produce", topic, file, &[])).collect();
    // Two profiles are enough to read beside the writers on two cores.
    let count = CHUNKS.to_string();
    let beside = [&topics[1], &topics[4]].map(|topic| {
        let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let path = file.path().display().to_string();
        (node.client("consume", topic, &path, &["--count", &count]), file)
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
    node.read_back(&topics, "after roll-over and a kill");
    node.await_figure("materialize_lag_records", 0.0);
    kill(&mut node, "was copied to objects");
    // What is left in the journal is WAL_ONLY's, and the tails that stay for readers.
    let kept = 1.6 * corpus().metadata().expect("the corpus is there").len() as f64;
    node.await_figure("journal_live_bytes", kept);
    node.read_back(&topics, "after the journal gave it back");
    node.server.restart(Stop::Term);
    node.read_back(&topics, "after a restart");
}

/// A producer goes on while its topic moves from the journal to objects and back again.
#[test]
#[ignore = "ci: s3"]
fn changed_under_load() {
    let test = "profiles::changed_under_load";
    reproduce(test);
    let objects = S3Server::start();
    let Some(mut node) = Node::start(test, &objects, &[]) else { return };
    let topic = create(&node.server, "changing", "WAL_ONLY");
    let file = corpus().to_str().expect("the paths of the tests are UTF-8");
    let mut writer = node.client("produce", &topic, file, &[]);
    for (share, profile) in [(4, "OBJECT_WAL_ASYNC_OBJECT"), (2, "WAL_ASYNC_OBJECT")] {
        while writer.await_word("acked ").parse::<u64>().expect("a count") < CHUNKS / share {}
        node.set_profile(&topic, profile);
    }
    assert_eq!(writer.finish().last(), Some(&format!("done {CHUNKS}")));
    node.read_back(std::slice::from_ref(&topic), "after two changes");
    node.server.restart(Stop::Kill);
    node.read_back(&[topic], "after two changes and a kill");
}

/// How long the object store is away: longer than clients wait for one answer, so that they ask again.
const AWAY: Duration = Duration::from_secs(60);
/// What a stream of the journal may be ahead of its copy meanwhile.
const LAG_MAX_MIB: u64 = 16;

/// While the object store is away, topics of the journal go on, one that is copied to its bound; the
/// others wait. Afterwards all catch up, and nothing is lost or doubled.
#[test]
#[ignore = "ci: s3"]
fn objects_away_under_load() {
    let test = "profiles::objects_away_under_load";
    reproduce(test);
    let mut objects = S3Server::start();
    let lag_max = format!("{LAG_MAX_MIB}MiB");
    let Some(node) = Node::start(test, &objects, &["--objects-lag-max", &lag_max]) else { return };
    let file = corpus().to_str().expect("the paths of the tests are UTF-8");
    let mut writers = Vec::new();
    // The one that is to meet its bound comes last, so that most of its file is still to come.
    for profile in [0, 2, 3, 4, 1].map(|place| PROFILES[place]) {
        let topic = create(&node.server, &format!("away-{}", profile.to_lowercase()), profile);
        let mut writer = node.client("produce", &topic, file, &[]);
        writer.await_word("acked ");
        writers.push((topic, writer));
    }
    objects.stop();
    let (kept, writer) = writers.remove(0);
    assert_eq!(writer.finish().last(), Some(&format!("done {CHUNKS}")), "the journal goes on");
    node.read_back(&[kept], "while the object store is away");
    // That it stays away for so long is the experiment.
    std::thread::sleep(AWAY);
    let lag = node.figure("materialize_lag_highest_bytes").expect("the node tells");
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
    node.await_figure("materialize_lag_records", 0.0);
    node.read_back(&topics, "after the object store came back");
}
