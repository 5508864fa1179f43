//! The service that copies a topic's Pulsar schemas to its subjects when `thetis.schema.shared` is turned on. Producers and
//! consumers do not depend on it. It makes the registry list the subjects before a client has used the topic.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Topic};
use thetis_schema_records::Resolver;
use thetis_types::jobs::{self, Job};

use crate::service::Context;
use crate::supervisor::Tasks;

/// How often it looks whether any topic has changed.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn run(context: &Context<'_>, tasks: &mut Tasks) {
    let (catalog, resolver) = (context.storage.catalog().clone(), context.resolver.clone());
    let mut seen = catalog.changes();
    tasks.job(Job::every("shared-schemas", INTERVAL), move || {
        let changes = catalog.changes();
        if changes != seen && share_changed(&catalog, &resolver, seen) {
            seen = changes;
        }
    });
}

/// Returns whether all are done.
fn share_changed(catalog: &Catalog, resolver: &Resolver, since: u64) -> bool {
    let changed = match catalog.changed_since(since) {
        Some(names) => names.iter().filter_map(|name| catalog.get(name)).collect(),
        None => catalog.list(),
    };
    let own = changed.iter().filter(|topic| topic.partition(0).is_some());
    let fails = |topic: &&Arc<Topic>| {
        let shared = resolver.share_existing(topic);
        shared.inspect_err(|it| jobs::delayed(format_args!("topic {:?}", topic.name), it)).is_err()
    };
    own.filter(fails).count() == 0
}
