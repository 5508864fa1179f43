//! Nodes try each other as clients would: at each advertised address, and with a large message
//! (docs/design/cluster.md#nodes-probe-each-other). Each node probes the next two, and writes what fails into its own record.
//! A node that both of its probers report counts as unfit.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thetis_types::sync::Mutex;
use thetis_types::{set_of, thread};

use crate::calls;
use crate::local::{LOOK_EVERY, LocalNode};
use crate::records::{NodeRecord, State, change_node};
use crate::server::ShardServer;

/// Nodes that probe each node. All of them must report it.
const PROBERS: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(2);
/// More than a jumbo frame.
const LARGE_BYTES: usize = 10 << 10;
/// How long a new process may take to accept clients at an address that its predecessor had.
const START_MAX: Duration = Duration::from_secs(60);
const LOCALHOST: [&str; 4] = ["localhost", "127.0.0.1", "::1", "[::1]"];
/// Listeners that operators and other nodes use.
const NOT_FOR_CLIENTS: [&str; 4] = ["peer://", "pulsar-nodes://", "admin://", "admin+tls://"];

/// Asks whether the node with a name listens at an address, within a time; `None` if something else responds. Blocks.
pub type AddressProbe = fn((&str, u16), u64, Duration) -> io::Result<Option<bool>>;

/// What a node has found wrong with another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Complaint {
    pub(crate) node: u32,
    /// Of the process that was probed.
    pub(crate) generation: u64,
    /// A phrase for operators.
    pub(crate) why: String,
    /// Large messages are lost, so the node cannot hand its shards over.
    pub(crate) is_cut_off: bool,
}

impl State {
    /// What is wrong with `node`, if all its probers agree that something is.
    pub(crate) fn complaint_about(&self, node: u32) -> Option<&Complaint> {
        let generation = self.nodes.get(self.suspected.get(&node)?)?.generation?;
        let is_about = |it: &&Complaint| (it.node, it.generation) == (node, generation);
        self.live_others(node).filter_map(|it| it.complaints.iter().find(is_about)).nth(PROBERS - 1)
    }

    /// Whether a node complains about this address for clients.
    fn is_reported(&self, way: &Way) -> bool {
        let address = format!(" {}:{} ", way.address.0, way.address.1);
        let mut all = self.live_others(way.node).flat_map(|it| &it.complaints);
        all.any(|it| it.node == way.node && it.why.contains(&address))
    }
}

/// One way to a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Way {
    /// The name of a listener for clients; `None` for the port between nodes.
    listener: Option<String>,
    node: u32,
    address: (String, u16),
}

/// The result of one probe.
#[derive(Clone, Debug)]
enum Found {
    Reached,
    OtherNode,
    Failed(String),
    /// As when a proxy ends TLS, or the node has too many clients.
    Unclear,
}

/// The recent probes of one way.
#[derive(Default)]
struct History {
    generation: u64,
    /// When this node first saw that generation.
    started_at: Duration,
    /// The last generation that was reached.
    reached: Option<u64>,
    /// Failures in a row, and the last of them.
    failures: u32,
    why: String,
    probed_at: Option<Duration>,
    is_running: bool,
}

impl History {
    fn note(&mut self, way: &Way, found: Found, now: Duration) {
        (self.is_running, self.probed_at) = (false, Some(now));
        let (host, port) = &way.address;
        // Nodes behind a NAT never reach the addresses that their clients use.
        let should_work = self.reached.is_some_and(|it| {
            it == self.generation || now.saturating_sub(self.started_at) >= START_MAX
        });
        self.why = match (found, &way.listener) {
            (Found::Failed(_), None) => {
                "large messages to it or from it are lost; check the MTU of its network".to_owned()
            }
            (Found::Failed(error), Some(name)) if should_work => format!(
                "its {name} address {host}:{port} no longer responds ({error}); check firewalls and proxies"
            ),
            (Found::OtherNode, Some(name)) => format!(
                "another node responds at its {name} address {host}:{port}; correct the address that it advertises"
            ),
            (found, _) => {
                if matches!(found, Found::Reached) {
                    self.reached = Some(self.generation);
                }
                self.failures = 0;
                return;
            }
        };
        self.failures += 1;
    }

