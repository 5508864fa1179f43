//! Measurements of Thetis beside rivals: in one run, in rounds that take turns, at equal durability, and
//! with everything that was written read back and compared. Owns the choice of the bench; nothing of
//! the product depends on this crate. What was found is in `docs/benchmarks.md`.

mod brokers;
mod embedded;
mod kafka;
mod object;
mod plot;
mod process;
mod recovery;
mod report;
mod steady;
mod tls;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
// Used by all benches under these names.
use thetis_bench::{content, figures};

/// Measurements of Thetis beside rivals.
#[derive(Parser)]
#[command(name = "bench")]
struct Arguments {
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Subcommand)]
enum Bench {
    /// The library beside the plain device and other logs.
    Embedded(embedded::EmbeddedArgs),
    /// One node at full speed, beside the plain device and Apache Kafka.
    Kafka(kafka::KafkaArgs),
    /// Fixed rates with the Java clients, beside Apache Kafka and Apache Pulsar: CPU, memory and latency.
    Steady(steady::SteadyArgs),
    /// Appending to objects and catching up from them, on an S3 server of several latencies.
    ObjectLog(object::ObjectArgs),
    /// Draws what `bench embedded --json` or `bench steady --json` printed.
    Plot(plot::PlotArgs),
    /// Opening again after a kill, and what idle streams cost.
    Recovery(recovery::RecoveryArgs),
    /// The minimal server of `steady`; started by the bench itself.
    #[command(hide = true)]
    Minimal {
        /// Where to listen.
        address: String,
        /// An empty directory.
        dir: PathBuf,
    },
    /// One work of one engine; started by the bench itself.
    #[command(hide = true)]
    Work {
        /// What to do, as JSON.
        work: String,
        /// An empty directory.
        dir: PathBuf,
    },
}

fn main() -> Result<()> {
    match Arguments::parse().bench {
        Bench::Embedded(args) => embedded::run(&args),
        Bench::Kafka(args) => kafka::run(&args),
        Bench::Steady(args) => steady::run(&args),
        Bench::ObjectLog(args) => object::run(&args),
        Bench::Plot(args) => plot::run(&args),
        Bench::Recovery(args) => recovery::run(&args),
        Bench::Minimal { address, dir } => steady::minimal::run(&address, &dir),
        Bench::Work { work, dir } => thetis_bench::work::run(&work, &dir, embedded::open),
    }
}

/// The directory under which benches write: as given, or beside this program.
fn base_dir(given: Option<&Path>) -> Result<PathBuf> {
    let base = match given {
        Some(dir) => dir.to_owned(),
        None => std::env::current_exe()?.with_file_name("bench-data"),
    };
    std::fs::create_dir_all(&base)
        .with_context(|| format!("cannot write to {}", base.display()))?;
    Ok(base)
}
