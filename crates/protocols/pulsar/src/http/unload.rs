//! `unload`: the clients of a partition connect again. With `destinationBroker`, the partition moves to that node first.

use axum::http::StatusCode;
use thetis_catalog::MoveRequest;
use tokio::task::block_in_place;

use super::brokers;
use super::message::Failure;
use crate::error::Refused;
use crate::front::Front;
use crate::partition::Partition;

/// The parameter that names a node, as `GET /admin/v2/brokers` lists it.
pub(super) const DESTINATION: &str = "destinationBroker";

/// The only bundle of a namespace.
pub(super) const BUNDLE: &str = "0x00000000_0xffffffff";

pub(super) fn check_bundle(bundle: &str) -> Result<(), Failure> {
    if bundle == BUNDLE {
        return Ok(());
    }
    let reason = format!("there is no bundle {bundle}; a namespace has only {BUNDLE}");
    Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason))
}

/// Unloads a partition that this node serves.
pub(super) fn unload(
    front: &Front,
    partition: &Partition,
    destination: Option<&str>,
) -> Result<(), Failure> {
    let node = destination.filter(|it| !it.is_empty()).map(|it| node_at(front, it)).transpose()?;
    let view = front.catalog.view();
    let leader = view.server_of(partition.stream.id()).map(|it| it.id);
    let Some(node) = node.flatten().filter(|node| Some(*node) != leader) else {
        partition.disconnect();
        return Ok(());
    };
    let to = view.open_shard_of(node).ok_or_else(|| {
        let reason =
            format!("node {node} cannot accept partitions now; name another {DESTINATION}");
        Failure::new(StatusCode::PRECONDITION_FAILED, reason)
    })?;
    let topic = partition.current_topic()?;
    let request = MoveRequest { to, drains: false, replicas: Vec::new() };
    let moved =
        block_in_place(|| front.catalog.moves.move_now(&topic, &partition.stream, &request));
    Ok(moved.map_err(Refused::from)?)
}

/// The number of the node with this address, which may have a scheme; none if it runs alone.
fn node_at(front: &Front, address: &str) -> Result<Option<u32>, Failure> {
    let wanted = address.split_once("://").map_or(address, |(_, rest)| rest);
    let all = brokers::all(front);
    if let Some(broker) = all.iter().find(|it| it.address == wanted) {
        return Ok(broker.node);
    }
    let known = Vec::from_iter(all.into_iter().map(|it| it.address)).join(", ");
    let reason = format!("{DESTINATION} {address} is no broker; name one of {known}");
    Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason))
}
