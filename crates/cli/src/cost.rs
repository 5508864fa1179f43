//! `thetis cost`: what a cluster or a topic costs in the object store, asked of a running node, which counts. Owns the
//! printing.

use std::path::Path;

use clap::Args;
use thetis::SystemClock;
use thetis_admin::Cost;
use thetis_types::clock::Clock;

use crate::admin::{AdminArgs, escaped};
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};

/// Arguments of `thetis cost`.
#[derive(Args, Debug)]
#[command(after_help = "\
Counts the requests since the node was started, by purpose, at the prices of its configuration \
(price.*). Topics that share an object share the cost of its requests, in proportion to their \
bytes.")]
pub(crate) struct CostArgs {
    /// Only the share of this topic [default: every request, also those for no topic].
    #[arg(value_name = "TOPIC")]
    #[arg(value_parser = crate::values::topic)]
    topic: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Asks and shows.
pub(crate) fn run(config: Option<&Path>, args: &CostArgs) -> Result<Exit, Failure> {
    let (path, api_path) = match args.topic.as_deref().map(escaped) {
        Some(topic) => (format!("/cost?topic={topic}"), format!("/topics/{topic}/cost")),
        None => ("/cost".to_owned(), "/cost".to_owned()),
    };
    let node = args.admin.node(config)?;
    // This route also works with an older node, and without the API's login.
    let here: Cost = node.get(&path)?;
    let of_all = node.api_get(&api_path, &[]);
    let cost = of_all.unwrap_or_else(|failure| {
        output::note(&format!("thetis: only this node's share: {}", failure.into_message()));
        here
    });
    match args.json {
        true => output::json([&cost])?,
        false => output::text(&text(&cost, SystemClock::default().wall_ms()))?,
    }
    Ok(Exit::Done)
}

fn text(cost: &Cost, now_ms: i64) -> String {
    let Some(since_ms) = cost.since_ms else {
        return "nothing: the node has no object store\n".to_owned();
    };
    let mut table = Table::new(&["FOR", "REQUEST", "COUNT", "BYTES", "MONEY"]);
    for requests in &cost.requests {
        table.row([
            requests.purpose.clone(),
            requests.request.clone(),
            format!("{:.1}", requests.count),
            output::bytes(requests.bytes),
            format!("{:.6}", requests.money),
        ]);
    }
    // The sum of nothing is -0.0.
    let all = cost.requests.iter().fold(0.0, |sum, requests| sum + requests.money);
    let (stored, span) = (output::bytes(cost.stored_bytes), output::span(now_ms - since_ms));
    format!(
        "{}\nrequests of the last {span}: {all:.6}\nstored: {stored}, {:.6} a month\n",
        table.text(),
        cost.money_a_month
    )
}

#[cfg(test)]
mod tests {
    use thetis_admin::Requests;

    use super::*;

    #[test]
    fn requests_are_added_up_and_storage_is_told_apart() {
        let requests = |purpose: &str, count, money| Requests {
            purpose: purpose.to_owned(),
            request: "create".to_owned(),
            count,
            bytes: 1 << 20,
            money,
        };
        let cost = Cost {
            topic: "orders".to_owned(),
            since_ms: Some(0),
            requests: vec![requests("wal", 1.5, 0.25), requests("merge", 12.0, 0.5)],
            stored_bytes: 1 << 30,
            money_a_month: 0.023,
        };
        let expected = "\
FOR    REQUEST  COUNT  BYTES       MONEY
wal    create     1.5  1.0 MiB  0.250000
merge  create    12.0  1.0 MiB  0.500000

requests of the last 2h: 0.750000
stored: 1.0 GiB, 0.023000 a month
";
        assert_eq!(text(&cost, 7_200_000), expected);
        let idle =
            Cost { requests: Vec::new(), stored_bytes: 0, money_a_month: 0.0, ..cost.clone() };
        assert!(text(&idle, 0).contains("requests of the last 0s: 0.000000\n"));
        assert!(text(&Cost { since_ms: None, ..cost }, 0).contains("no object store"));
    }
}
