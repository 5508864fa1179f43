//! `thetis top`: the busiest clients, topics, connections and nodes of a cluster. Owns the printing; the API sorts.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use thetis_admin::api::Page;
use thetis_admin::api::clients::{ClientSummary, ConnectionSummary};
use thetis_admin::api::nodes::NodeSummary;
use thetis_admin::api::topics::TopicSummary;

use crate::admin::{AdminArgs, Node};
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};

/// The time between two screens.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Moves the cursor to the top left corner, and erases what follows.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";
/// Rows of one list, and of each list of the overview. Both fit a terminal of 24 lines.
const LIST_ROWS: u16 = 18;
const OVERVIEW_ROWS: u16 = 5;

/// Arguments of `thetis top`.
#[derive(Args, Debug)]
#[command(after_help = "\
On a terminal it refreshes until Ctrl-C; otherwise it prints once. Rates cover about the last 10 seconds. \
Sizes are those of one replica.

Examples:
  thetis top clients               # which client sends the most requests
  thetis top topics --sort disk    # which topic fills the disk")]
pub(crate) struct TopArgs {
    /// What to list [default: the first few nodes, topics and clients].
    #[arg(value_enum)]
    list: Option<List>,
    /// The order of the rows [default: rate-in for topics, name for nodes, otherwise requests].
    #[arg(long, value_enum, requires = "list")]
    sort: Option<Order>,
    /// Add up the clients of each user or host.
    #[arg(long, value_parser = ["user", "host"], requires = "list")]
    by: Option<String>,
    /// Only topics, clients or connections with this text in a name.
    #[arg(long, value_name = "TEXT", requires = "list")]
    search: Option<String>,
    /// Rows of a list [default: 18, or 5 in the overview].
    #[arg(long, short = 'n', value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: Option<u16>,
    /// Print once, also on a terminal.
    #[arg(long)]
    once: bool,
    /// Print one line of JSON for each row, or one for the overview.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum List {
    #[value(alias = "client")]
    Clients,
    #[value(alias = "topic")]
    Topics,
    #[value(alias = "connection")]
    Connections,
    #[value(alias = "node")]
    Nodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Order {
    Requests,
    #[value(aliases = ["rate_in", "in"])]
    RateIn,
    #[value(aliases = ["rate_out", "out"])]
    RateOut,
    Connections,
    #[value(alias = "size")]
    Bytes,
    Disk,
    Name,
}

impl List {
    /// The default comes first.
    fn orders(self) -> &'static [Order] {
        use Order::{Bytes, Connections, Disk, Name, RateIn, RateOut, Requests};
        match self {
            List::Clients | List::Connections => &[Requests, RateIn, RateOut, Connections],
            List::Topics => &[RateIn, RateOut, Bytes, Disk, Name],
            List::Nodes => &[Name, Disk, Requests, RateIn, RateOut, Connections],
        }
    }
}

/// As it is typed.
fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

/// Asks and shows, again and again on a terminal.
pub(crate) fn run(config: Option<&Path>, args: &TopArgs) -> Result<Exit, Failure> {
    args.check()?;
    let node = args.admin.node(config)?;
    if args.json {
        return args.print_json(&node).map(|()| Exit::Done);
    }
    let mut screen = args.screen(&node)?;
    if args.once || !output::is_terminal() {
        output::text(&screen)?;
        return Ok(Exit::Done);
    }
    loop {
        io::stdout().write_all(CLEAR_SCREEN)?;
        output::text(&screen)?;
        std::thread::sleep(REFRESH_INTERVAL);
        screen = args.screen(&node).unwrap_or_else(|it| it.into_message() + "; trying again\n");
    }
}

impl TopArgs {
    /// Refuses a flag that the list would ignore.
    fn check(&self) -> Result<(), Failure> {
        let Some(list) = self.list else { return Ok(()) };
        if let Some(order) = self.sort.filter(|it| !list.orders().contains(it)) {
            let orders = Vec::from_iter(list.orders().iter().map(word)).join(", ");
            let (list, order) = (word(&list), word(&order));
            return Err(Failure::new(
                Exit::Usage,
                format!("{list} cannot be sorted by {order}; use one of {orders}"),
            ));
        }
        if self.by.is_some() && list != List::Clients {
            return Err(Failure::new(
                Exit::Usage,
                "--by adds up clients; use it with `thetis top clients`",
            ));
        }
        if self.search.is_some() && list == List::Nodes {
            return Err(Failure::new(Exit::Usage, "nodes have no names; leave out --search"));
        }
        Ok(())
    }

    fn query(&self, list: List) -> Vec<(&'static str, String)> {
        let rows = if self.list.is_some() { LIST_ROWS } else { OVERVIEW_ROWS };
        let order = word(&self.sort.unwrap_or(list.orders()[0])).replace('-', "_");
        let mut query = vec![("sort", order), ("limit", self.limit.unwrap_or(rows).to_string())];
        query.extend(self.by.clone().map(|by| ("by", by)));
        query.extend(self.search.clone().map(|text| ("search", text)));
        query
    }

