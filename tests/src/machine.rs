//! A copy of this machine for one script. Whatever the script installs, starts or listens on is gone when it ends, also
//! if the test is killed: the copy is a layer in memory over this machine's files, with processes and a network of its
//! own.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::{repository, skip};

/// Makes the copy and runs the script. `$1` is an empty directory, `$2` the repository, `$3` the directory that both
/// share, `$4` the script.
const SETUP: &str = r#"
set -eu
copy() {
    mkdir -p "$changes/$1" "$changes/work-$1"
    mount -t overlay -o "lowerdir=$2,upperdir=$changes/$1,workdir=$changes/work-$1" overlay "$3"
}
changes=$1
mount -t tmpfs -o mode=755 tmpfs "$changes"
mkdir "$changes/root"
copy system / "$changes/root"
cd "$changes/root"
mount -t proc proc proc
mount --rbind /dev dev
mkdir -p ".$2" ".$3"
# The repository may be on another file system than the root.
copy repository "$2" ".$2"
mount --bind "$3" ".$3"
ip link set lo up
exec chroot . bash -c 'echo "the copy is there"; cd "$0"; eval "$1"' "$3" "$4"
"#;

/// Runs a bash script as root in a copy of this machine. It starts in `home`, which it shares with the machine, and stops
/// at the first command that fails. Returns what it printed; `None`, with a message, where no copy can be made.
///
/// # Panics
/// When the script fails: with all that it printed.
#[must_use]
pub fn run_apart(home: &Path, script: &str) -> Option<String> {
    let place = tempfile::tempdir().expect("a temporary directory can be made");
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "--ipc", "--uts", "--pid", "--fork", "--kill-child"]);
    command.args(["sh", "-c", SETUP, "copy"]).arg(place.path()).arg(repository()).arg(home);
    command.arg(format!("set -euo pipefail\nexec 2>&1\n{script}")).stdin(Stdio::null());
    // What cargo tells its tests is not meant for the script. With other profiles, cargo would compile everything again.
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let is_kept = name == "CARGO_HOME" || name.starts_with("CARGO_PROFILE_");
        if name.starts_with("CARGO_") && !is_kept || name.starts_with("THETIS_") {
            command.env_remove(name.as_ref());
        }
    }
    let output = command.output();
    let Some(said) = output.as_ref().ok().and_then(said_by_script) else {
        let why = match &output {
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
            Err(error) => error.to_string(),
        };
        skip(&format!(" needs root, to make a copy of this machine: {why}"));
        return None;
    };
    let status = output.expect("it said something").status;
    assert!(status.success(), "{status}:\n{script}\nprinted:\n{said}");
    Some(said)
}

/// What the script itself printed, if it was started.
fn said_by_script(output: &Output) -> Option<String> {
    let said = String::from_utf8_lossy(&output.stdout);
    said.strip_prefix("the copy is there\n").map(str::to_owned)
}
