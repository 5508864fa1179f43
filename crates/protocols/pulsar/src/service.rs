//! What the node calls on the front: its start, its maintenance and its metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_catalog::{Catalog, TopicHooks};
use thetis_compaction::{Compactor, GoesOn};
use thetis_isolation::Committed;
use thetis_schema::topic::SchemaPolicies;
use thetis_schema_records::Resolver;
use thetis_types::jobs;
use thetis_types::measure::Samples;

use crate::checkpoint;
use crate::compaction;
use thetis_catalog::TopicSpec;
use thetis_report::Failure;

use crate::error::Refused;
use crate::front::Front;
use crate::leading;
use crate::names::TopicName;
use crate::reload;
use crate::report;
use crate::settings::Settings;
use crate::upkeep;
use crate::wire::ServerError;

impl Front {
    /// The front over the topics of `catalog`. Needs tokio's runtime of several threads.
    #[must_use]
    pub fn new(
        catalog: Arc<Catalog>,
        settings: Settings,
        committed: Arc<Committed>,
        compactor: Arc<Compactor>,
    ) -> Arc<Front> {
        let front = Front::assemble(catalog, settings, committed, compactor);
        front.compactor.register(front.this.clone());
        tokio::task::block_in_place(|| {
            front.catalog.hooks.register(front.this.clone());
            let own: Arc<dyn TopicHooks> = front.clone();
            front.catalog.deletions.finish_for(&[own]);
        });
        front.catalog.hooks.set_site_state(front.this.clone());
        reload::follow_policies(&front);
        reload::follow_announcements(&front);
        if let Some(changes) = front.catalog.changes_by_other_nodes() {
            leading::follow_catalog(&front, changes);
            leading::confirm_at_intervals(&front);
        }
        front
    }

    /// Puts the settings `thetis.schema.*` into effect for this protocol. Only the first call counts.
    pub fn set_resolver(&self, resolver: Arc<Resolver>) {
        resolver.set_policies(Arc::downgrade(&self.schema_policies()));
        self.schemas.shared.resolver.get_or_init(|| resolver);
    }

    /// The schemas of topics under Pulsar's policies, for the admin API and the registry.
    #[must_use]
    pub fn schema_policies(&self) -> Arc<dyn SchemaPolicies> {
        self.schemas.clone()
    }

    /// The topic that an administrator would get for the name `TENANT/NAMESPACE/TOPIC`. Creates nothing. Blocks.
    ///
    /// # Errors
    /// The name has another form, or its namespace is missing or full.
    pub fn new_topic(&self, name: &str, partitions: u32) -> Result<TopicSpec, Failure> {
        let wrong = || format!("{name:?} is not a topic name; write NAME or TENANT/NAMESPACE/NAME");
        let name = TopicName::parse(name).ok_or_else(|| Failure::Invalid(wrong()))?;
        let spec = self.creator.spec(&name, Some(partitions).filter(|it| *it > 1));
        spec.map_err(|Refused { error, message }| match error {
            ServerError::TopicNotFound | ServerError::NotAllowedError => Failure::Invalid(message),
            _ => Failure::Unavailable(message),
        })
    }

    /// Does the maintenance that is due at intervals. Blocks.
    pub fn keep_up(&self) {
        upkeep::keep_up(self);
    }

    /// Rewrites the cursor logs that are long or old. Blocks for as long as their storage is away.
    pub fn shorten_cursor_logs(&self) {
        for cursors in self.cursors.loaded().into_values() {
            if let Err(refused) = self.cursors.shorten(&cursors) {
                jobs::failed("the log of cursors", refused.message);
            }
        }
    }

    /// Saves the sequence numbers of partitions in objects, if that is due. To be called every few seconds. Blocks.
    pub fn checkpoint(&self) {
        checkpoint::save_due(self);
    }

    /// Extends the compacted views that are behind what an administrator or `compactionThreshold` asks for. Blocks, perhaps
    /// for long.
    pub fn extend_views(&self, goes_on: GoesOn<'_>) {
        if let Err(refused) = compaction::extend_all(self, goes_on) {
            jobs::failed("policies", &refused.message);
        }
    }

    /// Loads the cursors of all shards, so that [`Front::backlogs`] has those that no client has used yet. Blocks.
    pub fn load_cursors(&self) {
        report::load_cursors(self);
    }

    /// The unacknowledged messages in the partitions of this node, by topic and durable subscription. Reads no metadata.
    #[must_use]
    pub fn backlogs(&self) -> BTreeMap<(String, String), u64> {
        report::backlogs(self)
    }

    /// Adds how near subscriptions are to their limit of ranges, and the open transactions.
    pub fn measure(&self, samples: &mut Samples) {
        self.cursors.measure(samples);
        report::measure_transactions(self, samples);
    }
}
