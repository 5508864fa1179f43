//! `thetis demo`: local nodes with all protocols, the console and sample traffic. Owns the order of start and stop,
//! and what is printed. The nodes are `thetis serve` processes (`demo/nodes.rs`), and the traffic comes from clients like
//! any others (`demo/traffic.rs`).

mod nodes;
mod pulsar;
mod schema;
mod shop;
mod traffic;

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use crate::exit::Failure;
use crate::output;
use crate::stop::{POLL_EVERY, Stop};
use nodes::{Node, Nodes};
use traffic::Traffic;

/// Arguments of `thetis demo`.
#[derive(Args, Debug)]
#[command(after_help = "\
The demo listens on 127.0.0.1 by default, and asks for no login. It takes the usual ports (console 9600, Kafka 9092, Pulsar 6650 and \
8080, text 9091, schema registry 8081), or free ones where those are taken. It reads neither a configuration file nor THETIS_ variables.
A small shop writes and reads through Kafka and Pulsar until Ctrl-C or SIGTERM.

Examples:
  thetis demo
  thetis demo --nodes 3 --data demo")]
pub(crate) struct DemoArgs {
    /// Number of nodes; 3 or more make a cluster that survives the loss of one.
    #[arg(long, value_name = "COUNT", default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Keep the data in this directory, and reuse it next time [default: a temporary one, deleted at the end].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Take free ports instead of the usual ones.
    #[arg(long)]
    free_ports: bool,
    /// Listen on 0.0.0.0, for a container's published ports. Anyone who reaches them can read and change everything.
    #[arg(long)]
    all_interfaces: bool,
    /// Print one line of JSON with all addresses when the demo is ready.
    #[arg(long)]
    json: bool,
}

/// The line of `--json`. Fields are only added.
#[derive(Serialize)]
struct Ready<'a> {
    ready: bool,
    console: String,
    data: String,
    nodes: &'a [Node],
}

/// Runs the demo until a signal, or until its last node has ended.
pub(crate) fn run(config: Option<&Path>, args: &DemoArgs) -> Result<(), Failure> {
    if config.is_some() {
        return Err(Failure::usage("the demo takes no configuration file")
            .hint("leave --config out, or run a node with `thetis serve`"));
    }
    let stop = Stop::at_signal()?;
    output::note(&format!("starting {}", output::counted(args.nodes, "node")));
    let mut nodes = Nodes::start(args)?;
    nodes.wait_until_ready(&stop)?;
    let Some(_traffic) = Traffic::start(&nodes.all, &stop)? else { return Ok(()) };
    let ready = Ready {
        ready: true,
        console: format!("http://{}/", nodes.all[0].admin),
        data: nodes.directory.display().to_string(),
        nodes: &nodes.all,
    };
    if args.json {
        output::json([ready])?;
    } else {
        output::text(&welcome(&ready, args))?;
    }
    while stop.sleep(POLL_EVERY) {
        nodes.watch()?;
    }
    // Dropping ends the traffic, then the nodes.
    Ok(())
}

fn welcome(Ready { console, data, nodes, .. }: &Ready<'_>, args: &DemoArgs) -> String {
    let Node { kafka, admin, pulsar, pulsar_http, text, registry, .. } = &nodes[0];
    let brokers = Vec::from_iter(nodes.iter().map(|node| node.kafka.to_string())).join(",");
    let fate = if args.data.is_some() { "kept" } else { "deleted at the end" };
    let thetis = program();
    let mut commands = format!(
        "  {thetis} consume orders --from end --follow -b {kafka}
  echo hello | {thetis} produce greetings -b {kafka}
  {thetis} reader list --admin {admin}
  {thetis} top --admin {admin}
  {thetis} load -b {kafka}
"
    );
    let registry = registry.map(|it| format!("  schemas http://{it}\n")).unwrap_or_default();
    let mut sales = "";
    if traffic::HAS_SALES {
        sales = "\nThe topic sales has an Avro schema, and is also an Iceberg table.";
        commands += &format!("  {thetis} table show sales --admin {admin}\n");
    }
    if let [_, _, .., last] = nodes {
        commands += &format!("  {thetis} cluster status --admin {admin}\n");
        commands +=
            &format!("  kill -9 {}   # the others take over from node {}\n", last.pid, last.node);
    }
    format!(
        "\
The demo is ready. Open the console: {console}

  Kafka   {brokers}
  Pulsar  pulsar://{pulsar}, http://{pulsar_http}
  text    {text}
{registry}  API     {console}api/v1/topics
  data    {data} ({fate})

A shop writes to the topic orders through Kafka and Pulsar. The group billing and the subscription
shipping keep up with it; the group analytics falls behind.{sales}

Try in another terminal:
{commands}
Ctrl-C ends the demo.
"
    )
}

/// This program as it was called: after `cargo run`, it is not in the PATH.
fn program() -> String {
    let called = std::env::args_os().next().unwrap_or_default().to_string_lossy().into_owned();
    let is_plain = called.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain { called } else { format!("'{}'", called.replace('\'', r"'\''")) }
}
