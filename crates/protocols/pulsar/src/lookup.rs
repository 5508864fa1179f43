//! What clients ask before they connect to a topic: how many partitions it has, and which node serves each.

use thetis_access::rights::pulsar;
use thetis_access::{Caller, Operation, Resource};
use thetis_catalog::{Location, Named, Node, Partition};

use crate::creation::create_for;
use crate::error::Refused;
use crate::front::Front;
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::settings::{ENCRYPTED, PLAIN, Settings, Urls, urls_of};
use crate::topics::partition_count;

/// Whether a question about `topic` cannot be answered from memory.
pub(crate) fn needs_metadata(front: &Front, topic: &str) -> bool {
    let is_known = |name: &TopicName| front.catalog.get(&name.stored()).is_some();
    TopicName::parse(topic).filter(|it| !it.is_coordinator()).is_some_and(|name| {
        name.namespace != DEFAULT_NAMESPACE
            || !(is_known(&name) || name.partition().is_some_and(|(it, _)| is_known(&it)))
    })
}

/// How many partitions a client is told that a topic has; 0 if it is one itself, or will be.
pub(crate) fn partitions_of(
    front: &Front,
    caller: &Caller,
    name: &TopicName,
    may_create: bool,
) -> Result<u32, Refused> {
    if name.is_coordinator() {
        return Ok(1);
    }
    front.policies.check_namespace(name)?;
    front.topics.allow(caller, pulsar::PARTITION_METADATA, name)?;
    if let Some(Named { topic, partition }) = front.topics.resolve(name)? {
        return Ok(if partition.is_some() { 0 } else { partition_count(&topic) });
    }
    let configuration = front.configurations.of(name)?;
    if !(may_create && configuration.get("allowAutoTopicCreation")) {
        return Err(Refused::topic(name));
    }
    let count = configuration.partitions(name);
    if count.is_none() && name.partition().is_none() {
        return Ok(0);
    }
    // From here on the client uses names that create nothing, so this is the first use of the topic.
    if !caller.may(Operation::Read, Resource::Topic, &name.stored()) {
        front.topics.allow(caller, pulsar::PRODUCER, name)?;
    }
    let attempt = caller.attempt(pulsar::PARTITION_METADATA);
    let made = create_for(attempt, name, || front.creator.make(name, true, count))?;
    Ok(partition_count(&made))
}

/// The partition of this name, if there is one and `caller` may look it up.
pub(crate) fn place_for(
    front: &Front,
    caller: &Caller,
    name: &TopicName,
) -> Result<Option<Partition>, Refused> {
    if name.is_coordinator() {
        return Ok(None);
    }
    front.policies.check_namespace(name)?;
    front.topics.allow(caller, pulsar::LOOKUP, name)?;
    front.topics.place_of(name)
}

/// Where clients connect for what [`place_for`] has found: to the node that serves it.
pub(crate) fn urls_at(
    front: &Front,
    name: &TopicName,
    place: Option<&Partition>,
) -> Result<Urls, Refused> {
    let node = match place.map(|partition| front.catalog.locate(partition)) {
        None if name.is_coordinator() => return Ok(front.settings.service_urls()),
        None => match creator_of(front, name) {
            Some(node) => node,
            None => return Ok(front.settings.service_urls()),
        },
        Some(Location::Local(stream)) => {
            let urls = front.topics.confirm(&stream).map(|()| front.settings.service_urls());
            let next = || front.topics.next_urls(&stream).filter(|urls| *urls != (None, None));
            return urls.or_else(|refused| next().ok_or(refused));
        }
        Some(Location::Remote(node)) => node,
        Some(Location::Unavailable) => return Err(Refused::elsewhere()),
    };
    match urls_of(&node) {
        (None, None) => Err(Refused::elsewhere()),
        urls => Ok(urls),
    }
}

/// [`urls_at`] for a client that cannot be redirected. A node that is cut off will hear of no leader, so it guesses:
/// a node that does not lead has the client ask again.
pub(crate) fn urls_or_guess(
    front: &Front,
    name: &TopicName,
    place: Option<&Partition>,
) -> Result<Urls, Refused> {
    urls_at(front, name, place).or_else(|refused| {
        let turn = front.catalog.environment().entropy.next_u64();
        other_node(front, None, turn)
            .filter(|_| front.catalog.leadership.is_cut_off())
            .ok_or(refused)
    })
}

/// Another node with the listeners of this one, but not `except`. Each `turn` takes the next.
pub(crate) fn other_node(front: &Front, except: Option<&Urls>, turn: u64) -> Option<Urls> {
    let (view, own) = (front.catalog.view(), front.settings.service_urls());
    let others = view.nodes.values().filter(|it| has_own_listeners(front, it)).map(urls_of);
    let others = Vec::from_iter(others.filter(|it| *it != own && Some(it) != except));
    others.get(usize::try_from(turn.checked_rem(others.len() as u64)?).ok()?).cloned()
}

/// The node that is to create a topic at its first use, and then serves it. None if that is this one.
fn creator_of(front: &Front, name: &TopicName) -> Option<Node> {
    let view = front.catalog.view();
    // A node of 0.2.0 would create it anywhere.
    if front.topics.may_have_released_leaders() {
        return None;
    }
    view.node_for(&name.stored(), |it| has_own_listeners(front, it)).cloned()
}

/// Whether every client of this node can also connect to `node`.
fn has_own_listeners(front: &Front, node: &Node) -> bool {
    let Settings { advertised, advertised_tls, .. } = &front.settings;
    let schemes = [(PLAIN, advertised), (ENCRYPTED, advertised_tls)];
    schemes.iter().all(|(scheme, own)| own.is_none() || node.listeners.contains_key(*scheme))
}
