//! The steps by which a store takes its ledgers, before it fences or deletes any (invariant OWN-PARTS): it proves its
//! claim, and brings its records and BookKeeper's list into agreement.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::MetaStore;
use thetis_wal::ownership::{Behind, Claim, Identity, Owner};

use crate::claim::{ClaimNode, PART};
use crate::client::Client;
use crate::listing::{Listing, is_final};
use crate::loss::accept_total_loss;
use crate::owned::{Owned, Record, Records, Role, STORE, find_marked, read_records};

/// Takes the ledgers of the store with this metadata. Changes wait until `deadline` for what is away.
///
/// # Errors
/// The store is a copy, BookKeeper is another or an older one, or something is away. No ledger was changed.
pub(crate) fn admit(
    client: &Arc<Client>,
    meta: &Arc<dyn MetaStore>,
    identity: &Arc<Identity>,
    deadline: Duration,
) -> io::Result<Owned> {
    let records = read_records(&**meta)?;
    let node = claim_node(client, meta, identity, &records)?;
    let is_claimed = node.read()?.is_some();
    let listing = Listing::new(client, &node.store);
    let owner = Owner::new(Arc::clone(identity), Box::new(node));
    let owned = Owned::new(client, Arc::clone(meta), records, owner, listing);
    *owned.deadline.lock() = Some(deadline);
    // Otherwise an empty cluster at a new address would pass for a copy of the old one.
    if !is_claimed && accept_total_loss(&owned)? {
        Claim::forget(PART, &**meta)?;
        // That cluster may give out the ids of the lost ledgers.
        owned.collect()?;
    }
    owned.owner.admit()?;
    owned.owner.prove()?;
    // SUBTLE: after the proof. An earlier owner that lists a ledger later fails its next proof, and never uses it.
    let listed = owned.listing.read()?;
    let behind = Behind::read(&**meta).map_err(io::Error::other)?;
    if is_claimed && behind == Some(Behind::Restored) {
        forget_removed(&owned, &listed)?;
    }
    learn_listed(&owned, &listed, behind.is_some())?;
    list_recorded(&owned, &listed)?;
    Ok(owned)
}

/// Deletes all that the store with this metadata has in BookKeeper. Nobody serves that store any more.
///
/// # Errors
/// The store is a copy, and nothing was deleted. Or BookKeeper or the metadata is away; call again.
pub fn erase(
    client: &Arc<Client>,
    meta: &Arc<dyn MetaStore>,
    identity: &Arc<Identity>,
) -> io::Result<()> {
    let records = read_records(&**meta)?;
    let node = claim_node(client, meta, identity, &records)?;
    let has_ledgers = records.values().any(|(it, _)| !matches!(it.role, Role::Planned(_)));
    // An earlier call may have got as far as the claim.
    if has_ledgers || node.read()?.is_some() {
        let owned = admit(client, meta, identity, Duration::ZERO)?;
        owned.files().into_iter().try_for_each(|(_, id)| owned.assign(id, Role::Removed))?;
        owned.collect()?;
        owned.listing.erase()?;
    }
    node.erase()?;
    Ok(Claim::forget(PART, &**meta)?)
}

/// The store's node is named by its ledgers, and only otherwise by its id. A copy that was made before the store had an
/// id gets another one, and must still meet the claim of the original.
pub(crate) fn claim_node(
    client: &Arc<Client>,
    meta: &Arc<dyn MetaStore>,
    identity: &Identity,
    records: &Records,
) -> io::Result<ClaimNode> {
    let node = |store| ClaimNode { client: Arc::clone(client), meta: Arc::clone(meta), store };
    for (id, (record, _)) in records {
        let ledger = find_marked(client, *id, record.mark)?;
        let label = ledger.as_ref().and_then(|it| std::str::from_utf8(it.label(STORE)?).ok());
        if let Some(store) = label.and_then(|it| u128::from_str_radix(it, 16).ok()) {
            return Ok(node(node_name(store)));
        }
    }
    Ok(node(node_name(identity.id()?)))
}

pub(crate) fn node_name(store: u128) -> String {
    format!("{store:032x}")
}

/// Removes the records of ledgers that were deleted after the metadata was copied. A lost ledger is still listed.
fn forget_removed(owned: &Owned, listed: &BTreeMap<i64, Record>) -> io::Result<()> {
    for (id, record) in owned.records() {
        if is_final(&record.role) && !listed.contains_key(&id) && owned.find(id)?.is_none() {
            owned.assign(id, Role::Removed)?;
        }
    }
    Ok(())
}

/// Records the ledgers that got their role after the metadata was copied.
fn learn_listed(owned: &Owned, listed: &BTreeMap<i64, Record>, is_behind: bool) -> io::Result<()> {
    let records = owned.records();
    for (id, listed) in listed {
        if records.get(id).is_some_and(|record| !record.is_before(listed)) {
            continue;
        }
        if is_behind || find_marked(&owned.client, *id, listed.mark)?.is_some() {
            owned.record(*id, listed.clone())?;
        } else {
            // An earlier release has deleted it.
            owned.listing.remove(*id)?;
        }
    }
    // A name is given again only after its file was removed, and a ledger stays listed until it is deleted.
    let mut names = BTreeMap::new();
    for (name, first) in owned.files() {
        if let Some(earlier) = names.insert(name, first) {
            owned.assign(earlier, Role::Removed)?;
        }
    }
    Ok(())
}

/// Labels and lists the ledgers that an earlier release has created, or whose listing a crash has prevented.
fn list_recorded(owned: &Owned, listed: &BTreeMap<i64, Record>) -> io::Result<()> {
    let store = &owned.listing.store;
    for (id, record) in owned.records() {
        if listed.contains_key(&id) || !is_final(&record.role) {
            continue;
        }
        if let Some(ledger) = owned.find(id)?
            && owned.client.add_label(ledger, STORE, store)? != store.as_bytes()
        {
            return Err(io::Error::other(format!(
                "ledger {id} in BookKeeper was taken by another copy of this store; start only one of the copies"
            )));
        }
        owned.listing.add(id, &record)?;
    }
    Ok(())
}
