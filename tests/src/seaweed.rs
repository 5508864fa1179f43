//! SeaweedFS as a second S3 server: its master, volume server, filer and gateway in one process, all on loopback.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use crate::s3::{BUCKET, CREDENTIALS};
use crate::server::free_address;
use crate::tool;

/// The ports of its inner services, which stay the same after a restart.
#[derive(Debug)]
pub(crate) struct Seaweed {
    filer: String,
    ports: Vec<String>,
}

fn port(name: &str, address: &str) -> String {
    format!("-{name}={}", address.split_once(':').expect("an address has a port").1)
}

impl Seaweed {
    pub(crate) fn new(gateway: &str) -> Seaweed {
        let filer = free_address();
        let others = [
            "master.port",
            "master.port.grpc",
            "volume.port",
            "volume.port.grpc",
            "filer.port.grpc",
            "s3.port.grpc",
        ];
        let mut ports = others.map(|name| port(name, &free_address())).to_vec();
        ports.extend([port("filer.port", &filer), port("s3.port", gateway)]);
        Seaweed { filer, ports }
    }

    pub(crate) fn command(&self, data: &Path) -> Command {
        let mut command = Command::new(tool("seaweedfs/bin", "THETIS_E2E_SEAWEEDFS").join("weed"));
        command.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-master.peers=none", "-master.telemetry=false", "-volume.max=100"]);
        command.args([
            "-s3",
            "-s3.port.iceberg=0",
            "-s3.localSocket=s3.sock",
            "-filer.localSocket=filer.sock",
        ]);
        command.args(&self.ports).envs(CREDENTIALS).current_dir(data);
        command
    }

    /// Stores a file in the bucket. That creates the bucket, and shows that the volume server is ready.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        let (mut filer, mut response) = (TcpStream::connect(&self.filer)?, String::new());
        write!(filer, "PUT /buckets/{BUCKET}/ready HTTP/1.0\r\ncontent-length: 1\r\n\r\n1")?;
        filer.read_to_string(&mut response)?;
        if response.starts_with("HTTP/1.0 2") { Ok(()) } else { Err(io::Error::other(response)) }
    }
}
