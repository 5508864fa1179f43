//! `bench steady`: what a fixed rate costs the servers, and how long records take, with the Java clients of Kafka and of
//! Pulsar. Owns the loads and what is compared; `steady/servers.rs` starts the servers, and `bench/steady/` has the clients.

mod clients;
mod servers;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};

use crate::figures::median;
use crate::report::{Bar, Better, Line, Subject};
use clients::{Clients, Program, Response};
use servers::Servers;

const RECORD_BYTES: f64 = 1024.0;
/// Records that a consumer reads again, if there are so many: 256 MiB.
const READ_RECORDS_MAX: u64 = 1 << 18;

/// Arguments of `bench steady`.
#[derive(Args, Debug)]
pub(crate) struct SteadyArgs {
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
    /// How often each side carries each load.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How long a round lasts.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Seconds for which each side carries each load before it is measured.
    #[arg(long, default_value_t = 30)]
    warm_up: u64,
    /// The sizes of clusters.
    #[arg(long, num_args = 1.., default_values_t = [1, 3])]
    nodes: Vec<usize>,
    /// The protocols.
    #[arg(long, num_args = 1.., value_enum, default_values_t = [Protocol::Kafka, Protocol::Pulsar])]
    protocols: Vec<Protocol>,
    /// Only the loads whose names contain this.
    #[arg(long, default_value = "")]
    only: String,
    /// Start neither Apache Kafka nor Apache Pulsar.
    #[arg(long)]
    alone: bool,
    /// Compare with this other build of the server instead.
    #[arg(long, value_name = "BINARY", conflicts_with = "alone")]
    before: Option<PathBuf>,
    /// Where to write; beside this program unless given. Its file system is what is measured.
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Protocol {
    Kafka,
    Pulsar,
}

/// Records of 1 KiB for one topic.
struct Load {
    name: &'static str,
    partitions: u64,
    records_per_s: u64,
    /// The most that a producer puts into a batch.
    batch_bytes: u64,
    /// Each record has a key of its own, which spreads the records of a moment over all partitions.
    is_keyed: bool,
    /// Each has a connection of its own. If there are several, each writes to one partition.
    producers: u64,
    /// Each gets all records.
    consumers: u64,
    /// Whether a further consumer reads from the start: alone, and then beside the load.
    is_read_again: bool,
    /// Whether nothing is sent once all consumers are there. It is measured on one node only.
    is_idle: bool,
}

impl Load {
    fn topic(&self) -> String {
        self.name.replace(' ', "-")
    }
}

const KEYED: Load = Load {
    name: "100 partitions",
    partitions: 100,
    records_per_s: 5_000,
    batch_bytes: 16 << 10,
    is_keyed: true,
    producers: 1,
    consumers: 1,
    is_read_again: false,
    is_idle: false,
};

/// The heaviest come last: a server may take long to recover from them.
const LOADS: [Load; 5] = [
    Load { is_read_again: true, ..KEYED },
    Load {
        name: "large batches",
        partitions: 16,
        records_per_s: 20_000,
        batch_bytes: 128 << 10,
        is_keyed: false,
        producers: 1,
        consumers: 3,
        is_read_again: true,
        is_idle: false,
    },
    Load { name: "1000 connections", partitions: 16, is_keyed: false, producers: 1_000, ..KEYED },
    Load { name: "1000 partitions", partitions: 1_000, ..KEYED },
    Load {
        name: "1000 idle consumers",
        partitions: 1,
        records_per_s: 1,
        consumers: 1_000,
        is_idle: true,
        ..KEYED
    },
];

/// What one command to the clients showed.
struct Measured {
    cpu_s_per_gb: f64,
    memory_mb: f64,
    /// p50, p99 and p99.9.
    latencies_ms: [f64; 3],
}

/// Runs all loads on servers that live as long as their protocol and size are measured.
pub(crate) fn run(args: &SteadyArgs) -> Result<()> {
    let base = crate::base_dir(args.dir.as_deref())?;
    let program = Program::compile(&base)?;
    let binary = crate::brokers::our_binary()?;
    for &nodes in &args.nodes {
        for &protocol in &args.protocols {
            let mut sides = vec![Servers::ours("thetis", &binary, &base, protocol, nodes)?];
            if let Some(before) = &args.before {
                sides.push(Servers::ours("before", before, &base, protocol, nodes)?);
            } else if !args.alone {
                sides.push(Servers::apache(&base, protocol, nodes)?);
            }
            let is_wanted =
                |load: &&Load| load.name.contains(&args.only) && (nodes == 1 || !load.is_idle);
            for load in LOADS.iter().filter(is_wanted) {
                let work = format!("{protocol:?}, {nodes} nodes, {}", load.name);
                let start = |servers| {
                    let clients = program.start(servers, load)?;
                    let reader = load.is_read_again.then(|| program.start_reader(servers, load));
                    Ok(Side { servers, clients, reader: reader.transpose()? })
                };
                let sides = sides.iter().map(start).collect::<Result<_>>()?;
                let mut comparison = Comparison { args, protocol, work, sides };
                if load.is_idle { comparison.run_idle() } else { comparison.run(load) }?;
            }
        }
    }
    Ok(())
}

/// One load on Thetis, which is the first side, and on its rival.
struct Comparison<'a> {
    args: &'a SteadyArgs,
    protocol: Protocol,
    work: String,
    sides: Vec<Side<'a>>,
}

