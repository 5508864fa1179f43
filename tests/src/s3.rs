//! An S3 server as a process: on a free loopback port and a directory of its own, ended by a kill and
//! started again on the same data, behind a proxy that plays a bad way to it. It is s3s-fs or SeaweedFS, which
//! `cargo xtask install` puts under `.tools/`.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::proxy::Proxy;
use crate::seaweed::Seaweed;
use crate::server::free_address;
use crate::tool;
use crate::wait::eventually;

/// The bucket that is there from the start.
pub const BUCKET: &str = "thetis";
/// Who may use it.
pub const ACCESS_KEY: &str = "thetis";
/// The secret of `ACCESS_KEY`.
pub const SECRET_KEY: &str = "a-secret-of-tests";

/// The same for a program, in its environment.
pub const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)];

/// A server and its data. Dropping it kills and reaps the process and deletes the data.
#[derive(Debug)]
pub struct S3Server {
    address: String,
    way: Proxy,
    home: TempDir,
    child: Option<Child>,
    seaweed: Option<Seaweed>,
}

impl S3Server {
    /// A running server with an empty bucket.
    ///
    /// # Panics
    /// When it cannot be started.
    #[must_use]
    pub fn start() -> S3Server {
        S3Server::start_in(&std::env::temp_dir())
    }

    /// The same with its data under `base`, for those to whom the device matters.
    ///
    /// # Panics
    /// As `start`.
    #[must_use]
    pub fn start_in(base: &Path) -> S3Server {
        S3Server::launch(base, false)
    }

    /// The same with SeaweedFS, whose [`S3Server::data`] has no file for each object.
    ///
    /// # Panics
    /// As `start`.
    #[must_use]
    pub fn start_seaweed() -> S3Server {
        S3Server::launch(&std::env::temp_dir(), true)
    }

    fn launch(base: &Path, is_seaweed: bool) -> S3Server {
        let home = tempfile::Builder::new().prefix("thetis-s3-").tempdir_in(base);
        let home = home.expect("a temporary directory can be made");
        let address = free_address();
        let way = Proxy::start(&address);
        let seaweed = is_seaweed.then(|| Seaweed::new(&address));
        let mut server = S3Server { address, way, home, child: None, seaweed };
        std::fs::create_dir_all(server.data().join(BUCKET)).expect("a bucket is a directory");
        server.start_again();
        server
    }

    /// `host:port` for clients.
    #[must_use]
    pub fn address(&self) -> &str {
        self.way.address()
    }

    /// The address of objects under `prefix`, for `thetis serve --objects`.
    #[must_use]
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}?endpoint=http://{}&region=us-east-1", self.address())
    }

    /// The way to the server, which can be made a bad one.
    #[must_use]
    pub fn way(&self) -> &Proxy {
        &self.way
    }

    /// Where the objects are, by bucket.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    /// Kills the server; its data stay, and connections are refused.
    ///
    /// # Panics
    /// When it does not run.
    pub fn stop(&mut self) {
        let mut child = self.child.take().expect("only a running server can be stopped");
        child.kill().expect("a running child can be killed");
        child.wait().expect("a child can be waited for");
        self.way.set_away(true);
    }

    /// Starts a stopped server on the same port and data.
    ///
    /// # Panics
    /// When it does not listen in time.
    pub fn start_again(&mut self) {
        assert!(self.child.is_none(), "the server still runs");
        let log = File::options().create(true).append(true).open(self.home.path().join("log"));
        let log = log.expect("the log can be opened");
        let mut command = self.command();
        command.stdin(Stdio::null()).stderr(log.try_clone().expect("a file handle can be cloned"));
        self.child = Some(command.stdout(log).spawn().expect("the S3 server can be started"));
        eventually(&format!("the S3 server listens on {}", self.address), || {
            TcpStream::connect(&self.address)
                .and_then(|_| self.seaweed.iter().try_for_each(Seaweed::prepare))
                .map_err(|_| std::fs::read_to_string(self.home.path().join("log")))
        });
        self.way.set_away(false);
    }

    fn command(&self) -> Command {
        if let Some(seaweed) = &self.seaweed {
            return seaweed.command(&self.data());
        }
        let (host, port) = self.address.split_once(':').expect("an address has a port");
        let mut command = Command::new(tool("s3/bin/s3s-fs", "THETIS_E2E_S3"));
        command.args(["--host", host, "--port", port]);
        command.args(["--access-key", ACCESS_KEY, "--secret-key", SECRET_KEY]).arg(self.data());
        command
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Already ended is as good as killed.
            let _ignored = child.kill();
            let _ignored = child.wait();
        }
    }
}
