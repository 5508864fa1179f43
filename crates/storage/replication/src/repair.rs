//! Before a node leads, it checks its files and repairs the damaged ones from other replicas. A leader makes the other
//! replicas equal to itself, so its damage would otherwise replace their intact files.
//!
//! This module decides whether the node may lead; `repair_file` and `tail` do the repairs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_journal::{Depth, Integrity, SealedFile};
use thetis_types::sync::mpsc;
use thetis_types::{ShardId, planted, thread};

use crate::floor::Floors;
use crate::ids::{Member, Reach};
use crate::inventory::Inventory;
use crate::network::Network;
use crate::remote::Remotes;
use crate::repair_file::repair;
use crate::replica::Replica;
use crate::request::{FenceError, fence, survey};
use crate::tail::Tail;
use crate::wire::Refusal;

/// Bytes of the newest sealed files that are verified whole. Of older files only the header and footer are read,
/// because clients are waiting.
const READ_WHOLE_BYTES_MAX: u64 = 16 << 20;
/// With more damaged files than this, a node first declines to lead, in case another node has no damage.
const REPAIRED_AT_ONCE_MAX: usize = 8;
/// How long to wait for the next replica's response. `NEEDED_WAIT_MAX` applies if the node cannot lead without that
/// response, and `OPTIONAL_WAIT_MAX` if it can.
const NEEDED_WAIT_MAX: Duration = Duration::from_secs(10);
const OPTIONAL_WAIT_MAX: Duration = Duration::from_secs(2);

/// A sealed file that failed its check.
struct Damaged {
    file: SealedFile,
    /// See [`Integrity::Broken`]. A file that is merely corrupt still has its header and footer. A catch-up therefore
    /// takes it for equal to a follower's file, and never replaces that file with it.
    is_broken: bool,
}

/// A node that has responded.
struct Responder {
    member: Member,
    /// How far its replica goes; `None` if it is not the replica that metadata names.
    reach: Option<Reach>,
    /// It may have lost the end of its journal.
    is_doubtful: bool,
}

/// The repair of a replica whose node is to lead in `epoch`.
struct Repair<'a> {
    replica: &'a Replica,
    epoch: u64,
    network: &'a Arc<dyn Network>,
    /// How many replicas the shard has.
    named: usize,
    floors: &'a Floors,
    damaged: Vec<Damaged>,
    /// Set while the end of the journal has to be compared with the other replicas.
    tail: Option<Tail>,
    responders: Vec<Responder>,
    /// Whether the last round of repairs could not read from some replica, which may therefore still have the missing bytes.
    has_unasked: bool,
}

/// Repairs `replica`, whose node is to lead in `epoch`. Returns whether it may now differ from replicas that were equal
/// to it.
///
/// # Errors
/// The node must not lead now: another replica has more data, or an unreachable replica may have data that is lost here.
pub(crate) fn before_leading(
    replica: &Replica,
    epoch: u64,
    members: &[Member],
    floors: &Floors,
    network: &Arc<dyn Network>,
) -> Result<bool, Refusal> {
    if planted("mirror: a leader does not check its files") {
        return Ok(false);
    }
    let inventory = replica.inventory();
    let was_damage_known = !inventory.damaged().is_empty();
    let damaged = replica.while_idle(epoch, || find_damage(inventory))?;
    let tail = replica.while_idle(epoch, || Tail::look(inventory))?;
    let doubted = tail.doubtful.clone();
    let no_floors = Floors::default();
    let floors =
        if planted("mirror: a repaired tail needs no floor") { &no_floors } else { floors };
    // INVARIANT(KNOWN-END): checked here too, because the node that chose this leader saw the replica before its repair.
    let must_compare = !floors.quorum.is_reached_by(reach_of(replica, &tail))
        || inventory.open_list.must_compare();
    if damaged.is_empty() && !must_compare {
        return Ok(false);
    }
    let own = replica.id();
    // A node that was removed from the cluster has no address.
    let others = members.iter().filter(|it| it.id != own && !it.address.is_empty());
    let others: Vec<Member> = others.cloned().collect();
    if damaged.len() > REPAIRED_AT_ONCE_MAX && !was_damage_known && !others.is_empty() {
        return Err(Refusal::failed(format!(
            "{} journal files are damaged on this node; another node leads if it can",
            damaged.len()
        )));
    }
    inventory.doubt(&doubted);
    let mut repair = Repair {
        replica,
        epoch,
        network,
        named: members.len(),
        floors,
        damaged,
        tail: must_compare.then_some(tail),
        responders: Vec::new(),
        has_unasked: false,
    };
    repair.ask(&others)?;
    repair.decide(&others).map(|has_given_up| has_given_up || must_compare)
}

