//! The commands of those who build Thetis. Owns the choice of the command; what each does is in its
//! module. Nothing of the product depends on it, and it depends on nothing of the product.

mod bench;
mod ci;
mod command;
mod compile;
mod conformance;
mod cpu;
mod doc_tests;
mod experiment;
mod lint;
mod needs;
mod package;
mod programs;
mod pulsar;
mod quick;
mod release;
mod report;
mod runner;
mod site;
mod size;
mod spec;
mod tidy;
mod tools;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  test   run tidy, fmt and the tests that need no root and no other servers
  test FILTER...  run only the tests, of any stage, whose names contain a filter
  ci [STAGE...]  run the other stages, or some of them: size, lint, e2e, packages, bench, sim, spec
  release [PART...]  say whether this commit is fit to release: nightly, worst-clients, seeds, faults, bookies, upgrade,
         containers, year
  advisories  look our dependencies up in the list of known vulnerabilities; needs the internet
  install  install what all stages need, and nothing more
  package [--no-training]  make a release archive, a Debian package and a container image in target/dist
  tidy   check the project's rules that no compiler checks
  site   build the manual as a site in target/site, and check its links
  spec   check the specification of the cluster's protocol, and that each of its rules is needed
  experiment NAME  a long run; CONTRIBUTING.md has the options
         seeds node|cluster|coordinators|pulsar|moves|tables|links|regrouping|empty-nodes  new seeds of the simulation
         histories kafka|pulsar|mixed|schemas  new generated histories
         answers kafka|pulsar  the same requests to Thetis and to Apache Kafka or Apache Pulsar
         repeat FILTER...  tests of the suite, again and again with new seeds
         random-faults, moves, table-faults  faults under load
         upgrade [--from VERSION], worst-clients [WORD...], containers, year, balancing, soak, many-delayed, three-nodes, spec
  conformance kafka [--nodes 1|3] [SUITE...]  run the test suites of Kafka's clients on one node and on a cluster, and
         write docs/conformance/kafka.md
  conformance pulsar  run the tests with Pulsar's clients for Python and Java
  conformance programs [NAME...]  run real programs on three nodes: quix, table-view, flink-kafka, flink-pulsar, flink-link,
         mirror-maker
  bench NAME  measure beside rivals: steady, counts, kafka, embedded, object, recovery, aged, move, link, tables; each takes --help.
         `bench plot FILE` draws what was measured. With --rivals, builds RocksDB and raft-engine too";

fn main() -> ExitCode {
    if let Some(users_wrapper) = std::env::var_os(compile::WRAPPING_ENV)
        && std::env::args_os().nth(1).is_some_and(|it| Path::new(&it).ends_with("rustc"))
    {
        eprintln!("xtask: could not start the compiler: {}", compile::wrap_rustc(users_wrapper));
        return ExitCode::FAILURE;
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        ["test"] => Ok(quick::run(&repository())),
        ["test", filters @ ..] if !filters[0].starts_with('-') => {
            Ok(quick::run_some(&repository(), filters))
        }
        ["ci", stages @ ..] => ci::run(&repository(), stages),
        ["release", parts @ ..] => release::run(&repository(), parts),
        ["advisories"] => lint::advisories(&repository()).map(|()| true),
        ["install"] => needs::install_all(&repository()).map(|()| true),
        ["package"] => package::build_and_pack(&repository(), true).map(|()| true),
        ["package", "--no-training"] => {
            package::build_and_pack(&repository(), false).map(|()| true)
        }
        ["site"] => site::build(&repository()).map(|()| true),
        ["spec"] => spec::run(&repository(), spec::Extent::All),
        ["tidy"] => tidy::run(&repository()),
        ["experiment", rest @ ..] => experiment::run(&repository(), rest),
        ["conformance", "kafka", rest @ ..] => conformance::run(&repository(), rest),
        ["conformance", "pulsar"] => pulsar::conformance(&repository()),
        ["conformance", "programs", rest @ ..] => programs::run(&repository(), rest),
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
