//! Runs a test again in a process of its own, to count what a process has, or to kill it.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The variable that tells a test that it was run again, and in which directory.
const AGAIN: &str = "OWN_PROCESS_DIR";

/// The directory of a test that runs in a process of its own, there.
pub(crate) fn given() -> Option<PathBuf> {
    std::env::var_os(AGAIN).map(PathBuf::from)
}

/// `test` of this program, in a process of its own. The name must be exact: a process that finds no test succeeds.
pub(crate) fn again(test: &str, dir: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("a test knows its program"));
    command.args(["--exact", test, "--nocapture", "--include-ignored"]).env(AGAIN, dir);
    command
}

/// Runs `body` in a process of its own, in a new directory.
pub(crate) fn alone(test: &str, body: impl FnOnce(&Path)) {
    if let Some(dir) = given() {
        return body(&dir);
    }
    let dir = tempfile::tempdir().expect("there is a temporary directory");
    let output = again(test, dir.path()).output().expect("a test can start itself");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{output:?}");
}