    fn print_json(&self, node: &Node) -> Result<(), Failure> {
        let rows = |list| node.api_list::<Value>(&format!("/{}", word(&list)), &self.query(list));
        let lines = match self.list {
            Some(list) => rows(list)?,
            None => vec![json!({
                "nodes": rows(List::Nodes)?,
                "topics": rows(List::Topics)?,
                "clients": rows(List::Clients)?,
            })],
        };
        Ok(output::json(lines)?)
    }

    fn screen(&self, node: &Node) -> Result<String, Failure> {
        let overview = vec![List::Nodes, List::Topics, List::Clients];
        let mut tables = Vec::new();
        for list in self.list.map_or(overview, |list| vec![list]) {
            let (path, query) = (format!("/{}", word(&list)), self.query(list));
            tables.push(match list {
                List::Clients => table(node.api_get(&path, &query)?, CLIENT, client_row),
                List::Topics => table(node.api_get(&path, &query)?, TOPIC, topic_row),
                List::Connections => {
                    table(node.api_get(&path, &query)?, CONNECTION, connection_row)
                }
                List::Nodes => table(node.api_get(&path, &query)?, NODE, node_row),
            });
        }
        Ok(tables.join("\n"))
    }
}

/// A page, and what is missing from it.
fn table<T, const N: usize>(
    page: Page<T>,
    headings: [&'static str; N],
    row: fn(T) -> [String; N],
) -> String {
    let more = page.total.saturating_sub(page.items.len());
    let mut table = Table::new(&headings);
    page.items.into_iter().for_each(|item| table.row(row(item)));
    let mut text = table.text();
    if more > 0 {
        text += &format!("and {more} more; --limit shows them\n");
    }
    for missing in page.unanswered {
        text += &format!("the part of node {} is missing: {}\n", missing.node, missing.why);
    }
    text
}

const CLIENT: [&str; 9] = [
    "CLIENT",
    "USER",
    "HOST",
    "PROTOCOL",
    "CONNECTIONS",
    "CONNECTS/S",
    "REQUESTS/S",
    "IN/S",
    "OUT/S",
];

fn client_row(ClientSummary { name, connections, rates, .. }: ClientSummary) -> [String; 9] {
    [
        or_dash(name.client_id),
        or_dash(name.user),
        or_dash(name.host),
        name.protocol,
        connections.to_string(),
        format!("{:.1}", rates.connects),
        format!("{:.1}", rates.requests),
        byte_rate(rates.bytes_in),
        byte_rate(rates.bytes_out),
    ]
}

const CONNECTION: [&str; 10] =
    ["CLIENT", "USER", "HOST", "PORT", "PROTOCOL", "NODE", "AGE", "REQUESTS/S", "IN/S", "OUT/S"];

fn connection_row(connection: ConnectionSummary) -> [String; 10] {
    let ConnectionSummary { name, port, node, age_ms, rates, .. } = connection;
    [
        or_dash(name.client_id),
        or_dash(name.user),
        or_dash(name.host),
        port.to_string(),
        name.protocol,
        node.to_string(),
        output::span(age_ms.cast_signed()),
        format!("{:.1}", rates.requests),
        byte_rate(rates.bytes_in),
        byte_rate(rates.bytes_out),
    ]
}

const TOPIC: [&str; 8] =
    ["TOPIC", "PARTITIONS", "RECORDS", "SIZE", "ON DISK", "RECORDS/S", "IN/S", "OUT/S"];

fn topic_row(topic: TopicSummary) -> [String; 8] {
    let TopicSummary { name, partitions, unavailable_partitions, size, rates, .. } = topic;
    [
        name,
        match unavailable_partitions {
            0 => partitions.to_string(),
            missing => format!("{partitions} ({missing} unavailable)"),
        },
        size.records.to_string(),
        output::bytes(size.bytes),
        output::bytes(size.disk_bytes),
        format!("{:.1}", rates.records_in),
        byte_rate(rates.bytes_in),
        byte_rate(rates.bytes_out),
    ]
}

const NODE: [&str; 9] =
    ["NODE", "VERSION", "UP", "DISK FREE", "LEADS", "CONNECTIONS", "REQUESTS/S", "IN/S", "OUT/S"];

fn node_row(node: NodeSummary) -> [String; 9] {
    let disk = node.disk.map(|it| [it.free_bytes, it.total_bytes].map(output::bytes).join(" of "));
    [
        node.node.to_string(),
        node.version,
        output::span(node.uptime_ms.cast_signed()),
        or_dash(disk),
        node.partitions.to_string(),
        node.connections.to_string(),
        format!("{:.1}", node.client_rates.requests),
        byte_rate(node.rates.bytes_in),
        byte_rate(node.rates.bytes_out),
    ]
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

#[expect(clippy::cast_possible_truncation, reason = "whole bytes, and the cast saturates")]
fn byte_rate(rate: f64) -> String {
    output::bytes(rate.round() as u64)
}
