//! Metadata from a backup, until an operator confirms it (docs/design/ownership.md#until-the-restore-is-confirmed). Owns
//! what is reported, and the confirmation. `names` compares the topics with the journals, `generations` makes a backup
//! recognisable, `checksums` tells what it lacks, `lost` makes that harmless, and `trims` keeps later trims undoable. The
//! stores hold back the deletions.

pub(crate) mod checksums;
pub(crate) mod findings;
pub(crate) mod generations;
pub(crate) mod lost;
pub(crate) mod names;
mod observed;
pub(crate) mod trims;

use thetis_meta::{Key, MetaError, Write, delete_under, keyspace, write_all};
use thetis_stream::{RestoreHold, Store};
use thetis_types::{Fault, FaultCode, ShardId};

use crate::{Catalog, CatalogError, Topic, TopicId, shard_key};

/// Topics of one kind that a fault names.
const NAMED_MAX: usize = 10;

/// The records that a confirmation deletes, beside the holds.
fn prefix() -> Key {
    keyspace::RESTORE_NOTES.key()
}

/// Exists if the bucket's backup could not be used.
pub(crate) fn damaged_backup_key() -> Key {
    prefix().word("damaged-backup")
}

/// Finds out what the metadata of a loaded store lacks. The caller has loaded all topics, and holds the lock of acts.
pub(crate) fn examine(catalog: &Catalog, store: &Store) -> Result<(), CatalogError> {
    let (hold, differences) = (store.restore_hold(), names::NameDifferences::of(catalog, store));
    // The metadata was copied after the last stamp. A shard of a cluster may simply have missed a deletion.
    if !catalog.is_clustered() && hold.unknown_logs() > 0 && !differences.missing.is_empty() {
        hold.begin()?;
    }
    let topics = Vec::from_iter(catalog.topics.read().iter().cloned());
    let unplaced = topics.iter().filter(|it| is_unplaced(catalog, it)).map(|it| it.id).collect();
    *catalog.restores.unplaced.lock() = unplaced;
    let stranded = stranded(catalog, store)?;
    catalog.restores.stranded.lock().insert(store.limits().shard, stranded);
    if !hold.is_active() {
        differences.accept(store);
        return Ok(());
    }
    differences.protect(catalog, store)?;
    trims::renew_grace_periods(catalog, &catalog.grace_periods, store)?;
    let mut found = Vec::from_iter(lost::note(&*catalog.environment().meta, store)?);
    found.extend(findings(catalog, store, &differences));
    catalog.restores.findings.lock().insert(store.limits().shard, found);
    Ok(())
}

/// The topics with a partition here that catching up has sealed, because it went on elsewhere.
fn stranded(catalog: &Catalog, store: &Store) -> Result<Vec<TopicId>, MetaError> {
    let overtaken = store.overtaken()?;
    let is_stranded = |topic: &Topic| {
        // Only the last segment would take records.
        let closed = topic.segments().map_or(0, |it| it.all().len().saturating_sub(1));
        let mut open = topic.partitions.iter().skip(closed).filter_map(|it| it.here());
        open.any(|it| overtaken.binary_search(&it.part()).is_ok())
    };
    Ok(catalog.topics.read().iter().filter(|it| is_stranded(it)).map(|it| it.id).collect())
}

/// Whether a partition is in a shard that this node has not heard of.
fn is_unplaced(catalog: &Catalog, topic: &Topic) -> bool {
    let mut shards = topic.partitions.iter().map(|it| catalog.shards.places.shard_of(it.id()));
    let view = catalog.view();
    catalog.is_clustered() && shards.any(|it| !view.shards.contains_key(&it))
}

/// A clause about those of `topics` that exist, if any does.
fn clause(
    catalog: &Catalog,
    topics: impl IntoIterator<Item = TopicId>,
    what: &str,
) -> Option<String> {
    let topics = Vec::from_iter(topics.into_iter().filter_map(|it| catalog.get_by_id(it)));
    let names = Vec::from_iter(topics.iter().take(NAMED_MAX).map(|it| &it.name[..])).join(", ");
    (!topics.is_empty()).then(|| format!("{} topics {what} ({names})", topics.len()))
}

