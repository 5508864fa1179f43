//! The service that runs the links of the cluster on this node. They have jobs of their own.

use std::sync::Arc;
use std::time::Duration;

use thetis_kafka::Broker;
use thetis_link::{Here, Service as Links};
use thetis_types::jobs::{self, Job, Jobs, Waker};
use thetis_types::measure::Samples;

use crate::service::{Context, Service};
use crate::supervisor::Tasks;

/// Time between two looks for links that this node was not told of. A look does no I/O unless one has changed.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct LinkService(pub(crate) Arc<Links>);

impl LinkService {
    pub(crate) fn open(context: &Context<'_>, broker: Arc<Broker>) -> LinkService {
        let catalog = context.storage.catalog().clone();
        let here = Here::new(catalog, broker, context.access.clone(), context.registry.clone());
        LinkService(Arc::new(Links::new(here)))
    }
}

impl Service for LinkService {
    fn run(&mut self, tasks: &mut Tasks) {
        let links = self.0.clone();
        let follow = move || links.follow_records().unwrap_or_else(|it| jobs::delayed("links", it));
        tasks
            .job(Job::every("link-changes", LOOK_INTERVAL).unawaited(), follow)
            .inspect(Waker::wake);
    }

    fn jobs(&self) -> Vec<Jobs> {
        self.0.jobs()
    }

    fn metrics(&self, into: &mut Samples) {
        self.0.measure(into);
    }

    fn close(&self) {
        self.0.close();
    }
}
