//! A server as a process: start, wait for `ready`, stop by signal, start again on the same
//! directory and port, keep its log, always reap it.
//!
//! Which server is decided by the environment:
//! - `THETIS_E2E_BINARY`: a program that is called as `PROGRAM serve --data DIR --kafka ADDRESS` and
//!   prints `ready` on a line of standard output. Default: the binary that was built with the tests.
//! - `THETIS_E2E_BOOTSTRAP`: the address of a broker that somebody else runs. Only [`Server::start`] uses it. It
//!   can be neither killed nor restarted.

mod access;

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

use tempfile::TempDir;

use crate::builder::{Builder, value_of};
use crate::companions::Companions;
use crate::disk::{Disk, Kind};
pub use crate::ports::free_address;
use crate::seed::Dice;
use crate::slots::{self, Weight};
use crate::wait::{deadline, eventually};
use crate::{announce, say, skip};

/// Lines of the server's log that a failing test prints.
const LOG_LINES_SHOWN: usize = 60;

/// How to end a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// SIGTERM: it may finish what it does.
    Term,
    /// SIGKILL: it may not.
    Kill,
}

/// A running server, or one that runs elsewhere. Dropping it kills and reaps the process.
#[derive(Debug)]
pub struct Server {
    address: String,
    node: Builder,
    /// What the data directory lies on, if that is a disk of its own. Unmounted before `home` is deleted.
    disk: Option<Disk>,
    /// Nothing for an external broker.
    home: Option<TempDir>,
    child: Option<Child>,
    /// Where the log of its last start begins.
    log_start: usize,
    /// Whether its disk has power.
    is_powered: Arc<AtomicBool>,
    companions: Option<Companions>,
    _weight: Weight,
}

impl Server {
    /// Describes a node or a cluster.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// For a test that any Kafka broker can pass: the server under test without flags, or the external broker.
    #[must_use]
    pub fn start() -> Server {
        let Ok(address) = std::env::var("THETIS_E2E_BOOTSTRAP") else {
            return Server::builder().start();
        };
        let mut server = Server::builder().build();
        server.address = address;
        server.home = None;
        server
    }

    pub(crate) fn new(node: Builder, companions: Option<Companions>) -> Server {
        announce();
        let weight = slots::take(slots::NODE);
        let home = tempfile::Builder::new().prefix("thetis-e2e-").tempdir();
        let home = home.expect("a temporary directory can be made");
        std::os::unix::fs::chown(home.path(), node.host.user, None).expect("it can be given away");
        Server {
            address: node.host.free_address(),
            node,
            disk: None,
            home: Some(home),
            child: None,
            log_start: 0,
            is_powered: Arc::new(AtomicBool::new(true)),
            companions,
            _weight: weight,
        }
    }

    /// Gives a server that has never run a disk of its own; `None`, with a message, where that cannot be had.
    #[must_use]
    pub fn mount(&mut self, kind: Kind) -> Option<()> {
        let data = self.data().expect("our own server has a directory");
        std::fs::create_dir(&data).expect("the directory can be made");
        self.disk = Some(Disk::make(kind, &data).inspect_err(|why| skip(why)).ok()?);
        std::os::unix::fs::chown(data, self.node.host.user, None).expect("it can be given away");
        Some(())
    }

    /// How many nodes a test that was written for one has (`THETIS_E2E_NODES`).
    #[must_use]
    pub fn node_count(&self) -> usize {
        if self.companions.is_some() { 3 } else { 1 }
    }

    /// On three nodes, lets this server lead all partitions, so that its kill hits them.
    pub fn lead_everything(&mut self) {
        self.companions.iter_mut().for_each(Companions::drain);
    }

    /// The data directory; `None` for an external broker.
    #[must_use]
    pub fn data(&self) -> Option<PathBuf> {
        self.home.as_ref().map(|home| home.path().join("data"))
    }

    /// Ends the server and starts it again on the same directory and port. With an external broker it says
    /// that this part was skipped, and the test goes on without it.
    pub fn restart(&mut self, stop: Stop) {
        if self.home.is_none() {
            say(&format!("SKIPPED a restart ({stop:?}): an external broker cannot be restarted"));
            return;
        }
        self.stop(stop);
        self.launch();
    }

    /// Gives a stopped server further flags for its next start.
    pub fn add_flags(&mut self, flags: impl IntoIterator<Item: AsRef<str>>) {
        self.node.flags.extend(flags.into_iter().map(|flag| flag.as_ref().to_owned()));
    }

    /// Takes a flag that was written as one word from a stopped server.
    pub fn remove_flag(&mut self, flag: &str) {
        self.node.flags.retain(|it| it != flag);
    }

    /// Replaces all its flags for its next start, also those of its listeners.
    pub fn set_flags(&mut self, flags: impl IntoIterator<Item: AsRef<str>>) {
        self.node.flags.clear();
        self.add_flags(flags);
    }

