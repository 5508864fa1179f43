//! The binary as a client and as a demo. Each test has a home directory of its own, so none sees the user's profiles.

mod addresses;
mod connecting;
mod demo;
mod records;

use std::fs::File;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;
use thetis_e2e::server::run;

/// A user's shell. Words of a line are separated by single spaces.
struct Shell {
    home: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    fn new() -> Shell {
        Shell { home: TempDir::new().expect("a directory can be made"), variables: Vec::new() }
    }

    fn export(&mut self, name: &'static str, value: &str) {
        self.variables.push((name, value.to_owned()));
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.home.path().join(name), text).expect("a file can be written");
    }

    fn command(&self, line: &str) -> Command {
        let (home, mut words) = (self.home.path(), line.split(' '));
        let mut command = run(words.next().expect("a line has a word"));
        command.args(words).current_dir(home).envs(self.variables.clone());
        command.env("XDG_CONFIG_HOME", home).env("TMPDIR", home);
        command
    }

    /// Stdout and stderr of a command that has to end with `code`.
    #[track_caller]
    fn ends(&self, mut command: Command, code: i32) -> [String; 2] {
        let output = command.output().expect("the program can be run");
        let said =
            [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        assert_eq!(output.status.code(), Some(code), "{command:?}: {said:?}");
        said
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.pipe("", line)
    }

    #[track_caller]
    fn pipe(&self, input: &str, line: &str) -> String {
        self.write("stdin", input);
        let mut command = self.command(line);
        command.stdin(File::open(self.home.path().join("stdin")).expect("it was written"));
        let [stdout, _] = self.ends(command, 0);
        stdout
    }

    #[track_caller]
    fn json(&self, line: &str) -> Vec<Value> {
        let stdout = self.ok(&format!("{line} --json"));
        stdout.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    }

    #[track_caller]
    fn fails(&self, line: &str, code: i32, why: &str) {
        let [_, stderr] = self.ends(self.command(line), code);
        assert!(stderr.contains(why), "{line} should say {why:?}: {stderr}");
    }
}

fn signal(process: impl ToString, name: &str) {
    let sent = Command::new("kill").args(["-s", name, &process.to_string()]).status();
    assert!(sent.expect("kill can be run").success());
}
