//! A store that is opened while BookKeeper is unavailable. Its streams there are withheld until the next opening, and the
//! others are served.

use thetis_types::{Fault, FaultCode, Home, set_of};
use thetis_wal::EngineOutage;

use super::Store;
use super::without_journal::live_records;
use crate::error::OpenError;

/// [Withholds](Store::withheld) the streams with a segment in BookKeeper. Call it before any stream is loaded.
///
/// # Errors
/// Metadata failed or cannot be understood. The store must not be used; open it again.
pub fn withhold_bookkeeper_streams(store: &Store, outage: EngineOutage) -> Result<(), OpenError> {
    let mut records = live_records(&*store.shared.meta)?;
    records.retain(|(id, it)| it.chain(*id).iter().any(|it| it.home == Home::BookKeeper));
    store.shared.waiting.get_or_init(|| set_of(records.into_iter().map(|(id, _)| id)));
    store.shared.bookkeeper_outage.get_or_init(|| outage);
    Ok(())
}

/// Why the store was opened without BookKeeper. It has to be opened again once that outage has ended.
#[must_use]
pub fn bookkeeper_outage(store: &Store) -> Option<&EngineOutage> {
    store.shared.bookkeeper_outage.get()
}

pub(super) fn bookkeeper_fault(store: &Store) -> Option<Fault> {
    let (outage, shard) = (bookkeeper_outage(store)?, store.limits().shard);
    let what = format!("{shard} serves only the topics that are not in BookKeeper: {outage}");
    Some(Fault::new(FaultCode::BookKeeperDegraded, "bookkeeper", what))
}
