//! The Apache Pulsar broker of `bench steady --bookkeeper`. It uses the bookies and the ZooKeeper that Thetis uses.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use thetis_e2e::bookies::Bookies;
use thetis_e2e::pulsar;

/// Each entry goes to all, and two acknowledge it. That is the default of Thetis.
pub(super) const BOOKIES: usize = 3;

/// Sets up the broker's metadata, and returns the command that runs it in the empty directory `home`.
pub(super) fn broker(home: &Path, bookies: &Bookies, address: &str, http: &str) -> Result<Command> {
    let store = format!("zk:{}", bookies.zookeeper());
    let settings = format!(
        "{}metadataStoreUrl={store}\nconfigurationMetadataStoreUrl={store}\nbookkeeperMetadataServiceUri={}\n",
        pulsar::settings(address, http, BOOKIES),
        bookies.url()
    );
    fs::write(home.join("broker.conf"), settings)?;
    let mut setup = pulsar::java(home, "org.apache.pulsar.PulsarClusterMetadataSetup");
    setup.args([
        "--cluster",
        "standalone",
        "--metadata-store",
        &store,
        "--configuration-metadata-store",
        &store,
    ]);
    setup.args(["--existing-bk-metadata-service-uri", &bookies.url()]);
    setup.args([
        "--web-service-url",
        &format!("http://{http}"),
        "--broker-service-url",
        &format!("pulsar://{address}"),
    ]);
    let output = setup.stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "Apache Pulsar's metadata was not set up: {output:?}");
    let mut broker = pulsar::java(home, "org.apache.pulsar.PulsarBrokerStarter");
    broker.args(["--broker-conf", "broker.conf"]);
    Ok(broker)
}
