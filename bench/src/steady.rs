//! `bench steady`: what a fixed rate costs the servers, and how long records take, with the Java clients of Kafka and of
//! Pulsar. Owns what is compared; `steady/servers.rs` starts the servers, and `bench/steady/` has the clients.

mod clients;
mod loads;
pub(crate) mod minimal;
mod on_bookies;
mod production;
mod relay;
mod servers;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use thetis_e2e::bookies::Bookies;

use crate::figures::median;
use crate::report::{Bar, Better, Line, Subject};
use clients::{Clients, Program, Response};
use loads::{LOADS, Load, PRODUCTION};
use servers::{Role, Servers};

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
    /// Only the loads whose names end with one of these.
    #[arg(long, num_args = 1.., default_value = "")]
    only: Vec<String>,
    /// Do not read the records again.
    #[arg(long)]
    no_reading: bool,
    /// Start neither Apache Kafka nor Apache Pulsar.
    #[arg(long)]
    alone: bool,
    /// Run only the load of production: three nodes with packaging/production.toml, and 1 ms for each flush and each
    /// round trip between them. Needs root.
    #[arg(long, conflicts_with_all = ["nodes", "protocols", "only"])]
    production: bool,
    /// Compare one node with one Apache Pulsar broker, both on the same three bookies.
    #[arg(long, conflicts_with_all = ["nodes", "protocols", "production", "alone"])]
    bookkeeper: bool,
    /// Measure this build of the server instead of a new one.
    #[arg(long, value_name = "BINARY")]
    server: Option<PathBuf>,
    /// Compare with this other build of the server, too.
    #[arg(long, value_name = "BINARY")]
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
    let binary = args.server.clone().map_or_else(crate::brokers::our_binary, Ok)?;
    if args.production {
        let mut sides = vec![Servers::production(Role::Ours, &binary, &base)?];
        if let Some(before) = &args.before {
            sides.push(Servers::production(Role::Before, before, &base)?);
        }
        return compare(args, &program, &sides, production::NODES, &PRODUCTION);
    }
    if args.bookkeeper {
        return run_on_bookies(args, &program, &binary, &base);
    }
    for &nodes in &args.nodes {
        for &protocol in &args.protocols {
            let sides = start_servers(args, &binary, &base, protocol, nodes)?;
            let is_wanted = |load: &&Load| {
                args.only.iter().any(|it| load.name.ends_with(it)) && (nodes == 1 || !load.is_idle)
            };
            for load in LOADS.iter().filter(is_wanted) {
                compare(args, &program, &sides, nodes, load)?;
            }
        }
    }
    Ok(())
}

fn run_on_bookies(args: &SteadyArgs, program: &Program, binary: &Path, base: &Path) -> Result<()> {
    let bookies = Bookies::start(on_bookies::BOOKIES);
    let flags = ["--bookkeeper", &bookies.url(), "--topic-profile", "BOOKKEEPER_WAL_ONLY"];
    let ours = |role, binary| Servers::ours(role, binary, base, Protocol::Pulsar, 1, &flags);
    let mut sides = vec![ours(Role::Ours, binary)?];
    sides.extend(args.before.as_deref().map(|it| ours(Role::Before, it)).transpose()?);
    sides.push(Servers::pulsar_broker(base, &bookies)?);
    let is_wanted =
        |load: &&Load| args.only.iter().any(|it| load.name.ends_with(it)) && !load.is_idle;
    LOADS.iter().filter(is_wanted).try_for_each(|load| compare(args, program, &sides, 1, load))
}

/// Runs one load on all sides that can carry it, and prints the results.
fn compare(
    args: &SteadyArgs,
    program: &Program,
    sides: &[Servers],
    nodes: usize,
    load: &Load,
) -> Result<()> {
    let protocol = sides[0].protocol;
    let storage = if args.bookkeeper { " on bookies" } else { "" };
    let work = format!("{protocol:?}, {nodes} nodes{storage}, {}", load.name);
    let start =
        |servers| Ok(Side { servers, clients: program.start(servers, load)?, reader: None });
    let sides = sides.iter().filter(|it| it.role != Role::Minimal || load.is_plain());
    let sides = sides.map(start).collect::<Result<_>>()?;
    let mut comparison = Comparison { args, protocol, nodes, work, sides };
    if load.is_idle { comparison.run_idle() } else { comparison.run(load, program) }
}

/// Thetis, and then what it is compared with.
fn start_servers(
    args: &SteadyArgs,
    binary: &Path,
    base: &Path,
    protocol: Protocol,
    nodes: usize,
) -> Result<Vec<Servers>> {
    let mut sides = vec![Servers::ours(Role::Ours, binary, base, protocol, nodes, &[])?];
    if let Some(before) = &args.before {
        sides.push(Servers::ours(Role::Before, before, base, protocol, nodes, &[])?);
    }
    if !args.alone {
        sides.push(Servers::apache(base, protocol, nodes)?);
    }
    if nodes == 1 {
        sides.push(Servers::minimal(base, protocol)?);
    }
    Ok(sides)
}

