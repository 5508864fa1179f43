//! Finding a new leader for a shard. Any node may do this, and several at once do no harm:
//!
//! 1. The term of the old leader ends in metadata: from now on it changes nothing there.
//! 2. Replicas are fenced, until every quorum includes a fenced one: the old leader can acknowledge nothing more.
//! 3. Whatever was acknowledged is in the replica that goes farthest. Its node is the new leader.
//!
//! Step 3 trusts that no replica has lost what it once had. Against one that has, the takeover hears every replica on a
//! live node, and all replicas unless those that respond meet the [`Floors`]. A shard that has no records in its replicas
//! needs neither step 2 nor step 3.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use thetis_meta::{Condition, Version};
use thetis_replication::{
    FenceError, Floors, Reach, Refusal, ReplicaId, fence, fences_needed, quorum,
};
use thetis_types::sync::{Mutex, mpsc};
use thetis_types::{ShardId, planted, set_of, thread};

use crate::Error;
use crate::identity::{Responses, elsewhere};
use crate::local::{LocalNode, STATE_TRUSTED_FOR};
use crate::presence::Control;
use crate::records::{ReplicaRecord, State, TERMS, Term, read_replicas, term_key};
use crate::replaced::AbsenceTracker;
use crate::served::has_quorum;
use crate::storage::ShardStorage;

/// How long a takeover waits for a replica that it needs.
const FENCE_MAX: Duration = Duration::from_secs(60);
/// How long it waits for a further one on a node with a lease: as long as a lease lasts.
const LIVE_MAX: Duration = Duration::from_secs(3);
/// How long it waits for any further one, which may have more of the journal and so save copying.
const LATE_MAX: Duration = Duration::from_millis(200);

/// How long a new leader may take to renew its lease. A node that was cut off can win a takeover before its lease is
/// back.
const RETURN_MAX: Duration = Duration::from_secs(3);

/// How long the live node with the lowest number has a takeover to itself. It may not reach the replicas, so then
/// [others](joins_takeover) try.
const LEFT_TO_FIRST: Duration = RETURN_MAX;
/// Nodes that try besides those of the replicas. Each try reads the whole state, so all nodes of a large cluster would overload
/// the metadata, and lose their leases.
const HELPERS_MAX: usize = 5;

/// How long an unfit leader may take to hand its shard over before it is deposed.
const HANDOVER_MAX: Duration = Duration::from_secs(5);

/// How long after the end of its term a shard is served without its replicas. The old leader has learned of that end by then,
/// or has stopped trusting its replicas.
const UNFENCED_AFTER: Duration = STATE_TRUSTED_FOR.saturating_add(Duration::from_secs(1));

type Response = Result<(ReplicaId, Reach), FenceError>;

/// What the replicas have responded.
#[derive(Default)]
pub(crate) struct Fenced {
    /// Those that obey the new epoch, and how far each goes.
    pub(crate) replicas: Vec<(ReplicaRecord, Reach)>,
    /// Nodes that have another replica than metadata names. The named one will never respond.
    emptied: usize,
    responses: Responses,
    /// The highest epoch that one obeys instead.
    later_epoch: Option<u64>,
}

/// Whether everything that was acknowledged is in one of `fenced`, as far as can be known.
fn have_everything(fenced: &[(ReplicaRecord, Reach)], named: usize, floors: &Floors) -> bool {
    let by_id: Vec<_> = fenced.iter().map(|(it, reach)| (ReplicaId(it.copy), *reach)).collect();
    floors.are_met_by(&by_id, named)
}

impl Fenced {
    /// Whether a leader may be chosen among them. If all replicas fall short of the floor, waiting would not help.
    pub(crate) fn suffice(&self, named: usize, floors: &Floors) -> bool {
        let are_all = self.replicas.len() + self.emptied == named;
        have_everything(&self.replicas, named, floors)
            || (are_all && self.replicas.len() >= fences_needed(named))
    }

