//! Restores a deleted topic. Owns the order of the steps:
//!
//! 1. A deletion record reserves the name, so that no client creates the topic anew.
//! 2. A topic that has taken the name is deleted, if the caller wants that.
//! 3. The protocols put their state back under the name.
//! 4. The topic's record is written, and the deletion record is removed.
//!
//! If the restore ends before step 4, the deletion record has that state removed again.

use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Condition, Guard, Key, Write, delete_under, keyspace, write_all};
use thetis_types::retry::retry_while;

use crate::config::LINK;
use crate::delete::Claim;
use crate::deletion::{After, DELETIONS, DeletionRecord, Unfinished};
use crate::record::topic_key;
use crate::topics::bytes_of;
use crate::undo::grace::{DeleteMode, OPEN_TO_ALL};
use crate::undo::kept_topic::states_key;
use crate::undo::saved::{Saved, drop_revoked};
use crate::{CatalogError, KeptTopic, Topic, TopicRecord, TopicSpec, Undo, collision};

/// How often, and with what pause, a step is tried that needs leaders. One may be failing over.
const TRIES_MAX: u32 = 100;
const TRY_PAUSE: Duration = Duration::from_millis(200);

/// Changed ACLs that a refusal names. It counts the others.
const NAMED_ACLS_MAX: usize = 10;

const NAME_TAKEN: &str = "a new topic has its name, perhaps because a client has created it automatically; copy what you \
                          need from that, stop its clients, and add --replace; for the new topic's own deleted records, \
                          add --from 0";

/// What a restore may do.
#[derive(Clone, Copy, Default)]
pub struct Restoring {
    /// Deletes a topic that has taken the name. That one can then be restored in turn.
    pub replaces: bool,
    /// Goes on although the name's ACLs allow more than at the deletion.
    pub accepts_acls: bool,
}

impl KeptTopic {
    fn refusal(&self, why: impl ToString) -> CatalogError {
        CatalogError::NotRestored { name: self.topic.name.clone(), why: why.to_string() }
    }
}

fn with_retries(step: impl Fn() -> Result<(), CatalogError>) -> Result<(), CatalogError> {
    let mut retries = 1..TRIES_MAX;
    retry_while(TRY_PAUSE, step, |error| {
        matches!(error, CatalogError::NotRestored { .. }) && retries.next().is_some()
    })
}

impl Undo {
    /// Whether [`Undo::restore`] would be done. Blocks.
    ///
    /// # Errors
    /// Why not.
    pub fn check_restore(&self, kept: &KeptTopic, how: Restoring) -> Result<(), CatalogError> {
        let TopicRecord { name, id, format, partitions, configs, segments } = kept.topic.clone();
        match self.registry.look(&name)? {
            Some(it) if it.id == id => return Err(CatalogError::Exists { name }),
            _ if kept.until_ms == 0 => return Err(kept.refusal("it is being purged")),
            Some(successor) if how.replaces => successor.check_unprotected("replaced")?,
            Some(_) => return Err(kept.refusal(NAME_TAKEN)),
            None => {
                let bytes = bytes_of(&name, partitions.len(), &configs);
                self.registry.check_total(&name, partitions.len(), bytes)?;
            }
        }
        // Otherwise the name still has ACLs that are about to go. The restore compares them once they are gone.
        if self.unfinished_as(kept)?.is_empty() {
            self.check_acls(kept, how)?;
        }
        let hooks = self.hooks.all();
        if hooks.iter().all(|it| it.name() != "kafka")
            && !self.registry.environment().read_under(kept.state_key("kafka"))?.is_empty()
        {
            return Err(kept.refusal(
                "this node has no Kafka server to restore its groups' offsets; ask one that has",
            ));
        }
        let count = if segments.is_empty() { partitions.len() } else { 1 };
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let spec = TopicSpec { name, partitions: count, format, configs };
        self.registry.check_no_clash(&spec)?;
        let colliding =
            collision::spelling(&spec).and_then(|_| self.registry.find_colliding(&spec.name));
        let colliding = colliding.map(|it| {
            format!("its name differs from {it:?} only in '.' and '_'; delete that topic")
        });
        colliding
            .or_else(|| hooks.iter().find_map(|it| it.objection_to_restore(kept)))
            .map_or(Ok(()), |why| Err(kept.refusal(why)))
    }

