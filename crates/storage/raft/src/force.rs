//! A new cluster from one stopped member, for when a majority is gone for good. Owns what the new cluster begins with,
//! and that the change is atomic: its files are built in a directory of their own, and count once that is renamed.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use openraft::entry::RaftEntry as _;
use thetis_meta::replica::{Access, Command, CommandOutcome, Replica};
use thetis_meta::{
    EMBEDDED_FILE, Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Renewal, Versioned, Watch,
    Write, WriteOutcome, check_batch,
};
use thetis_types::clock::Entropy;

use crate::card::Card;
use crate::files::{FORCED, Found, beyond_repair, finish_forcing};
use crate::log::{Facts, Identity, LOG_FILE, LogFile};
use crate::member::{Peer, peers_of};
use crate::types::{ClusterId, MemberId, Position, encode, unavailable};

/// The directory in which the new files are built.
const FORCED_NEW: &str = "forced.new";

/// Bytes of entries that are applied at a time.
const ENTRIES_BYTES_MAX: usize = 4 << 20;

/// What a stopped member has. Its files stay locked until this is dropped.
pub struct Survey {
    /// Its cluster.
    pub cluster: ClusterId,
    /// The member.
    pub member: MemberId,
    /// All members, as of the last entry of its log.
    pub members: Vec<Peer>,
    /// The last entry that it had applied.
    pub applied: u64,
    /// The last entry that it has.
    pub logged: u64,
    /// Why the newest changes that this member acknowledged may be missing.
    pub log_fault: Option<String>,
    /// The metadata with the whole log applied, and without leases. Writes to it are lost.
    pub metadata: Box<dyn MetaStore>,
}

/// Says what [`force_new_cluster`] would begin with. Changes no file, except to complete a forced new cluster that a
/// crash has interrupted.
///
/// # Errors
/// [`thetis_meta::Refusal::InUse`] while the member runs, [`thetis_meta::Refusal::OfNoMember`], or
/// [`thetis_meta::Refusal::Corrupt`] when it has no usable metadata.
pub fn survey(directory: &Path) -> Result<Survey, MetaError> {
    let Survivor { identity, replica, position, log, log_fault } = Survivor::open(directory)?;
    let applied = position.applied.map_or(0, |id| id.index());
    let last = apply_all(&replica, position, log.as_ref())?;
    Ok(Survey {
        cluster: identity.cluster,
        member: identity.member,
        members: peers_of(&last.members),
        applied,
        logged: last.applied.map_or(0, |id| id.index()),
        log_fault,
        metadata: Box::new(Offline { replica, position: encode(&last) }),
    })
}

/// Makes the stopped member in `directory` the only member of a new cluster, and returns that.
///
/// The metadata gets every entry of the member's log, since the last ones may have been acknowledged. All leases end,
/// and then `edit` may change it. The member keeps its id. Members of the old cluster are refused by the new one.
///
/// After an error or a crash, either nothing has changed or everything; in both cases it can be run again.
///
/// # Errors
/// As [`survey`]; what `edit` returns; a fault of the disk.
pub fn force_new_cluster(
    directory: &Path,
    entropy: &dyn Entropy,
    edit: impl FnOnce(&dyn MetaStore) -> Result<(), MetaError>,
) -> Result<ClusterId, MetaError> {
    let old = Survivor::open(directory)?;
    let member = old.identity.member;
    let new = directory.join(FORCED_NEW);
    copy_metadata(directory, &new).map_err(unavailable)?;
    let replica = Replica::open(&new)?;
    let last = apply_all(&replica, old.position.clone(), old.log.as_ref())?;
    // A member that had been removed has no address; it reports one when it starts.
    let address = last.members.get_node(&member.0).map_or("", |node| &node.addr);
    let position = Position::founding(member, address);
    let store = Offline { replica, position: encode(&position) };
    edit(&store)?;
    store.replica.apply(&[], &store.position)?;
    store.replica.flush()?;
    drop(store);
    let random = || u128::from(entropy.next_u64().max(1));
    let cluster = ClusterId(random() << 64 | random());
    let facts = Facts::new(Identity::new(cluster, member));
    let card = Card { members: position.members, ..Card::of(&facts) };
    let commit = || {
        LogFile::create(&new, &facts)?;
        card.write(&new)?;
        fs::rename(&new, directory.join(FORCED))?;
        File::open(directory)?.sync_all()?;
        finish_forcing(directory)
    };
    commit().map_err(unavailable)?;
    Ok(cluster)
}

