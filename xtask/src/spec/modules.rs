//! The models of `Repair.tla`, `Coordinator.tla` and `Identity.tla`. A rule is checked against the one promise that it is
//! there for.

use super::Run;

pub(super) const REPAIR: &str = "Repair";
pub(super) const COORDINATOR: &str = "Coordinator";
pub(super) const IDENTITY: &str = "Identity";

/// The constants of `Repair.tla`.
#[derive(Clone, Copy)]
struct Repair {
    records: u8,
    takeovers: u8,
    damages: u8,
    rollbacks: u8,
}

const DAMAGE: Repair = Repair { records: 2, takeovers: 1, damages: 2, rollbacks: 0 };
const ROLLBACK: Repair = Repair { records: 2, takeovers: 1, damages: 0, rollbacks: 1 };
const BOTH: Repair = Repair { records: 1, takeovers: 2, damages: 1, rollbacks: 1 };
/// A different file may be damaged on each node.
const SCRUB: Repair = Repair { records: 2, takeovers: 0, damages: 3, rollbacks: 0 };

const REPAIR_SAFETY: &str = "Preserved Kept Contained";
/// The only promise about what must happen in the end.
const WHOLE: &str = "Whole";

/// The rule that is left out, the promises that are checked, and the model.
const REPAIR_RUNS: [(&str, &str, Repair); 12] = [
    ("", REPAIR_SAFETY, DAMAGE),
    ("", REPAIR_SAFETY, ROLLBACK),
    ("", REPAIR_SAFETY, BOTH),
    ("", WHOLE, SCRUB),
    ("a leader restores missing files before it brings others up", "Preserved", DAMAGE),
    ("a file is verified before it is copied", "Contained", DAMAGE),
    ("a file is restored only from the same file", "Kept", DAMAGE),
    ("a replica reports the end that it has lost", "Kept", DAMAGE),
    ("followers scrub their files too", WHOLE, SCRUB),
    ("a takeover waits for all running replicas", "Kept", ROLLBACK),
    ("below the floor a takeover waits for all replicas", "Kept", ROLLBACK),
    ("a starting node fences its replicas with the epoch in metadata", "Kept", ROLLBACK),
];

/// The constants of `Coordinator.tla`.
#[derive(Clone, Copy)]
struct Coordinator {
    transactions: u8,
    takeovers: u8,
    timeouts: u8,
    moves: u8,
    requests: u8,
}

const MARKERS: Coordinator =
    Coordinator { transactions: 2, takeovers: 2, timeouts: 1, moves: 1, requests: 0 };
const RESPONSES: Coordinator =
    Coordinator { transactions: 1, takeovers: 2, timeouts: 0, moves: 0, requests: 1 };

const COORDINATOR_SAFETY: &str = "Atomic Fresh";

const COORDINATOR_RUNS: [(&str, &str, Coordinator); 10] = [
    ("", COORDINATOR_SAFETY, MARKERS),
    ("", COORDINATOR_SAFETY, RESPONSES),
    ("a coordinator writes only in its own term", "Atomic", MARKERS),
    ("the coordinator epoch rises with the term", "Atomic", MARKERS),
    ("the coordinator epoch rises when a marker gets no response", "Atomic", MARKERS),
    ("a marker that ends nothing raises the epoch too", "Atomic", MARKERS),
    ("a partition's coordinator epochs are durable", "Atomic", MARKERS),
    ("a response from memory is confirmed by a quorum", "Fresh", RESPONSES),
    ("a confirmation begins after the request", "Fresh", RESPONSES),
    ("the confirmed term is that of the memory", "Fresh", RESPONSES),
];

const IDENTITY_RUNS: [(&str, &str); 3] = [
    ("", "Replicated Placed"),
    ("a replica counts once", "Replicated"),
    ("a connection proves which node it has reached", "Placed"),
];

/// What holds in small models, and every rule.
pub(super) fn small() -> Vec<Run> {
    let repair = REPAIR_RUNS.map(|(without, promises, model)| model.run(without, promises));
    let coordinator =
        COORDINATOR_RUNS.map(|(without, promises, model)| model.run(without, promises));
    let identity = IDENTITY_RUNS.map(|(without, promises)| {
        let settings =
            format!("SPECIFICATION Spec\nINVARIANTS {promises}\nCONSTANTS\nNodes = {{a, b, c}}\n");
        Run { module: IDENTITY, without, settings, is_short: true }
    });
    repair.into_iter().chain(coordinator).chain(identity).collect()
}

/// What holds with more of everything.
pub(super) fn large() -> Vec<Run> {
    vec![
        Repair { records: 2, ..BOTH }.run("", REPAIR_SAFETY),
        Repair { records: 3, ..SCRUB }.run("", WHOLE),
        Coordinator { transactions: 3, requests: 1, ..MARKERS }.run("", COORDINATOR_SAFETY),
    ]
}

/// The lines of a configuration that say what is checked.
fn checks(promises: &str) -> String {
    if promises == WHOLE {
        // Symmetry is not valid for what must happen in the end.
        return format!("SPECIFICATION FairSpec\nPROPERTIES {promises}");
    }
    format!("SPECIFICATION Spec\nINVARIANTS {promises}\nSYMMETRY Symmetry")
}

impl Repair {
    fn run(self, without: &'static str, promises: &str) -> Run {
        let Repair { records, takeovers, damages, rollbacks } = self;
        let settings = format!(
            "{}\nCONSTANTS\nNodes = {{n1, n2, n3}}\nRecordsMax = {records}\nTakeovers = {takeovers}\n\
             Damages = {damages}\nRollbacks = {rollbacks}\n",
            checks(promises)
        );
        Run { module: REPAIR, without, settings, is_short: !without.is_empty() }
    }
}

impl Coordinator {
    fn run(self, without: &'static str, promises: &str) -> Run {
        let Coordinator { transactions, takeovers, timeouts, moves, requests } = self;
        let settings = format!(
            "{}\nCONSTANTS\nNodes = {{n1, n2}}\nTransactions = {transactions}\nTakeovers = {takeovers}\n\
             Timeouts = {timeouts}\nMoves = {moves}\nRequests = {requests}\n",
            checks(promises)
        );
        Run { module: COORDINATOR, without, settings, is_short: !without.is_empty() }
    }
}
