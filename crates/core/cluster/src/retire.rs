//! The end of a shard (docs/formats/cluster-records.md#retirement):
//!
//! ```text
//! closed or full --empty--> retired, erasing --objects, ledgers, records deleted--> retired, erased
//!       ^                                                                                 |
//!       +------------------------- a partition has come late -----------------------------+
//! ```
//!
//! A node checks that a shard is open long before its move or its new topic is written, so a partition can come at any time.
//! Nothing prevents that. The shard is founded again, and the partition moves on.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::shard_key;
use thetis_meta::keyspace::OLDER_JOURNAL;
use thetis_meta::{Condition, Guard, Version, Write, write_all};
use thetis_replication::Usage;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, jobs, planted, set_of, thread};

use crate::host::BalancerHost;
use crate::local::LocalNode;
use crate::records::{self, Purpose, REPLICAS, Retirement, State, Term};
use crate::served::Served;
use crate::server::ShardServer;
use crate::shards::{close_shard, new_replicas};
use crate::takeover::write_term;
use crate::{Error, placement};

/// How long a shard may have only streams that nothing names, before it is opened again to delete them. Their topic may be
/// about to be written.
const UNNAMED_MAX: Duration = Duration::from_secs(60);

/// How long a replica must have been given up before it is deleted. A leader names a new one in its report much sooner.
const UNUSED_MIN: Duration = Duration::from_secs(30);

/// The pause after an erasure that failed.
const ERASE_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// What one node remembers between two looks, by the monotonic clock.
#[derive(Default)]
pub(crate) struct Retiring {
    /// Since when each shard has only streams that nothing names.
    unnamed: BTreeMap<ShardId, Duration>,
    /// Since when each replica on this node counts for nothing, and its usage then.
    unused: BTreeMap<ShardId, (Duration, Usage)>,
    /// Emptied directories that could not be deleted, such as mount points. They are left until they are used again.
    kept: BTreeSet<ShardId>,
    /// Why the last attempt to erase each retired shard has failed.
    unerased: Arc<Mutex<BTreeMap<ShardId, String>>>,
}

impl State {
    /// Whether a shard has all its replicas in sync, and neither has one on `node` nor is making one.
    fn does_without(&self, shard: ShardId, node: u32) -> bool {
        let replicas = self.replica_nodes(shard);
        self.status(shard).is_some_and(|status| !status.followers.contains_key(&node))
            && !replicas.contains(&node)
            && self.in_sync(shard).len() >= thetis_catalog::REPLICAS_MAX
    }
}

impl Retiring {
    /// Retires the shards with this purpose that the node leads, if they are empty.
    pub(crate) fn retire_empty(
        &mut self,
        server: &Arc<ShardServer>,
        purpose: Purpose,
        state: &Arc<State>,
    ) -> Result<(), Error> {
        let now = server.local.now();
        let mut ending = server.all_served();
        ending.retain(|it| state.purpose(it.shard) == purpose && it.is_open());
        if ending.is_empty() {
            return Ok(());
        }
        server.catalog.earlier_parts.collect();
        if planted("retire: earlier parts do not count") {
            ending.drain(..).for_each(|served| {
                server.begin(served.shard, state, move |server, _| retire(server, &served))
            });
        }
        ending.retain(|served| server.catalog.earlier_parts.count_in(served.shard) == 0);
        let named =
            if ending.is_empty() { BTreeSet::new() } else { server.catalog.named_shards()? };
        for served in ending {
            let shard = served.shard;
            let since = self.unnamed.remove(&shard).unwrap_or(now);
            let Some(store) = served.store().filter(|_| !named.contains(&shard)) else { continue };
            store.delete_abandoned();
            if !thetis_stream::has_streams(&**store.meta())? {
                server.begin(shard, state, move |server, _| retire(server, &served));
            } else if now.saturating_sub(since) < UNNAMED_MAX {
                self.unnamed.insert(shard, since);
            } else {
                server.begin(shard, state, move |server, _| {
                    server.hand_over(&served, None);
                    Ok(())
                });
            }
        }
        Ok(())
    }

    /// Erases retired shards, and founds those again that are `named`.
    pub(crate) fn look_after_retired(
        &self,
        server: &Arc<ShardServer>,
        host: &Arc<dyn BalancerHost>,
        named: &BTreeSet<ShardId>,
        state: &Arc<State>,
    ) {
        self.unerased.lock().retain(|shard, _| state.retired.contains_key(shard));
        for (&shard, (term, version)) in &state.retired {
            let (host, term, version) = (Arc::clone(host), term.clone(), *version);
            if term.retired == Some(Retirement::Erasing) {
                if let Some(error) = self.unerased.lock().get(&shard) {
                    jobs::failed(format_args!("erasing {shard}"), error);
                }
                let unerased = Arc::clone(&self.unerased);
                server.begin(shard, state, move |server, _| {
                    if let Err(error) = erase(server, &*host, shard, &term, version) {
                        unerased.lock().insert(shard, error.to_string());
                        thread::sleep(ERASE_AGAIN_AFTER);
                    }
                    Ok(())
                });
            } else if named.contains(&shard) && !planted("retire: a shard is never founded again") {
                server.begin(shard, state, move |server, state| {
                    found_again(&server.local, shard, term.epoch + 1, version, state)
                });
            }
        }
    }