    /// The replicas whose nodes may get the term. If the known positions do not prove enough, a replica without a
    /// position gets it, but only to repair its files: its node checks the floors again before it leads.
    fn candidates(&self, named: usize, floors: &Floors) -> Vec<(ReplicaRecord, Reach)> {
        let newest = self.replicas.iter().map(|(_, reach)| reach.epoch).max();
        let (doubtful, others): (Vec<_>, Vec<_>) = (self.replicas.iter().copied())
            .partition(|(_, reach)| reach.position.is_none() && Some(reach.epoch) == newest);
        if have_everything(&others, named, floors) {
            others
        } else if !doubtful.is_empty() && self.replicas.len() >= fences_needed(named) {
            doubtful
        } else if self.suffice(named, floors) {
            others
        } else {
            Vec::new()
        }
    }

    fn add(&mut self, shard: ShardId, replica: ReplicaRecord, response: Response) {
        let node = replica.node;
        match response {
            Ok((id, reach)) => {
                if id != ReplicaId(replica.copy) {
                    tracing::warn!(%shard, node, %id, "the node has another replica than metadata names");
                }
                self.responses.add(replica, id, reach);
                self.replicas = self.responses.fenced();
                self.emptied = self.responses.count() - self.replicas.len();
            }
            Err(FenceError::Refused(Refusal::Fenced { epoch })) => {
                self.later_epoch = self.later_epoch.max(Some(epoch));
            }
            Err(error) => tracing::warn!(%shard, node, %error, "a replica is not fenced"),
        }
    }
}

/// Decides when this node looks for a new leader of a shard, and does so.
pub(crate) struct TakeoverRunner {
    local: Arc<LocalNode>,
    storage: Arc<ShardStorage>,
    absences: Arc<AbsenceTracker>,
    presence: Arc<Control>,
    /// The last term of each shard that this node has given to a leader, and when by the monotonic clock.
    given: Mutex<BTreeMap<ShardId, (u64, Duration)>>,
    /// The epoch in which each shard was found without a leader, and when by the monotonic clock.
    lost: Mutex<BTreeMap<ShardId, (u64, Duration)>>,
}