impl Repair<'_> {
    /// Repairs from each of `others` as it responds, until nothing is left to do.
    fn ask(&mut self, others: &[Member]) -> Result<(), Refusal> {
        let shard = self.replica.shard();
        let responses = greet(others, shard, self.epoch, self.network)?;
        while !(self.damaged.is_empty() && self.is_tail_settled()) {
            let is_needed = !self.is_tail_settled() || self.damaged.iter().any(|it| it.is_broken);
            let wait = if is_needed { NEEDED_WAIT_MAX } else { OPTIONAL_WAIT_MAX };
            match responses.recv_timeout(wait) {
                Ok(Ok(responder)) => self.responders.push(responder),
                Ok(Err(error)) => {
                    tracing::warn!(%shard, %error, "a replica cannot help with a repair");
                    continue;
                }
                Err(_) => break,
            }
            self.has_unasked = false;
            self.repair_sealed()?;
            self.repair_tail()?;
        }
        Ok(())
    }

    fn remotes(&self, is_wanted: impl Fn(&Responder) -> bool) -> Remotes {
        let responders = self.responders.iter().filter(|it| is_wanted(it));
        Remotes {
            network: Arc::clone(self.network),
            shard: self.replica.shard(),
            peers: responders.map(|it| it.member.peer()).collect(),
        }
    }

    fn repair_sealed(&mut self) -> io::Result<()> {
        let remotes = self.remotes(|_| true);
        for Damaged { file, .. } in std::mem::take(&mut self.damaged) {
            let outcome = repair(self.replica.inventory(), &file, &remotes)?;
            let is_broken = match outcome.integrity {
                Integrity::Sound | Integrity::Replaced => continue,
                Integrity::Corrupt(_) => false,
                Integrity::Broken(_) => true,
            };
            self.has_unasked |= is_broken && outcome.has_unasked;
            self.damaged.push(Damaged { file, is_broken });
        }
        Ok(())
    }

    fn repair_tail(&mut self) -> Result<(), Refusal> {
        let Some(tail) = self.tail.as_ref().filter(|it| !it.doubtful.is_empty()) else {
            return Ok(());
        };
        let contents = self.replica.contents();
        let is_current = |it: &Responder| it.reach.is_some_and(|reach| reach.epoch == contents);
        let (current, stale) = (self.remotes(is_current), self.remotes(|it| !is_current(it)));
        let inventory = self.replica.inventory();
        let repair = || Ok((tail.repair(inventory, &current, &stale)?, Tail::look(inventory)?));
        let (has_unasked, tail) = self.replica.while_idle(self.epoch, repair)?;
        if tail.doubtful.is_empty() {
            inventory.open_files_repaired();
        }
        self.has_unasked |= has_unasked;
        self.tail = Some(tail);
        Ok(())
    }

    /// A node whose replica goes further than this one.
    fn ahead(&self) -> Option<u64> {
        let own = (self.replica.contents(), Some(self.tail.as_ref()?.position));
        let is_ahead = |it: &&Responder| it.reach.is_some_and(|it| (it.epoch, it.position) > own);
        self.responders.iter().find(is_ahead).map(|it| it.member.node)
    }

    /// Whether further responses would not change what is known of the end of the journal.
    fn is_tail_settled(&self) -> bool {
        let Some(tail) = &self.tail else { return true };
        let certain = self.responders.iter().filter(|it| !it.is_doubtful);
        let mut fenced: Vec<_> = certain.filter_map(|it| Some((it.member.id, it.reach?))).collect();
        fenced.push((self.replica.id(), reach_of(self.replica, tail)));
        tail.doubtful.is_empty()
            && (self.ahead().is_some() || self.floors.are_met_by(&fenced, self.named))
    }

    /// Decides whether the node may lead. Returns whether a file was given up because no replica has it.
    fn decide(&self, others: &[Member]) -> Result<bool, Refusal> {
        let mut unasked: Vec<u64> = others.iter().map(|it| it.node).collect();
        unasked.retain(|node| self.responders.iter().all(|it| it.member.node != *node));
        if unasked.is_empty() {
            let contents = self.replica.contents();
            let current = self.responders.iter().filter_map(|it| it.reach);
            let current = current.filter(|reach| reach.epoch == contents);
            self.replica.bound_doubt(current.filter_map(|reach| reach.position).max().unwrap_or(0));
            unasked.extend(others.iter().map(|it| it.node).filter(|_| self.has_unasked));
        }
        if let Some(node) = self.ahead() {
            return Err(Refusal::failed(format!("the replica on node {node} has more data")));
        }
        let broken = self.damaged.iter().filter(|it| it.is_broken);
        let mut lost: Vec<String> = broken.map(|it| it.file.name()).collect();
        let doubtful = self.tail.iter().flat_map(|tail| &tail.doubtful);
        lost.extend(doubtful.copied().map(SealedFile::name_of));
        if !unasked.is_empty() && (!lost.is_empty() || !self.is_tail_settled()) {
            let what = lost.first().map_or("the end of the journal", String::as_str);
            return Err(Refusal::failed(format!(
                "{what} is damaged or missing here, and the nodes {unasked:?} may have it; start or upgrade them, or \
                 remove them from the cluster to continue without its records"
            )));
        }
        let found =
            |tail: &Tail| Reach { position: Some(tail.position), ..reach_of(self.replica, tail) };
        let floor = self.floors.quorum;
        if self.tail.as_ref().is_some_and(|tail| !floor.is_reached_by(found(tail))) {
            let shard = self.replica.shard();
            tracing::error!(%shard, ?floor, "no replica has all the data that a quorum once had; records may be lost");
        }
        if lost.is_empty() {
            return Ok(false);
        }
        // Opening the journal keeps whatever remains of the lost files.
        tracing::warn!(shard = %self.replica.shard(), files = ?lost, "no replica has more of these journal files");
        let inventory = self.replica.inventory();
        self.replica
            .while_idle(self.epoch, || inventory.forget(lost.iter().map(String::as_str)))?;
        Ok(true)
    }
}