/// One load on Thetis, which is the first side, and on the others.
struct Comparison<'a> {
    args: &'a SteadyArgs,
    protocol: Protocol,
    nodes: usize,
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

/// What a figure is held against, beside each other side.
type Bars = [(Role, Option<Bar>)];

/// The rounds of each side.
type Rounds = Vec<Vec<Measured>>;

impl Comparison<'_> {
    fn run(&mut self, load: &Load, program: &Program) -> Result<()> {
        let SteadyArgs { rounds, seconds, warm_up, no_reading, .. } = *self.args;
        let (write_back, forget) = (Servers::write_back, Servers::forget_files);
        self.take_turns(1, write_back, Act::Run(warm_up))?;
        let steady = self.take_turns(rounds, write_back, Act::Run(seconds))?;
        let share_max = self
            .args
            .bookkeeper
            .then_some(1.0 / 3.0)
            .or(load.rival_share_max(self.protocol, self.nodes));
        let cpu = [
            (Role::Rival, share_max.map(Bar::at_most)),
            (Role::Minimal, load.minimal_times_max(self.protocol).map(Bar::at_most)),
        ];
        let memory = [(Role::Rival, Some(Bar::at_most(0.5)))];
        let (before, rival) =
            ((Role::Before, Some(Bar::at_most(1.1))), (Role::Rival, Some(Bar::at_most(1.0))));
        self.print("CPU", "s/GB", &cpu, &steady, |it| it.cpu_s_per_gb)?;
        self.print("memory", "MB", &memory, &steady, |it| it.memory_mb)?;
        self.print("p50", "ms", &[before], &steady, |it| it.latencies_ms[0])?;
        self.print("p99", "ms", &[before, rival], &steady, |it| it.latencies_ms[1])?;
        self.print("p99.9", "ms", &[], &steady, |it| it.latencies_ms[2])?;
        if !load.is_read_again || no_reading {
            return Ok(());
        }
        // It is the last side, and keeps no records.
        self.sides.retain(|side| side.servers.role != Role::Minimal);
        for side in &mut self.sides {
            side.reader = Some(program.start_reader(side.servers, load)?);
        }
        let written = load.records_per_s * (warm_up + seconds * rounds as u64);
        let records = written.min(READ_RECORDS_MAX);
        let (read, bar) = (Act::Read(records), &[rival]);
        let cold = self.take_turns(rounds, forget, read)?;
        self.print("CPU to read from the device", "s/GB", bar, &cold, |it| it.cpu_s_per_gb)?;
        let warm = self.take_turns(rounds, write_back, read)?;
        self.print("CPU to read from memory", "s/GB", bar, &warm, |it| it.cpu_s_per_gb)?;
        let beside = self.take_turns(rounds, forget, Act::CatchUp { seconds, records })?;
        self.print("p99 beside a catch-up", "ms", &[], &beside, |it| it.latencies_ms[1])?;
        let p99s =
            |rounds: &[Measured]| rounds.iter().map(|it| it.latencies_ms[1]).collect::<Vec<_>>();
        let rise = |side: usize| vec![median(&p99s(&beside[side])) / median(&p99s(&steady[side]))];
        self.print_of(
            "rise of the p99 beside a catch-up",
            "x",
            &[(Role::Rival, Some(Bar::figure_at_most(1.5)))],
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
        self.print_of(
            "CPU",
            "% of a core",
            &[(Role::Rival, Some(Bar::figure_at_most(7.0)))],
            percent,
        )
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
        bars: &Bars,
        rounds: &Rounds,
        figure: fn(&Measured) -> f64,
    ) -> Result<()> {
        self.print_of(what, unit, bars, |side| rounds[side].iter().map(figure).collect())
    }

    /// A line for each other side. `of` gives the figures of a side.
    fn print_of(
        &self,
        what: &str,
        unit: &str,
        bars: &Bars,
        of: impl Fn(usize) -> Vec<f64>,
    ) -> Result<()> {
        let work = format!("{}: {what}", self.work);
        let subject = Subject { work: &work, durability: "disk", unit, better: Better::Less };
        if self.sides.len() == 1 {
            return Line::alone(&subject, &of(0)).print(self.args.json);
        }
        for (index, Side { servers, .. }) in self.sides.iter().enumerate().skip(1) {
            let bar = bars.iter().find(|(role, _)| *role == servers.role).and_then(|it| it.1);
            Line::beside(&subject, &of(0), servers.name, &of(index), bar).print(self.args.json)?;
        }
        Ok(())
    }
}