impl TakeoverRunner {
    pub(crate) fn new(
        storage: &Arc<ShardStorage>,
        absences: &Arc<AbsenceTracker>,
        presence: &Arc<Control>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: storage.local.clone(),
            storage: storage.clone(),
            absences: absences.clone(),
            presence: presence.clone(),
            given: Mutex::default(),
            lost: Mutex::default(),
        })
    }

    /// Gives `shard` to the node whose replica goes farthest.
    ///
    /// # Errors
    /// Metadata does not respond. Another try goes on from there, as it does after too few replicas have responded.
    pub(crate) fn take_over(&self, shard: ShardId, state: &State) -> Result<(), Error> {
        let Some((epoch, version)) = end_term(&self.local, shard, state)? else { return Ok(()) };
        // SUBTLE: read only now. Until its term ended, the leader could change them, and have acknowledged what only the
        // new ones have.
        let Some((mut replicas, _)) = read_replicas(self.local.meta(), shard)? else {
            return Ok(());
        };
        if planted("cluster: the copies are read before the term has ended") {
            replicas.clone_from(&state.replicas[&shard]);
        }
        let may_do_without = !has_quorum(shard, state) && self.storage.keeps_records_elsewhere();
        let timeout = if may_do_without { LIVE_MAX } else { FENCE_MAX };
        let fenced = fence_all(&self.local, shard, epoch, &replicas, state, timeout);
        if skip_epochs(&self.local, shard, &fenced, version)? {
            return Ok(());
        }
        let mut floors = state.floors(shard);
        if state.nodes.values().any(|it| it.boot.is_some()) {
            // SUBTLE: a node that has responded may have started after `state` was read.
            floors.rebooted = self.local.read_state()?.floors(shard).rebooted;
        }
        let candidates = fenced.candidates(replicas.len(), &floors);
        let Some(best) = choose(candidates, replicas.len(), &floors, state) else {
            let silent = replicas.iter().filter(|it| !fenced.responses.has(it.node));
            let replaced =
                silent.filter(|it| self.absences.is_replaced(it.node, shard, state)).count();
            if self.absences.is_disposable && fenced.emptied + replaced >= quorum(replicas.len()) {
                let leader = state.successor(shard, &replicas).unwrap_or(self.local.me);
                let term = Term { without_journal: true, ..Term::new(epoch, Some(leader)) };
                return write_term(&self.local, shard, &term, version).map(drop);
            }
            if may_do_without
                && self.is_free_of_replicas(shard, epoch, &replicas, &fenced, state)?
            {
                let term = Term::new(epoch, Some(self.local.me));
                let term = Term { without_journal: true, is_journal_unused: true, ..term };
                return write_term(&self.local, shard, &term, version).map(drop);
            }
            tracing::warn!(
                %shard, replicas = replicas.len(), responded = fenced.replicas.len(),
                "the replicas that respond may lack acknowledged records; the shard waits for more of them"
            );
            return Ok(());
        };
        self.local.check_fenced(shard, fenced.replicas.len(), replicas.len())?;
        if write_term(&self.local, shard, &Term::new(epoch, Some(best)), version)?.is_some() {
            let now = self.local.now();
            self.given.lock().insert(shard, (epoch, now));
            tracing::info!(%shard, node = best, epoch, "a shard has a new leader");
        }
        Ok(())
    }

    /// Whether this node can serve the shard in `epoch` although too few of its replicas are fenced.
    fn is_free_of_replicas(
        &self,
        shard: ShardId,
        epoch: u64,
        replicas: &[ReplicaRecord],
        fenced: &Fenced,
        state: &State,
    ) -> Result<bool, Error> {
        let lost = self.lost.lock().get(&shard).copied();
        let has_waited = lost
            .is_some_and(|(it, since)| it == epoch && self.local.now() >= since + UNFENCED_AFTER);
        // Nodes that are only cut off could go on confirming their leader (invariant CONFIRM), unless that asks the ledgers too.
        let is_harmless = |replica: &ReplicaRecord| {
            state.nodes.get(&replica.node).is_none_or(|it| {
                it.reaches_bookkeeper.is_some()
                    || self.local.replica_service.network().is_refused(&it.peer())
            })
        };
        let is_best =
            state.may_lead(self.local.me) || !state.alive.iter().any(|it| state.may_lead(*it));
        if !has_waited
            || !is_best
            || !replicas.iter().filter(|it| !fenced.responses.has(it.node)).all(is_harmless)
        {
            return Ok(false);
        }
        // No term since then has opened the journal, so even a local topic has no records there.
        if state.has_unused_journal(shard) {
            return Ok(true);
        }
        let meta = self.local.shard_meta(shard, None);
        let is_unused = thetis_stream::is_journal_unused(&*meta).map_err(std::io::Error::other)?;
        if !is_unused {
            tracing::warn!(%shard, "a partition has records on the nodes' disks, so the shard waits for its replicas");
            // Each check reads the records of all its streams.
            self.lost.lock().insert(shard, (epoch, self.local.now()));
        }
        Ok(is_unused)
    }

    /// Whether the shard has no leader that is there, or one that has to be deposed, and this node is to find one.
    pub(crate) fn is_due_to_take_over(&self, shard: ShardId, term: &Term, state: &State) -> bool {
        let mut lost = self.lost.lock();
        let known = lost.remove(&shard).filter(|(epoch, _)| *epoch == term.epoch);
        let patience = match term.owner.filter(|it| state.alive.contains(it)) {
            Some(leader) => self.patience_with(leader, shard, state),
            None => Some(Duration::ZERO),
        };
        let Some(patience) = patience.filter(|_| !self.has_just_given(shard, term)) else {
            return false;
        };
        let now = self.local.now();
        let since = known.map_or(now, |(_, since)| since);
        lost.insert(shard, (term.epoch, since));
        let Some(waited) = now.checked_sub(since + patience) else { return false };
        // In an election or a split, an external store may end all leases at once. Their nodes are back in a moment.
        let may_be_back = self.storage.has_external_metadata
            && term.owner.is_some()
            && !self.presence.is_steady();
        let is_first = state.alive.iter().find(|node| state.is_fit(**node)) == Some(&self.local.me);
        let joins = || {
            let replicas = state.replica_nodes(shard);
            joins_takeover(self.local.me, &replicas, &state.alive, |it| state.may_lead(it))
        };
        (is_first && !may_be_back) || (waited >= LEFT_TO_FIRST && joins())
    }

    /// How long a leader that other nodes have found unfit gets to hand over by itself. `None` if it keeps the shard.
    fn patience_with(&self, leader: u32, shard: ShardId, state: &State) -> Option<Duration> {
        let complaint = state.complaint_about(leader).filter(|_| leader != self.local.me)?;
        let replicas = state.replica_nodes(shard);
        let fit = replicas.iter().filter(|it| state.is_fit(**it)).count();
        let patience = if complaint.is_cut_off { Duration::ZERO } else { HANDOVER_MAX };
        (fit >= quorum(replicas.len())).then_some(patience)
    }

    /// Whether this node gave the shard to its leader a moment ago.
    fn has_just_given(&self, shard: ShardId, term: &Term) -> bool {
        let now = self.local.now();
        self.given.lock().get(&shard).is_some_and(|(epoch, at)| {
            term.owner.is_some() && *epoch == term.epoch && now.saturating_sub(*at) < RETURN_MAX
        })
    }
}