struct Side<'a> {
    servers: &'a Servers,
    clients: Clients,
    /// Of a load that is read again.
    reader: Option<Clients>,
}

/// What the clients of a side do in a round.
#[derive(Clone, Copy)]
enum Act {
    /// Carry the load for so many seconds.
    Run(u64),
    /// Read so many records from the start.
    Read(u64),
    /// Both at once.
    CatchUp { seconds: u64, records: u64 },
}

impl Side<'_> {
    /// The response is that of the load, if it runs.
    fn perform(&mut self, act: Act) -> Result<Response> {
        let reader = self.reader.as_mut().context("this load is not read again");
        match act {
            Act::Run(seconds) => self.clients.ask(&format!("run {seconds}")),
            Act::Read(records) => reader?.ask(&format!("read {records}")),
            Act::CatchUp { seconds, records } => {
                let reader = reader?;
                reader.send(&format!("read {records}"));
                let response = self.clients.ask(&format!("run {seconds}"));
                reader.response().and(response)
            }
        }
    }
}

/// The rounds of each side.
type Rounds = Vec<Vec<Measured>>;

impl Comparison<'_> {
    fn run(&mut self, load: &Load) -> Result<()> {
        let SteadyArgs { rounds, seconds, warm_up, .. } = *self.args;
        let (write_back, forget) = (Servers::write_back, Servers::forget_files);
        self.take_turns(1, write_back, Act::Run(warm_up))?;
        let steady = self.take_turns(rounds, write_back, Act::Run(seconds))?;
        let (p99_bar, memory_bar) = match self.protocol {
            Protocol::Kafka => (Bar::at_most(1.0), Some(Bar::at_most(0.5))),
            Protocol::Pulsar => (Bar::at_most(0.5), None),
        };
        self.print("CPU", "s/GB", Some(Bar::at_most(0.33)), &steady, |it| it.cpu_s_per_gb)?;
        self.print("memory", "MB", memory_bar, &steady, |it| it.memory_mb)?;
        self.print("p50", "ms", None, &steady, |it| it.latencies_ms[0])?;
        self.print("p99", "ms", Some(p99_bar), &steady, |it| it.latencies_ms[1])?;
        self.print("p99.9", "ms", None, &steady, |it| it.latencies_ms[2])?;
        if !load.is_read_again {
            return Ok(());
        }
        let written = load.records_per_s * (warm_up + seconds * rounds as u64);
        let records = written.min(READ_RECORDS_MAX);
        let (read, bar) = (Act::Read(records), Some(Bar::at_most(1.0)));
        let cold = self.take_turns(rounds, forget, read)?;
        self.print("CPU to read from the device", "s/GB", bar, &cold, |it| it.cpu_s_per_gb)?;
        let warm = self.take_turns(rounds, write_back, read)?;
        self.print("CPU to read from memory", "s/GB", bar, &warm, |it| it.cpu_s_per_gb)?;
        let beside = self.take_turns(rounds, forget, Act::CatchUp { seconds, records })?;
        self.print("p99 beside a catch-up", "ms", None, &beside, |it| it.latencies_ms[1])?;
        let p99s =
            |rounds: &[Measured]| rounds.iter().map(|it| it.latencies_ms[1]).collect::<Vec<_>>();
        let rise = |side: usize| vec![median(&p99s(&beside[side])) / median(&p99s(&steady[side]))];
        self.print_of(
            "rise of the p99 beside a catch-up",
            "x",
            Some(Bar::figure_at_most(1.5)),
            rise,
        )
    }

    /// Measures all sides at once: the consumers of each poll all the time anyway.
    fn run_idle(&mut self) -> Result<()> {
        let SteadyArgs { rounds, seconds, warm_up, .. } = *self.args;
        self.take_turns(1, Servers::write_back, Act::Run(1))?;
        std::thread::sleep(Duration::from_secs(warm_up));
        let cpu_seconds =
            || self.sides.iter().map(|it| it.servers.cpu_seconds()).collect::<Result<Vec<_>>>();
        let mut marks = vec![cpu_seconds()?];
        for _ in 0..rounds {
            std::thread::sleep(Duration::from_secs(seconds));
            marks.push(cpu_seconds()?);
        }
        let percent = |side: usize| {
            marks
                .windows(2)
                .map(|it| 100.0 * (it[1][side] - it[0][side]) / seconds as f64)
                .collect()
        };
        self.print_of("CPU", "% of a core", Some(Bar::figure_at_most(2.0)), percent)
    }

    fn take_turns(
        &mut self,
        rounds: usize,
        prepare: fn(&Servers) -> Result<()>,
        act: Act,
    ) -> Result<Rounds> {
        let mut all: Rounds = self.sides.iter().map(|_| Vec::new()).collect();
        for _ in 0..rounds {
            for (side, measured) in self.sides.iter_mut().zip(&mut all) {
                let servers = side.servers;
                prepare(servers)?;
                let before = servers.cpu_seconds()?;
                let Response { records, latencies_ms } = side.perform(act)?;
                measured.push(Measured {
                    cpu_s_per_gb: (servers.cpu_seconds()? - before)
                        / (records * RECORD_BYTES / 1e9),
                    memory_mb: servers.resident_bytes()? / 1e6,
                    latencies_ms,
                });
            }
        }
        Ok(all)
    }

    fn print(
        &self,
        what: &str,
        unit: &str,
        bar: Option<Bar>,
        rounds: &Rounds,
        figure: fn(&Measured) -> f64,
    ) -> Result<()> {
        self.print_of(what, unit, bar, |side| rounds[side].iter().map(figure).collect())
    }

    /// `of` gives the figures of a side.
    fn print_of(
        &self,
        what: &str,
        unit: &str,
        bar: Option<Bar>,
        of: impl Fn(usize) -> Vec<f64>,
    ) -> Result<()> {
        let work = format!("{}: {what}", self.work);
        let subject = Subject { work: &work, durability: "disk", unit, better: Better::Less };
        match self.sides.get(1) {
            Some(rival) => Line::beside(&subject, &of(0), rival.servers.name, &of(1), bar),
            None => Line::alone(&subject, &of(0)),
        }
        .print(self.args.json)
    }
}
