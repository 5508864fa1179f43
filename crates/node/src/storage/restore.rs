//! `cluster.restore`: the node that is about to create a cluster first fills its empty directory from the bucket.
//! Owns the order of fencing and reading; the library decides what comes back.

use std::fmt::Display;

use thetis::{Recovered, RecoveryPlan};
use thetis_catalog::bucket::fence::{self, FENCE_WAIT};
use thetis_catalog::bucket::series::{Saved, Scope};
use thetis_cluster::Objects;
use thetis_object::ObjectError;
use thetis_types::ShardId;

use super::local::topic_defaults;
use crate::Error;
use crate::config::settings::Settings;
use crate::startup::{RETRY_PAUSE, Startup};

/// Bytes of the name of a restore, which is part of an object's key.
const NAME_BYTES_MAX: usize = 64;

/// Why `cluster.restore` cannot take effect with these settings.
pub(crate) fn refusal(settings: &Settings) -> Option<String> {
    let name = &settings.cluster_restore;
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    Some(if name.is_empty() {
        return None;
    } else if !is_plain || name.len() > NAME_BYTES_MAX {
        format!("{name:?} is not a name; use up to {NAME_BYTES_MAX} letters, digits and hyphens")
    } else if ["false", "off", "no", "0"].contains(&name.as_str()) {
        format!("{name:?} would be the name of a restore; leave it empty to restore nothing")
    } else if settings.objects_url.0.is_none() {
        "there is no bucket to restore from; set objects.url".to_owned()
    } else if settings.metadata_url.is_some() {
        "a restored cluster keeps its own metadata; remove metadata.url if that store is lost, and cluster.restore if not".to_owned()
    } else if !super::clustered::is_clustered(settings) {
        "this node runs alone; set cluster.join, or run `thetis recover`".to_owned()
    } else {
        return None;
    })
}

fn failed(why: impl Display) -> Error {
    Error::failed(format!("cluster.restore: nothing was restored: {why}"))
}

/// Fences the bucket's cluster, and writes its metadata into the data directory. Blocks.
pub(super) fn restore(
    settings: &Settings,
    objects: &Objects,
    startup: &Startup,
) -> Result<(), Error> {
    const BUCKET: &str = "the bucket to restore from";
    let name = &settings.cluster_restore;
    thetis::check_vacant(&settings.data_dir).map_err(failed)?;
    let store = (objects.place)(ShardId(0)).map_err(failed)?;
    let saved = startup.retry(BUCKET, ObjectError::is_retryable, || Saved::read(&*store))?;
    let (Some(newest), Some(Scope::Cluster)) = (saved.newest, saved.scope) else {
        return Err(failed("objects.url has no backup of a cluster").hint(
            "check the bucket and the prefix; to create a new cluster, remove cluster.restore",
        ));
    };
    if !startup.retry(BUCKET, ObjectError::is_retryable, || fence::raise(&*store, newest, name))? {
        return Err(failed(format!("the restore {name} was done before")).hint(
            "mount the data directories; if they are lost again, set cluster.restore to a new name",
        ));
    }
    tracing::warn!(name, "fenced the old cluster; restoring it from its bucket");
    for _ in 0..FENCE_WAIT.as_millis().div_ceil(RETRY_PAUSE.as_millis()) {
        startup.pause("the fence to stop the old cluster")?;
    }
    let progress = |objects, _| {
        startup.keep_waiting(&format!("the restore, which has read {objects} objects"));
    };
    let retry =
        |error| failed(error).hint("the old cluster stays fenced; start this node again to retry");
    let plan = RecoveryPlan::read(&*store, topic_defaults(settings), progress).map_err(retry)?;
    if startup.retry(BUCKET, ObjectError::is_retryable, || fence::is_overtaken(&*store, newest))? {
        return Err(failed("another node has restored this bucket meanwhile")
            .hint("name that node in cluster.join"));
    }
    report(&plan.write(&settings.data_dir).map_err(retry)?);
    Ok(())
}

fn report(found: &Recovered) {
    for finding in &found.damaged {
        tracing::error!(?finding, "an object could not be restored");
    }
    for topic in &found.topics {
        for (partition, it) in
            topic.partitions.iter().enumerate().filter(|it| !it.1.gaps.is_empty())
        {
            tracing::error!(topic = topic.name, partition, offsets = ?it.gaps, "records are lost");
        }
    }
    for lost in found.perhaps_lost.chunk_by(|one, next| one.topic == next.topic) {
        tracing::warn!(
            topic = lost[0].topic,
            "records that were not uploaded are lost, if there were any"
        );
    }
    tracing::info!(topics = found.topics.len(), objects = found.objects, "restored the cluster");
}
