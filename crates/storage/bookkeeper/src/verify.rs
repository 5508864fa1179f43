//! Checks that every bookie has its replica of each entry of a store's ledgers. The journal checks what the entries say.

use std::time::Duration;

use crate::client::{Census, Error};
use crate::owned::Owned;

/// The pause before a ledger with a bad replica is checked again.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// Replicas that a ledger lacks.
pub(crate) struct Shortfall {
    pub(crate) ledger: i64,
    /// The name of its journal file.
    pub(crate) file: String,
    pub(crate) what: String,
    /// Whether a bookie has responded that its replica is gone.
    pub(crate) is_lost: bool,
}

/// Also brings [`Owned::missing`] up to date.
///
/// # Errors
/// BookKeeper's metadata is away.
pub(crate) fn bad_replicas(owned: &Owned) -> Result<Vec<Shortfall>, Error> {
    let mut suspects = Vec::new();
    let mut census = Census::new(&owned.client);
    for (file, first) in owned.files() {
        for (id, ledger) in owned.ledgers_of(first)? {
            // Taken once, so that the second look has no entries that are newer than the pause.
            let acknowledged = match ledger.filter(|_| owned.is_read_only) {
                Some(ledger) => owned.client.surely_acknowledged(&ledger)?,
                None => owned.acknowledged.lock().get(&id).copied().unwrap_or(0),
            };
            if !check(owned, &mut census, id, &file, acknowledged)?.is_empty() {
                suspects.push((id, file.clone(), acknowledged));
            }
        }
    }
    if !suspects.is_empty() {
        // A bookie outside the ack quorum may still have been writing, and a repair may have moved entries.
        std::thread::sleep(RECHECK_AFTER);
    }
    let mut found = Vec::new();
    let mut census = Census::new(&owned.client);
    for (id, file, acknowledged) in suspects {
        found.extend(check(owned, &mut census, id, &file, acknowledged)?);
    }
    Ok(found)
}

/// Checks the entries that are known to be `acknowledged`, or all of a ledger that an earlier process wrote.
fn check(
    owned: &Owned,
    census: &mut Census<'_>,
    id: i64,
    file: &str,
    acknowledged: i64,
) -> Result<Vec<Shortfall>, Error> {
    let ledger = owned.find(id)?;
    let shortfall = |what, is_lost| Shortfall { ledger: id, file: file.to_owned(), what, is_lost };
    let mut bad = Vec::new();
    if let Some(ledger) = &ledger {
        let count = if acknowledged > 0 { acknowledged } else { ledger.entries().unwrap_or(0) };
        let replicas = census.check(ledger, 0..count);
        bad.extend(replicas.iter().map(|it| shortfall(it.to_string(), it.is_lost())));
        if owned.client.is_short(ledger) {
            let replicas = ledger.write_quorum();
            let what = format!("ledger {id} has {replicas} replicas, which is below write_quorum");
            bad.push(shortfall(what, false));
        }
    }
    if (ledger.is_none() || !bad.is_empty()) && !owned.ledgers().contains_key(&id) {
        // Its file was reclaimed meanwhile.
        return Ok(Vec::new());
    }
    owned.missing.lock().extend(ledger.is_none().then_some(id));
    Ok(bad)
}