    /// `is_silent` says that the node's replicas do not respond.
    fn is_due(&self, way: &Way, is_silent: bool, now: Duration) -> bool {
        let seconds = match (&way.listener, self.failures) {
            (None, 1) => 0,
            (None, 0) if !is_silent => 15,
            (Some(_), 0) => 5,
            _ => 2,
        };
        !self.is_running && self.probed_at.is_none_or(|at| now >= at + Duration::from_secs(seconds))
    }

    fn is_broken(&self, way: &Way) -> bool {
        // A node that stops closes its listeners some seconds before it leaves.
        self.failures >= if way.listener.is_some() { 4 } else { 2 }
    }
}

/// The ways to the live nodes that follow `me`.
fn ways(me: u32, state: &State) -> Vec<(Way, &NodeRecord)> {
    let next = state.alive.range(me + 1..).chain(state.alive.range(..me)).take(PROBERS);
    // Releases before 0.6.0 have no generation, and know no probes.
    let records = next.filter_map(|it| state.nodes.get(it)).filter(|it| it.generation.is_some());
    let mut ways = Vec::new();
    for record in records {
        let node = &record.node;
        let further = node.listeners.iter().map(|(name, address)| (&name[..], address));
        let all =
            [("Kafka", &node.kafka)].into_iter().chain(node.text.iter().map(|it| ("text", it)));
        for (name, address) in all.chain(further) {
            // On another machine, such an address would lead to the prober itself.
            if !is_local(record, address) && !NOT_FOR_CLIENTS.contains(&name) {
                let (listener, address) = (Some(name.to_owned()), address.clone());
                ways.push((Way { listener, node: node.id, address }, record));
            }
        }
        ways.push((Way { listener: None, node: node.id, address: Default::default() }, record));
    }
    ways
}

/// Whether other nodes reach a node from other machines, but not at this address.
fn is_local(record: &NodeRecord, (host, _): &(String, u16)) -> bool {
    let peer_host = record.copies.rsplit_once(':').map_or("", |(host, _)| host);
    LOCALHOST.contains(&&host[..]) && !is_loopback(peer_host)
}

pub(crate) fn has_local_kafka_address(record: &NodeRecord) -> bool {
    is_local(record, &record.node.kafka)
}

fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|it| it.to_canonical().is_loopback())
}

/// The first broken way to each node. A way counts only if the same one to another node works, or if it `is_reported` already:
/// otherwise the prober may be at fault.
fn complaints(
    histories: &BTreeMap<Way, History>,
    probed: &[Way],
    is_reported: &dyn Fn(&Way) -> bool,
) -> Vec<Complaint> {
    let all = || probed.iter().filter_map(|way| histories.get_key_value(way));
    let works = |it: &History| it.failures == 0 && it.reached.is_some();
    let mut found = BTreeMap::new();
    for (way, history) in all().filter(|(way, it)| it.is_broken(way)) {
        if is_reported(way) || all().any(|(other, it)| other.listener == way.listener && works(it))
        {
            let History { generation, why, .. } = history;
            let (node, is_cut_off) = (way.node, way.listener.is_none());
            let complaint =
                Complaint { node, generation: *generation, why: why.clone(), is_cut_off };
            // The port between nodes comes last, and matters most.
            found.insert(node, complaint);
        }
    }
    found.into_values().collect()
}

/// Probes other nodes, each way on a thread of its own.
pub(crate) struct Prober {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) server: Arc<ShardServer>,
    pub(crate) probe: AddressProbe,
}

type Results = Arc<Mutex<Vec<(Way, Found)>>>;

