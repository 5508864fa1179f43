//! Checks that every `thetis` command in the manual's shell blocks is accepted. `tests/e2e/guides.rs` runs those that need
//! only a cluster.

use std::fs;
use std::path::Path;

use super::Cli;

/// Values for the placeholders whose form is checked.
const PLACEHOLDERS: [(&str, &str); 7] = [
    ("PARTITION", "0"),
    ("OFFSET", "0"),
    ("NUMBER", "1"),
    ("$HOST", "one.example"),
    ("BUCKET", "bucket"),
    (" URL", " s3://bucket/prefix"),
    (" ...", ""),
];

const SHELL_OPERATORS: [&str; 7] = ["|", "&", "&&", ">", ">>", "2>", "<"];

/// The tutorial has loops, and a test runs all of it. Walrus's flags have a parser of their own.
const LEFT_OUT: [&str; 2] = ["tutorial.md", "operations/from-walrus.md"];

/// The words of each `thetis` command in a page.
fn commands(page: &str) -> Vec<Vec<String>> {
    let blocks = page.split("```").skip(1).step_by(2).filter_map(|it| it.strip_prefix("sh\n"));
    let script = String::from_iter(blocks).replace("\\\n", "");
    let script = PLACEHOLDERS.iter().fold(script, |all, (name, value)| all.replace(name, value));
    let mut commands = Vec::new();
    for words in script.lines().filter_map(shlex::split) {
        let parts = words.split(|word| SHELL_OPERATORS.contains(&word.as_str()));
        commands
            .extend(parts.filter(|it| it.first().is_some_and(|it| it == "thetis")).map(Vec::from));
    }
    commands
}

#[test]
fn every_command_in_the_manual_is_accepted() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let summary = fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    let pages = summary.lines().filter_map(|it| it.split_once("](")?.1.strip_suffix(')'));
    let mut parser = Cli::parser();
    let (mut checked, mut refused) = (0, Vec::new());
    for page in pages.filter(|it| !it.is_empty() && !LEFT_OUT.contains(it)) {
        for words in commands(&fs::read_to_string(docs.join(page)).unwrap()) {
            checked += 1;
            // Asking for help is an error too, which goes to stdout.
            let error = parser.try_get_matches_from_mut(&words).err().filter(|it| it.use_stderr());
            refused.extend(error.map(|it| format!("{page}: {}\n{it}", words.join(" "))));
        }
    }
    assert!(refused.is_empty(), "{}", refused.join("\n"));
    assert!(checked > 100, "only {checked} commands were found");
}
