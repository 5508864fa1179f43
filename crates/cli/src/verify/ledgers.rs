//! Reads the ledgers that the metadata of a data directory has in BookKeeper, for `thetis verify` and `thetis recover`.

use std::fmt::Display;
use std::sync::Arc;

use thetis::{SystemClock, SystemEntropy};
use thetis_bookkeeper::client::{Client, Url};
use thetis_catalog::shard_key;
use thetis_journal::verify::Report;
use thetis_meta::{MetaStore, ScopedStore};
use thetis_types::ShardId;

use super::{add_report, advance, bar};
use crate::exit::Failure;

fn failed(error: impl Display) -> Failure {
    Failure::failed(format!("ledgers were not verified: {error}"))
}

fn of_shard(meta: &Arc<dyn MetaStore>, shard: ShardId) -> Arc<dyn MetaStore> {
    Arc::new(ScopedStore::new(Arc::clone(meta), shard_key(shard), None))
}

/// Those of `shards` whose metadata names a ledger.
pub(super) fn shards_with_ledgers(
    meta: &Arc<dyn MetaStore>,
    shards: &[ShardId],
) -> Result<Vec<ShardId>, Failure> {
    let mut found = Vec::new();
    for &shard in shards {
        let has_ledgers =
            thetis_bookkeeper::has_ledgers(&*of_shard(meta, shard)).map_err(failed)?;
        found.extend(has_ledgers.then_some(shard));
    }
    Ok(found)
}

pub(crate) fn verify_ledgers(
    url: &Url,
    meta: &Arc<dyn MetaStore>,
    shards: &[ShardId],
) -> Result<Report, Failure> {
    let client = Client::connect(url, Arc::new(SystemClock::default()), Arc::new(SystemEntropy))
        .map_err(failed)?;
    let mut total = Report::default();
    for &shard in shards {
        let bar = bar();
        let report =
            thetis_bookkeeper::inspect(&client, &of_shard(meta, shard), |it| advance(&bar, it));
        bar.finish_and_clear();
        add_report(&mut total, report.map_err(failed)?, Some(&format!("bookkeeper/{shard}")));
    }
    Ok(total)
}

/// The line on what was read.
pub(crate) fn ledgers_line(report: &Report) -> String {
    format!(
        "ledgers: {} journal files, {} entries of {} logs\n",
        report.files,
        report.entries,
        report.streams.len()
    )
}
