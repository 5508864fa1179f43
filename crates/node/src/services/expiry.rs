//! The jobs that expire what the protocols keep for their clients.

use thetis_types::jobs::Job;

use super::admin::Servers;
use crate::service::Context;
use crate::supervisor::Tasks;

pub(crate) fn run(context: &Context<'_>, servers: &Servers, has_pulsar: bool, tasks: &mut Tasks) {
    let interval = context.settings.maintenance_interval;
    let (broker, pulsar) = (servers.broker.clone(), servers.pulsar.clone());
    tasks.job(Job::every("producer-expiry", interval), move || broker.expire_producers());
    if has_pulsar {
        tasks.job(Job::every("pulsar-expiry", interval), move || {
            pulsar.keep_up();
            pulsar.load_cursors();
        });
    }
}
