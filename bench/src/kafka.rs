//! `bench kafka`: one node at full speed, beside the plain device and Apache Kafka.
//! Owns which loads are compared.
//!
//! Ours is there twice: flushing before it answers (`disk`), as the device does, and answering when the operating
//! system has the bytes (`os`), as Apache Kafka does by default. So one comparison is of what each does as it comes,
//! the other of equal durability.

mod connection;
mod load;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;

use crate::brokers::{self, Broker, our_binary, start_ours};
use crate::report::{Better, Line, Subject};
use load::{Load, Measured};

/// Arguments of `bench kafka`.
#[derive(Args, Debug)]
pub(crate) struct KafkaArgs {
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
    /// How often each side carries each load.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// MiB that each load writes, of all connections; loads of small batches write less.
    #[arg(long, default_value_t = 128)]
    mib: usize,
    /// Run only the loads whose name contains this.
    #[arg(long, default_value = "", hide_default_value = true)]
    only: String,
    /// Do not start Apache Kafka.
    #[arg(long)]
    alone: bool,
    /// Compare with this other build of the server, and with nothing else.
    #[arg(long, value_name = "BINARY", conflicts_with = "alone")]
    before: Option<PathBuf>,
    /// Where to write; beside this program unless given. Its file system is what is measured.
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// It answers when the operating system has the bytes, while ours has flushed them.
const APACHE: &str = "apache-kafka(os)";
/// Batches of one load at most; the small ones would take too long otherwise.
const BATCHES_MAX: usize = 4_000;

/// A figure of a load.
struct View {
    what: &'static str,
    unit: &'static str,
    better: Better,
    figure: fn(&Measured) -> f64,
}

const VIEWS: [View; 5] = [
    View {
        what: "produce",
        unit: "MB/s",
        better: Better::More,
        figure: |measured| measured.produce_mb_per_s,
    },
    View {
        what: "produce",
        unit: "records/s",
        better: Better::More,
        figure: |measured| measured.records_per_s,
    },
    View {
        what: "ack p50",
        unit: "us",
        better: Better::Less,
        figure: |measured| measured.ack_p50_us,
    },
    View {
        what: "ack p99",
        unit: "us",
        better: Better::Less,
        figure: |measured| measured.ack_p99_us,
    },
    View {
        what: "consume",
        unit: "MB/s",
        better: Better::More,
        figure: |measured| measured.consume_mb_per_s,
    },
];

/// A side of ours, and what it measured of the load under way.
struct Ours {
    broker: Broker,
    durability: &'static str,
    rounds: Vec<Measured>,
}

/// Runs all loads against brokers that live as long as the bench.
pub(crate) fn run(args: &KafkaArgs) -> Result<()> {
    let base = crate::base_dir(args.dir.as_deref())?;
    let mut loads = loads(args.mib);
    loads.retain(|load| name(load).contains(&args.only));
    anyhow::ensure!(!loads.is_empty(), "no load has {:?} in its name", args.only);
    if let Some(before) = &args.before {
        return loads.iter().try_for_each(|load| beside_build(before, load, &base, args));
    }
    let temporary = |prefix| tempfile::Builder::new().prefix(prefix).tempdir_in(&base);
    let (our_dirs, their_dir, plain_dir) =
        ([temporary("disk-")?, temporary("os-")?], temporary("kafka-")?, temporary("plain-")?);
    let sides = our_dirs.iter().zip(["disk", "os"]).map(|(dir, durability)| {
        let broker = start_ours(&our_binary()?, dir.path(), &["--durability", durability])?;
        anyhow::Ok(Ours { broker, durability, rounds: Vec::new() })
    });
    let mut sides = sides.collect::<Result<Vec<Ours>>>()?;
    let apache = if args.alone { None } else { brokers::apache(their_dir.path(), 1, None)?.pop() };
    for load in loads {
        let batches = load.prepare()?;
        let (mut plain, mut their) = (Vec::new(), Vec::new());
        // One round more than is counted, so that nobody is measured cold: a JVM compiles as it runs.
        for round in 0..=args.rounds {
            let Load { connections, batch_records, in_flight, .. } = load;
            let prefix = format!("c{connections}-b{batch_records}-f{in_flight}-r{round}");
            // What is left to write after producing must not take the processors of whoever is measured next.
            let carry = |address: &str| load.watched(address, &prefix, &batches, rustix::fs::sync);
            for side in &mut sides {
                side.rounds.push(carry(&side.broker.address)?);
            }
            plain.push(load.device(plain_dir.path(), &batches)?);
            if let Some(apache) = &apache {
                their.push(carry(&apache.address)?);
            }
        }
        let rivals = [("device", &plain[1..]), (APACHE, their.get(1..).unwrap_or_default())];
        for side in &mut sides {
            compare(&load, side.durability, &side.rounds[1..], &rivals, args.json)?;
            side.rounds.clear();
        }
    }
    for Ours { broker, durability, .. } in sides {
        memory(&broker, durability, apache.as_ref(), args.json)?;
    }
    Ok(())
}

/// Carries a load beside another build. Differences are small, so the two take turns at going first.
fn beside_build(before: &Path, load: &Load, base: &Path, args: &KafkaArgs) -> Result<()> {
    let batches = load.prepare()?;
    for durability in ["disk", "os"] {
        let (our_dir, their_dir) = (tempfile::tempdir_in(base)?, tempfile::tempdir_in(base)?);
        let flags = ["--durability", durability];
        let brokers = [
            start_ours(&our_binary()?, our_dir.path(), &flags)?,
            start_ours(before, their_dir.path(), &flags)?,
        ];
        let mut sides = [Vec::new(), Vec::new()];
        for round in 0..=args.rounds {
            for side in [round % 2, 1 - round % 2] {
                rustix::fs::sync();
                sides[side].push(load.broker(
                    &brokers[side].address,
                    &format!("r{round}"),
                    &batches,
                )?);
            }
        }
        let [ours, theirs] = &sides;
        compare(load, durability, &ours[1..], &[("before", &theirs[1..])], args.json)?;
    }
    Ok(())
}

/// Prints what a side of ours measured beside each rival that ran.
fn compare(
    load: &Load,
    durability: &str,
    ours: &[Measured],
    rivals: &[(&str, &[Measured])],
    json: bool,
) -> Result<()> {
    for View { what, unit, better, figure } in &VIEWS {
        let work = format!("{}, {what}", name(load));
        let subject = Subject { work: &work, durability, unit, better: *better };
        let figures = |side: &[Measured]| side.iter().map(figure).collect::<Vec<f64>>();
        for (rival, theirs) in rivals.iter().filter(|(_, theirs)| !theirs.is_empty()) {
            Line::beside(&subject, &figures(ours), rival, &figures(theirs), None).print(json)?;
        }
    }
    Ok(())
}

fn memory(ours: &Broker, durability: &str, apache: Option<&Broker>, json: bool) -> Result<()> {
    let subject =
        Subject { work: "memory at its peak", durability, unit: "MB", better: Better::Less };
    let megabytes = |broker: &Broker| anyhow::Ok(broker.process.resident_peak_bytes()? / 1e6);
    let our = [megabytes(ours)?];
    match apache {
        Some(apache) => Line::beside(&subject, &our, APACHE, &[megabytes(apache)?], None),
        None => Line::alone(&subject, &our),
    }
    .print(json)
}

fn name(load: &Load) -> String {
    let Load { connections, batch_records, in_flight, .. } = load;
    let connections =
        if *connections == 1 { "1 client".to_owned() } else { format!("{connections} clients") };
    format!("{connections}, {batch_records} KiB batches, {in_flight} in flight")
}

fn loads(mib: usize) -> Vec<Load> {
    let load = |connections: usize, batch_records: usize, in_flight| {
        let batches = (mib << 10) / (connections * batch_records);
        let batches = batches.min(BATCHES_MAX / connections).max(1);
        Load { connections, batch_records, in_flight, batches }
    };
    vec![
        load(1, 1, 1),
        load(1, 16, 5),
        load(8, 16, 5),
        load(8, 128, 5),
        load(1, 1000, 5),
        load(4, 1000, 5),
    ]
}