    /// Deletes this node's replicas of retired shards, and those that their shards have given up.
    pub(crate) fn erase_replicas(
        &mut self,
        local: &LocalNode,
        host: &dyn BalancerHost,
        state: &State,
    ) {
        let now = local.now();
        let known = std::mem::take(&mut self.unused);
        let here = host.directories().into_iter().filter(|shard| !self.kept.contains(shard));
        for shard in set_of(here.chain(local.replica_service.used_shards())) {
            let retired = state.retired.get(&shard).map(|(term, _)| term.epoch);
            if retired.is_none() && !state.does_without(shard, local.me) {
                continue;
            }
            let mut is_emptied = false;
            let erased = local.replica_service.usage(shard).and_then(|usage| {
                let same = known.get(&shard).filter(|(_, before)| *before == usage);
                let since = same.map_or(now, |(since, _)| *since);
                // In a later epoch it belongs to the shard that was founded again.
                let is_due = retired
                    .map_or(now.saturating_sub(since) >= UNUSED_MIN, |epoch| usage.epoch <= epoch);
                self.unused.insert(shard, (since, usage));
                Ok(is_due
                    && local.replica_service.erase(shard, usage, || {
                        is_emptied = true;
                        host.remove_directory(shard)
                    })?)
            });
            match erased {
                Ok(true) => tracing::info!(%shard, "deleted a replica that is not needed"),
                Ok(false) => {}
                Err(error) if !is_emptied => jobs::failed(format_args!("deleting {shard}"), error),
                Err(error) => {
                    tracing::warn!(%shard, %error, "could not delete the directory of a replica that is not needed");
                    self.kept.insert(shard);
                }
            }
        }
    }
}

/// Ends the term of a shard, and the shard too if it is empty. Otherwise a takeover follows, as after a failure.
fn retire(server: &ShardServer, served: &Served) -> Result<(), Error> {
    let shard = served.shard;
    let topics = server.catalog.list();
    let here = topics.iter().flat_map(|topic| topic.here());
    let partitions = Vec::from_iter(here.filter(|it| it.part().shard() == shard).cloned());
    // SUBTLE: the store stops before the check. Otherwise a partition could come in between, take records, and lose them.
    server.flush(served, false);
    server.let_go(served);
    let is_checked = !planted("retire: a shard is checked before it stops")
        && !planted("retire: earlier parts do not count");
    if is_checked && thetis_stream::has_streams(&*server.local.shard_meta(shard, None))? {
        return Ok(());
    }
    server.local.check_empty(shard, &partitions)?;
    let term = Term { retired: Some(Retirement::Erasing), ..Term::new(served.epoch + 1, None) };
    if write_term(&server.local, shard, &term, served.guard.version)?.is_some() {
        tracing::info!(%shard, "retired a shard");
    }
    Ok(())
}

/// Deletes what a retired shard has outside its replicas. Any number of nodes may do this at once.
fn erase(
    server: &ShardServer,
    host: &dyn BalancerHost,
    shard: ShardId,
    term: &Term,
    version: Version,
) -> Result<(), Box<dyn std::error::Error>> {
    let whole = server.local.meta();
    let guard = Guard { key: records::term_key(shard), version };
    let meta = server.local.shard_meta(shard, Some(guard.clone()));
    let check_retired = || match whole.get(&guard.key).map_err(io::Error::other)? {
        Some(stored) if stored.version == version && !server.local.is_over() => Ok(()),
        _ => Err(io::Error::other("another node erases the shard")),
    };
    check_retired()?;
    let identity = server.storage.copies.identity(&meta);
    if let Some(bucket) = &server.storage.objects {
        bucket.erase_shard(shard, &meta, &identity, &server.catalog, &check_retired)?;
    }
    host.erase_ledgers(&meta, &identity)?;
    thetis_stream::erase_streams(&*meta)?;
    let keys = [records::replicas_key, records::status_key, records::next_leader_key];
    let deletions = keys.map(|key| Write::delete(key(shard)).guarded_by(guard.clone()));
    write_all(whole, deletions.into())?;
    write_term(
        &server.local,
        shard,
        &Term { retired: Some(Retirement::Erased), ..term.clone() },
        version,
    )?;
    Ok(())
}

/// Brings an erased shard back, empty and closed. A takeover gives it a leader, so it does not matter whose replicas are
/// named if several nodes do this at once.
fn found_again(
    local: &LocalNode,
    shard: ShardId,
    epoch: u64,
    version: Version,
    state: &State,
) -> Result<(), Error> {
    close_shard(local.meta(), shard)?;
    let nodes = placement::first_nodes(local.me, &[], state);
    let replicas = new_replicas(local, shard, epoch, &nodes, state)?;
    let guard = Guard { key: records::term_key(shard), version };
    let writes = [
        // A replica that has not been deleted yet may be chosen, with a journal of streams that are gone.
        Write::put(shard_key(shard).join(&OLDER_JOURNAL.key()), ""),
        REPLICAS.put(records::replicas_key(shard), &replicas).only_if(Condition::Absent),
    ];
    let _ = local.meta().batch(writes.map(|it| it.guarded_by(guard.clone())).into())?;
    if write_term(local, shard, &Term::new(epoch, None), version)?.is_some() {
        tracing::info!(%shard, "created a retired shard again, for a partition that came late");
    }
    Ok(())
}
