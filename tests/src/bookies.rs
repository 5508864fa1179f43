//! A real BookKeeper cluster: ZooKeeper and each bookie as a process, on free loopback ports and in a directory of their
//! own. `cargo xtask test` installs it under `.tools/`; `THETIS_E2E_BOOKKEEPER` names another directory of jars.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::server::free_address;
use crate::slots::{self, Weight};
use crate::wait::{eventually, such_that};
use crate::{say, tool};

const JAVA: &str = "-Xmx256m -XX:MaxDirectMemorySize=512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.net.preferIPv4Stack=true";
const ZOOKEEPER: &str = "tickTime=500\nmaxSessionTimeout=60000\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n\
                         4lw.commands.whitelist=srvr,dump\npreAllocSize=1024\ninitLimit=60\nsyncLimit=20";
/// A bookie that was killed starts again only after `zkTimeout`.
const BOOKIE: &str = "advertisedAddress=127.0.0.1\nlisteningInterface=lo\nallowLoopback=true\nzkTimeout=6000\n\
                      diskUsageThreshold=0.99\ndiskUsageWarnThreshold=0.98\njournalPreAllocSizeMB=1\n\
                      ledgerStorageClass=org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage";

/// What a cluster has besides the usual.
#[derive(Debug, Default)]
pub struct Setup {
    /// Options of each JVM.
    pub java: Vec<String>,
    /// Lines of ZooKeeper's configuration.
    pub zookeeper: String,
    /// Lines of each bookie's configuration. They come first, and so count.
    pub bookie: String,
    /// Servers of ZooKeeper beside the first.
    pub more_zookeepers: usize,
    /// The node of ZooKeeper under which all others are, such as `/pulsar`.
    pub chroot: String,
}

/// The cluster. Dropping it kills its processes and deletes its data.
#[derive(Debug)]
pub struct Bookies {
    /// The address of each bookie.
    pub names: Vec<String>,
    bookies: Vec<Option<Process>>,
    /// Those that are never started again.
    retired: Vec<usize>,
    auto_recovery: Option<Process>,
    /// Each with its address for clients.
    zookeepers: Vec<(String, Option<Process>)>,
    setup: Setup,
    home: TempDir,
    _weight: Weight,
}

