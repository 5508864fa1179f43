//! The image of `cargo xtask package` in real containers: the Compose file under Podman, and the chart under a kubelet.
//! The programs are in `clients/python/deployment`, where `machine.py` keeps them apart from this machine.

use std::path::Path;
use std::process::Command;

use thetis_e2e::{repository, say, skip, slots, tool};

use crate::packages::package;

/// The chart of 0.5.0 in the git history.
const RELEASED_CHART: &str = "c0fdcc0b:packaging/helm";
/// The exit code of `machine.py` for a user other than root.
const NOT_ROOT: i32 = 77;

/// The command that runs a program with its arguments on a machine that has Podman and the image.
pub(crate) fn with_podman(program: &[&str]) -> Command {
    let mut command = Command::new(tool("python/bin/python", "THETIS_E2E_PYTHON"));
    command.arg(repository().join("tests/clients/python/deployment/machine.py")).args(program);
    command.arg("--unpacked").arg(tool("podman", "THETIS_E2E_PODMAN"));
    let image = package("-image.tar.gz");
    let name = image.file_name().expect("a package is a file");
    command.arg("--file").arg(&image).arg(Path::new("target/dist").join(name));
    command
}

fn with_all_tools(program: &[&str]) -> Command {
    let mut command = with_podman(program);
    command.arg("--unpacked").arg(tool("containerd", "THETIS_E2E_CONTAINERD"));
    command.arg("--programs").args([
        tool("containers/bin", "THETIS_E2E_CONTAINERS"),
        tool("kubernetes/bin", "THETIS_E2E_KUBERNETES"),
        tool("etcd/usr/bin", "THETIS_E2E_ETCD"),
        tool("seaweedfs/bin", "THETIS_E2E_SEAWEEDFS"),
    ]);
    command
}

/// Not through a `Driver`, whose SIGKILL would leave the cgroups behind. The programs have their own deadlines.
pub(crate) fn run(command: &mut Command) {
    let _weight = slots::take(3 * slots::NODE);
    say(&format!("  $ {command:?}"));
    let status = command.status().expect("the program can be started");
    if status.code() == Some(NOT_ROOT) {
        return skip("needs root, to make namespaces and cgroups");
    }
    assert!(status.success(), "it ended with {status}");
}

#[test]
#[ignore = "long: cargo xtask experiment containers"]
fn the_compose_file_outlasts_kills() {
    run(&mut with_all_tools(&["compose.py"]));
}

#[test]
#[ignore = "long: cargo xtask experiment containers"]
fn the_trial_outlasts_faults() {
    run(&mut with_all_tools(&["chart.py", "faults"]));
}

#[test]
#[ignore = "long: cargo xtask experiment containers"]
fn a_failed_install_is_mended_and_resized() {
    run(&mut with_all_tools(&["chart.py", "changes"]));
}

#[test]
#[ignore = "long: cargo xtask experiment containers"]
fn pods_without_volumes_are_all_lost() {
    run(&mut with_all_tools(&["chart.py", "without_volumes"]));
}

#[test]
#[ignore = "long: cargo xtask experiment containers"]
fn a_secured_cluster_outlasts_a_wrong_upgrade() {
    run(&mut with_all_tools(&["secured.py"]));
}

#[test]
#[ignore = "long: cargo xtask experiment containers"]
fn a_subchart_on_ipv6_outlasts_an_expired_token() {
    run(&mut with_all_tools(&["subchart.py"]));
}

#[test]
#[ignore = "long: cargo xtask experiment containers"]
fn the_last_release_is_upgraded() {
    let binary = std::env::var_os("THETIS_E2E_RELEASED_BINARY");
    let binary = binary.expect("THETIS_E2E_RELEASED_BINARY names the binary of 0.5.0");
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let chart = directory.path().join("chart.tgz");
    let mut git = Command::new("git");
    git.args(["archive", RELEASED_CHART, "--output"]).arg(&chart).current_dir(repository());
    assert!(git.status().expect("git can be started").success(), "git lacks {RELEASED_CHART}");
    let mut command = with_all_tools(&["chart.py", "upgrade"]);
    command.arg("--file").arg(binary).arg("released/thetis");
    run(command.arg("--file").arg(chart).arg("released/chart.tgz"));
}
