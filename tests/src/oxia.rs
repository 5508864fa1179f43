//! A standalone Oxia server as a process, for tests by hand: `THETIS_E2E_OXIA` names the program.

use std::ffi::OsString;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::server::free_address;
use crate::wait::eventually;

/// A server and its data. Dropping it kills and reaps the process and deletes the data.
#[derive(Debug)]
pub struct Oxia {
    program: OsString,
    address: String,
    home: TempDir,
    child: Option<Child>,
}

impl Oxia {
    /// A running, empty server with four shards; `None` if no program is named.
    ///
    /// # Panics
    /// When it cannot be started.
    #[must_use]
    pub fn start() -> Option<Oxia> {
        let program = std::env::var_os("THETIS_E2E_OXIA")?;
        let home = TempDir::with_prefix("thetis-oxia-").expect("a temporary directory can be made");
        let mut oxia = Oxia { program, address: free_address(), home, child: None };
        oxia.start_again();
        Some(oxia)
    }

    /// `host:port` for clients.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Kills the server; its data stay.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Already ended is as good as killed.
            let _ignored = child.kill();
            let _ignored = child.wait();
        }
    }

    /// Starts a stopped server on the same port and data.
    ///
    /// # Panics
    /// When it does not listen in time.
    pub fn start_again(&mut self) {
        let mut command = Command::new(&self.program);
        command.args([
            "standalone",
            "--shards=4",
            "--metrics-addr=127.0.0.1:0",
            "--public-addr",
            &self.address,
        ]);
        command.current_dir(&self.home).stdin(Stdio::null()).stdout(Stdio::null());
        self.child = Some(command.spawn().expect("Oxia can be started"));
        eventually("Oxia listens", || TcpStream::connect(&self.address).ok());
    }

    /// What `oxia client` prints with these arguments.
    ///
    /// # Panics
    /// When it fails.
    pub fn client(&self, arguments: &[&str]) -> Vec<u8> {
        let mut command = Command::new(&self.program);
        command.args(["client", "--service-address", &self.address]).args(arguments);
        let output = command.output().expect("the client runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }
}

impl Drop for Oxia {
    fn drop(&mut self) {
        self.stop();
    }
}