#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Already ended is as good as killed.
        let _ignored = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Bookies {
    /// A running, empty cluster with so many bookies.
    #[must_use]
    pub fn start(count: usize) -> Bookies {
        Bookies::start_with(count, Setup::default())
    }

    /// The same with other settings.
    ///
    /// # Panics
    /// When it does not start.
    #[must_use]
    pub fn start_with(count: usize, setup: Setup) -> Bookies {
        let home =
            TempDir::with_prefix("thetis-bookies-").expect("a temporary directory can be made");
        let (names, bookies) = (0..count).map(|_| (free_address(), None)).unzip();
        let zookeepers = (0..=setup.more_zookeepers).map(|_| (free_address(), None)).collect();
        let weight = slots::take((count + 1 + setup.more_zookeepers) * slots::JVM);
        let (retired, auto_recovery) = Default::default();
        let mut new = Bookies {
            names,
            bookies,
            retired,
            auto_recovery,
            zookeepers,
            setup,
            home,
            _weight: weight,
        };
        new.configure_zookeeper();
        (0..count).for_each(|bookie| new.configure(bookie, ""));
        new.start_zookeeper();
        if !new.setup.chroot.is_empty() {
            let (main, chroot) = ("org.apache.zookeeper.ZooKeeperMain", &new.setup.chroot);
            let mut shell = new.spawn(&[main, "-server", new.zookeeper(), "create", chroot]);
            assert!(shell.0.wait().expect("it was started").success(), "there is no chroot");
        }
        new.shell(0, &["initnewcluster"]);
        new.start_again();
        new
    }

    /// The address for `thetis serve --bookkeeper`.
    #[must_use]
    pub fn url(&self) -> String {
        let servers = Vec::from_iter(self.zookeepers.iter().map(|(address, _)| address.as_str()));
        format!("zk+hierarchical://{}{}/ledgers", servers.join(";"), self.setup.chroot)
    }

    /// `host:port` of a server of ZooKeeper that runs, or of the first.
    #[must_use]
    pub fn zookeeper(&self) -> &str {
        let running = self.zookeepers.iter().find(|(_, process)| process.is_some());
        &running.unwrap_or(&self.zookeepers[0]).0
    }

    /// Java with BookKeeper's classes.
    #[must_use]
    pub fn java(&self) -> Command {
        let mut java = Command::new("java");
        java.args(JAVA.split(' ')).args(&self.setup.java).current_dir(self.home.path());
        java.arg(format!("-Djava.io.tmpdir={}", self.home.path().display()));
        java.arg("-cp").arg(tool("bookkeeper", "THETIS_E2E_BOOKKEEPER").join("*"));
        java
    }

    /// The process of a bookie.
    ///
    /// # Panics
    /// When it was killed.
    #[must_use]
    pub fn process(&self, bookie: usize) -> u32 {
        self.bookies[bookie].as_ref().expect("it runs").0.id()
    }

    /// The directory of a bookie's journal and ledgers.
    #[must_use]
    pub fn directory(&self, bookie: usize) -> PathBuf {
        self.path(&bookie.to_string())
    }

    /// Kills a bookie; its data stay.
    pub fn kill(&mut self, bookie: usize) {
        self.bookies[bookie] = None;
    }

    /// Sends a signal to a bookie.
    ///
    /// # Panics
    /// When it does not run.
    pub fn signal(&self, bookie: usize, signal: Signal) {
        let process = self.bookies[bookie].as_ref().expect("it runs");
        kill_process(Pid::from_child(&process.0), signal).expect("it is ours");
    }

    /// Sends a signal to the servers of ZooKeeper that run.
    ///
    /// # Panics
    /// When one has exited.
    pub fn signal_zookeeper(&self, signal: Signal) {
        for process in self.zookeepers.iter().filter_map(|(_, process)| process.as_ref()) {
            kill_process(Pid::from_child(&process.0), signal).expect("it is ours");
        }
    }

    /// Starts one more bookie, and those that do not run.
    pub fn add(&mut self) {
        self.names.push(free_address());
        self.bookies.push(None);
        self.configure(self.names.len() - 1, "");
        self.start_again();
    }

    /// Kills a bookie for ever.
    pub fn retire(&mut self, bookie: usize) {
        self.kill(bookie);
        self.retired.push(bookie);
        self.await_registry();
    }

    /// The bookies that are not retired, oldest first.
    #[must_use]
    pub fn members(&self) -> Vec<usize> {
        (0..self.bookies.len()).filter(|it| !self.retired.contains(it)).collect()
    }

    /// Starts AutoRecovery, as a process of its own.
    pub fn start_auto_recovery(&mut self) {
        let main = "org.apache.bookkeeper.replication.AutoRecoveryMain";
        self.auto_recovery = Some(self.spawn(&[main, "--conf", "0.conf"]));
    }

    /// Starts the processes again that have exited by themselves, as they do when their session with ZooKeeper ends.
    pub fn supervise(&mut self) {
        let has_exited = |it: &mut Option<Process>| {
            it.as_mut().is_some_and(|it| !matches!(it.0.try_wait(), Ok(None)))
        };
        if has_exited(&mut self.auto_recovery) {
            self.start_auto_recovery();
        }
        for at in 0..self.bookies.len() {
            if has_exited(&mut self.bookies[at]) {
                self.spawn_bookie(at);
            }
        }
    }

    /// Stops a bookie, and starts it with these lines before those of its usual configuration.
    ///
    /// # Panics
    /// When it does not run.
    pub fn restart_with(&mut self, bookie: usize, lines: &str) {
        self.stop(bookie);
        self.configure(bookie, lines);
        self.start_again();
    }

    /// Stops a bookie, and starts it at the same address without its data.
    ///
    /// # Panics
    /// When it does not run.
    pub fn replace_disk(&mut self, bookie: usize) {
        self.stop(bookie);
        self.shell(bookie, &["bookieformat", "-nonInteractive", "-force", "-deleteCookie"]);
        self.start_again();
    }

    /// Runs a command of `bookkeeper shell` with the configuration of a bookie.
    ///
    /// # Panics
    /// When it fails.
    pub fn shell(&self, bookie: usize, words: &[&str]) {
        let shell =
            ["org.apache.bookkeeper.bookie.BookieShell", "-conf", &format!("{bookie}.conf")];
        let mut shell = self.spawn(&[&shell, words].concat());
        assert!(shell.0.wait().expect("it was started").success(), "{words:?} failed");
    }

    /// Stops a bookie in order. A killed one would stay registered for seconds.
    ///
    /// # Panics
    /// When it does not run.
    pub fn stop(&mut self, bookie: usize) {
        let mut process = self.bookies[bookie].take().expect("it runs");
        kill_process(Pid::from_child(&process.0), Signal::TERM).expect("it is ours");
        process.0.wait().expect("it was started");
    }

    /// Waits until only the bookies that run are registered.
    pub fn await_registry(&mut self) {
        eventually("BookKeeper is ready", || {
            self.supervise();
            let running = self.bookies.iter().flatten().count();
            let is_right = |dump: &str| dump.matches("/ledgers/available/").count() == running;
            such_that(ask(self.zookeeper(), "dump"), |it| it.as_deref().is_ok_and(is_right))
                .map(drop)
        });
    }

    /// Starts the bookies that do not run, and waits for them.
    pub fn start_again(&mut self) {
        self.await_registry();
        for at in self.members() {
            if self.bookies[at].is_none() {
                self.spawn_bookie(at);
            }
        }
        self.await_registry();
    }

    fn spawn_bookie(&mut self, at: usize) {
        self.bookies[at] = Some(self.spawn(&[
            "org.apache.bookkeeper.server.Main",
            "--conf",
            &format!("{at}.conf"),
        ]));
    }

    /// Stops everything, and calls `change` with the directory of ZooKeeper's data, which say what ledgers exist. The bookies
    /// start again if those are still this cluster's data; otherwise they would refuse to.
    ///
    /// # Panics
    /// When the directory cannot be written.
    pub fn with_data(&mut self, change: impl FnOnce(PathBuf)) {
        let data = self.path("zoo0/version-2");
        let mark = data.join(format!("of-{}", port(self.zookeeper())));
        if self.bookies.iter().any(Option::is_some) {
            fs::write(&mark, "").expect("it can be written");
        }
        self.bookies.fill_with(|| None);
        self.kill_zookeeper();
        change(data);
        self.start_zookeeper();
        if mark.exists() {
            self.start_again();
        }
    }

    /// Kills ZooKeeper; its data stay.
    pub fn kill_zookeeper(&mut self) {
        self.zookeepers.iter_mut().for_each(|(_, process)| *process = None);
    }

    /// Kills the server that leads the ensemble.
    pub fn kill_leader_of_zookeeper(&mut self) {
        let leads =
            |address: &str| ask(address, "srvr").is_ok_and(|it| it.contains("Mode: leader"));
        let leader = eventually("ZooKeeper has a leader", || {
            self.zookeepers.iter().position(|(address, _)| leads(address))
        });
        self.zookeepers[leader].1 = None;
    }

    /// Starts the servers of ZooKeeper that do not run, and waits for them.
    pub fn start_zookeeper(&mut self) {
        for at in 0..self.zookeepers.len() {
            if self.zookeepers[at].1.is_none() {
                let main = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
                self.zookeepers[at].1 = Some(self.spawn(&[main, &format!("zoo{at}.cfg")]));
            }
        }
        for (address, _) in &self.zookeepers {
            await_answer(address, "srvr", |answer| answer.contains("Mode:"));
        }
    }

    /// Requests to ZooKeeper since it started, those of bookies too.
    ///
    /// # Panics
    /// When it does not run.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.count("Received: ")
    }

    /// The nodes in ZooKeeper.
    ///
    /// # Panics
    /// When it does not run.
    #[must_use]
    pub fn nodes(&self) -> u64 {
        self.count("Node count: ")
    }

    fn count(&self, label: &str) -> u64 {
        let answer = ask(self.zookeeper(), "srvr").expect("ZooKeeper answers");
        let count = answer.lines().find_map(|line| line.strip_prefix(label)?.parse().ok());
        count.expect("it counts them")
    }

    fn configure_zookeeper(&self) {
        let member = |at| format!("server.{at}={}:{}\n", free_address(), port(&free_address()));
        let count = self.zookeepers.len();
        let members: String = (0..count).filter(|_| count > 1).map(member).collect();
        for (at, (address, _)) in self.zookeepers.iter().enumerate() {
            let data = self.path(&format!("zoo{at}"));
            let own = format!("dataDir={}\nclientPort={}", data.display(), port(address));
            let text = format!("{ZOOKEEPER}\n{}\n{members}{own}", self.setup.zookeeper);
            fs::create_dir(&data)
                .and_then(|()| fs::write(data.join("myid"), at.to_string()))
                .and_then(|()| fs::write(data.with_extension("cfg"), text))
                .expect("it can be written");
        }
    }

    fn configure(&self, bookie: usize, first: &str) {
        let (data, url) = (self.directory(bookie), self.url());
        let places = format!("journalDirectories={0}\nledgerDirectories={0}", data.display());
        let own =
            format!("{places}\nmetadataServiceUri={url}\nbookiePort={}", port(&self.names[bookie]));
        let text = format!("{first}\n{}\n{BOOKIE}\n{own}", self.setup.bookie);
        fs::write(data.with_extension("conf"), text).expect("it can be written");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn spawn(&self, arguments: &[&str]) -> Process {
        let log = || {
            File::options()
                .create(true)
                .append(true)
                .open(self.path("log"))
                .expect("it can be opened")
        };
        let child =
            self.java().args(arguments).stdin(Stdio::null()).stdout(log()).stderr(log()).spawn();
        Process(child.expect("java can be started"))
    }
}

fn port(address: &str) -> String {
    address.replace("127.0.0.1:", "")
}

/// What a server of ZooKeeper answers to a word of four letters.
fn ask(address: &str, word: &str) -> io::Result<String> {
    let (mut socket, mut answer) = (TcpStream::connect(address)?, String::new());
    // While it starts, ZooKeeper may accept a connection and never answer.
    socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    socket.write_all(word.as_bytes())?;
    socket.read_to_string(&mut answer)?;
    Ok(answer)
}

fn await_answer(address: &str, word: &str, is_right: impl Fn(&str) -> bool) {
    eventually("BookKeeper is ready", || {
        such_that(ask(address, word), |it| it.as_deref().is_ok_and(&is_right)).map(drop)
    });
}

impl Drop for Bookies {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(self.path("log")).unwrap_or_default();
            log.lines().skip(log.lines().count().saturating_sub(20)).for_each(say);
        }
    }
}
