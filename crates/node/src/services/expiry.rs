//! The jobs that expire and save what the protocols keep for their clients.

use std::time::Duration;

use thetis_types::jobs::Job;

use super::admin::Servers;
use crate::service::Context;
use crate::supervisor::Tasks;

/// How often the protocols look whether a checkpoint of their producers is due.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn run(context: &Context<'_>, servers: &Servers, has_pulsar: bool, tasks: &mut Tasks) {
    let interval = context.settings.maintenance_interval;
    let (broker, pulsar) = (servers.broker.clone(), servers.pulsar.clone());
    tasks.job(Job::every("producer-expiry", interval), move || broker.expire_producers());
    if has_pulsar {
        tasks.job(Job::every("pulsar-expiry", interval), move || {
            pulsar.keep_up();
            pulsar.load_cursors();
        });
        let pulsar = servers.pulsar.clone();
        tasks.job(Job::every("cursor-logs", interval), move || pulsar.shorten_cursor_logs());
    }
    if context.settings.objects_url.0.is_none() {
        return;
    }
    let (broker, pulsar) = (servers.broker.clone(), servers.pulsar.clone());
    tasks.job(Job::every("producer-snapshots", CHECKPOINT_INTERVAL), move || {
        broker.checkpoint();
        pulsar.checkpoint();
    });
}
