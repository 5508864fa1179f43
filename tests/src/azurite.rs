//! Azurite, Microsoft's emulator of Azure Blob Storage, as a process: on a free loopback port, with its blobs in memory
//! and its telemetry off. `cargo xtask install` puts it under `.tools/`.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::server::free_address;
use crate::tool;
use crate::wait::eventually;

/// The only storage account.
pub const ACCOUNT: &str = "thetis";
/// Its key: "a-secret-of-tests" in Base64.
pub const KEY: &str = "YS1zZWNyZXQtb2YtdGVzdHM=";
/// A shared access signature for all blobs of the account, made with `KEY`.
pub const SAS_TOKEN: &str = "sv=2020-12-06&ss=b&srt=sco&sp=rwdlc&se=2099-01-01T00%3A00%3A00Z&\
                             sig=yt7D5Q6PEBQphG%2F7%2BX6LR7eNIgSup8de%2B21BJ8cXjAE%3D";
/// The container that is there from the start.
pub const CONTAINER: &str = "records";

/// A running emulator. Dropping it kills and reaps the process.
#[derive(Debug)]
pub struct Azurite {
    address: String,
    home: TempDir,
    child: Child,
}

impl Azurite {
    /// An emulator with an empty container.
    ///
    /// # Panics
    /// When it cannot be started.
    #[must_use]
    pub fn start() -> Azurite {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let address = free_address();
        let (host, port) = address.split_once(':').expect("an address has a port");
        let log = File::create(home.path().join("log")).expect("the log can be created");
        let program = "azurite/node_modules/azurite/dist/src/blob/main.js";
        let mut command = Command::new("node");
        command.arg(tool(program, "THETIS_E2E_AZURITE"));
        command.args(["--blobHost", host, "--blobPort", port]);
        command.args(["--disableTelemetry", "--inMemoryPersistence", "--silent"]);
        // Longer than clients keep idle connections, so that no request meets the end of one.
        command.args(["--blobKeepAliveTimeout", "120"]);
        command.env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{KEY}")).current_dir(home.path());
        command.stdin(Stdio::null()).stderr(log.try_clone().expect("a file handle can be cloned"));
        let child = command.stdout(log).spawn().expect("Node.js can be started");
        let mut azurite = Azurite { address, home, child };
        azurite.create_container();
        azurite
    }

    /// The address of objects under `prefix` in `container`, for `thetis serve --objects`.
    #[must_use]
    pub fn url(&self, container: &str, prefix: &str) -> String {
        let endpoint = format!("http://{}/{ACCOUNT}", self.address);
        format!("az://{container}/{prefix}?account={ACCOUNT}&endpoint={endpoint}")
    }

    fn create_container(&mut self) {
        let mut stream = eventually("Azurite listens", || {
            if let Some(status) = self.child.try_wait().expect("its state can be asked") {
                let log = std::fs::read_to_string(self.home.path().join("log"));
                panic!("Azurite ended with {status}:\n{}", log.unwrap_or_default());
            }
            TcpStream::connect(&self.address).ok()
        });
        let request = format!(
            "PUT /{ACCOUNT}/{CONTAINER}?restype=container&{SAS_TOKEN} HTTP/1.1\r\nhost: {}\r\n\
             content-length: 0\r\nconnection: close\r\n\r\n",
            self.address
        );
        stream.write_all(request.as_bytes()).expect("Azurite takes a request");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("Azurite responds");
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    }
}

impl Drop for Azurite {
    fn drop(&mut self) {
        // Already ended is as good as killed.
        let _ignored = self.child.kill();
        let _ignored = self.child.wait();
    }
}
