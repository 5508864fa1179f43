//! What administration needs of a partition on its own account. Each is a plain call if this node serves the partition. Only
//! for another node does it become a request, in the form that nodes of all releases understand.

use std::ops::Range;
use std::sync::Arc;

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use thetis_catalog::{Location, is_moving};

use crate::error::Refused;
use crate::front::Front;
use crate::http::forward::ask;
use crate::http::message::{AdminRequest, AdminResponse, Failure};
use crate::http::partitions;
use crate::http::unload::{DESTINATION, unload};
use crate::names::TopicName;
use crate::notes::{self, Properties};
use crate::partition::Partition;
use crate::topics::partition_count;
use crate::wire::ServerError;

/// A change to a partition.
#[derive(Clone, Copy)]
pub(in crate::http) enum Action<'a> {
    /// Disconnects its clients, or moves it to this broker.
    Unload(Option<&'a str>),
    /// Acknowledges everything in all subscriptions.
    ClearBacklogs,
    /// Acknowledges everything in this subscription.
    ClearBacklog(&'a str),
    /// Creates this subscription at the first message, with these properties, unless it exists.
    Subscribe(&'a str, &'a Properties),
    /// Deletes this subscription, unless it has consumers.
    Unsubscribe(&'a str),
}

/// The partition, if this node serves it.
fn local(front: &Arc<Front>, name: &TopicName) -> Result<Option<Arc<Partition>>, Refused> {
    match front.topics.place_of(name)?.map(|partition| front.catalog.locate(&partition)) {
        Some(Location::Remote(_) | Location::Unavailable) => Ok(None),
        Some(Location::Local(stream)) => match front.partitions.confirmed(name) {
            Err(_) if is_moving(&stream) => Ok(None),
            found => found.map(Some),
        },
        None => front.partitions.confirmed(name).map(Some),
    }
}

/// Has the partition's leader do `action`.
pub(in crate::http) async fn apply(
    front: &Arc<Front>,
    name: &TopicName,
    action: Action<'_>,
) -> Result<(), Failure> {
    let Some(partition) = local(front, name)? else { return forward(front, name, action).await };
    match apply_here(front, &partition, action).await {
        Err(_) if is_moving(&partition.stream) => forward(front, name, action).await,
        done => done,
    }
}

async fn apply_here(
    front: &Front,
    partition: &Arc<Partition>,
    action: Action<'_>,
) -> Result<(), Failure> {
    match action {
        Action::Unload(destination) => unload(front, partition, destination)?,
        Action::ClearBacklogs => partition.expire(partition.stream.visible_end()).await?,
        Action::ClearBacklog(of) => partitions::clear_backlog(partition, of).await?,
        Action::Subscribe(of, properties) => {
            let start = partition.stream.trim_offset();
            partitions::subscribe(partition, of, start, properties).await?;
        }
        Action::Unsubscribe(of) => partitions::unsubscribe(partition, of, false).await?,
    }
    Ok(())
}

async fn forward(front: &Arc<Front>, name: &TopicName, action: Action<'_>) -> Result<(), Failure> {
    let (method, path, body) = match action {
        Action::Unload(_) => (Method::PUT, vec!["unload"], None),
        Action::ClearBacklogs => (Method::POST, vec!["all_subscription", "skip_all"], None),
        Action::ClearBacklog(of) => (Method::POST, vec!["subscription", of, "skip_all"], None),
        Action::Subscribe(of, properties) => {
            let earliest = json!({ "ledgerId": -1, "entryId": -1, "properties": properties });
            (Method::PUT, vec!["subscription", of], Some(earliest))
        }
        Action::Unsubscribe(of) => (Method::DELETE, vec!["subscription", of], None),
    };
    let query = match action {
        Action::Unload(Some(broker)) => vec![(DESTINATION.to_owned(), broker.to_owned())],
        _ => Vec::new(),
    };
    let request = AdminRequest {
        query,
        body: body.map(|it| it.to_string()).unwrap_or_default().into(),
        ..AdminRequest::plain(method, &path)
    };
    match ask(front, name, &request).await {
        // A conflict is a subscription that exists.
        Err(failure) if failure.status != StatusCode::CONFLICT => Err(failure),
        _ => Ok(()),
    }
}

/// Whether a partition has producers or consumers.
pub(super) async fn is_used(front: &Arc<Front>, name: &TopicName) -> Result<bool, Failure> {
    if let Some(partition) = local(front, name)? {
        return Ok(partition.is_used());
    }
    let response = ask(front, name, &AdminRequest::plain(Method::GET, &["used"])).await?;
    Ok(matches!(response, AdminResponse::Is(is_used) if is_used == true))
}

async fn durable_subscriptions(
    front: &Arc<Front>,
    name: &TopicName,
) -> Result<Vec<(String, Properties)>, Failure> {
    if let Some(partition) = local(front, name)? {
        let with_properties = |name: String| {
            let notes = notes::of(&partition, &name).ok()?;
            Some((name, notes.properties))
        };
        let all = partition.durable_names().into_iter().filter_map(with_properties).collect();
        if !partition.stream.has_left() {
            return Ok(all);
        }
    }
    let AdminResponse::Is(stats) =
        ask(front, name, &AdminRequest::plain(Method::GET, &["stats"])).await?
    else {
        return Ok(Vec::new());
    };
    let all = stats["subscriptions"].as_object().into_iter().flatten();
    let with_properties = |(name, figures): (&String, &Value)| {
        let properties = serde_json::from_value(figures["subscriptionProperties"].clone());
        (name.clone(), properties.unwrap_or_default())
    };
    Ok(all.filter(|(_, it)| it["isDurable"] == true).map(with_properties).collect())
}

/// Whether a partition has consumers. One whose leader cannot be asked has none.
pub(crate) async fn has_consumers(front: &Arc<Front>, name: &TopicName) -> bool {
    if let Ok(Some(partition)) = local(front, name) {
        return partition.has_consumers();
    }
    let stats = ask(front, name, &AdminRequest::plain(Method::GET, &["stats"])).await;
    let Ok(AdminResponse::Is(stats)) = stats else { return false };
    let mut all = stats["subscriptions"].as_object().into_iter().flatten();
    all.any(|(_, it)| it["consumers"].as_array().is_some_and(|all| !all.is_empty()))
}

/// Gives these partitions of a topic the durable subscriptions of its first one.
pub(crate) async fn copy_subscriptions(
    front: &Arc<Front>,
    topic: &TopicName,
    indexes: Range<u32>,
) -> Result<(), Refused> {
    let copy = async {
        let Some(first) = each(front, topic)?.into_iter().next() else { return Ok(()) };
        for (subscription, properties) in durable_subscriptions(front, &first).await? {
            for partition in indexes.clone().map(|index| topic.with_partition(index)) {
                if front.topics.topic_of(&partition)? == *topic {
                    apply(front, &partition, Action::Subscribe(&subscription, &properties)).await?;
                }
            }
        }
        Ok(())
    };
    copy.await.map_err(|Failure { reason, .. }| {
        let message = format!(
            "{topic} has its partitions, but some lack its subscriptions ({reason}); ask Pulsar's admin API for the same number again"
        );
        Refused::new(ServerError::ServiceNotReady, message)
    })
}

/// The partitions of a topic, or the topic itself.
pub(super) fn each(front: &Front, name: &TopicName) -> Result<Vec<TopicName>, Failure> {
    let named = front.topics.resolve(name)?.ok_or_else(|| Refused::topic(name))?;
    let count = partition_count(&named.topic);
    if count == 0 || named.partition.is_some() {
        return Ok(vec![name.clone()]);
    }
    let names = (0..count).map(|index| name.with_partition(index));
    // A topic that hides a partition is another topic, with ACLs of its own.
    Ok(names.filter(|it| front.catalog.get(&it.stored()).is_none()).collect())
}