    /// The ACLs that go with the topic that has taken the name.
    fn acls_of_successor(&self, kept: &KeptTopic) -> Result<Vec<String>, CatalogError> {
        let Some(successor) = self.registry.get(&kept.topic.name) else { return Ok(Vec::new()) };
        let successor = successor.record();
        let staying = kept.outliving_acls(&*self.registry.environment().meta)?;
        let mut leaving = Vec::new();
        for hooks in self.hooks.all() {
            leaving
                .extend(hooks.revoked_with(&successor, &staying).map_err(|why| kept.refusal(why))?);
        }
        Ok(leaving)
    }

    fn check_acls(&self, kept: &KeptTopic, how: Restoring) -> Result<(), CatalogError> {
        let name = &kept.topic.name;
        let mut now = self.grace_periods.acls(name);
        // The permissions of a Pulsar topic go with it, and come back with it.
        for acl in self.acls_of_successor(kept)? {
            now.remove(&acl);
        }
        let rules = keyspace::ACL_RULES.key();
        if kept
            .saved(&*self.registry.environment().meta, Saved::Removed)?
            .keys()
            .any(|key| key.is_under(&rules))
        {
            now.remove(OPEN_TO_ALL);
        } else if now.is_empty() && self.grace_periods.is_open_without_own(name) {
            now.insert(OPEN_TO_ALL.to_owned(), true);
        }
        let added = now.iter().filter(|(acl, allows)| **allows && !kept.acls.contains_key(*acl));
        let removed = kept.acls.iter().filter(|(acl, allows)| !**allows && !now.contains_key(*acl));
        let changes = added.map(|it| (it.0, "added")).chain(removed.map(|it| (it.0, "removed")));
        let mut changes = changes.map(|(acl, change)| format!("the ACL ({acl}) was {change}"));
        let mut named = Vec::from_iter(changes.by_ref().take(NAMED_ACLS_MAX));
        if named.is_empty() || how.accepts_acls {
            return Ok(());
        }
        named.extend(
            Some(changes.count())
                .filter(|it| *it > 0)
                .map(|it| format!("{it} more ACLs were changed")),
        );
        let named = named.join(" and ");
        Err(kept.refusal(format_args!("{named} since the deletion, and that would open the old records; undo it, or add --accept-acls")))
    }

    /// Brings a deleted topic back, with its id, records, settings and readers. Blocks.
    ///
    /// # Errors
    /// As [`Undo::check_restore`]; the topic has changed since `kept` was read; or metadata failed.
    pub fn restore(&self, kept: &KeptTopic, how: Restoring) -> Result<Arc<Topic>, CatalogError> {
        let (name, meta) = (&kept.topic.name, &*self.registry.environment().meta);
        self.check_restore(kept, how)?;
        self.finish_deletions_as(kept)?;
        let mut claim = Claim::new(&self.deletions);
        claim.take(kept.topic.id);
        let guard = self.grace_periods.take_over(kept)?;
        let deleted_ms = self.registry.environment().clock.wall_ms();
        let mut record = DeletionRecord {
            topic: kept.topic.clone(),
            deleted_ms,
            pending: self.hooks.protocols()?,
            after: Some(After::Restore),
        };
        let reserved =
            self.registry.environment().write_one(record.put().guarded_by(guard.clone()), name)?;
        let restored = self.restore_reserved(kept, how, &guard);
        // With this time, the next creation or round of maintenance cleans up. If the write fails, that happens later.
        record.deleted_ms = 0;
        let release = if restored.is_ok() { Write::delete(record.key()) } else { record.put() };
        let _ = meta.write(release.only_if(Condition::Version(reserved)));
        let topic = restored?;
        self.announcements.send(&[topic_key(name)]);
        // What stays goes with the topic.
        let _ = delete_under(meta, states_key(topic.id).number(kept.deletion), |_| true);
        tracing::info!(topic = name, "a deleted topic is restored");
        Ok(topic)
    }

