//! Checks that every bookie has its replica of each entry of a store's ledgers. The journal checks what the entries say.

use std::time::Duration;

use crate::client::{BadReplica, Census, Error};
use crate::owned::Owned;

/// The pause before a ledger with a bad replica is checked again.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The bad replicas, each with the name of its journal file. Also brings [`Owned::missing`] up to date.
///
/// # Errors
/// BookKeeper's metadata is away.
pub(crate) fn bad_replicas(owned: &Owned) -> Result<Vec<(String, BadReplica)>, Error> {
    let mut suspects = Vec::new();
    let mut census = Census::new(&owned.client);
    for (file, first) in owned.files() {
        for (id, _) in owned.ledgers_of(first)? {
            // Taken once, so that the second look has no entries that are newer than the pause.
            let acknowledged = owned.acknowledged.lock().get(&id).copied().unwrap_or(0);
            if !check(owned, &mut census, id, acknowledged)?.is_empty() {
                suspects.push((id, file.clone(), acknowledged));
            }
        }
    }
    if !suspects.is_empty() {
        // A bookie outside the ack quorum may still have been writing, and AutoRecovery may have moved entries.
        std::thread::sleep(RECHECK_AFTER);
    }
    let mut found = Vec::new();
    let mut census = Census::new(&owned.client);
    for (id, file, acknowledged) in suspects {
        let bad = check(owned, &mut census, id, acknowledged)?;
        found.extend(bad.into_iter().map(|replica| (file.clone(), replica)));
    }
    Ok(found)
}

/// Checks the entries that this process has `acknowledged`, or all of a ledger that an earlier one wrote.
fn check(
    owned: &Owned,
    census: &mut Census<'_>,
    id: i64,
    acknowledged: i64,
) -> Result<Vec<BadReplica>, Error> {
    let ledger = owned.find(id)?;
    let bad = ledger.as_ref().map_or_else(Vec::new, |ledger| {
        let count = if acknowledged > 0 { acknowledged } else { ledger.entries().unwrap_or(0) };
        census.check(ledger, count)
    });
    if (ledger.is_none() || !bad.is_empty()) && !owned.ledgers().contains_key(&id) {
        // Its file was reclaimed meanwhile.
        return Ok(Vec::new());
    }
    owned.missing.lock().extend(ledger.is_none().then_some(id));
    Ok(bad)
}
