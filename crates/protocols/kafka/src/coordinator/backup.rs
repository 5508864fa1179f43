//! Decides which batches of a coordinator must reach the bucket: those about a topic whose profile promises that of its
//! records. It matters only if the coordinator's own topic has a weaker profile.

use thetis_catalog::Catalog;
use thetis_catalog::config::PROFILE;
use thetis_stream::Stream;

use super::Machine;

/// What waits until the bucket has such a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waits {
    /// The response to the request that wrote it. Later batches, which may be about local topics, do not wait.
    Response,
    /// The machine, and so all that follows from the batch.
    Machine,
}

/// Whether the topic of this name acknowledges only what the bucket has.
pub(crate) fn is_in_bucket(catalog: &Catalog, topic: &str) -> bool {
    catalog.get(topic).is_some_and(|it| it.config().profile.awaits_objects())
}

/// Whether a profile is set on a coordinators' topic. That is an operator's choice, and no backup adds to it.
pub(crate) fn has_chosen_profile(catalog: &Catalog, topic: &str) -> bool {
    catalog.get(topic).is_some_and(|it| it.configs().set().contains_key(PROFILE))
}

/// Whether records about `topics` need a backup of `log`, to which they are appended.
pub(super) fn is_needed<M: Machine>(
    catalog: &Catalog,
    log: &Stream,
    mut topics: impl Iterator<Item = String>,
) -> bool {
    log.uploads().has_object_store()
        && !log.profile().awaits_objects()
        && !has_chosen_profile(catalog, M::TOPIC)
        && topics.any(|topic| is_in_bucket(catalog, &topic))
}

/// Whether `log` may have been backed up before it moved. Its records need not tell: a finished transaction names no topic.
pub(super) fn may_have_had_one(catalog: &Catalog, log: &Stream) -> bool {
    log.part() != log.id()
        && log.committed_end().0 > 0
        && !log.uploads().is_backed_up()
        && catalog.list().iter().any(|topic| topic.config().profile.awaits_objects())
}
