//! Quotas of users and client ids. Each node applies them to its own clients.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{Change, Entity, Limit, Who};

use super::{Error, NoParams, Page, Paging, Request, Routes};

/// Stands for each user or client id that has no quota of its own. No real name is empty.
pub const DEFAULT: &str = "";

operations! {
    /// List quotas
    pub LIST_QUOTAS: "GET /api/v1/quotas", [DescribeConfigs on Cluster],
        list(Paging) -> Page<Quota>;
    /// Set limits of a quota; its others stay
    pub SET_QUOTA: "PUT /api/v1/quotas", [AlterConfigs on Cluster].changes(),
        put(NoParams, Quota) -> Quota;
    /// Delete a quota, or one of its limits
    pub DELETE_QUOTA: "DELETE /api/v1/quotas", [AlterConfigs on Cluster].changes(),
        delete(DeleteQuota) -> Quota;
}

/// The limits of a user, of a client id, or of a user with a client id, on each node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Quota {
    /// The user. Empty: each user without a quota of its own. Null: the user does not matter.
    pub user: Option<String>,
    /// The client id, in the same way.
    pub client_id: Option<String>,
    /// Bytes a second that producers may send.
    pub producer_byte_rate: Option<f64>,
    /// Bytes a second that consumers may take.
    pub consumer_byte_rate: Option<f64>,
    /// Percent of one thread's time that requests may use.
    pub request_percentage: Option<f64>,
}

/// Which limits to delete.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeleteQuota {
    /// The quota's user; empty for the default.
    pub user: Option<String>,
    /// The quota's client id; empty for the default.
    pub client_id: Option<String>,
    /// Only this limit.
    #[schemars(extend("enum" = Limit::ALL.map(Limit::name)))]
    pub only: Option<String>,
    /// Only say what would be deleted.
    #[serde(default)]
    pub dry_run: bool,
}

pub(super) fn entity(user: Option<String>, client_id: Option<String>) -> Result<Entity, Error> {
    if user.is_none() && client_id.is_none() {
        return Err(Error::invalid(
            "a quota needs a user, a client_id or both; empty is the default",
        ));
    }
    let who = |name: String| if name == DEFAULT { Who::Default } else { Who::Named(name) };
    Ok(Entity { user: user.map(who), client_id: client_id.map(who) })
}

pub(super) fn quota(entity: &Entity, limits: &BTreeMap<Limit, f64>) -> Quota {
    let name = |who: &Who| match who {
        Who::Default => DEFAULT.to_owned(),
        Who::Named(name) => name.clone(),
    };
    Quota {
        user: entity.user.as_ref().map(name),
        client_id: entity.client_id.as_ref().map(name),
        producer_byte_rate: limits.get(&Limit::Produced).copied(),
        consumer_byte_rate: limits.get(&Limit::Consumed).copied(),
        request_percentage: limits.get(&Limit::RequestTime).copied(),
    }
}

fn limits(request: &Request, entity: &Entity) -> BTreeMap<Limit, f64> {
    request.backend.access.state().quotas.get(entity).cloned().unwrap_or_default()
}

fn list(request: &Request, paging: Paging) -> Result<Page<Quota>, Error> {
    let state = request.backend.access.state();
    Ok(paging
        .page(state.quotas.iter().collect(), Vec::new())?
        .map(|(of, limits)| quota(of, limits)))
}

fn put(request: &Request, _: NoParams, wanted: Quota) -> Result<Quota, Error> {
    let entity = entity(wanted.user, wanted.client_id)?;
    let rates = [
        (Limit::Produced, wanted.producer_byte_rate),
        (Limit::Consumed, wanted.consumer_byte_rate),
        (Limit::RequestTime, wanted.request_percentage),
    ];
    let set =
        |(limit, rate): (Limit, Option<f64>)| Some(Change::SetQuota(entity.clone(), limit, rate?));
    let changes = Vec::from_iter(rates.into_iter().filter_map(set));
    if changes.is_empty() {
        let names = Limit::ALL.map(Limit::name).join(", ");
        return Err(Error::invalid(format!("a quota needs at least one of {names}")));
    }
    request.change_access(changes)?;
    Ok(quota(&entity, &limits(request, &entity)))
}

fn delete(request: &Request, asked: DeleteQuota) -> Result<Quota, Error> {
    let entity = entity(asked.user, asked.client_id)?;
    // Another node may have set it a moment ago.
    request.backend.access.read().map_err(Error::unavailable)?;
    let mut limits = limits(request, &entity);
    limits.retain(|limit, _| asked.only.as_ref().is_none_or(|only| only == limit.name()));
    if limits.is_empty() {
        return Err(Error::not_found("there is no such quota; `thetis quota list` shows all"));
    }
    if !asked.dry_run {
        let remove = |limit: &Limit| Change::RemoveQuota(entity.clone(), *limit);
        request.change_access(limits.keys().map(remove).collect())?;
    }
    Ok(quota(&entity, &limits))
}