    /// Gives a stopped server another program for its next start.
    pub fn set_program(&mut self, program: &Path) {
        self.node.program = Some(program.to_owned());
    }

    /// Gives a stopped server a variable of its environment for its next start.
    pub fn add_variable(&mut self, name: &str, value: &str) {
        self.node.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Ends the server and waits until it is gone.
    ///
    /// # Panics
    /// When the server was not running any more: it died by itself, which is a failure.
    pub fn stop(&mut self, stop: Stop) {
        let child = self.child.as_mut().expect("only a running server can be stopped");
        if let Some(status) = child.try_wait().expect("the server's state can be asked") {
            panic!("the server died by itself: {status}\n{}", self.log());
        }
        match stop {
            Stop::Kill => child.kill().expect("a running child can be killed"),
            Stop::Term => self.signal("TERM"),
        }
        let status = self.await_exit();
        if stop == Stop::Term {
            assert_ended_in_order(status, &self.log());
        }
    }

    /// Waits until the process ends; then the server counts as stopped.
    #[track_caller]
    pub fn await_exit(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("the server runs here");
        let status = eventually("the server ends", || child.try_wait().expect("it is a child"));
        self.child = None;
        status
    }

    /// A stopped server loses its directory.
    pub fn wipe(&mut self) {
        assert!(self.child.is_none(), "the server still runs");
        let data = self.data().expect("an external broker is never wiped");
        std::fs::remove_dir_all(data).expect("the directory can be removed");
    }

    /// A stopped server loses its machine: `thetis recover` makes its directory again from its bucket.
    /// Returns what it said.
    ///
    /// # Panics
    /// When it fails, or says that something is missing.
    pub fn recover(&mut self) -> String {
        self.wipe();
        let objects = value_of(&self.node.flags, "--objects").expect("it has objects");
        let mut command = run("recover");
        command.args(["--from", objects, "--data"]).args(self.data());
        command.envs(self.node.environment.iter().cloned());
        let output = command.output().expect("the program can be started");
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "recover: {}\n{said}{errors}", output.status);
        said
    }

