//! The oracle of health: producers never wait long without a fault that explains it, and planned work raises no alarm.
//! That all nodes are `ok` soon after a fault is part of being whole.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use serde_json::Value;
use thetis_e2e::server::Server;

use super::clients::Clients;
use super::nodes::{Supervisor, request};

const ASK_EVERY: Duration = Duration::from_secs(2);
/// Producers wait at most this long before some node says why.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// What is true while a node restarts.
const OF_A_RESTART: [&str; 5] = [
    "node_unavailable",
    "metadata_unavailable",
    "shard_unserved",
    "shard_without_quorum",
    "shard_underreplicated",
];
/// Further faults that can stop a producer.
const OF_A_STALL: [&str; 6] = [
    "appends_waiting",
    "disk_hanging",
    "disk_full",
    "storage_stopped",
    "node_unfit",
    "requests_failing",
];

fn problems(node: &Server) -> Vec<Value> {
    let (_, health) = request(node.admin(), "GET", "/health").unwrap_or_default();
    health["problems"].as_array().cloned().unwrap_or_default()
}

pub(super) fn names(node: &Server, subject: &str) -> bool {
    problems(node).iter().any(|it| it["subject"] == subject)
}

/// The nodes that `witness` reports as unfit or unavailable.
pub(super) fn blamed(witness: &Server) -> Vec<String> {
    let of_nodes = problems(witness)
        .into_iter()
        .filter(|it| it["code"] == "node_unfit" || it["code"] == "node_unavailable");
    of_nodes.filter_map(|it| Some(it["subject"].as_str()?.to_owned())).collect()
}

pub(super) struct Oracle {
    /// Whether the run has only moves and orderly restarts.
    is_planned: bool,
    asked_at: Instant,
    explained_at: Instant,
    problems: (Sender<Value>, Receiver<Value>),
    /// How often each code was reported.
    pub(super) codes: BTreeMap<String, u64>,
}

impl Oracle {
    pub(super) fn new(is_planned: bool) -> Oracle {
        let now = Instant::now();
        Oracle {
            is_planned,
            asked_at: now,
            explained_at: now,
            problems: channel(),
            codes: BTreeMap::new(),
        }
    }

    /// Never waits for a node.
    pub(super) fn check(&mut self, nodes: &Supervisor, clients: &Clients) {
        let unasked = self.asked_at.elapsed();
        if unasked >= ASK_EVERY {
            self.asked_at = Instant::now();
            // What nodes would have said while the test was busy is unknown.
            if unasked > 3 * ASK_EVERY {
                self.explained_at = self.asked_at;
            }
            for node in nodes.cluster.iter() {
                let (admin, found) = (node.admin().to_owned(), self.problems.0.clone());
                std::thread::spawn(move || {
                    let (_, health) = request(&admin, "GET", "/health")?;
                    health["problems"]
                        .as_array()?
                        .iter()
                        .try_for_each(|it| found.send(it.clone()).ok())
                });
            }
        }
        for problem in self.problems.1.try_iter().filter(|it| it["severity"] != "warning") {
            let code = problem["code"].as_str().expect("a problem has a code");
            assert!(!self.is_planned || OF_A_RESTART.contains(&code), "a false alarm: {problem}");
            if OF_A_RESTART.contains(&code) || OF_A_STALL.contains(&code) {
                self.explained_at = Instant::now();
            }
            *self.codes.entry(code.to_owned()).or_default() += 1;
        }
        if self.explained_at.elapsed() > SILENCE_MAX {
            let stalled = clients.stalled_producer(self.asked_at - SILENCE_MAX);
            assert_eq!(stalled, None, "no node has reported a fault for {SILENCE_MAX:?}");
        }
    }
}