    fn restore_reserved(
        &self,
        kept: &KeptTopic,
        how: Restoring,
        guard: &Guard,
    ) -> Result<Arc<Topic>, CatalogError> {
        let (name, meta) = (&kept.topic.name, &*self.registry.environment().meta);
        self.check_restore(kept, how)?;
        if how.replaces && self.registry.get(name).is_some() {
            self.tables.flush(&[name]);
            let kept_for = DeleteMode::KeptFor(kept.until_ms - kept.deleted_ms);
            self.deletions.delete_one(name, kept_for)?;
        }
        self.finish_deletions_as(kept)?;
        let keys = kept.put_back(meta, guard)?;
        self.announcements.send(&keys);
        for hooks in self.hooks.all() {
            with_retries(|| {
                hooks.restoring(kept).map_err(|why| kept.refusal(format_args!("{why}; try again")))
            })?;
        }
        // A node without a Pulsar server cannot foresee which permissions go with a replaced topic.
        self.check_acls(kept, how)?;
        let mut record = kept.topic.clone();
        // Only its link could make a copy writable (docs/formats/links.md).
        if let Some((link, _)) = record.configs.get(LINK).and_then(|it| it.split_once('/'))
            && meta.get(&keyspace::LINK_DEFINITIONS.key().text(link))?.is_none()
        {
            record.configs.remove(LINK);
        }
        let _act = self.registry.acts.lock();
        // A record that names a missing stream would keep the node from starting.
        let defaults = self.registry.defaults();
        Topic::new(kept.topic.clone(), kept.version, &self.registry.shards, &defaults)?;
        let put = self.registry.put(&record, Condition::Absent).guarded_by(guard.clone());
        let written = self.registry.environment().write_one(put, name);
        match self.registry.reread(name)? {
            Some(topic) if topic.id == kept.topic.id => {
                self.registry.publish([(topic.id, Some(topic.record()))]);
                Ok(topic)
            }
            // Its creation had begun before the name was reserved. It must not get the old topic's permissions.
            Some(_) => {
                write_all(meta, keys.into_iter().map(Write::delete).collect())?;
                Err(kept.refusal(
                    "a client has just created a topic of its name; try again, with --replace",
                ))
            }
            None => written.and(Err(CatalogError::Contended { name: name.clone() })),
        }
    }

    /// Drops the saved records of deleted topics whose key `is_revoked`, so that no restore puts them back. Returns those
    /// keys. Blocks.
    ///
    /// Call it before and after you remove the records themselves: a restore or a deletion may be moving them meanwhile.
    ///
    /// # Errors
    /// Metadata failed; call again.
    pub fn drop_saved(
        &self,
        is_revoked: &dyn Fn(&Key) -> bool,
        dry_run: bool,
    ) -> Result<Vec<Key>, CatalogError> {
        Ok(drop_revoked(&*self.registry.environment().meta, is_revoked, dry_run)?)
    }

    /// The deletions of this name, and restores of other topics, that have state to remove.
    fn unfinished_as(&self, kept: &KeptTopic) -> Result<Vec<Unfinished>, CatalogError> {
        let under = DELETIONS.key().text(&kept.topic.name);
        let mut found = self.deletions.unfinished(under, &self.hooks.all())?;
        found.retain(|it| match it.record.after {
            None => true,
            Some(After::Restore) => it.record.topic.id != kept.topic.id,
            Some(After::Purge) => false,
        });
        Ok(found)
    }

    /// Waits until the deleted topics of this name are closed, and have saved their state.
    fn finish_deletions_as(&self, kept: &KeptTopic) -> Result<(), CatalogError> {
        let hooks = self.hooks.all();
        with_retries(|| {
            let found = self.unfinished_as(kept)?;
            if found.is_empty() && self.closings.unconfirmed(&[kept.topic.id].into())?.is_empty() {
                return Ok(());
            }
            let why = match found.iter().any(|it| it.record.after.is_some()) {
                true => {
                    "another restore of this name is under way, or was interrupted; try again in a minute"
                }
                false => {
                    "a deletion of this name waits for a leader or an open transaction; try again"
                }
            };
            self.deletions.resume(found, &hooks)?;
            Err(kept.refusal(why))
        })
    }
}
