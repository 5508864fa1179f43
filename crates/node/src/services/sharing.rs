//! The service that copies a topic's Pulsar schemas to its subjects when `thetis.schema.shared` is turned on. Producers and
//! consumers do not depend on it. It makes the registry list the subjects before a client has used the topic.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Topic};
use thetis_schema_records::Resolver;
use thetis_types::jobs::{self, Job};

use crate::service::{Context, Service};
use crate::supervisor::Tasks;

/// How often it looks whether any topic has changed.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Sharing {
    catalog: Arc<Catalog>,
    resolver: Arc<Resolver>,
}

impl Sharing {
    pub(crate) fn open(context: &Context<'_>) -> Sharing {
        Sharing { catalog: context.storage.catalog().clone(), resolver: context.resolver.clone() }
    }

    /// Returns whether all are done.
    fn share_changed(&self, since: u64) -> bool {
        let changed = match self.catalog.changed_since(since) {
            Some(names) => names.iter().filter_map(|name| self.catalog.get(name)).collect(),
            None => self.catalog.list(),
        };
        let own = changed.iter().filter(|topic| topic.partition(0).is_some());
        let fails = |topic: &&Arc<Topic>| {
            let shared = self.resolver.share_existing(topic);
            shared
                .inspect_err(|it| jobs::delayed(format_args!("topic {:?}", topic.name), it))
                .is_err()
        };
        own.filter(fails).count() == 0
    }
}

impl Service for Sharing {
    fn run(&mut self, tasks: &mut Tasks) {
        let (sharing, mut seen) = (self.clone(), self.catalog.changes());
        tasks.job(Job::every("shared-schemas", INTERVAL), move || {
            let changes = sharing.catalog.changes();
            if changes != seen && sharing.share_changed(seen) {
                seen = changes;
            }
        });
    }
}
