//! The listeners with TLS of the servers that are measured. Owns their addresses and their one certificate.

use std::fs;
use std::path::Path;

use anyhow::Result;
use thetis_e2e::server::free_address;

/// An address for each node, and the paths of PEM files.
pub(crate) struct Tls {
    pub(crate) addresses: Vec<String>,
    /// Signed by itself, so clients trust this file.
    pub(crate) certificate: String,
    pub(crate) key: String,
    /// Both in one file, as Apache Kafka takes them.
    pub(crate) key_store: String,
}

impl Tls {
    /// Writes the files to `dir`.
    pub(crate) fn create(dir: &Path, nodes: usize) -> Result<Tls> {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let write = |name: &str, text: &str| -> Result<String> {
            fs::write(dir.join(name), text)?;
            Ok(dir.join(name).display().to_string())
        };
        Ok(Tls {
            addresses: (0..nodes).map(|_| free_address()).collect(),
            certificate: write("certificate.pem", &certificate)?,
            key: write("key.pem", &key)?,
            key_store: write("key-store.pem", &format!("{key}{certificate}"))?,
        })
    }
}