/// Whether `me` has a replica, or is among the first live nodes. Those that may lead come first: one of them serves a shard
/// whose replicas are all lost.
fn joins_takeover(
    me: u32,
    replicas: &[u32],
    alive: &BTreeSet<u32>,
    may_lead: impl Fn(u32) -> bool,
) -> bool {
    let rank = |node: u32| (!may_lead(node), node);
    let own = rank(me);
    replicas.contains(&me)
        || alive.iter().filter(|it| rank(**it) < own).nth(HELPERS_MAX - 1).is_none()
}

/// Ends the term that `state` shows. Returns the epoch without a leader and the version of its record; `None` if the
/// term has changed since.
pub(crate) fn end_term(
    local: &LocalNode,
    shard: ShardId,
    state: &State,
) -> Result<Option<(u64, Version)>, Error> {
    let Some((term, version)) = state.terms.get(&shard) else { return Ok(None) };
    if term.owner.is_none() {
        return Ok(Some((term.epoch, *version)));
    }
    let ended =
        Term { is_journal_unused: term.is_journal_unused, ..Term::new(term.epoch + 1, None) };
    Ok(write_term(local, shard, &ended, *version)?.map(|version| (ended.epoch, version)))
}

/// Whether a replica obeys a later epoch. Usually another takeover is ahead, and the write fails. But the metadata of a
/// forced new cluster can be older than its replicas, and then has to catch up with them.
pub(crate) fn skip_epochs(
    local: &LocalNode,
    shard: ShardId,
    fenced: &Fenced,
    version: Version,
) -> Result<bool, Error> {
    let Some(later) = fenced.later_epoch else { return Ok(false) };
    write_term(local, shard, &Term::new(later + 1, None), version)?;
    Ok(true)
}

/// Changes a term that still is what it was; returns its new version.
pub(crate) fn write_term(
    local: &LocalNode,
    shard: ShardId,
    term: &Term,
    expected: Version,
) -> Result<Option<Version>, Error> {
    local.check_term(shard, term, expected)?;
    let write = TERMS.put(term_key(shard), term);
    let outcome = local.meta().write(write.only_if(Condition::Version(expected)))?;
    Ok(outcome.done())
}

/// Has this node's replicas obey the epochs that metadata names. One that was restored from an older state has
/// forgotten its fence, and would follow a leader that was replaced. It is reported as damaged.
pub(crate) fn fence_own(local: &LocalNode, state: &State) {
    if planted("copy: a fence is not written") || planted("cluster: a start fences nothing") {
        return;
    }
    for (&shard, (term, _)) in &state.terms {
        let own = state.replicas.get(&shard).into_iter().flatten().find(|it| it.node == local.me);
        let Some(own) = own else { continue };
        let reached = state.floors(shard).replicas.remove(&own.copy).unwrap_or_default();
        if let Err(error) =
            local.replica_service.fence_and_compare(shard, term.epoch, ReplicaId(own.copy), reached)
        {
            tracing::warn!(%shard, %error, "a replica on this node is not fenced yet");
        }
    }
}

