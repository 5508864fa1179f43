//! The rows of the admin listener.

use super::{Protocol, Right, Row, cluster};
use crate::Operation::{Alter, Describe};

const fn row(name: &'static str, needs: &'static [Right]) -> Row {
    Row::new(Protocol::Admin, name, needs)
}

pub(super) const ROWS: &[Row] = &[
    row("GET /health", &[]).note("no login either"),
    row("GET /ready", &[]).note("no login either"),
    row("GET /caught-up", &[]).note("no login either"),
    row("GET /metrics", &[cluster(Describe)]),
    row("GET /explain", &[cluster(Describe)]),
    row("GET /space", &[cluster(Describe)]),
    row("GET /cost", &[cluster(Describe)]),
    row("GET /cluster", &[cluster(Describe)]),
    row("GET /cluster/removal", &[cluster(Describe)]),
    row("GET /cluster/confirm-restore", &[cluster(Describe)]),
    row("GET /cluster/plan", &[cluster(Describe)]),
    row("GET /cluster/decommission", &[cluster(Describe)]),
    row("POST /reclaim", &[cluster(Alter)]).changes(),
    row("POST /verify", &[cluster(Alter)]).changes(),
    row("POST /cluster/balance", &[cluster(Alter)]).changes(),
    row("POST /cluster/rebalance", &[cluster(Alter)]).changes(),
    row("POST /cluster/move", &[cluster(Alter)]).changes(),
    row("POST /cluster/decommission", &[cluster(Alter)]).changes(),
    row("POST /cluster/add", &[cluster(Alter)]).changes(),
    row("POST /cluster/drain", &[cluster(Alter)]).changes(),
    row("POST /cluster/resume", &[cluster(Alter)]).changes(),
    row("POST /cluster/remove", &[cluster(Alter)]).changes(),
    row("POST /cluster/elect", &[cluster(Alter)]).changes(),
    row("POST /cluster/confirm-restore", &[cluster(Alter)]).changes(),
    row("POST /cluster/upgrade", &[cluster(Alter)]).changes(),
];