fn findings(catalog: &Catalog, store: &Store, differences: &names::NameDifferences) -> Vec<String> {
    let (missing, unknown) = (differences.missing.len(), store.restore_hold().unknown_logs());
    let topics = Vec::from_iter(catalog.topics.read().iter().cloned());
    let trimmed = topics.iter().filter(|topic| {
        topic.here().any(|it| {
            it.part().shard() == store.limits().shard && !it.hidden_trims().list().is_empty()
        })
    });
    let found = [
        (missing > 0).then(|| format!("it lacks {missing} topics, whose names are reserved")),
        (unknown > 0)
            .then(|| format!("{unknown} logs that it does not know are kept but not served")),
        clause(catalog, differences.deleted.clone(), "were deleted since, and may lack records"),
        clause(
            catalog,
            differences.replaced.clone(),
            "were replaced since by others of their names",
        ),
        clause(catalog, trimmed.map(|it| it.id), "have trims that may have been undone since"),
    ];
    found.into_iter().flatten().collect()
}

/// The fault of a store whose metadata is from a backup. Does no I/O.
pub(crate) fn fault(catalog: &Catalog, store: &Store) -> Option<Fault> {
    let (hold, shard) = (store.restore_hold(), store.limits().shard);
    let stranded = catalog.restores.stranded.lock().get(&shard).cloned().unwrap_or_default();
    let what = "have moved or gone on in another segment since, must be copied and deleted, and take no more records";
    let mut found = Vec::from_iter(clause(catalog, stranded, what));
    let mut unplaced = catalog.restores.unplaced.lock().clone();
    unplaced.retain(|id| catalog.get_by_id(*id).is_some_and(|it| is_unplaced(catalog, &it)));
    found.extend(clause(
        catalog,
        unplaced,
        "have partitions in shards that it lacks, and must be copied and deleted",
    ));
    if hold.is_active() {
        found.extend(catalog.restores.findings.lock().get(&shard).cloned().unwrap_or_default());
        found.extend(hold.is_deletion_waiting().then(|| "records are due for deletion".to_owned()));
    }
    let code =
        if found.is_empty() { FaultCode::RestoreUnconfirmed } else { FaultCode::MetadataRestored };
    found.extend(hold.is_active().then(|| {
        "readers of the text protocol and the library are where they were then; nothing expires until the restore is confirmed".to_owned()
    }));
    let what = || format!("the metadata of {shard} is from a backup: {}", found.join("; "));
    (!found.is_empty()).then(|| Fault::new(code, "metadata", what()))
}

/// Ends the holds of this node's stores if their restore was confirmed. Does no I/O without a hold.
pub(crate) fn follow_confirmation(catalog: &Catalog) -> Result<(), CatalogError> {
    for store in catalog.stores().iter().filter(|_| catalog.loading.is_done()) {
        if store.restore_hold().end_if_confirmed()? {
            let act = catalog.acts.lock();
            names::NameDifferences::of(catalog, store).accept(store);
            drop(act);
            store.parts().iter().try_for_each(|it| trims::follow_earlier_parts(catalog, it))?;
        }
    }
    Ok(())
}

/// The shards whose restore is not confirmed. Blocks.
///
/// # Errors
/// Metadata failed.
pub fn restored_shards(catalog: &Catalog) -> Result<Vec<ShardId>, CatalogError> {
    catalog.loading.wait_for(|| None::<()>);
    let shards = match catalog.is_clustered() {
        true => catalog.view().shards.keys().copied().collect(),
        false => vec![ShardId(0)],
    };
    let mut restored = Vec::new();
    for shard in shards {
        restored.extend(catalog.environment().meta.get(&hold_key(shard))?.map(|_| shard));
    }
    Ok(restored)
}

fn hold_key(shard: ShardId) -> Key {
    shard_key(shard).join(&RestoreHold::key())
}

/// Accepts restored metadata as it is now: records expire again by its settings, and all names can be used. Returns the
/// shards that were waiting for that. Other nodes follow within a second. Blocks.
///
/// # Errors
/// Metadata failed; call again.
pub fn confirm_restore(catalog: &Catalog) -> Result<Vec<ShardId>, CatalogError> {
    let shards = restored_shards(catalog)?;
    let meta = &*catalog.environment().meta;
    // CRASH: the holds go last, so the fault stays until all is done.
    delete_under(meta, prefix(), |_| true)?;
    write_all(meta, shards.iter().map(|it| Write::delete(hold_key(*it))).collect())?;
    follow_confirmation(catalog).map(|()| shards)
}

/// Has each writer of records with checksums on this node call `observer` before its write returns. Only the first call counts.
pub fn observe_changes(catalog: &Catalog, observer: Box<dyn Fn(checksums::KindSet) + Send + Sync>) {
    let _ = catalog.restores.observer.set(observer);
}
