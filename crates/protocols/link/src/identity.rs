//! Binds a link to the cluster that it first copied. A source that comes back empty would seem to have deleted all its state.

use std::sync::Arc;

use thetis_catalog::Topic;
use thetis_meta::keyspace;

use crate::fault::Fault;
use crate::records::Identity;
use crate::remote::Remote;
use crate::source::{self, Listing, Source};

/// What responds at the source's address is not the source.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Foreign(String);

/// Refuses a listing of another cluster. Does no I/O.
pub(crate) fn check_listing(remote: &Remote, listing: &Listing) -> Result<(), Foreign> {
    let identity = remote.here.records.identity(remote.id());
    match (identity.as_ref().and_then(|it| it.cluster_id.as_ref()), &listing.cluster_id) {
        (Some(known), Some(found)) if known != found => Err(Foreign(format!(
            "the source is now another cluster, {found} instead of {known}, so nothing is copied; correct its address, or keep \
             the copies with `thetis link failover {}`",
            remote.name
        ))),
        _ => Ok(()),
    }
}

/// Asks whether the source is still the link's, and binds a link that is not bound yet. Blocks.
pub(crate) fn check(remote: &Remote, source: &mut Source) -> Result<(), Fault> {
    let here = &remote.here;
    let switches = here.records.switches(&remote.name);
    let mut copies = here.copies(&remote.name);
    copies.retain(|it| switches.rescued_in(&it.name).is_none());
    let has_any = |listing: &Listing| {
        copies.is_empty()
            || copies.iter().any(|it| listing.source_of(it).is_some())
            || switches.decided().any(|(name, it, _)| listing.same(name, &it.source_id).is_some())
    };
    let listing = source.list(Some(copies.iter().take(1).map(|it| &it.name[..]).collect()))?;
    check_listing(remote, &listing)?;
    // Apache Kafka takes its id from its configuration, so it keeps that when it loses its disks.
    let is_site =
        copies.iter().filter_map(|it| it.origin()).any(|it| source::is_site(it.source_id));
    let is_proved = is_site && here.records.identity(remote.id()).is_some();
    if !is_proved && !has_any(&listing) && !has_any(&source.list(None)?) {
        return Err(Foreign(format!(
            "the source shows none of the copied topics and may have lost its disks, so nothing is copied; keep the copies \
             with `thetis link failover {}`, or delete the read-only ones if they were deleted on purpose",
            remote.name
        ))
        .into());
    }
    if here.records.identity(remote.id()).is_none() {
        here.records.catch_up()?;
    }
    if here.records.identity(remote.id()).is_none() {
        bind(remote, listing.cluster_id, &copies)?;
    }
    Ok(())
}

/// Whether a source that is no Thetis has none of the topics that were switched. They are often deleted on purpose, so this
/// alone stops nothing. Blocks.
pub(crate) fn lacks_switched(remote: &Remote, source: &mut Source) -> Result<bool, Fault> {
    let switches = remote.here.records.switches(&remote.name);
    if switches.decided().all(|(_, it, _)| source::is_site(&it.source_id)) {
        return Ok(false);
    }
    let listing = source.list(None)?;
    Ok(switches.decided().all(|(name, it, _)| listing.same(name, &it.source_id).is_none()))
}

fn bind(remote: &Remote, cluster_id: Option<String>, copies: &[Arc<Topic>]) -> Result<(), Fault> {
    let here = &remote.here;
    // Release 0.4.0 has made these copies, and accepted any gap.
    let compacted = copies.iter().filter(|it| it.config().cleanup.compacts);
    let gaps = compacted.flat_map(|it| &it.partitions).map(|it| (it.id(), 0));
    here.records.add_gaps(&remote.name, &Vec::from_iter(gaps))?;
    let is_upgraded =
        !copies.is_empty() || here.catalog.view().level < keyspace::LINK_BASELINES.level;
    Ok(here.records.put_identity(remote.id(), &Identity { cluster_id, is_upgraded })?)
}
