//! Checks the ledgers of a store that is not open, from its metadata. Fences and changes nothing.

use std::io;
use std::sync::Arc;

use thetis_journal::verify::{Finding, Progress, Report};
use thetis_meta::MetaStore;
use thetis_wal::ownership::{Claimant, Identity, Owner};

use crate::admit::claim_node;
use crate::client::Client;
use crate::disk::LedgerDisk;
use crate::listing::Listing;
use crate::loss::{Loss, named};
use crate::owned::{Owned, Role, read_records};
use crate::verify::bad_replicas;

/// Whether the store with this metadata has recorded a ledger.
///
/// # Errors
/// The metadata cannot be read.
pub fn has_ledgers(meta: &dyn MetaStore) -> io::Result<bool> {
    Ok(!read_records(meta)?.is_empty())
}

/// Reads every replica of the store's ledgers, and the journal in them. That includes the ledgers which only BookKeeper's
/// list has, because the metadata is from a backup or a bucket.
///
/// # Errors
/// BookKeeper or the metadata is away. This does not imply damage.
pub fn inspect(
    client: &Arc<Client>,
    meta: &Arc<dyn MetaStore>,
    progress: impl FnMut(Progress),
) -> io::Result<Report> {
    let owned = Arc::new(view(client, meta)?);
    let replicas = bad_replicas(&owned)?;
    let missing = owned.missing.lock().clone();
    let lacking = owned.incomplete_files();
    let files = owned.files().into_iter().filter(|(name, _)| lacking.contains_key(name));
    let loss =
        Loss { ledgers: missing, files: files.map(|(_, first)| first).collect(), refusal: None };
    let disk = LedgerDisk::new(Arc::clone(&owned), loss);
    let mut report = match thetis_journal::verify::verify(&disk, progress) {
        // An entry may be lost on all its bookies. The replicas say more than the error.
        Err(_) if replicas.iter().any(|it| it.is_lost) => Report::default(),
        report => report.map_err(io::Error::other)?,
    };
    report.findings.retain(|finding| !lacking.contains_key(&finding.file));
    let lost =
        lacking.into_iter().map(|(file, ids)| (file, format!("BookKeeper lacks {}", named(&ids))));
    let bad = lost.chain(replicas.into_iter().map(|it| (it.file, it.what)));
    report.findings.extend(bad.map(|(file, why)| Finding::whole(file, 0, why)));
    Ok(report)
}

/// The store's ledgers as an open would find them.
fn view(client: &Arc<Client>, meta: &Arc<dyn MetaStore>) -> io::Result<Owned> {
    let identity =
        Identity::new(meta, client.clock.clone(), client.entropy.clone(), Claimant::default());
    let mut records = read_records(&**meta)?;
    let node = claim_node(client, meta, &identity, &records)?;
    let listing = Listing::new(client, &node.store);
    for (id, listed) in listing.read()? {
        if records.get(&id).is_none_or(|(record, _)| record.is_before(&listed)) {
            // A name is given again only after its file was removed.
            let is_replaced = |role: &Role| matches!(role, Role::File(_)) && *role == listed.role;
            records.retain(|other, (record, _)| *other > id || !is_replaced(&record.role));
            records.insert(id, (listed, thetis_meta::Version(0)));
        }
    }
    let owner = Owner::new(identity, Box::new(node));
    let mut owned = Owned::new(client, Arc::clone(meta), records, owner, listing);
    owned.is_read_only = true;
    Ok(owned)
}
