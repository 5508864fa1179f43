//! What a second site needs besides the messages: policies, ledgers, schemas and subscriptions (docs/formats/links.md). Owns
//! their form and how a copy takes them over. A link carries them, and does not look inside.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_catalog::{HookError, SitePart, SiteState, Topic};
use thetis_cursor::{Cursor, Cutting, Notes};
use thetis_schema::topic::{Exported, Schemas};
use thetis_schema_records::unlisted_id;
use thetis_types::{Offset, OffsetRange};

use crate::error::Refused;
use crate::front::Front;
use crate::ledgers::{COPIED_LEDGERS, Numbering};
use crate::names::TopicName;
use crate::partition::Partition;
use crate::policies::{Kind, Policies};
use crate::reload;
use crate::topics::{is_visible, partition_count};

#[derive(Serialize, Deserialize)]
struct SitePolicies {
    tenant: Option<Policies>,
    namespace: Option<Policies>,
    /// With the ledgers.
    topic: Policies,
}

#[derive(Serialize, Deserialize)]
struct SiteSchemas {
    listed: Exported,
    /// Whether batches are cut where their schemas change.
    has_unlisted: bool,
}

#[derive(Serialize, Deserialize)]
struct SiteSubscription {
    mark: u64,
    /// Starts and counts.
    finished: Vec<(u64, u64)>,
    properties: BTreeMap<String, String>,
    cutting: Cutting,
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
                serde_json::to_value(SitePolicies {
                    tenant: self.policies.get(Kind::Tenant, name.tenant())?,
                    namespace: self.policies.get(Kind::Namespace, &name.namespace)?,
                    topic: own,
                })?
            }
            SitePart::Schemas => serde_json::to_value(SiteSchemas {
                listed: Schemas::of(&self.catalog, topic.id).export()?,
                has_unlisted: Schemas::of(&self.catalog, unlisted_id(topic.id)).exists()?,
            })?,
            SitePart::Subscriptions => serde_json::to_value(subscriptions(self, topic)?)?,
        })
    }

    fn import(
        &self,
        stored: &str,
        part: SitePart,
        now: &Value,
        before: Option<&Value>,
    ) -> Result<(), HookError> {
        let Some(name) = TopicName::of_stored(stored).filter(|_| !now.is_null()) else {
            return Ok(());
        };
        let copy = self.catalog.get(stored).filter(|topic| topic.origin().is_some());
        match (part, copy) {
            (SitePart::Policies, _) => {
                import_policies(self, &name, Deserialize::deserialize(now)?)?
            }
            (_, None) => {}
            (SitePart::Schemas, Some(topic)) => {
                let SiteSchemas { listed, has_unlisted } = Deserialize::deserialize(now)?;
                Schemas::of(&self.catalog, topic.id).import(&listed)?;
                if has_unlisted {
                    Schemas::of(&self.catalog, unlisted_id(topic.id)).create()?;
                }
            }
            (SitePart::Subscriptions, Some(topic)) => {
                let before = before.map(Option::<SiteSubscriptions>::deserialize).transpose()?;
                let before = before.flatten().unwrap_or_default();
                import_subscriptions(
                    self,
                    &topic,
                    &name,
                    &Deserialize::deserialize(now)?,
                    &before,
                )?;
            }
        }
        Ok(())
    }
}

fn import_policies(front: &Front, name: &TopicName, all: SitePolicies) -> Result<(), Refused> {
    let records = [
        (Kind::Tenant, name.tenant(), all.tenant),
        (Kind::Namespace, &name.namespace, all.namespace),
        (Kind::Topic, &name.to_string(), Some(all.topic)),
    ];
    for (kind, owner, wanted) in records {
        let Some(wanted) = wanted else { continue };
        if front.policies.get(kind, owner)?.as_ref() != Some(&wanted) {
            front.policies.change(kind, owner, |policies| policies.clone_from(&wanted))?;
            reload::announce(front, kind, owner);
        }
    }
    Ok(())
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
            let cursor = position.with_cursor(Cursor::clone);
            let finished = cursor.ranges().map(|it| (it.start.0, it.count())).collect();
            let mark = cursor.mark().0;
            its.insert(name, SiteSubscription { mark, finished, properties, cutting });
        }
        // Its cursors are forgotten when it leaves, and would seem to be deleted.
        if !front.catalog.serves(stream) || stream.has_left() {
            all.remove(&index);
        }
    }
    Ok(all)
}

fn import_subscriptions(
    front: &Front,
    topic: &Topic,
    name: &TopicName,
    now: &SiteSubscriptions,
    before: &SiteSubscriptions,
) -> Result<(), Refused> {
    let none = BTreeMap::new();
    for (index, now) in now.iter().filter(|it| topic.partition(it.0.cast_signed()).is_some()) {
        let before = before.get(index).unwrap_or(&none);
        if now.is_empty() && before.is_empty() {
            continue;
        }
        let name =
            if partition_count(topic) == 0 { name.clone() } else { name.with_partition(*index) };
        let partition = front.partitions.open(&name, false)?;
        front.runtime.block_on(async {
            for (name, wanted) in now {
                let was_set_back = before.get(name).is_some_and(|it| wanted.mark < it.mark);
                import_subscription(front, &partition, name, wanted, was_set_back).await?;
            }
            for name in before.keys().filter(|name| !now.contains_key(*name)) {
                let _turn = partition.admission.turn().await;
                if partition.subscription(name).is_some_and(|it| it.is_idle()) {
                    partition.unsubscribe(name).await?;
                }
            }
            Ok::<_, Refused>(())
        })?;
    }
    Ok(())
}

/// A message counts as acknowledged if it is so at either site, unless the source's subscription `was_set_back`. One that has
/// consumers here is left to them.
async fn import_subscription(
    front: &Front,
    partition: &Arc<Partition>,
    name: &str,
    wanted: &SiteSubscription,
    was_set_back: bool,
) -> Result<(), Refused> {
    // No consumer joins meanwhile.
    let turn = partition.admission.turn().await;
    let end = partition.stream.committed_end();
    let mark = Offset(wanted.mark).min(end);
    let start = || front.cursors.check_room(name.len()).map(|()| mark);
    let subscription = partition.subscribe(name, true, start).await?;
    if !subscription.is_idle() || !subscription.is_durable() {
        return Ok(());
    }
    let own = subscription.with_cursor(Cursor::clone);
    let mut cursor = if was_set_back { Cursor::default() } else { own.clone() };
    cursor.finish(OffsetRange::new(Offset(0), mark));
    for (start, count) in wanted.finished.iter().filter(|it| it.0 < end.0) {
        let until = Offset(start.saturating_add(*count)).min(end);
        cursor.finish(OffsetRange::new(Offset(*start), until));
    }
    if cursor != own {
        subscription.seek(cursor).await?;
    }
    let change = |notes: &mut Notes| {
        notes.properties.clone_from(&wanted.properties);
        notes.cutting = wanted.cutting;
    };
    front.notes.change(partition, name, &turn, change).await
}
