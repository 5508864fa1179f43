//! Grace periods: for how long a deletion can be undone, and the writes that begin and fence one.

use std::sync::{Arc, OnceLock};

use thetis_meta::{Condition, Guard, Version, Write, keyspace};
use thetis_stream::Stream;

use crate::deletion::{DELETIONS, Unfinished};
use crate::undo::kept_topic::Acls;
use crate::{CatalogError, KeptTopic, Registry, Topic, TopicRecord};

/// Bytes of the ACLs that are noted for a deleted topic.
const ACL_BYTES_MAX: usize = 256 << 10;

type AclsOf = Box<dyn Fn(&str) -> Acls + Send + Sync>;

/// The hidden records of a partition expire in about so many steps. Each takes room in its record.
const STEPS: i64 = 16;

/// Which topics a call deletes, and how long they can be restored.
#[derive(Clone, Copy)]
pub(crate) enum DeleteMode {
    AsSet,
    /// Only one whose record has this version, and for good.
    Unchanged(Version),
    /// For at least so many milliseconds.
    KeptFor(i64),
}

/// Stands for the ACLs of a name that has none, where that allows everything.
pub const OPEN_TO_ALL: &str = "Allow everybody, by access.allow_without_acls";

type NameTest = Box<dyn Fn(&str) -> bool + Send + Sync>;

component! {
    /// Decides for how long deleted topics and records are kept.
    pub struct GracePeriods {
        registry: Arc<Registry>,
    } state {
        acls_of: OnceLock<AclsOf>,
        is_open_without_own: OnceLock<NameTest>,
    }
}

impl GracePeriods {
    /// Has a restore compare the ACLs of a name with those at the deletion. `of` returns each with whether it allows, and must not block.
    pub fn watch_acls(&self, of: impl Fn(&str) -> Acls + Send + Sync + 'static) {
        self.acls_of.get_or_init(|| Box::new(of));
    }

    /// Tells a restore whether a name would be [`OPEN_TO_ALL`] without the ACLs for exactly that name. `is_so` must not block.
    pub fn watch_open_names(&self, is_so: impl Fn(&str) -> bool + Send + Sync + 'static) {
        self.is_open_without_own.get_or_init(|| Box::new(is_so));
    }

    /// How long a deletion of `topic` or of its records can be undone, in milliseconds.
    #[must_use]
    pub fn period_ms(&self, topic: &Topic) -> i64 {
        let is_possible = self.registry.view().level >= keyspace::KEPT_TOPICS.level
            && !topic.is_internal()
            && !topic.name.starts_with("non-persistent://");
        if is_possible { topic.config().undo_ms } else { 0 }
    }

    /// The write that keeps a topic which is about to be deleted. One that was kept before can only go by a purge.
    pub(crate) fn keep_write(&self, topic: &Topic, how: DeleteMode) -> Option<Write> {
        let undo_ms = match how {
            DeleteMode::AsSet => self.period_ms(topic),
            DeleteMode::Unchanged(_) => 0,
            DeleteMode::KeptFor(ms) => self.period_ms(topic).max(ms),
        };
        if undo_ms == 0 && self.registry.kept_topic(&topic.name, topic.id).is_none() {
            return None;
        }
        let (mut acls, mut bytes) = (self.acls(&topic.name), 0);
        // An ALLOW that is left out makes a restore ask.
        acls.retain(|acl, _| {
            bytes += acl.len();
            bytes <= ACL_BYTES_MAX
        });
        let deleted_ms = self.registry.stamp_ms();
        let until_ms = if undo_ms == 0 { 0 } else { deleted_ms.saturating_add(undo_ms) };
        let kept = KeptTopic {
            topic: topic.record(),
            deleted_ms,
            until_ms,
            deletion: self.registry.environment().token(),
            acls,
            version: Version::default(),
        };
        Some(kept.put().with_token(self.registry.environment().token()).guarded_by(topic.guard()))
    }

    /// The kept topic that the state under this free name belongs to, because its deletion is not finished. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn being_kept(&self, name: &str) -> Result<Option<Arc<KeptTopic>>, CatalogError> {
        for kept in
            self.registry.kept_as(name).into_iter().filter(|_| self.registry.get(name).is_none())
        {
            if self.unfinished_deletion(&kept)?.is_some_and(|it| it.record.after.is_none()) {
                self.registry.refresh_kept()?;
                return Ok(self.registry.kept_topic(name, kept.topic.id));
            }
        }
        Ok(None)
    }

    pub(crate) fn unfinished_deletion(
        &self,
        kept: &KeptTopic,
    ) -> Result<Option<Unfinished>, CatalogError> {
        let found =
            DELETIONS.get_versioned(&*self.registry.environment().meta, &kept.deletion_key())?;
        Ok(found.map(|(record, version)| Unfinished { record, version }))
    }

    /// Writes the record again if it is unchanged, so that a restore or a purge that has begun earlier fails.
    pub(crate) fn take_over(&self, kept: &KeptTopic) -> Result<Guard, CatalogError> {
        let put = kept.put().only_if(Condition::Version(kept.version));
        let version = self.registry.environment().write_one(put, &kept.topic.name)?;
        Ok(Guard { key: kept.key(), version })
    }

    /// Until when the records that are deleted from `stream` now can be restored, if at all.
    #[must_use]
    pub fn records_until(&self, topic: &Topic, stream: &Stream) -> Option<i64> {
        let undo_ms = Some(self.period_ms(topic)).filter(|it| *it > 0)?;
        let (until_ms, step_ms) =
            (stream.stamp_ms().saturating_add(undo_ms), (undo_ms / STEPS).max(1));
        Some(until_ms.saturating_add(step_ms - until_ms % step_ms))
    }

    /// Keeps a restore that has stalled from finishing, because its work is about to be undone.
    pub(crate) fn fence_restore(&self, topic: &TopicRecord) -> Result<(), CatalogError> {
        self.registry.refresh_kept()?;
        self.registry
            .kept_topic(&topic.name, topic.id)
            .map_or(Ok(()), |it| self.take_over(&it).map(drop))
    }

    pub(super) fn is_open_without_own(&self, name: &str) -> bool {
        self.is_open_without_own.get().is_some_and(|is_so| is_so(name))
    }

    pub(super) fn acls(&self, name: &str) -> Acls {
        self.acls_of.get().map(|of| of(name)).unwrap_or_default()
    }
}
