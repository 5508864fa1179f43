//! `thetis top`: the busiest clients, topics, connections and nodes of a cluster. Owns the printing; the API sorts.

use std::io::{self, Write as _};
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use thetis_admin::ClientRequest;
use thetis_admin::api::clients::{
    self, ClientGrouping, ClientSummary, ConnectionSummary, ListClients, ListConnections,
};
use thetis_admin::api::nodes::{LIST_NODES, ListNodes, NodeSummary};
use thetis_admin::api::topics::{LIST_TOPICS, ListTopics, TopicSummary};
use thetis_admin::api::{Page, Paging};

use crate::admin::{Node, warn_unanswered};
use crate::exit::Failure;
use crate::output::{self, Table};
use crate::request::{AdminRequest, json_help};
use crate::values::{one_of, variant};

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
#[command(mut_args(json_help("Print one line of JSON for each row, or one for the overview")))]
pub(crate) struct TopArgs {
    /// What to list [default: the first few nodes, topics and clients].
    #[arg(value_enum)]
    list: Option<List>,
    /// The order of the rows [default: rate-in for topics, name for nodes, otherwise requests].
    #[arg(long, value_enum, requires = "list")]
    sort: Option<Order>,
    /// Add up the clients of each user or host.
    #[arg(long, value_parser = one_of::<ClientGrouping>(&["user", "host"]), requires = "list")]
    by: Option<ClientGrouping>,
    /// Only topics, clients or connections with this text in a name.
    #[arg(long, value_name = "TEXT", requires = "list")]
    search: Option<String>,
    /// Rows of a list [default: 18, or 5 in the overview].
    #[arg(long, short = 'n', value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: Option<u16>,
    /// Print once, also on a terminal.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    request: AdminRequest,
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
pub(crate) fn run(args: &TopArgs) -> Result<(), Failure> {
    args.check()?;
    let node = args.request.node()?;
    if args.request.json {
        return args.print_json(&node);
    }
    let mut screen = args.screen(&node)?;
    if args.once || !output::is_terminal() {
        return Ok(output::text(&screen)?);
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
            return Err(Failure::usage(format!(
                "{list} cannot be sorted by {order}; use one of {orders}"
            )));
        }
        if self.by.is_some() && list != List::Clients {
            return Err(Failure::usage("--by adds up clients; use it with `thetis top clients`"));
        }
        if self.search.is_some() && list == List::Nodes {
            return Err(Failure::usage("nodes have no names; leave out --search"));
        }
        Ok(())
    }

    /// `check` has made sure that the list has the order.
    fn request(&self, list: List) -> ClientRequest {
        let rows = if self.list.is_some() { LIST_ROWS } else { OVERVIEW_ROWS };
        let order = word(&self.sort.unwrap_or(list.orders()[0])).replace('-', "_");
        let paging = Paging { limit: Some(self.limit.unwrap_or(rows).into()), cursor: None };
        let search = self.search.clone().unwrap_or_default();
        match list {
            List::Clients => {
                let list = ListClients { search, sort: variant(&order).ok(), by: self.by, paging };
                clients::LIST_CLIENTS.request(&list, &())
            }
            List::Connections => {
                let list = ListConnections { search, sort: variant(&order).ok(), paging };
                clients::LIST_CONNECTIONS.request(&list, &())
            }
            List::Topics => {
                LIST_TOPICS.request(&ListTopics { search, sort: variant(&order).ok(), paging }, &())
            }
            List::Nodes => {
                LIST_NODES.request(&ListNodes { sort: variant(&order).ok(), paging }, &())
            }
        }
    }

    fn print_json(&self, node: &Node) -> Result<(), Failure> {
        let rows = |list| {
            let page: Page<Value> = node.request(&self.request(list))?;
            page.unanswered.iter().for_each(warn_unanswered);
            Ok::<_, Failure>(page.items)
        };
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
            let request = self.request(list);
            tables.push(match list {
                List::Clients => page_text(node.request(&request)?, client_table),
                List::Topics => page_text(node.request(&request)?, topic_table),
                List::Connections => page_text(node.request(&request)?, connection_table),
                List::Nodes => page_text(node.request(&request)?, node_table),
            });
        }
        Ok(tables.join("\n"))
    }
}

/// A page, and what is missing from it.
fn page_text<T>(page: Page<T>, table: fn(Vec<T>) -> Table) -> String {
    let more = page.total.saturating_sub(page.items.len());
    let mut text = table(page.items).text();
    if more > 0 {
        text += &format!("and {more} more; --limit shows them\n");
    }
    for missing in page.unanswered {
        text += &format!("the part of node {} is missing: {}\n", missing.node, missing.why);
    }
    text
}

fn client_table(all: Vec<ClientSummary>) -> Table {
    table! { for it in all;
        "CLIENT" => it.name.client_id,
        "USER" => it.name.user,
        "HOST" => it.name.host,
        "PROTOCOL" => it.name.protocol,
        "CONNECTIONS" => it.connections,
        "CONNECTS/S" => format!("{:.1}", it.rates.connects),
        "REQUESTS/S" => format!("{:.1}", it.rates.requests),
        "IN/S" => byte_rate(it.rates.bytes_in),
        "OUT/S" => byte_rate(it.rates.bytes_out),
    }
}

fn connection_table(all: Vec<ConnectionSummary>) -> Table {
    table! { for it in all;
        "CLIENT" => it.name.client_id,
        "USER" => it.name.user,
        "HOST" => it.name.host,
        "PORT" => it.port,
        "PROTOCOL" => it.name.protocol,
        "NODE" => it.node,
        "AGE" => output::span(it.age_ms.cast_signed()),
        "REQUESTS/S" => format!("{:.1}", it.rates.requests),
        "IN/S" => byte_rate(it.rates.bytes_in),
        "OUT/S" => byte_rate(it.rates.bytes_out),
    }
}

fn topic_table(all: Vec<TopicSummary>) -> Table {
    table! { for it in all;
        "TOPIC" => it.name,
        "PARTITIONS" => match it.unavailable_partitions {
            0 => it.partitions.to_string(),
            missing => format!("{} ({missing} unavailable)", it.partitions),
        },
        "RECORDS" => it.size.records,
        "SIZE" => output::bytes(it.size.bytes),
        "ON DISK" => output::bytes(it.size.disk_bytes),
        "RECORDS/S" => format!("{:.1}", it.rates.records_in),
        "IN/S" => byte_rate(it.rates.bytes_in),
        "OUT/S" => byte_rate(it.rates.bytes_out),
    }
}

fn node_table(all: Vec<NodeSummary>) -> Table {
    table! { for it in all;
        "NODE" => it.node,
        "VERSION" => it.version,
        "UP" => output::span(it.uptime_ms.cast_signed()),
        "DISK FREE" => it.disk.map(|it| [it.free_bytes, it.total_bytes].map(output::bytes).join(" of ")),
        "LEADS" => it.partitions,
        "CONNECTIONS" => it.connections,
        "REQUESTS/S" => format!("{:.1}", it.client_rates.requests),
        "IN/S" => byte_rate(it.rates.bytes_in),
        "OUT/S" => byte_rate(it.rates.bytes_out),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "whole bytes, and the cast saturates")]
fn byte_rate(rate: f64) -> String {
    output::bytes(rate.round() as u64)
}