impl Prober {
    /// Probes until the node leaves.
    pub(crate) fn run(&self) {
        calls::ECHO.serve(&self.local.replica_service, Some);
        let (mut histories, results) = (BTreeMap::<Way, History>::new(), Results::default());
        while !self.local.is_over() {
            let (state, now) = (self.local.state(), self.local.now());
            for (way, found) in std::mem::take(&mut *results.lock()) {
                histories.entry(way.clone()).or_default().note(&way, found, now);
            }
            let silent = set_of(self.server.all_served().iter().flat_map(|it| it.unreached()));
            let ways = ways(self.local.me, &state);
            // A node that restarts is away for a while, and what was reached before is still expected to work.
            histories.retain(|known, _| {
                state.nodes.contains_key(&known.node)
                    && (ways.iter().any(|(way, _)| way == known)
                        || !state.alive.contains(&known.node))
            });
            for (way, record) in &ways {
                let history = histories.entry(way.clone()).or_default();
                let generation = record.generation.unwrap_or(0);
                if std::mem::replace(&mut history.generation, generation) != generation {
                    (history.started_at, history.failures) = (now, 0);
                }
                // After its own restart, this node has reached nothing that was broken before.
                if history.failures == 0 && history.reached.is_none() && state.is_reported(way) {
                    (history.reached, history.failures) = (Some(generation), 1);
                }
                if history.is_due(way, silent.contains(&way.node), now) {
                    history.is_running = self.start(way.clone(), record, Arc::clone(&results));
                }
            }
            let probed = Vec::from_iter(ways.into_iter().map(|(way, _)| way));
            self.publish(&complaints(&histories, &probed, &|it| state.is_reported(it)), &state);
            thread::sleep(LOOK_EVERY);
        }
    }

    /// Returns whether the probe has started.
    fn start(&self, way: Way, record: &NodeRecord, results: Results) -> bool {
        let (probe, name) = (self.probe, record.name);
        let request = vec![0; if way.listener.is_none() { LARGE_BYTES } else { 0 }];
        let echo = calls::ECHO.prepare(&self.local.replica_service, record.peer(), request);
        let run = move || {
            let found = match &way.listener {
                Some(_) => match probe((&way.address.0, way.address.1), name, TIMEOUT) {
                    Ok(Some(true)) => Found::Reached,
                    Ok(Some(false)) => Found::OtherNode,
                    Ok(None) => Found::Unclear,
                    Err(error) => Found::Failed(error.to_string()),
                },
                None => match echo.send_within(TIMEOUT) {
                    Ok(true) => Found::Reached,
                    Ok(false) => Found::Failed(String::new()),
                    Err(_) => Found::Unclear,
                },
            };
            results.lock().push((way, found));
        };
        thread::Builder::new().name("cluster-probe".into()).spawn(run).is_ok()
    }

    fn publish(&self, complaints: &[Complaint], state: &State) {
        if state.nodes.get(&self.local.me).is_none_or(|it| it.complaints == complaints) {
            return;
        }
        let change = |record: &mut NodeRecord| record.complaints = complaints.to_vec();
        if let Err(error) = change_node(self.local.meta(), self.local.me, change) {
            tracing::debug!(%error, "the results of this node's probes are not recorded yet");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes about which a prober complains after these results for the Kafka addresses of nodes 2 and 3.
    fn blamed(results: [&[Found]; 2]) -> Vec<u32> {
        blamed_beside(&[], results)
    }

    fn blamed_beside(reported: &[u32], results: [&[Found]; 2]) -> Vec<u32> {
        let way = |node| Way { listener: Some("Kafka".into()), node, address: Default::default() };
        let mut histories = BTreeMap::<Way, History>::new();
        for (node, results) in (2..).zip(results) {
            let history = histories.entry(way(node)).or_default();
            results.iter().for_each(|it| history.note(&way(node), it.clone(), Duration::ZERO));
        }
        complaints(&histories, &[way(2), way(3)], &|it| reported.contains(&it.node))
            .iter()
            .map(|it| it.node)
            .collect()
    }

    #[test]
    fn a_node_is_blamed_only_for_an_address_that_has_worked_or_is_anothers() {
        let never = vec![Found::Failed("refused".into()); 9];
        let no_longer = [&[Found::Reached], &never[..]].concat();
        let again = [&no_longer[..], &[Found::Reached]].concat();
        assert_eq!(blamed([&[Found::Reached], &no_longer]), [3]);
        assert_eq!(blamed([&vec![Found::OtherNode; 4], &[Found::Reached]]), [2]);
        for harmless in [&never[..], &again, &no_longer[..3], &vec![Found::Unclear; 9]] {
            assert!(blamed([&[Found::Reached], harmless]).is_empty());
        }
        assert!(blamed([&no_longer, &no_longer]).is_empty(), "the prober is cut off");
        assert_eq!(blamed_beside(&[2, 3], [&no_longer, &no_longer]), [2, 3]);
    }
}