    /// The disk that `mount` made.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn disk(&self) -> &Disk {
        self.disk.as_ref().expect("the server was started on a disk of its own")
    }

    /// The machine loses its power and gets it back; the server is not started again.
    ///
    /// # Panics
    /// As `disk`.
    pub fn lose_power(&mut self, dice: &mut Dice) {
        self.is_powered.store(false, Ordering::SeqCst);
        self.disk().cut();
        if let Some(mut child) = self.child.take() {
            // Without its disk it may have ended by itself.
            let _ignored = child.kill();
            child.wait().expect("a child can be waited for");
        }
        self.disk().power(dice);
        self.is_powered.store(true, Ordering::SeqCst);
    }

    /// As `lose_power`, for several machines at the same moment.
    ///
    /// # Panics
    /// As `disk`.
    pub fn lose_power_together(servers: &mut [Server], dice: &mut Dice) {
        for server in servers.iter() {
            server.is_powered.store(false, Ordering::SeqCst);
        }
        std::thread::scope(|scope| {
            for server in servers {
                let mut dice = Dice::new(dice.next_u64());
                scope.spawn(move || server.lose_power(&mut dice));
            }
        });
    }

    /// Whether the server's disk has power. An answer that is received when it has not is none: without power
    /// nobody would have sent it. A file system that is shut down may still say yes to a flush under way.
    #[must_use]
    pub fn is_powered(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_powered)
    }

    /// Whether it has ended by itself; then it counts as stopped.
    pub fn has_ended(&mut self) -> bool {
        self.child.take_if(|child| matches!(child.try_wait(), Ok(Some(_))));
        self.child.is_none()
    }

    /// Whether it was started and not stopped since.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Starts a server that is stopped or has never run, and waits until it is ready.
    pub fn start_again(&mut self) {
        assert!(self.child.is_none(), "the server still runs");
        self.launch();
    }

    /// Starts a stopped server again, and does not wait until it is ready: it may need other nodes for that.
    pub fn spawn_again(&mut self) {
        assert!(self.child.is_none(), "the server still runs");
        self.child = Some(self.spawn().0);
    }

    /// Sends the running process a signal, such as `STOP`, and does not wait for the effect.
    ///
    /// # Panics
    /// When it does not run here.
    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args(["-s", name, &self.process().to_string()]).status();
        assert!(sent.expect("kill can be run").success(), "SIG{name} could not be sent");
    }

    /// Keeps the directory with the server's data and log when the server is dropped, and returns it.
    pub fn keep(&mut self) -> Option<PathBuf> {
        if let Some(data) = self.data().filter(|_| self.disk.is_some()) {
            // The disk is deleted with the server. A running one may remove files meanwhile.
            let copy = data.with_file_name("data-copy");
            let _ignored = Command::new("cp").arg("-a").arg(data).arg(copy).status();
        }
        self.home.take().map(TempDir::keep)
    }

    /// The number of the running process.
    ///
    /// # Panics
    /// When it does not run here.
    #[must_use]
    pub fn process(&self) -> u32 {
        self.child.as_ref().expect("the server runs here").id()
    }

    /// All that the server wrote to standard error and output so far, over all of its starts.
    #[must_use]
    pub fn log(&self) -> String {
        self.home.as_ref().map_or_else(String::new, |home| {
            std::fs::read_to_string(home.path().join("log")).unwrap_or_default()
        })
    }

    /// The same since its last start.
    #[must_use]
    pub fn latest_log(&self) -> String {
        self.log().split_off(self.log_start)
    }

    /// Starts a stopped server again, which may refuse: then all that it said since.
    ///
    /// # Errors
    /// As said.
    pub fn try_start_again(&mut self) -> Result<(), String> {
        assert!(self.child.is_none(), "the server still runs");

        self.try_launch().map_err(|()| self.latest_log())
    }

    fn launch(&mut self) {
        if self.try_launch().is_err() {
            panic!("the server did not print `ready`:\n{}", tail(&self.log()));
        }
        self.companions.iter_mut().for_each(Companions::settle);
    }

    /// Starts the process. The receiver gets a message when it is ready.
    fn spawn(&mut self) -> (Child, mpsc::Receiver<()>) {
        self.log_start = self.log().len();
        let home = self.home.as_ref().expect("an external broker is never started");
        let log = open_log(&home.path().join("log"));
        let program = self.node.program.clone().unwrap_or_else(program);
        let mut command = self.node.host.command(&program, &self.node.environment);
        command.args(["serve", "--data"]).arg(home.path().join("data"));
        command.arg("--kafka").arg(&self.address).args(&self.node.flags);
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(log.try_clone().expect("a file handle can be cloned"))
            .spawn()
            .expect("the server's program can be started");
        let ready = copy_output(&mut child, log);
        (child, ready)
    }

    fn try_launch(&mut self) -> Result<(), ()> {
        let (mut child, ready) = self.spawn();
        if ready.recv_timeout(deadline()).is_ok() {
            self.child = Some(child);
            return Ok(());
        }
        // Already ended is as good as killed.
        let _ignored = child.kill();
        let status = child.wait().expect("a child can be waited for");
        say(&format!("  the server ended before it was ready: {status}"));
        Err(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Already ended is as good as killed.
            let _ignored = child.kill();
            let _ignored = child.wait();
        }
        if std::thread::panicking() && self.home.is_some() {
            say(&format!("the server's log ends with:\n{}", tail(&self.log())));
        }
    }
}

/// The command line of a server on `data`, listening on `address`.
#[must_use]
pub fn serve(data: &Path, address: &str) -> Command {
    let mut command = run("serve");
    command.arg("--data").arg(data).arg("--kafka").arg(address);
    command
}

/// The command line of one act of the program under test.
#[must_use]
pub fn run(act: &str) -> Command {
    let mut command = without_settings(&program());
    command.arg(act);
    command
}

pub(crate) fn without_settings(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null());
    // A place without saved profiles.
    command.env("XDG_CONFIG_HOME", "/dev/null");
    // Neither our own variables nor settings of the developer's shell are meant for it.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("THETIS_") {
            command.env_remove(name);
        }
    }
    command
}

/// The program under test.
#[must_use]
pub fn program() -> PathBuf {
    if let Some(path) = std::env::var_os("THETIS_E2E_BINARY") {
        return path.into();
    }
    let path = crate::profile_directory().join("thetis");
    assert!(
        path.exists(),
        "{} is missing: run `cargo xtask test`, which builds it",
        path.display()
    );
    path
}

fn open_log(path: &Path) -> File {
    File::options().create(true).append(true).open(path).expect("the log can be opened")
}

/// Copies the server's standard output to its log, and sends a message when `ready` comes.
fn copy_output(child: &mut Child, mut log: File) -> mpsc::Receiver<()> {
    let stdout = child.stdout.take().expect("standard output is piped");
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if line.trim() == "ready" {
                // Nobody listens any more after a timeout.
                let _ignored = sender.send(());
            }
            use std::io::Write as _;
            let _ignored = writeln!(log, "{line}");
        }
    });
    receiver
}

/// SIGTERM ends a server with success, or, where a runtime reports the signal in the shell's
/// manner, with 143.
fn assert_ended_in_order(status: ExitStatus, log: &str) {
    assert!(
        status.success() || status.code() == Some(143),
        "SIGTERM must end the server in order, not with {status}:\n{}",
        tail(log)
    );
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
}
