//! What was found when shards opened on restored metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::MetaStore;
use thetis_types::ShardId;
use thetis_types::sync::Mutex;

use super::observed;
use crate::TopicId;

/// What a catalog keeps in memory for this module.
#[derive(Default)]
pub(crate) struct RestoreFindings {
    /// For each shard, what its restored metadata lacked when it opened, in words.
    pub(super) findings: Mutex<BTreeMap<ShardId, Vec<String>>>,
    /// For each shard, the topics that take no records because of a restore. A confirmation does not change that.
    pub(super) stranded: Mutex<BTreeMap<ShardId, Vec<TopicId>>>,
    /// The topics that had partitions in unknown shards when a shard last opened here.
    pub(super) unplaced: Mutex<Vec<TopicId>>,
    pub(super) observer: observed::KindObserver,
}

impl RestoreFindings {
    /// Replaces `meta` by a store whose changes can be observed.
    pub(crate) fn over(meta: &mut Arc<dyn MetaStore>) -> RestoreFindings {
        let restores = RestoreFindings::default();
        *meta = Arc::new(observed::ObservedStore::new(meta.clone(), restores.observer.clone()));
        restores
    }
}
