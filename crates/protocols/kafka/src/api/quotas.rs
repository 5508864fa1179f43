//! Quotas as Kafka's tools see and change them (KIP-546).

use std::collections::BTreeMap;

use thetis_access::{Change, Entity, Limit, NAME_BYTES_MAX, Who};

use super::{Client, blocking};
use crate::broker::Broker;
use crate::error_codes::{Fault, invalid_request, outcome};
use crate::wire::{
    AlterClientQuotasEntity, AlterClientQuotasEntry, AlterClientQuotasRequest,
    AlterClientQuotasResponse, AlteredClientQuotas, ApiKey, ClientQuotasEntry, ClientQuotasValue,
    DescribeClientQuotasComponent, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    Double,
};

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";

fn parts(entity: &Entity) -> [(&'static str, &Option<Who>); 2] {
    [(USER, &entity.user), (CLIENT_ID, &entity.client_id)]
}

pub(super) fn describe(
    broker: &Broker,
    request: &DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    // Tools that list all quotas must not fail at a kind of which there are none.
    if matches!(&request.components[..], [only] if only.entity_type == "ip" && has_valid_match(only))
    {
        return DescribeClientQuotasResponse { entries: Some(Vec::new()), ..Default::default() };
    }
    let mut asked = BTreeMap::new();
    for component in &request.components {
        let kind = component.entity_type.as_str();
        let why = if ![USER, CLIENT_ID].contains(&kind) {
            format!("{kind:?} has no quotas here; user and client-id may")
        } else if asked.insert(kind, component).is_some() {
            format!("{kind} is named twice")
        } else if !has_valid_match(component) {
            format!("{kind} is matched by a name (type 0), or without one (types 1 and 2)")
        } else {
            continue;
        };
        return invalid_request(why).into();
    }
    let is_meant = |entity: &&Entity| {
        parts(entity).iter().all(|(kind, who)| match (asked.get(kind), who) {
            (Some(component), Some(who)) => is_matched(component, who),
            (Some(_), None) => false,
            (None, who) => who.is_none() || !request.strict,
        })
    };
    let state = broker.access.state();
    let entries =
        state.quotas.iter().filter(|(entity, _)| is_meant(entity)).map(|(entity, limits)| {
            let values = limits.iter().map(|(limit, rate)| ClientQuotasValue {
                key: limit.name().to_owned(),
                value: Double::from(*rate),
            });
            ClientQuotasEntry { entity: named(entity), values: values.collect() }
        });
    DescribeClientQuotasResponse {
        entries: Some(blocking(|| entries.collect())),
        ..Default::default()
    }
}

fn has_valid_match(component: &DescribeClientQuotasComponent) -> bool {
    matches!((component.match_type, &component._match), (0, Some(_)) | (1 | 2, None))
}

fn is_matched(component: &DescribeClientQuotasComponent, who: &Who) -> bool {
    match (component.match_type, who) {
        (0, Who::Named(name)) => component._match.as_ref() == Some(name),
        (1, Who::Default) | (2, _) => true,
        _ => false,
    }
}

fn named(entity: &Entity) -> Vec<AlterClientQuotasEntity> {
    let named = parts(entity).into_iter().filter_map(|(kind, who)| {
        let entity_name = match who.as_ref()? {
            Who::Default => None,
            Who::Named(name) => Some(name.clone()),
        };
        Some(AlterClientQuotasEntity { entity_type: kind.to_owned(), entity_name })
    });
    named.collect()
}

pub(super) fn alter(
    broker: &Broker,
    request: AlterClientQuotasRequest,
    client: &Client,
) -> AlterClientQuotasResponse {
    let entries = request.entries.into_iter().map(|entry| {
        let changes = changes(&entry).and_then(|changes| match request.validate_only {
            true => Ok(()),
            false => client.change_access(broker, ApiKey::AlterClientQuotas, changes),
        });
        AlteredClientQuotas { entity: entry.entity, ..outcome(changes) }
    });
    AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
}

fn changes(entry: &AlterClientQuotasEntry) -> Result<Vec<Change>, Fault> {
    let mut entity = Entity { user: None, client_id: None };
    for part in &entry.entity {
        let place = match part.entity_type.as_str() {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            other => {
                return Err(invalid_request(format!(
                    "Thetis has no quotas for {other:?}, so none was changed; set them for a user or a client-id"
                )));
            }
        };
        let who = part.entity_name.clone().map_or(Who::Default, Who::Named);
        if matches!(&who, Who::Named(name) if name.is_empty() || name.len() > NAME_BYTES_MAX) {
            return Err(invalid_request(format!("a name has 1 to {NAME_BYTES_MAX} bytes")));
        }
        if place.replace(who).is_some() {
            return Err(invalid_request(format!("{} is named twice", part.entity_type)));
        }
    }
    if entry.entity.is_empty() {
        return Err(invalid_request("a quota is for a user, a client-id or both"));
    }
    // Tools remove all quotas that they know of.
    let ops =
        entry.ops.iter().filter(|op| !op.remove || Limit::ALL.iter().any(|it| it.name() == op.key));
    let changes = ops.map(|op| {
        let limit = Limit::ALL.into_iter().find(|limit| limit.name() == op.key);
        let limit = limit.ok_or_else(|| {
            invalid_request(format!(
                "Thetis has no quota {:?}, so no quota of this entity was changed; \
                 set only producer_byte_rate, consumer_byte_rate and request_percentage",
                op.key
            ))
        })?;
        let change = match op.remove {
            true => Change::RemoveQuota(entity.clone(), limit),
            false => Change::SetQuota(entity.clone(), limit, op.value.get()),
        };
        change.check().map(|()| change).map_err(invalid_request)
    });
    changes.collect()
}