fn copy_metadata(directory: &Path, new: &Path) -> io::Result<()> {
    if new.exists() {
        fs::remove_dir_all(new)?;
    }
    fs::create_dir(new)?;
    fs::copy(directory.join(EMBEDDED_FILE), new.join(EMBEDDED_FILE)).map(drop)
}

/// The files of a stopped member, locked and not written to.
struct Survivor {
    identity: Identity,
    replica: Replica,
    position: Position,
    /// If it continues the metadata.
    log: Option<LogFile>,
    log_fault: Option<String>,
}

impl Survivor {
    fn open(directory: &Path) -> Result<Survivor, MetaError> {
        finish_forcing(directory).map_err(unavailable)?;
        let mut found = Found::examine(directory, Access::Look, None)?;
        if found.is_metadata_older() {
            found.log = Err(format!("{EMBEDDED_FILE} is older than the first entry of {LOG_FILE}"));
        }
        let unusable = |why: &str| beyond_repair(format!("{why}; use another node of the cluster"));
        let (replica, position) = found.replica.map_err(|damage| unusable(&damage))?;
        if position.applied.is_none() {
            return Err(unusable("this member has not received the cluster's metadata"));
        }
        let (log, log_fault) = match found.log {
            Ok((log, facts)) => {
                let fault = format!("{LOG_FILE} was damaged, and its repair was not complete");
                (Some(log), facts.gap.map(|_| fault))
            }
            Err(damage) => (None, Some(damage)),
        };
        Ok(Survivor { identity: found.card.identity, replica, position, log, log_fault })
    }
}

/// Applies the entries after `position` and ends all leases; returns the last position.
fn apply_all(
    replica: &Replica,
    mut position: Position,
    log: Option<&LogFile>,
) -> Result<Position, MetaError> {
    while let Some(log) = log {
        let next = position.applied.map_or(0, |id| id.index() + 1);
        let entries = log.read(next.., ENTRIES_BYTES_MAX).map_err(unavailable)?;
        // Entries of an earlier leader are left over from before a snapshot.
        if entries.first().is_none_or(|first| Some(first.log_id()) < position.applied) {
            break;
        }
        let commands = Vec::from_iter(entries.into_iter().filter_map(|it| position.advance(it)));
        replica.apply(&commands, &encode(&position))?;
    }
    let leases = replica.leases()?.into_iter().map(|(lease, _)| lease).collect();
    replica.apply(&[Command::End(leases)], &encode(&position))?;
    Ok(position)
}

/// A member's metadata, changed without a log. It has no leases.
struct Offline {
    replica: Replica,
    position: Vec<u8>,
}

impl MetaStore for Offline {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.replica.get(key)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.replica.range(range, limit)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        check_batch(&writes)?;
        match self.replica.apply(&[Command::Batch(writes)], &self.position)?.answers.pop() {
            Some(CommandOutcome::Outcomes(outcomes)) => Ok(outcomes),
            other => unreachable!("a batch results in {other:?}"),
        }
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.replica.watch(prefix)
    }

    fn grant_lease(&self, _: Duration) -> Result<LeaseId, MetaError> {
        Err(unavailable(io::Error::other("a stopped member grants no lease")))
    }

    fn renew_lease(&self, _: LeaseId) -> Result<Renewal, MetaError> {
        Ok(Renewal::Lapsed)
    }

    fn revoke_lease(&self, _: LeaseId) -> Result<(), MetaError> {
        Ok(())
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        Ok(0)
    }
}