/// Fences the replicas that metadata names, and waits for at most `timeout`. Once enough have responded, it waits only
/// briefly for the rest: a frozen node accepts connections and never responds.
pub(crate) fn fence_all(
    local: &LocalNode,
    shard: ShardId,
    epoch: u64,
    replicas: &[ReplicaRecord],
    state: &State,
    timeout: Duration,
) -> Fenced {
    let (sender, responses) = mpsc::sync_channel(replicas.len());
    let sender = Arc::new(sender);
    for replica in replicas.iter().copied() {
        let Some(record) = state.nodes.get(&replica.node) else { continue };
        let (own, sender) = (Arc::clone(&local.replica_service), sender.clone());
        let peer = record.peer();
        let elsewhere = elsewhere(replica.node, replicas);
        let is_here = replica.node == local.me;
        let ask = move || {
            let response = match is_here {
                true => own.fence(shard, epoch).map_err(FenceError::Refused),
                false => fence(&peer, &elsewhere, own.network(), shard, epoch),
            };
            // The caller may have stopped waiting.
            let _ = sender.try_send((replica, response));
        };
        if let Err(error) = thread::Builder::new().name("cluster-fence".into()).spawn(ask) {
            tracing::warn!(%shard, %error, "no thread to fence a replica");
        }
    }
    drop(sender);
    let nodes = replicas.iter().map(|replica| replica.node);
    let mut awaited: BTreeSet<u32> = set_of(nodes.filter(|node| state.is_fit(*node)));
    let mut fenced = Fenced::default();
    let mut waited = Duration::ZERO;
    loop {
        match responses.recv_timeout(LATE_MAX) {
            Ok((replica, response)) => {
                awaited.remove(&replica.node);
                fenced.add(shard, replica, response);
                continue;
            }
            Err(RecvTimeoutError::Timeout) => waited += LATE_MAX,
            Err(RecvTimeoutError::Disconnected) => return fenced,
        }
        let has_heard_enough = awaited.is_empty() || waited >= LIVE_MAX;
        let mut floors = state.floors(shard);
        // The wait after a reboot may have ended meanwhile.
        floors.rebooted.retain(|it| local.seen.lock().0.floors(shard).rebooted.contains(it));
        let is_done = has_heard_enough && !fenced.candidates(replicas.len(), &floors).is_empty();
        if is_done || waited >= timeout || local.is_over() || is_decided(local, shard, epoch) {
            return fenced;
        }
    }
}

/// Whether this node has seen a leader of `epoch`, or a later epoch.
fn is_decided(local: &LocalNode, shard: ShardId, epoch: u64) -> bool {
    let seen = local.seen.lock();
    let term = seen.0.terms.get(&shard).map(|(term, _)| term);
    term.is_some_and(|term| term.epoch > epoch || (term.epoch == epoch && term.owner.is_some()))
}

/// The new leader among the nodes of `fenced`.
fn choose(
    mut fenced: Vec<(ReplicaRecord, Reach)>,
    named: usize,
    floors: &Floors,
    state: &State,
) -> Option<u32> {
    // Any large enough set has all that was acknowledged, so the others need not be considered.
    let mut prefer = |is_wanted: &dyn Fn(u32, Reach) -> bool| {
        let mut wanted = fenced.clone();
        wanted.retain(|(replica, reach)| is_wanted(replica.node, *reach));
        if have_everything(&wanted, named, floors) {
            fenced = wanted;
        }
    };
    // A node without a lease may never learn that it is the leader.
    prefer(&|node, _| state.alive.contains(&node));
    prefer(&|node, _| state.is_fit(node));
    // A damaged replica would first have to fetch files, which nodes of the first release cannot send.
    prefer(&|_, reach| reach.sound);
    let shards_led =
        |node: u32| state.terms.values().filter(|(it, _)| it.owner == Some(node)).count();
    let best = fenced.into_iter().max_by_key(|(replica, reach)| {
        let node = replica.node;
        (
            *reach,
            state.alive.contains(&node),
            state.may_lead(node),
            std::cmp::Reverse((shards_led(node), node)),
        )
    });
    best.map(|(replica, _)| replica.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_nodes_of_a_large_cluster_join_a_takeover() {
        let joining = |nodes: u32, replicas: &[u32]| {
            let alive = set_of(2..=nodes);
            let may_lead = |node| node > 2;
            Vec::from_iter((1..=nodes).filter(|it| joins_takeover(*it, replicas, &alive, may_lead)))
        };
        assert_eq!(joining(5, &[3]), [1, 2, 3, 4, 5]);
        assert_eq!(joining(300, &[2, 100, 200]), [2, 3, 4, 5, 6, 7, 100, 200]);
    }
}
