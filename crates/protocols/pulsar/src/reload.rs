//! Has a policy or setting that is changed at any node reach the clients that are connected to this one.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_meta::{Component, Key, Wake, keyspace};
use thetis_types::set_of;
use tokio::task::block_in_place;

use crate::admission;
use crate::error::Refused;
use crate::front::Front;
use crate::limits::policy::Limits;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::policies::{Kind, Policies};
use crate::runtime::{sleep, spawn_blocking};

/// The pause after each change, so that many changes are handled together.
const PAUSE: Duration = Duration::from_millis(50);

/// The pause after metadata has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What the policies that have changed belong to.
#[derive(Default)]
struct Changed {
    namespaces: HashSet<String>,
    /// As the catalog names them.
    topics: HashSet<String>,
}

impl Changed {
    /// None if a change concerns all topics.
    fn of(keys: &BTreeSet<Key>) -> Option<Changed> {
        let mut changed = Changed::default();
        for key in keys {
            let [Component::Word(kind), Component::Text(name)] = &key.components()[..] else {
                continue;
            };
            match &kind[..] {
                "topic" => changed.topics.extend(TopicName::parse(name).map(|it| it.stored())),
                "namespace" => drop(changed.namespaces.insert(name.clone())),
                "broker" => return None,
                _ => {}
            }
        }
        Some(changed)
    }

    fn concerns(&self, partition: &Partition) -> bool {
        self.topics.contains(&partition.topic)
            || self.namespaces.contains(&partition.name.namespace)
    }
}

/// Reads the limits of these partitions. Blocks.
pub(crate) fn load_limits(front: &Front, partitions: &[Arc<Partition>]) -> Result<(), Refused> {
    // Before anything is read: a change that is missed here is then read under a higher ticket.
    let ticket = front.number();
    let settings = front.configurations.of_cluster()?;
    let mut read: HashMap<String, Policies> = HashMap::new();
    for partition in partitions {
        let topic = TopicName::parse(&partition.topic).map(|it| it.to_string());
        let topic = topic.unwrap_or_default();
        let namespace = &partition.name.namespace;
        for (kind, name) in [(Kind::Topic, &topic), (Kind::Namespace, namespace)] {
            if !read.contains_key(name) {
                read.insert(name.clone(), front.policies.get(kind, name)?.unwrap_or_default());
            }
        }
        partition.throttle.set(Limits::of(&read[&topic], &read[namespace], &settings), ticket);
    }
    Ok(())
}

/// Reads the limits and rules of the partitions that these keys concern; without keys, of all. Blocks.
fn reload(front: &Front, keys: Option<&BTreeSet<Key>>) -> Result<(), Refused> {
    let changed = keys.and_then(Changed::of);
    if changed.as_ref().is_none_or(|it| !it.namespaces.is_empty()) {
        front.namespace_changes.send_modify(|count| *count += 1);
    }
    let mut partitions = front.partitions.all();
    partitions.retain(|it| changed.as_ref().is_none_or(|changed| changed.concerns(it)));
    if partitions.is_empty() {
        return Ok(());
    }
    load_limits(front, &partitions)?;
    for partition in &partitions {
        let turn = front.runtime.block_on(partition.admission.turn());
        admission::load_rules(partition, &turn)?;
    }
    Ok(())
}

/// Starts the one task that keeps all partitions up to date.
pub(crate) fn follow_policies(front: &Front) {
    let runtime = &front.runtime;
    let front = front.this.clone();
    runtime.spawn(async move {
        if let Some(Err(refused)) = front.upgrade().map(|it| it.policies.report_unconfirmed()) {
            tracing::debug!(why = refused.message, "policies were not checked");
        }
        while front.strong_count() > 0 {
            follow(&front).await;
            sleep(RETRY_DELAY).await;
        }
    });
}

/// Returns when metadata fails or the front is gone.
async fn follow(front: &Weak<Front>) -> Option<()> {
    let meta = front.upgrade()?.catalog.environment().meta.clone();
    let watch = spawn_blocking(move || meta.watch(&keyspace::PULSAR_POLICIES.key()));
    let watch = watch.join().await?.ok()?;
    loop {
        let (front, keys) = (front.upgrade()?, watch.take_keys());
        let reload = move || {
            reload(&front, keys.as_ref()).and_then(|()| front.policies.recount(keys.as_ref()))
        };
        let reloaded = spawn_blocking(reload).join().await?;
        if let Err(refused) = reloaded {
            tracing::warn!(why = refused.message, "connected clients keep their policies for now");
            return None;
        }
        sleep(PAUSE).await;
        if watch.woken().await == Wake::Closed {
            return None;
        }
    }
}

/// Has the connected clients of all nodes obey the policies of this name. Hold no turn of a partition.
pub(crate) fn announce(front: &Front, kind: Kind, name: &str) {
    block_in_place(|| {
        let key = Key::of(kind.word()).text(name);
        // The task of `follow_policies` tries again, and logs a failure.
        let _ = reload(front, Some(&[key].into()));
        front.catalog.announcements.send(&[kind.key_of(name)]);
    });
}

/// Takes over what [`announce`] says on other nodes.
pub(crate) fn follow_announcements(front: &Front) {
    let this = front.this.clone();
    front.catalog.announcements.follow(keyspace::PULSAR_POLICIES.key(), move |keys| {
        let keys = set_of(keys.iter().cloned());
        Ok(this.upgrade().iter().try_for_each(|front| reload(front, Some(&keys)))?)
    });
}
