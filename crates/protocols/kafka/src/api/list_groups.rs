//! ListGroups: the groups that this node coordinates.

use std::collections::{BTreeMap, BTreeSet};

use thetis_types::set_of;

use crate::broker::Broker;
use crate::cluster::nodes::Nodes;
use crate::group::{Request, Response};
use crate::wire::{ErrorCode, ListGroupsRequest, ListGroupsResponse};

pub(super) async fn list(
    broker: &Broker,
    request: ListGroupsRequest,
) -> Result<ListGroupsResponse, ErrorCode> {
    // Clients are sent here as soon as this node is elected, and would take a list without its new groups for complete.
    let nodes = Nodes::of(&broker.cluster);
    let is_awaited = |it: &thetis_catalog::Partition| {
        it.here().is_none()
            && nodes.leader(it).is_some_and(|it| it.node_id == broker.cluster.node_id)
    };
    if broker
        .catalog
        .get(crate::group::OFFSETS_TOPIC)
        .is_some_and(|it| it.partitions.iter().any(is_awaited))
    {
        return Err(ErrorCode::CoordinatorLoadInProgress);
    }
    let responses = broker.groups.coordinators.ask_all(&Request::List).await?;
    let lowered = |filter: &[String]| set_of(filter.iter().map(|it| it.to_ascii_lowercase()));
    let (states, types) = (lowered(&request.states_filter), lowered(&request.types_filter));
    let is_asked = |filter: &BTreeSet<String>, value: &str| {
        filter.is_empty() || filter.contains(&value.to_ascii_lowercase())
    };
    let mut groups = BTreeMap::new();
    for response in responses {
        let Response::List(listings) = response else { continue };
        for group in listings {
            if is_asked(&states, &group.group_state) && is_asked(&types, &group.group_type) {
                groups.insert(group.group_id.clone(), group);
            }
        }
    }
    Ok(ListGroupsResponse { groups: groups.into_values().collect(), ..Default::default() })
}
