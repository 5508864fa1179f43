//! A store that is opened while BookKeeper is unavailable. Its streams there are withheld until the next opening, and the
//! others are served.

use std::sync::atomic::Ordering;

use thetis_types::{Fault, FaultCode, Home, set_of};

use super::Store;
use super::without_journal::live_records;
use crate::error::OpenError;

/// [Withholds](Store::withheld) the streams with a segment in BookKeeper. Call it before any stream is loaded.
///
/// # Errors
/// Metadata failed or cannot be understood. The store must not be used; open it again.
pub fn withhold_bookkeeper_streams(store: &Store) -> Result<(), OpenError> {
    let mut records = live_records(&*store.shared.meta)?;
    records.retain(|(id, it)| it.chain(*id).iter().any(|it| it.home == Home::BookKeeper));
    store.shared.waiting.get_or_init(|| set_of(records.into_iter().map(|(id, _)| id)));
    store.shared.awaits_bookkeeper.store(true, Ordering::Relaxed);
    Ok(())
}

/// Whether the store has to be opened again once BookKeeper is back.
#[must_use]
pub fn awaits_bookkeeper(store: &Store) -> bool {
    store.shared.awaits_bookkeeper.load(Ordering::Relaxed)
}

pub(super) fn bookkeeper_fault(store: &Store) -> Option<Fault> {
    awaits_bookkeeper(store).then(|| {
        let what = format!(
            "too few bookies respond, or their metadata does not, so {} serves only the topics that are not in BookKeeper",
            store.limits().shard
        );
        Fault::new(FaultCode::BookKeeperDegraded, "bookkeeper", what)
    })
}
