//! The cluster of `bench steady --production`: `packaging/production.toml`, with the latencies of a cloud. Owns what
//! replaces the file's addresses and paths, and the user of the clients.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Error, Result, ensure};
use serde_json::Value;
use thetis_e2e::disk::{Disk, Kind};
use thetis_e2e::repository;
use thetis_e2e::server::free_address;
use thetis_e2e::wait::eventually;

use super::relay;
use crate::brokers::Broker;
use crate::process::Process;
use crate::tls::Tls;

pub(super) const NODES: usize = 3;
/// Not the administrator, for whom no ACL is checked.
pub(super) const USER: &str = "bench";
pub(super) const PASSWORD: &str = "only-for-this-benchmark";

const FLUSH_DELAY: Duration = Duration::from_millis(1);
const ROUND_TRIP: Duration = Duration::from_millis(1);

/// Mounts a disk with delayed flushes for each node.
pub(super) fn mount_disks(dir: &Path) -> Result<Vec<Disk>> {
    let mount = |node: usize| {
        let path = dir.join(node.to_string());
        fs::create_dir(&path)?;
        let disk = Disk::make(Kind::Large, &path).map_err(Error::msg)?;
        disk.device().expect("a large disk has a device").delay_flushes(FLUSH_DELAY);
        Ok(disk)
    };
    (0..NODES).map(mount).collect()
}

/// Starts the nodes on those disks, and waits until [`USER`] can use them at the addresses of `tls`.
pub(super) fn start(binary: &Path, dir: &Path, tls: &Tls) -> Result<Vec<Broker>> {
    let (login, password) = (dir.join("admin.txt"), dir.join("password.txt"));
    fs::write(&login, format!("admin:{PASSWORD}"))?;
    fs::write(&password, PASSWORD)?;
    let [peers, admins] = [(); 2].map(|()| [(); NODES].map(|()| free_address()));
    let relays = peers.iter().map(|peer| relay::start(peer.clone(), ROUND_TRIP));
    let relays = relays.collect::<Result<Vec<_>, _>>()?;
    let mut brokers = Vec::new();
    for (node, address) in tls.addresses.iter().cloned().enumerate() {
        let mut serve = Command::new(binary);
        serve.args(["serve", "--config"]).arg(repository().join("packaging/production.toml"));
        serve.arg("--data").arg(dir.join(format!("{node}/data")));
        serve.args(["--kafka", &address, "--kafka-advertised", &address, "--admin", &admins[node]]);
        serve.args(["--cluster", &peers[node], "--cluster-advertised", &relays[node]]);
        serve.args(["--join", &relays.join(","), "--rack", &format!("zone-{node}")]);
        serve.args(["--cluster-tls-ca-file", &tls.certificate]);
        for listener in ["cluster", "kafka", "admin"] {
            serve.arg(format!("--{listener}-tls-certificate-file={}", tls.certificate));
            serve.arg(format!("--{listener}-tls-key-file={}", tls.key));
        }
        serve.arg("--access-admin-file").arg(&login);
        // No node is ready before the last one has started.
        let is_ready = |log: &str| node + 1 < NODES || log.lines().any(|line| line == "ready");
        let process = Process::start(&mut serve, &dir.join(format!("{node}.log")), is_ready)?;
        brokers.push(Broker { process, address });
    }

    let administer = |arguments: &[&str]| {
        let mut command = Command::new(binary);
        command.args(arguments).args(["--tls-ca", &tls.certificate, "--login"]).arg(&login);
        let output = command.output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    };
    let admin = format!("--admin=https://{}", admins[0]);
    eventually("each node leads a shard with all replicas", || {
        check_shards(&administer(&["cluster", "status", "--json", &admin])?)
    });
    let password = format!("--password-file={}", password.display());
    administer(&["user", "add", USER, &password, "--server", &tls.addresses[0]])?;
    administer(&[
        "acl",
        "add",
        "--user",
        USER,
        "--topic=*",
        "--group=*",
        "--operation=all",
        &admin,
    ])?;
    Ok(brokers)
}

/// Fails unless each node leads a shard that all others follow.
fn check_shards(status: &[u8]) -> Result<()> {
    let status: Value = serde_json::from_slice(status)?;
    let is_replicated = |shard: &&Value| {
        let replicas = shard["copies"].as_array().into_iter().flatten();
        replicas.filter(|it| it["state"] == "follows").count() == NODES - 1
    };
    let shards = status["shards"].as_array().into_iter().flatten().filter(is_replicated);
    let leaders: BTreeSet<u64> = shards.filter_map(|it| it["owner"].as_u64()).collect();
    ensure!(leaders.len() == NODES, "{status}");
    Ok(())
}
