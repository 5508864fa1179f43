//! The clients of a run: a program for each client library, whose lines go to a [`History`], and a writer of the text protocol.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use thetis_e2e::builder::Listener::{Pulsar, Text};
use thetis_e2e::{repository, say, tool};

use super::brokers::Brokers;
use super::history::History;
use super::nodes::Supervisor;
use super::pauses;
use crate::text_writer::TextWriter;

pub(super) const PROGRAMS: &str = "librdkafka,kafka-java,pulsar-java,compacted";
pub(super) const KAFKA_PROGRAMS: &str = "librdkafka,kafka-java";

/// The pace of the text writer, as of the other producers.
const PUT_EVERY: Duration = Duration::from_millis(100);

struct Program {
    name: String,
    child: Child,
    log: PathBuf,
    history: Arc<Mutex<History>>,
}

impl Program {
    /// Every program takes the number of partitions as its last argument.
    fn start(name: &str, command: &mut Command, partitions: u32, logs: &Path) -> Program {
        let log = logs.join(format!("{name}.log"));
        command.arg(partitions.to_string()).current_dir(repository());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(&log).expect("a log can be made"));
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let history = Arc::new(Mutex::new(History::new(partitions)));
        let shared = Arc::clone(&history);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                shared.lock().expect("no holder panics").add(&line, Instant::now());
            }
        });
        Program { name: name.to_owned(), child, log, history }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no holder panics")
    }

    fn report(&self, faults: &[(Instant, String)]) {
        let history = self.history();
        let records = history.acknowledged;
        let hangs = history.hangs.len();
        say(&format!("  {}: {records} records acknowledged, {hangs} hangs", self.name));
        for role in history.roles() {
            let of_role = history.pauses.iter().filter(|pause| pause.role == role);
            say(&format!("    {role}: {}", pauses::describe(of_role, faults)));
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Already ended is as good as killed.
        let _ignored = self.child.kill();
        let _ignored = self.child.wait();
    }
}

/// A client of Kafka's protocol connects to `bootstrap`, and any other to the nodes.
fn command(program: &str, nodes: &Supervisor, bootstrap: &str) -> Command {
    let mut command = match program {
        "librdkafka" => python("tests/clients/python/random_faults.py"),
        "compacted" => python("tests/clients/python/random_faults_compacted.py"),
        "kafka-java" => java("kafka", "tests/clients/java/RandomFaults.java"),
        "pulsar-java" => java("pulsar-client", "tests/clients/pulsar/RandomFaults.java"),
        _ => panic!("{program:?} is no client; choose from {PROGRAMS}"),
    };
    if program == "pulsar-java" {
        command.arg(nodes.cluster.addresses(Pulsar).join(","));
        command.arg(nodes.cluster[0].pulsar_http());
    } else {
        command.arg(bootstrap);
    }
    command
}

fn python(source: &str) -> Command {
    let mut python = Command::new(tool("python/bin/python", "THETIS_E2E_PYTHON"));
    python.arg(source);
    python
}

/// Runs a Java program from its source, with the jars in a directory of `.tools`.
fn java(jars: &str, source: &str) -> Command {
    let jars = repository().join(".tools").join(jars);
    assert!(jars.is_dir(), "{} is missing: run `cargo xtask install`", jars.display());
    let mut java = Command::new("java");
    java.args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dlog4j2.level=off"]);
    java.arg("-cp").arg(jars.join("*")).arg(source);
    java
}

pub(super) struct Clients {
    programs: Vec<Program>,
    is_over: Arc<AtomicBool>,
    text: Option<JoinHandle<TextWriter>>,
}

impl Clients {
    /// Starts the programs with these names, once more for the brokers if there are any, and the text writer. Each topic has
    /// a partition for each node.
    pub(super) fn start(
        nodes: &Supervisor,
        brokers: &Brokers,
        names: &str,
        logs: &Path,
    ) -> Clients {
        let partitions = u32::try_from(nodes.count()).expect("there are few");
        let mut programs = Vec::new();
        for name in names.split(',') {
            for (suffix, bootstrap) in
                [("", nodes.cluster.bootstrap()), ("-on-apache", brokers.bootstrap())]
            {
                if !bootstrap.is_empty() {
                    let mut command = command(name, nodes, &bootstrap);
                    let name = format!("{name}{suffix}");
                    programs.push(Program::start(&name, &mut command, partitions, logs));
                }
            }
        }
        let is_over = Arc::new(AtomicBool::new(false));
        let addresses = nodes.cluster.addresses(Text);
        let shared = Arc::clone(&is_over);
        let text = thread::spawn(move || TextWriter::run_paced(&addresses, "", PUT_EVERY, &shared));
        Clients { programs, is_over, text: Some(text) }
    }

    /// Fails the test if a program has reported a violation, or has ended.
    pub(super) fn check(&mut self) {
        for program in &mut self.programs {
            let violation = program.history().violation.clone();
            assert_eq!(violation, None, "{}", program.name);
            if let Some(status) = program.child.try_wait().expect("its state can be asked") {
                let log = std::fs::read_to_string(&program.log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let last = lines[lines.len().saturating_sub(30)..].join("\n");
                panic!("{} ended with {status}:\n{last}", program.name);
            }
        }
    }

    /// A client that has made no progress since then.
    pub(super) fn stalled(&self, since: Instant) -> Option<String> {
        self.find(|history| history.stalled(since))
    }

    /// The same for the producers alone.
    pub(super) fn unwritten(&self, since: Instant) -> Option<String> {
        self.find(|history| history.unwritten(since))
    }

    /// A client that has not read everything that was written.
    pub(super) fn unread(&self) -> Option<String> {
        self.find(History::unread)
    }

    pub(super) fn stalled_producer(&self, since: Instant) -> Option<String> {
        self.find(|it| it.stalled_role(it.roles().find(|role| *role == "producer")?, since))
    }

    fn find(&self, ask: impl Fn(&History) -> Option<String>) -> Option<String> {
        self.programs
            .iter()
            .find_map(|program| Some(format!("{}: {}", program.name, ask(&program.history())?)))
    }

    /// The producers finish, and new readers read both topics from the beginning.
    pub(super) fn stop_writing(&mut self) {
        for program in &mut self.programs {
            let input = program.child.stdin.as_mut().expect("it is piped");
            writeln!(input, "stop").expect("the program runs");
        }
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// Reads the text topic through every node, after `stop_writing`.
    pub(super) fn check_text(&mut self, nodes: &Supervisor) {
        let writer =
            self.text.take().expect("it is checked once").join().expect("it writes to the end");
        nodes.cluster.addresses(Text).iter().for_each(|address| writer.check(address));
        let longest = Duration::from_millis(writer.pauses_ms.into_iter().max().unwrap_or(0));
        say(&format!("  text: the longest pause {:.1} s", longest.as_secs_f64()));
    }

    pub(super) fn report(&self, faults: &[(Instant, String)]) {
        self.programs.iter().for_each(|program| program.report(faults));
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}
