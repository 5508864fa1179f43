//! `/admin/v2/brokers/...`: the nodes, and their dynamic configuration.

use axum::http::{Method, StatusCode};
use serde_json::json;

use super::message::{AdminRequest, AdminResponse, AdminResult, Failure};
use super::policies::is_this_cluster;
use crate::configuration::{DELETES_INACTIVE, LOST_SUBSCRIPTIONS, RECORD, check, names};
use crate::front::Front;
use crate::policies::{CONFIRMED, Kind};
use crate::settings::{ENCRYPTED, PLAIN, Settings};

pub(super) fn act(front: &Front, asked: &AdminRequest<'_>) -> AdminResult {
    match (&asked.method, asked.path) {
        (&Method::GET, ["health" | "ready"]) => Ok(AdminResponse::Text("ok".into())),
        (&Method::GET, ["version"]) => {
            Ok(AdminResponse::Text(format!("Thetis {}", env!("CARGO_PKG_VERSION"))))
        }
        (&Method::GET, ["leaderBroker"]) => {
            let Broker { scheme, address, .. } = all(front).into_iter().next().unwrap_or_default();
            Ok(AdminResponse::Is(
                json!({ "serviceUrl": format!("{scheme}{address}"), "brokerId": address }),
            ))
        }
        (&Method::GET, path @ ([] | [_])) if path.iter().all(|it| is_this_cluster(front, it)) => {
            Ok(AdminResponse::Is(all(front).into_iter().map(|it| it.address).collect()))
        }
        (&Method::GET, ["configuration"]) => Ok(AdminResponse::Is(names().collect())),
        (&Method::GET, ["configuration", "values"]) => {
            let mut all = front.policies.get(Kind::Broker, RECORD)?.unwrap_or_default();
            all.retain(|name, _| !name.starts_with(CONFIRMED));
            Ok(AdminResponse::Is(all.into()))
        }
        (&Method::GET, ["configuration", "runtime"]) => {
            Ok(AdminResponse::Is(json!(front.configurations.of_cluster()?.0)))
        }
        (&Method::POST, ["configuration", name, value]) => change(front, name, Some(value)),
        (&Method::DELETE, ["configuration", name]) => change(front, name, None),
        (&Method::GET, [other]) => {
            let own = &front.settings.cluster;
            let reason = format!("{other} is neither a route nor this cluster, which is {own}");
            Err(Failure::new(StatusCode::NOT_FOUND, reason))
        }
        _ => Err(Failure::nothing()),
    }
}

fn change(front: &Front, name: &str, value: Option<&str>) -> AdminResult {
    let checked = match value {
        Some(value) => check(name, value),
        // Also one that cannot be set: an earlier release may have stored it.
        None if name == LOST_SUBSCRIPTIONS || names().any(|it| it == name) => Ok(()),
        None => Err(format!("{name} is not a dynamic setting")),
    };
    checked.map_err(|reason| Failure::new(StatusCode::PRECONDITION_FAILED, reason))?;
    front.policies.change(Kind::Broker, RECORD, |all| {
        let copy = (name == DELETES_INACTIVE).then(|| format!("{CONFIRMED}{name}"));
        for name in copy.into_iter().chain([name.to_owned()]) {
            match value {
                Some(value) => all.insert(name, value.into()),
                None => all.remove(&name),
            };
        }
    })?;
    crate::reload::announce(front, Kind::Broker, RECORD);
    Ok(AdminResponse::Set)
}

/// A node that serves Pulsar's clients.
#[derive(Default)]
pub(super) struct Broker {
    /// Its number in the cluster, if it is in one.
    pub(super) node: Option<u32>,
    scheme: &'static str,
    pub(super) address: String,
}

pub(super) fn all(front: &Front) -> Vec<Broker> {
    type Place<'a> = Option<&'a (String, u16)>;
    let broker = |node, plain: Place<'_>, encrypted: Place<'_>| {
        let address = crate::settings::address(plain.or(encrypted)?).to_string();
        let scheme = if plain.is_some() { PLAIN } else { ENCRYPTED };
        Some(Broker { node, scheme, address })
    };
    let Some(view) = front.catalog.routes() else {
        let Settings { advertised, advertised_tls, .. } = &front.settings;
        return Vec::from_iter(broker(None, advertised.as_ref(), advertised_tls.as_ref()));
    };
    let listeners = view.nodes.values().map(|node| (node.id, &node.listeners));
    listeners.filter_map(|(id, it)| broker(Some(id), it.get(PLAIN), it.get(ENCRYPTED))).collect()
}
