//! Apache Kafka, as `cargo xtask install` brings it: its server as a process on loopback, its other programs, and ours in
//! `clients/java` that use its libraries.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::repository;
use crate::server::free_address;

/// The cluster's id: 16 bytes in base 64.
const CLUSTER_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

/// What the server says when clients can connect.
const READY: &str = "Kafka Server started";

/// Everything to standard output, for [`READY`] to be found there.
const LOGGING: &str = "\
appender.out.type = Console
appender.out.name = out
appender.out.layout.type = PatternLayout
appender.out.layout.pattern = %p %m%n
rootLogger.level = info
rootLogger.appenderRef.out.ref = out
";

/// What starts Java programs, with a directory for their files.
#[derive(Debug)]
pub struct Java {
    jars: PathBuf,
    home: TempDir,
}

impl Java {
    /// Finds Java and Apache Kafka.
    ///
    /// # Errors
    /// Why there are none.
    ///
    /// # Panics
    /// When no file can be written.
    pub fn find() -> Result<Java, String> {
        let jars = repository().join(".tools/kafka");
        if !jars.is_dir() {
            let place = jars.display();
            return Err(format!("no Apache Kafka in {place}; run `cargo xtask install`"));
        }
        if Command::new("javac").arg("-version").output().is_err() {
            return Err("there is no javac".to_owned());
        }
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        fs::write(home.path().join("log4j2.properties"), LOGGING).expect("it can be written to");
        Ok(Java { jars, home })
    }

    /// The directory.
    #[must_use]
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Keeps the log out of what programs print, unless something fails.
    ///
    /// # Panics
    /// When no file can be written.
    pub fn log_only_errors(&self) {
        let logging = LOGGING.replace("level = info", "level = error");
        fs::write(self.home().join("log4j2.properties"), logging).expect("it can be written to");
    }

    /// Compiles the programs of `clients/java`.
    ///
    /// # Panics
    /// When there is a mistake in them.
    pub fn compile(&self) {
        let mut javac = Command::new("javac");
        javac.args(["-proc:none", "-cp"]).arg(self.jars.join("*")).arg("-d").arg(self.classes());
        let output = javac.args(["Lines.java", "WordCount.java"]).current_dir(sources()).output();
        let output = output.expect("javac can be started");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// The command that runs a program.
    #[must_use]
    pub fn program(&self, class: &str) -> Command {
        let mut java = Command::new("java");
        java.args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        let logging = self.home().join("log4j2.properties");
        java.arg(format!("-Dlog4j2.configurationFile={}", logging.display()));
        // Beside the sources are the lists of connectors.
        let ours = format!("{}:{}", self.classes().display(), sources().display());
        java.arg("-cp").arg(format!("{}/*:{ours}", self.jars.display())).arg(class);
        java
    }

    fn classes(&self) -> PathBuf {
        self.home().join("classes")
    }
}

fn sources() -> PathBuf {
    repository().join("tests/clients/java")
}

/// A running server of Apache Kafka, broker and controller in one. Dropping it kills the process.
#[derive(Debug)]
pub struct Apache {
    /// `host:port` for clients.
    pub address: String,
    child: Child,
    _java: Java,
}

impl Apache {
    /// Starts one.
    ///
    /// # Errors
    /// Why that cannot be done here.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start() -> Result<Apache, String> {
        let java = Java::find()?;
        let [address, controller] = [free_address(), free_address()];
        let properties = java.home().join("server.properties");
        fs::write(&properties, settings(java.home(), &address, &controller))
            .expect("the directory can be written to");
        let mut format = java.program("kafka.tools.StorageTool");
        format.args(["format", "--cluster-id", CLUSTER_ID, "--config"]).arg(&properties);
        let formatted = format.output().expect("java can be started");
        assert!(formatted.status.success(), "{}", String::from_utf8_lossy(&formatted.stderr));
        let mut kafka = java.program("kafka.Kafka");
        let child = kafka.arg(&properties).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("java can be started");
        let output = child.stdout.take().expect("standard output is piped");
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        let mut said = Vec::new();
        while let Some(line) = lines.next() {
            if line.contains(READY) {
                // It must not wait for a reader.
                std::thread::spawn(move || lines.for_each(drop));
                return Ok(Apache { address, child, _java: java });
            }
            said.push(line);
        }
        child.wait().expect("a child can be waited for");
        panic!("Apache Kafka ended:\n{}", said.join("\n"));
    }
}

impl Drop for Apache {
    fn drop(&mut self) {
        // Already ended is as good as killed.
        let _ignored = self.child.kill();
        let _ignored = self.child.wait();
    }
}

fn settings(home: &Path, address: &str, controller: &str) -> String {
    let data: PathBuf = home.join("data");
    format!(
        "process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://{address},CONTROLLER://{controller}
controller.listener.names=CONTROLLER
controller.quorum.voters=1@{controller}
log.dirs={}
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
log.initial.task.delay.ms=3600000
",
        data.display()
    )
}