fn reach_of(replica: &Replica, tail: &Tail) -> Reach {
    Reach { epoch: replica.contents(), position: tail.claim(None), sound: tail.doubtful.is_empty() }
}

/// Checks every file of the inventory.
fn find_damage(inventory: &Inventory) -> io::Result<Vec<Damaged>> {
    inventory.add_sealed()?;
    let mut damaged = Vec::new();
    let mut newest_bytes = 0_u64;
    for file in inventory.files().into_iter().rev() {
        let name = file.name();
        if newest_bytes <= READ_WHOLE_BYTES_MAX {
            newest_bytes += inventory.length(&name);
        }
        let is_read_whole = newest_bytes <= READ_WHOLE_BYTES_MAX || inventory.is_damaged(&name);
        let depth = if is_read_whole { Depth::Whole } else { Depth::Footer };
        match inventory.check(&file, depth)? {
            Integrity::Sound => {}
            Integrity::Replaced => {
                // An older release, which keeps no inventory, has replaced the file. Update the inventory.
                inventory.forget([name.as_str()])?;
                inventory.add_sealed()?;
            }
            Integrity::Corrupt(_) => damaged.push(Damaged { file, is_broken: false }),
            Integrity::Broken(_) => damaged.push(Damaged { file, is_broken: true }),
        }
    }
    Ok(damaged)
}

/// Asks all `members` where their journals end. Asks them concurrently, so that a hanging node delays no other.
fn greet(
    members: &[Member],
    shard: ShardId,
    epoch: u64,
    network: &Arc<dyn Network>,
) -> io::Result<mpsc::Receiver<Result<Responder, FenceError>>> {
    let (sender, responses) = mpsc::sync_channel(members.len().max(1));
    let sender = Arc::new(sender);
    for member in members.iter().cloned() {
        let sender = Arc::clone(&sender);
        let network = Arc::clone(network);
        let elsewhere =
            Vec::from_iter(members.iter().map(|it| it.id).filter(|id| *id != member.id));
        let ask = move || {
            let (id, mut reach) = fence(&member.peer(), &elsewhere, &*network, shard, epoch)?;
            let is_doubtful = reach.position.is_none();
            if is_doubtful {
                reach = survey(&member.peer(), id, &*network, shard, epoch)?;
            }
            Ok(Responder { reach: (id == member.id).then_some(reach), member, is_doubtful })
        };
        // The repair may be over by then.
        let ask = move || drop(sender.try_send(ask()));
        thread::Builder::new().name("mirror-repair".into()).spawn(ask)?;
    }
    Ok(responses)
}
