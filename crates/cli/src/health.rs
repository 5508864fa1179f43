//! `thetis health`: whether all nodes are well and evenly loaded, and what is not.

use serde::Serialize;
use thetis_admin::api::NoParams;
use thetis_admin::api::cluster::{Balance, SHOW_BALANCE};
use thetis_admin::api::health::{Health, SHOW_HEALTH, Status};

use crate::exit::{Exit, Failure};
use crate::output::{self, Table, word};
use crate::request::AdminRequest;

/// The output of `--json`. Fields are only added.
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    health: &'a Health,
    balance: Option<&'a Balance>,
}

/// Runs it.
pub(crate) fn run(request: &AdminRequest) -> Result<Exit, Failure> {
    let node = request.node()?;
    let health = node.call(SHOW_HEALTH, &NoParams {})?;
    // A cluster in trouble may not know its balance, and its problems matter more.
    let balance = node.call(SHOW_BALANCE, &NoParams {}).map_err(Failure::into_message);
    if request.json {
        output::json([Report { health: &health, balance: balance.as_ref().ok() }])?;
    } else {
        output::line(&format!("status:  {}", word(health.status)))?;
        match &balance {
            Ok(balance) => output::line(&format!("balance: {}", balance.verdict))?,
            Err(why) => output::line(&format!("balance: not known: {why}"))?,
        }
        for problem in &health.problems {
            output::line(&format!(
                "{} (node {}): {}",
                word(problem.severity),
                problem.node,
                problem.message
            ))?;
            if let (Some(code), Some(ms), Some(remedy)) =
                (&problem.code, problem.since_ms, &problem.remedy)
            {
                output::line(&format!("  {code} since {}. {remedy}", output::time(ms)))?;
            }
        }
        if health.nodes.len() > 1 {
            output::text(&format!("\n{}", nodes(&health, balance.as_ref().ok()).text()))?;
        }
    }
    Ok(if health.status == Status::Ok { Exit::Done } else { Exit::Failed })
}

fn nodes(health: &Health, balance: Option<&Balance>) -> Table {
    let load = |node| balance?.nodes.iter().find(|it| it.node == node);
    table! { for it in &health.nodes;
        "NODE" => it.node,
        "STATUS" => word(it.status),
        "LOAD" => load(it.node).map(|it| format!("{}/s", output::bytes(it.load))),
        "PARTITIONS" => load(it.node).map(|it| it.partitions),
        "DISK" => load(it.node).and_then(|it| it.disk_percent).map(|it| format!("{it} %")),
    }
}
