//! What a second site needs besides the messages: policies, ledgers, schemas and subscriptions (docs/formats/links.md). Owns
//! their form, and reads and writes them for a link, which decides what is copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thetis_catalog::{HookError, SitePart, SitePolicies, SiteState, Topic, TopicId};
use thetis_cursor::{Notes, SiteSubscription};
use thetis_schema::topic::{Exported, Schemas};
use thetis_schema_records::unlisted_id;
use thetis_stream::Lifecycle;
use thetis_types::set_of;

use crate::backlog::{self, AGE_QUOTA, SIZE_QUOTA, TIME_TO_LIVE};
use crate::error::Refused;
use crate::front::Front;
use crate::ledgers::{COPIED_LEDGERS, Numbering};
use crate::names::TopicName;
use crate::notes;
use crate::partition::Partition;
use crate::policies::table::{INACTIVE_TOPICS, PERSISTENCE, SUBSCRIPTION_EXPIRY};
use crate::policies::{CONFIRMED, Kind, Policies, merged, put};
use crate::reload;
use crate::retention::{IN_SETTINGS, RETENTION};
use crate::topics::{is_visible, partition_count};
use crate::wire::ServerError;

/// The policies besides the retention by which a topic loses or keeps something, each with the value that turns it off.
fn expiries() -> [(&'static str, Value); 6] {
    let no_quota =
        || json!({ "limitSize": -1, "limitTime": -1, "policy": "producer_request_hold" });
    [
        (TIME_TO_LIVE, json!(0)),
        (SIZE_QUOTA, no_quota()),
        (AGE_QUOTA, no_quota()),
        (SUBSCRIPTION_EXPIRY, json!(0)),
        (INACTIVE_TOPICS, json!({ "deleteWhileInactive": false })),
        ("compactionThreshold", json!(0)),
    ]
}

/// Overrides in a topic's `own` policies those that its protection keeps from taking effect. A copy is not protected.
fn spell_out_protection(
    front: &Front,
    topic: &Topic,
    own: &mut Policies,
    namespace: Option<Policies>,
) -> Result<(), HookError> {
    if !topic.config().is_protected {
        return Ok(());
    }
    let all = merged(Some(own.clone()), namespace);
    let present = backlog::expiry(&all);
    let held = front.catalog.trimmer.backlog_limits(topic, present)?;
    for (policy, off) in expiries().into_iter().filter(|it| all.contains_key(it.0)) {
        let value = match policy {
            TIME_TO_LIVE if held.age_ms != present.age_ms => {
                json!(held.age_ms.map_or(0, |ms| ms.div_ceil(1_000)))
            }
            SIZE_QUOTA if held.bytes != present.bytes => off,
            AGE_QUOTA if held.age_ms != present.age_ms => off,
            SUBSCRIPTION_EXPIRY | INACTIVE_TOPICS => off,
            _ => continue,
        };
        put(own, policy, Some(value));
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct SiteSchemas {
    listed: Exported,
    /// Whether batches are cut where their schemas change.
    has_unlisted: bool,
}

/// By partition and name.
type SiteSubscriptions = BTreeMap<u32, BTreeMap<String, SiteSubscription>>;

impl SiteState for Front {
    fn export(&self, topic: &Topic, part: SitePart) -> Result<Value, HookError> {
        let Some(name) = TopicName::of_stored(&topic.name).filter(|_| is_visible(topic)) else {
            return Ok(Value::Null);
        };
        Ok(match part {
            SitePart::Policies => {
                let mut own =
                    self.policies.get(Kind::Topic, &name.to_string())?.unwrap_or_default();
                let ledgers = serde_json::to_value(Numbering::of(&self.policies, topic)?)?;
                own.insert(COPIED_LEDGERS.to_owned(), ledgers);
                let namespace = self.policies.get(Kind::Namespace, &name.namespace)?;
                spell_out_protection(self, topic, &mut own, namespace.clone())?;
                serde_json::to_value(SitePolicies {
                    tenant: self.policies.get(Kind::Tenant, name.tenant())?,
                    namespace,
                    topic: own,
                })?
            }
            SitePart::Schemas => serde_json::to_value(SiteSchemas {
                listed: Schemas::of(&self.catalog, topic.id).export()?,
                has_unlisted: Schemas::of(&self.catalog, unlisted_id(topic.id)).exists()?,
            })?,
            SitePart::Subscriptions => serde_json::to_value(subscriptions(self, topic)?)?,
            SitePart::Remarks => serde_json::to_value(remarks(self, topic)?)?,
        })
    }

    fn spaces(&self) -> Result<BTreeMap<String, Policies>, HookError> {
        let mut all = self.policies.all(Kind::Tenant)?;
        all.extend(self.policies.all(Kind::Namespace)?);
        Ok(all)
    }

    fn namespace_of(&self, topic: &str) -> Option<String> {
        TopicName::of_stored(topic).map(|it| it.namespace)
    }

    fn decides_what_is_kept(&self, policy: &str) -> bool {
        let policy = policy.strip_prefix(CONFIRMED).unwrap_or(policy);
        [RETENTION, PERSISTENCE].contains(&policy) || expiries().iter().any(|it| it.0 == policy)
    }

    fn set_policies(
        &self,
        space: &str,
        changes: &[(&str, Option<&Value>)],
    ) -> Result<(), HookError> {
        let kind = Kind::of_space(space);
        self.policies.change(kind, space, |all| {
            for &(name, value) in changes {
                all.remove(name);
                all.extend(value.map(|it| (name.to_owned(), it.clone())));
            }
        })?;
        reload::announce(self, kind, space);
        Ok(())
    }

    fn import_policies(
        &self,
        stored: &str,
        copy: Option<TopicId>,
        theirs: &SitePolicies,
        keeps_backlog: bool,
        writes: bool,
    ) -> Result<bool, HookError> {
        let Some(name) = TopicName::of_stored(stored) else { return Ok(false) };
        let mut wanted = theirs.topic.clone();
        let at_source = merged(Some(wanted.clone()), theirs.namespace.clone());
        let here =
            merged(Some(wanted.clone()), self.policies.get(Kind::Namespace, &name.namespace)?);
        for (policy, off) in expiries() {
            if at_source.get(policy) != here.get(policy) {
                let value = at_source.get(policy).filter(|it| !it.is_null());
                put(&mut wanted, policy, Some(value.cloned().unwrap_or(off)));
            }
        }
        if keeps_backlog {
            wanted.entry(IN_SETTINGS).or_insert_with(|| json!({}));
        }
        let owner = name.to_string();
        let differs = self.policies.get(Kind::Topic, &owner)?.as_ref() != Some(&wanted);
        if differs && writes {
            let present = if copy.is_some() { self.catalog.look(stored)? } else { None };
            if present.as_ref().map(|it| it.id) != copy {
                return Ok(false);
            }
            let guard = present.map(|it| it.guard());
            self.policies
                .change_guarded(Kind::Topic, &owner, guard, |it| it.clone_from(&wanted))?;
            reload::announce(self, Kind::Topic, &owner);
        }
        Ok(differs)
    }

    fn import_schemas(
        &self,
        topic: &Topic,
        theirs: &Value,
        may_be_stale: bool,
    ) -> Result<(), HookError> {
        let Some(SiteSchemas { listed, has_unlisted }) = Deserialize::deserialize(theirs)? else {
            return Ok(());
        };
        Schemas::of(&self.catalog, topic.id).import(&listed, may_be_stale)?;
        if has_unlisted {
            Schemas::of(&self.catalog, unlisted_id(topic.id)).create()?;
        }
        Ok(())
    }

    fn set_subscription(
        &self,
        topic: &Topic,
        index: u32,
        name: &str,
        to: Option<&Value>,
    ) -> Result<bool, HookError> {
        let of = TopicName::of_stored(&topic.name).ok_or("Pulsar has no name for the topic")?;
        let of = of.of_stream(partition_count(topic) > 0, index);
        let partition = self.partitions.open(&of, false)?;
        let to = to.map(SiteSubscription::deserialize).transpose()?;
        Ok(self.runtime.block_on(set_subscription(&partition, name, to.as_ref()))?)
    }
}

fn remarks(front: &Front, topic: &Topic) -> Result<BTreeSet<String>, HookError> {
    let mut all = set_of([format!("led={}", topic.here().count())]);
    for stream in topic.here() {
        if stream.lifecycle() == Lifecycle::Sealed {
            all.insert("terminated".to_owned());
        }
        let start = stream.trim_offset();
        if start.0 > 0 && front.compactor.compacted(stream)?.start() < start {
            all.insert("older-view".to_owned());
        }
    }
    Ok(all)
}

/// Those of the partitions that this node leads.
fn subscriptions(front: &Front, topic: &Topic) -> Result<SiteSubscriptions, Refused> {
    let (mut all, mut shards) = (SiteSubscriptions::new(), BTreeMap::new());
    for (index, place) in (0..).zip(&topic.partitions) {
        let Some(stream) = place.here() else { continue };
        let its = all.entry(index).or_default();
        let Some(cursors) = front.cursors.among(&mut shards, stream)? else { continue };
        for name in cursors.names(stream.part()) {
            let Some(position) = cursors.get(stream.part(), &name) else { continue };
            let Notes { properties, cutting, .. } = position.notes();
            let exported =
                position.with_cursor(|it| SiteSubscription::new(it, properties, cutting));
            its.insert(name, exported);
        }
        // Its cursors are forgotten when it leaves, and would seem to be deleted.
        if !front.catalog.serves(stream) || stream.has_left() {
            all.remove(&index);
        }
    }
    Ok(all)
}

async fn set_subscription(
    partition: &Arc<Partition>,
    name: &str,
    to: Option<&SiteSubscription>,
) -> Result<bool, Refused> {
    // No consumer joins meanwhile.
    let turn = partition.admission.turn().await;
    let cursor = to.map(|it| it.cursor_until(partition.stream.committed_end())).unwrap_or_default();
    let start = || partition.context.cursors.check_room(name.len()).map(|()| cursor.mark());
    let subscription = partition.subscribe(name, true, start).await?;
    if !subscription.is_idle() || !subscription.is_durable() {
        return Ok(false);
    }
    let Some(to) = to else {
        return match partition.unsubscribe(name).await {
            // A protected copy keeps it.
            Err(refused) if refused.error == ServerError::NotAllowedError => Ok(false),
            done => done.map(|()| true),
        };
    };
    if subscription.with_cursor(|own| *own != cursor) {
        subscription.follow(cursor).await?;
    }
    let change = |notes: &mut Notes| {
        notes.properties.clone_from(&to.properties);
        notes.cutting = to.cutting;
    };
    notes::change(partition, name, &turn, change).await.map(|()| true)
}
