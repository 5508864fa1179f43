//! Runs the commands of `docs/operations/stateless.md`, with their own ports, in a network and a process tree of their own.
//!
//! `THETIS_E2E_OXIA` names Oxia's program. Without it, etcd keeps the metadata, and the blocks that call Oxia are left out.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use thetis_e2e::etcd::Etcd;
use thetis_e2e::network::Network;
use thetis_e2e::server::program;
use thetis_e2e::{repository, say, slots};

/// Does what the command of Apache Pulsar's distribution does. The test's disk may be fuller than a bookie likes.
const BOOKKEEPER: &str = r#"#!/bin/sh
case $1 in
  bookie) main=server.Main ;;
  autorecovery) main=replication.AutoRecoveryMain ;;
  shell) main=bookie.BookieShell ;;
esac
shift
grep -q diskUsage "$BOOKIE_CONF" || printf 'diskUsageThreshold=0.99\ndiskUsageWarnThreshold=0.98\n' >> "$BOOKIE_CONF"
drivers=org.apache.pulsar.metadata.bookkeeper
exec java -Xmx256m -XX:MaxDirectMemorySize=256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.net.preferIPv4Stack=true \
  -Dbookkeeper.metadata.bookie.drivers=$drivers.PulsarMetadataBookieDriver \
  -Dbookkeeper.metadata.client.drivers=$drivers.PulsarMetadataClientDriver \
  --add-opens=java.base/java.io=ALL-UNNAMED -cp "$JARS/*" org.apache.bookkeeper.$main -conf "$BOOKIE_CONF" "$@"
"#;

/// The guide's loops wait without end.
const RUN_MAX: &str = "40m";

#[test]
#[ignore = "ci: root, pulsar-broker, etcd, nightly"]
fn the_commands_of_the_guide_work() {
    Network::run_in(|network| match network {
        Ok(_network) => run_guide(),
        Err(why) => say(&format!("SKIPPED stateless_guide: needs root, to make a network: {why}")),
    });
}

fn run_guide() {
    let _weight = slots::take(5 * slots::JVM);
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let bin = home.path().join("bin");
    let prepare = || {
        fs::create_dir(&bin)?;
        symlink(program(), bin.join("thetis"))?;
        fs::write(bin.join("bookkeeper"), BOOKKEEPER)?;
        fs::set_permissions(bin.join("bookkeeper"), fs::Permissions::from_mode(0o755))?;
        fs::read_to_string(repository().join("docs/operations/stateless.md"))
    };
    let page = prepare().expect("there is room");
    let mut blocks = Vec::from_iter(crate::readme::blocks(&page, "sh").map(str::to_owned));
    let oxia = std::env::var_os("THETIS_E2E_OXIA");
    oxia.iter().for_each(|it| symlink(it, bin.join("oxia")).expect("there is room"));
    let etcd = oxia.is_none().then(Etcd::start);
    if let Some(at) = etcd.as_ref().map(Etcd::address) {
        blocks.retain(|block| !block.contains("oxia"));
        let urls = format!(
            "THETIS_BOOKKEEPER_URL=etcd://{at}/ledgers THETIS_METADATA_URL=etcd://{at}/thetis"
        );
        blocks
            .insert(0, format!("BOOKIE_METADATA=metadata-store:etcd:http://{at}\nexport {urls}\n"));
    }
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = Command::new("timeout");
    shell.args([
        "--signal=KILL",
        RUN_MAX,
        "unshare",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
    ]);
    shell
        .args(["bash", "-euxc", &blocks.concat()])
        .current_dir(&home)
        .env("XDG_CONFIG_HOME", home.path());
    shell.env("PATH", path).env("JARS", repository().join(".tools/pulsar-broker"));
    let log = fs::File::create(home.path().join("log")).expect("there is room");
    let status = shell.stdout(log.try_clone().expect("it is a file")).stderr(log).status();
    let said = fs::read_to_string(home.path().join("log")).expect("it is text");
    assert!(status.expect("bash runs").success(), "{said}");
    let written = if oxia.is_some() { "700" } else { "400" };
    assert!(said.lines().any(|line| line == written), "{said}");
}
