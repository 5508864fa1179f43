//! A wall clock for one node, from libfaketime. The node's monotonic clock and the machine's clocks stay as they are.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::server::{Server, program};

const PRELOAD: &str = "LD_PRELOAD";

/// The path of libfaketime.
///
/// # Errors
/// Why it would have no effect on the program under test.
pub fn library() -> Result<String, String> {
    let output = |command: &mut Command| match command.output() {
        Ok(output) => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        Err(error) => Err(format!("{command:?}: {error}")),
    };
    if !output(Command::new("ldd").arg(program()))?.contains("libc.so") {
        let program = program().display().to_string();
        return Err(format!("{program} is static, and ignores libfaketime; use `cargo build`"));
    }
    output(Command::new("faketime").args(["-m", "-f", "+0", "printenv", PRELOAD]))
}

/// The file that tells a node how wrong its clock is.
pub struct FakeClock(PathBuf);

impl FakeClock {
    /// Gives a node this clock from its next start on. `library` is from [`library`], and `offset` as for [`FakeClock::set`].
    pub fn attach(node: &mut Server, library: &str, offset: &str) -> FakeClock {
        let clock = FakeClock(node.data().expect("it has a directory").with_file_name("clock"));
        clock.set(offset);
        for (name, value) in [
            (PRELOAD, library),
            ("FAKETIME_TIMESTAMP_FILE", clock.0.to_str().expect("it is text")),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME_DISABLE_SHM", "1"),
            ("NO_FAKE_STAT", "1"),
        ] {
            node.add_variable(name, value);
        }
        clock
    }

    /// Within a second, the clock jumps to an offset such as `+30d` or `-3h`.
    pub fn set(&self, offset: &str) {
        // The node must never read half a file.
        let next = self.0.with_extension("next");
        fs::write(&next, format!("{offset}\n")).expect("it can be written");
        fs::rename(next, &self.0).expect("it can be renamed");
    }

    /// Corrects the clock. The node's next start is without the library, which slows it down.
    pub fn detach(self, node: &mut Server) {
        self.set("+0");
        node.add_variable(PRELOAD, "");
    }
}
