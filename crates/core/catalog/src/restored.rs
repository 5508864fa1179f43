//! Metadata from a backup, until an operator confirms it (docs/design/ownership.md#until-the-restore-is-confirmed). Owns
//! what is reported, and the confirmation. `names` compares the topics with the journals, and `generations` makes a backup
//! recognisable. The stores hold back the deletions.

pub(crate) mod generations;
pub(crate) mod names;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use thetis_meta::{Key, MetaError, Write, delete_under, write_all};
use thetis_stream::{RestoreHold, Store};
use thetis_types::sync::quiet::Mutex;
use thetis_types::{Fault, FaultCode, ShardId};

use crate::{Catalog, CatalogError, Topic, shard_key};

/// Topics of one kind that a fault names.
const NAMED_MAX: usize = 10;

/// What a catalog keeps in memory for this module.
#[derive(Default)]
pub(crate) struct Restores {
    /// For each shard, what its restored metadata lacked when it opened, in words.
    findings: Mutex<BTreeMap<ShardId, Vec<String>>>,
    /// Counts the trims that were undone here. No record that `generations` watches shows them.
    pub(crate) undone_trims: AtomicU64,
}

/// The records that a confirmation deletes, beside the holds.
fn prefix() -> Key {
    Key::of("restored")
}

/// Exists if the bucket's backup could not be used.
pub(crate) fn damaged_backup_key() -> Key {
    prefix().word("damaged-backup")
}

/// Finds out what the metadata of a loaded store lacks. The caller has loaded all topics, and holds the lock of acts.
pub(crate) fn examine(catalog: &Catalog, store: &Store) -> Result<(), CatalogError> {
    let (hold, differences) = (store.restore_hold(), names::Differences::of(catalog, store));
    // The metadata was copied after the last stamp. A shard of a cluster may simply have missed a deletion.
    if !catalog.is_clustered() && hold.unknown_logs() > 0 && !differences.missing.is_empty() {
        hold.begin()?;
    }
    if !hold.is_active() {
        differences.accept(store);
        return Ok(());
    }
    differences.protect(catalog, store)?;
    let found = findings(catalog, store, &differences)?;
    catalog.restores.findings.lock().insert(store.limits().shard, found);
    Ok(())
}

fn findings(
    catalog: &Catalog,
    store: &Store,
    differences: &names::Differences,
) -> Result<Vec<String>, MetaError> {
    const LOST: &str =
        "later changes of settings, users, ACLs, schemas and Pulsar's transactions are lost";
    let mut found = Vec::new();
    if store.engines().objects.is_none() {
        found.push(LOST.to_owned());
    } else if catalog.environment().meta.get(&damaged_backup_key())?.is_some() {
        found.push(format!("the bucket's backup is damaged, so {LOST}"));
    }
    if let count @ 1.. = differences.missing.len() {
        found.push(format!("it lacks {count} topics, whose names are reserved"));
    }
    if let count @ 1.. = store.restore_hold().unknown_logs() {
        found.push(format!("{count} logs that it does not know are kept but not served"));
    }
    let (topics, overtaken) =
        (Vec::from_iter(catalog.topics.read().iter().cloned()), store.overtaken()?);
    let mut list = |what: &str, applies: &dyn Fn(&Topic) -> bool| {
        let names = Vec::from_iter(topics.iter().filter(|it| applies(it)).map(|it| &it.name[..]));
        let first = names[..names.len().min(NAMED_MAX)].join(", ");
        found.extend(
            (!names.is_empty()).then(|| format!("{} topics {what} ({first})", names.len())),
        );
    };
    list("were deleted since, and may lack records", &|it| differences.deleted.contains(&it.id));
    list("were replaced since by others of their names", &|it| {
        differences.replaced.contains(&it.id)
    });
    list("have moved or gone on in another segment since, and take no more records", &|topic| {
        // Only the last segment would take any.
        let closed = topic.segments().map_or(0, |it| it.all().len().saturating_sub(1));
        let mut open = topic.partitions.iter().skip(closed).filter_map(|it| it.here());
        open.any(|it| overtaken.binary_search(&it.part()).is_ok())
    });
    list("have trims that may have been undone since", &|topic| {
        topic.here().any(|it| it.part().shard() == store.limits().shard && !it.hidden().is_empty())
    });
    Ok(found)
}

/// The fault of a store whose restore is not confirmed. Does no I/O.
pub(crate) fn fault(catalog: &Catalog, store: &Store) -> Option<Fault> {
    let (hold, shard) = (store.restore_hold(), store.limits().shard);
    if !hold.is_active() {
        return None;
    }
    let mut found = catalog.restores.findings.lock().get(&shard).cloned().unwrap_or_default();
    found.extend(hold.is_deletion_waiting().then(|| "records are due for deletion".to_owned()));
    let code =
        if found.is_empty() { FaultCode::RestoreUnconfirmed } else { FaultCode::MetadataRestored };
    found.insert(0, format!("the metadata of {shard} is from a backup, so nothing expires until the restore is confirmed"));
    Some(Fault::new(code, "metadata", found.join("; ")))
}

/// Ends the holds of this node's stores if their restore was confirmed. Does no I/O without a hold.
pub(crate) fn follow_confirmation(catalog: &Catalog) -> Result<(), CatalogError> {
    for store in catalog.stores().iter().filter(|_| catalog.loading.is_done()) {
        if store.restore_hold().end_if_confirmed()? {
            let _act = catalog.acts.lock();
            names::Differences::of(catalog, store).accept(store);
        }
    }
    Ok(())
}

/// Accepts restored metadata as it is now: records expire again by its settings, and all names can be used. Returns how many
/// shards were waiting for that. Other nodes follow within a second. Blocks.
///
/// # Errors
/// Metadata failed; call again.
pub fn confirm_restore(catalog: &Catalog) -> Result<usize, CatalogError> {
    catalog.loading.wait_for(|| None::<()>);
    let meta = &*catalog.environment().meta;
    let mut writes = Vec::new();
    let shards = match catalog.is_clustered() {
        true => catalog.view().shards.keys().copied().collect(),
        false => vec![ShardId(0)],
    };
    for key in shards.into_iter().map(|it| shard_key(it).join(&RestoreHold::key())) {
        writes.extend(meta.get(&key)?.map(|_| Write::delete(key)));
    }
    let count = writes.len();
    // CRASH: the holds go last, so the fault stays until all is done.
    delete_under(meta, prefix(), |_| true)?;
    write_all(meta, writes)?;
    follow_confirmation(catalog).map(|()| count)
}
