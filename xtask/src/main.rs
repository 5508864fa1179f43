//! The commands of those who build Thetis. Owns the choice of the command; what each does is in its
//! module. Nothing of the product depends on it, and it depends on nothing of the product.

mod bench;
mod command;
mod conformance;
mod count;
mod experiment;
mod package;
mod pulsar;
mod spec;
mod test;
mod tidy;
mod tools;

use std::path::PathBuf;
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  test   install what the tests need, then run every check and every test
  install  install what the tests need, and nothing more
  package  make a release archive, a Debian package and a container image in target/dist
  tidy   check the house rules that no compiler checks
  spec   check the specification of the cluster's protocol, and that each of its rules is needed
  experiment  `kills`, `power-cuts`, `device-errors`, `flipped-bits`, `soak`, `seeds`: what the tests do
         a little of, done much of; --times says how much, or how many minutes. `kafka-answers`: the same requests to
         Apache Kafka and to Thetis. `spec`: large models of the specification
  conformance kafka  run the test suites of Kafka's clients and write docs/conformance/kafka.md; with names of suites,
         run only these
  conformance pulsar  run the tests with Pulsar's clients for Python and Java; `experiment pulsar-answers` and
         `bench pulsar` compare with Apache Pulsar
  bench  measure beside rivals: `bench embedded`, `bench kafka`, `bench cluster`, `bench text`,
         `bench topics`, `bench recovery`, `bench object`, `bench profiles`, `bench engines`; each takes --help.
         `bench plot FILE` draws what was measured. With --rivals, builds RocksDB and raft-engine too";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        ["test"] => test::run(&repository()),
        ["install"] => tools::install(&repository()).map(|()| true),
        ["package"] => package::run(&repository()),
        ["spec"] => spec::run(&repository()),
        ["tidy"] => tidy::run(&repository()),
        ["experiment", rest @ ..] => experiment::run(&repository(), rest),
        ["conformance", "kafka", rest @ ..] => conformance::run(&repository(), rest),
        ["conformance", "pulsar"] => pulsar::conformance(&repository()),
        ["bench", rest @ ..] => bench::run(&repository(), rest),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The directory of the repository.
fn repository() -> PathBuf {
    let mut path = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    path.pop();
    path
}
