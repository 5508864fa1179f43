//! `bench pulsar`: the server beside Apache Pulsar, both flushing before they answer. Owns which loads are compared.

mod load;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use thetis_e2e::pulsar;
use thetis_e2e::server::free_address;

use crate::kafka::broker::{self, Broker};
use crate::process::Process;
use crate::report::{Bar, Better, Line, Subject};
use load::{Load, MESSAGE_BYTES, Measured};

/// Arguments of `bench pulsar`.
#[derive(Args, Debug)]
pub(crate) struct PulsarArgs {
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
    /// How often each side carries each load.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// MiB that each load at full speed writes; loads without batches write a quarter.
    #[arg(long, default_value_t = 128)]
    mib: usize,
    /// How long each load at a fixed rate lasts.
    #[arg(long, default_value_t = 5)]
    seconds: usize,
    /// Do not start Apache Pulsar.
    #[arg(long)]
    alone: bool,
    /// Where to write; beside this program unless given. Its file system is what is measured.
    #[arg(long)]
    dir: Option<PathBuf>,
}

fn loads(args: &PulsarArgs) -> [Load; 6] {
    let messages = (args.mib << 20) / MESSAGE_BYTES;
    let fast = |topics: usize, batch: usize| Load {
        topics,
        batch,
        sends: messages.div_ceil(topics * batch.max(4)),
        rate: None,
    };
    let paced = |rate| Load { topics: 1, batch: 1, sends: rate * args.seconds, rate: Some(rate) };
    [fast(1, 1), fast(8, 1), fast(1, 100), fast(8, 100), paced(1_000), paced(10_000)]
}

/// Runs all loads against brokers that live as long as the bench.
pub(crate) fn run(args: &PulsarArgs) -> Result<()> {
    let base = crate::base_dir(args.dir.as_deref())?;
    let (our_dir, their_dir) = (tempfile::tempdir_in(&base)?, tempfile::tempdir_in(&base)?);
    let [ours, theirs, http] = [free_address(), free_address(), free_address()];
    let process =
        broker::ours(our_dir.path(), &["--durability", "disk", "--pulsar", &ours])?.process;
    let mut brokers = vec![Broker { process, address: ours.parse()? }];
    if !args.alone {
        let mut java = pulsar::command(their_dir.path(), &theirs, &http);
        let (process, ()) = Process::start(&mut java, &their_dir.path().join("log"), |_log| {
            std::thread::sleep(Duration::from_millis(500));
            pulsar::is_ready(&http).then_some(())
        })?;
        brokers.push(Broker { process, address: theirs.parse()? });
    }
    let print = |work: &str, unit, better, bar, sides: Vec<Vec<f64>>| {
        let subject = Subject { work, durability: "disk", unit, better };
        match sides.get(1) {
            Some(theirs) => Line::beside(&subject, &sides[0], "apache-pulsar", theirs, Some(bar)),
            None => Line::alone(&subject, &sides[0]),
        }
        .print(args.json)
    };
    for (number, load) in loads(args).iter().enumerate() {
        let mut sides = vec![Vec::new(); brokers.len()];
        for round in 0..=args.rounds {
            for (broker, rounds) in brokers.iter().zip(&mut sides) {
                // What one broker has left in the page cache must not be written in the other's turn.
                rustix::fs::sync();
                rounds.push(load.run(broker.address, &format!("load-{number}-{round}"))?);
            }
        }
        // The first round is not counted: a JVM compiles as it runs.
        let of = |figure: fn(&Measured) -> f64| {
            sides.iter().map(|rounds| rounds[1..].iter().map(figure).collect()).collect()
        };
        if let Some(rate) = load.rate {
            let work = format!("{rate} messages/s: receipt p99");
            print(&work, "us", Better::Less, Bar::at_most(0.5), of(|it| it.receipt_p99_us))?;
            continue;
        }
        for (act, sides) in
            [("produce", of(|it| it.produce_mb_per_s)), ("consume", of(|it| it.consume_mb_per_s))]
        {
            let work = format!("{} topics, batches of {}: {act}", load.topics, load.batch);
            print(&work, "MB/s", Better::More, Bar::at_least(3.0), sides)?;
        }
    }
    let peaks = brokers.iter().map(|it| Ok(vec![it.process.resident_peak_bytes()? / 1e6]));
    print("peak memory", "MB", Better::Less, Bar::at_most(0.2), peaks.collect::<Result<_>>()?)
}
