//! `thetis cost`: what a cluster or a topic costs in the object store, asked of a running node, which counts. Owns the
//! printing.

use clap::Args;
use thetis::SystemClock;
use thetis_admin::api::NoParams;
use thetis_admin::api::storage::{SHOW_TOPIC_COST, SHOW_TOTAL_COST, TopicName};
use thetis_admin::operations::cost::{Cost, CostQuery, SHOW_NODE_COST};
use thetis_types::clock::Clock;

use crate::admin::AdminArgs;
use crate::exit::Failure;
use crate::output;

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
pub(crate) fn run(args: &CostArgs) -> Result<(), Failure> {
    let node = args.admin.node()?;
    // This route also works with an older node, and without the API's login.
    let here = node.call(SHOW_NODE_COST, &CostQuery { topic: args.topic.clone() })?;
    let of_all = match args.topic.clone() {
        Some(topic) => node.call(SHOW_TOPIC_COST, &TopicName { topic }),
        None => node.call(SHOW_TOTAL_COST, &NoParams {}),
    };
    let cost = of_all.unwrap_or_else(|failure| {
        output::note(&format!("thetis: only this node's share: {}", failure.into_message()));
        here
    });
    Ok(output::result(args.json, &cost, &text(&cost, SystemClock::default().wall_ms()))?)
}

fn text(cost: &Cost, now_ms: i64) -> String {
    let Some(since_ms) = cost.since_ms else {
        return "nothing: the node has no object store\n".to_owned();
    };
    let table = table! { for it in &cost.requests;
        "FOR" => it.purpose,
        "REQUEST" => it.request,
        "COUNT" => format!("{:.1}", it.count),
        "BYTES" => output::bytes(it.bytes),
        "MONEY" => format!("{:.6}", it.money),
    };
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
    use thetis_admin::operations::cost::Requests;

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
