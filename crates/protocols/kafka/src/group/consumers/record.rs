//! Records of groups of the consumer protocol in the offsets log: encode and decode. The format is described in
//! `docs/formats/consumer-offsets.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use thetis_catalog::TopicId;

use super::{Classic, Consumer, Consumers, Share};
use crate::group::fields::{
    Reader, RecordError, key_of_names, put_bytes, put_count, put_nullable_string, put_string,
};
use crate::group::message::Record;
use crate::group::record::{CONSUMER_KEY_VERSION, CONSUMERS_KEY_VERSION, tombstone};
use crate::wire::JoinGroupProtocol;

/// Version written of both values.
const VALUE_VERSION: i16 = 0;
/// Version of the value of a member that speaks the classic protocol.
const CLASSIC_VERSION: i16 = 1;

/// Version of the value of a share group.
const SHARE_VERSION: i16 = 1;

/// Fewest bytes of a topic in a share: its id, and the count of its partitions.
const TOPIC_BYTES_MIN: usize = 16 + 4;

/// Encodes the key of a group of the consumer protocol.
fn group_key(group_id: &str) -> Bytes {
    key_of_names(CONSUMERS_KEY_VERSION, &[group_id])
}

fn member_key(group_id: &str, member_id: &str) -> Bytes {
    key_of_names(CONSUMER_KEY_VERSION, &[group_id, member_id])
}

fn group_value(group: &Consumers) -> Bytes {
    let mut out = BytesMut::with_capacity(6);
    out.put_i16(if group.is_share { SHARE_VERSION } else { VALUE_VERSION });
    out.put_i32(group.epoch);
    out.freeze()
}

/// The records that make `after` of `before`. The group's own comes first: it says which protocol the group has.
pub(in crate::group) fn changes(
    group_id: &str,
    before: Option<&Consumers>,
    after: &Consumers,
) -> Vec<Record> {
    let mut records = Vec::new();
    if before.is_none_or(|before| before.epoch != after.epoch) {
        let value = Some(group_value(after));
        records.push(Record { key: group_key(group_id), value });
    }
    let gone = before.into_iter().flat_map(|before| before.members.keys());
    let gone = gone.filter(|id| !after.members.contains_key(*id));
    records.extend(gone.map(|id| tombstone(member_key(group_id, id))));
    for (id, member) in &after.members {
        if before.and_then(|before| before.members.get(id)) != Some(member) {
            let value = Some(member_value(member));
            records.push(Record { key: member_key(group_id, id), value });
        }
    }
    records
}

/// The records that remove a group.
pub(in crate::group) fn removal(group_id: &str, consumers: &Consumers) -> Vec<Record> {
    let members = consumers.members.keys().map(|id| tombstone(member_key(group_id, id)));
    members.chain([tombstone(group_key(group_id))]).collect()
}

fn member_value(member: &Consumer) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(if member.classic.is_some() { CLASSIC_VERSION } else { VALUE_VERSION });
    out.put_i32(member.epoch);
    out.put_i32(member.previous_epoch);
    put_nullable_string(&mut out, member.group_instance_id.as_deref());
    put_nullable_string(&mut out, member.rack_id.as_deref());
    put_string(&mut out, &member.client_id);
    put_string(&mut out, &member.client_host);
    out.put_i32(member.rebalance_timeout_ms);
    put_names(&mut out, &member.topics);
    put_nullable_string(&mut out, member.pattern.as_deref());
    put_names(&mut out, &member.matched);
    put_nullable_string(&mut out, member.assignor.as_deref());
    put_share(&mut out, &member.assigned);
    put_share(&mut out, &member.revoking);
    if let Some(classic) = &member.classic {
        out.put_i32(classic.session_timeout_ms);
        put_count(&mut out, classic.protocols.len());
        for protocol in &classic.protocols {
            put_string(&mut out, &protocol.name);
            put_bytes(&mut out, &protocol.metadata);
        }
    }
    out.freeze()
}

fn put_names(out: &mut BytesMut, names: &BTreeSet<String>) {
    put_count(out, names.len());
    names.iter().for_each(|name| put_string(out, name));
}

fn put_share(out: &mut BytesMut, share: &Share) {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in share {
        topics.entry(*topic).or_default().push(*partition);
    }
    put_count(out, topics.len());
    for (topic, partitions) in topics {
        out.put_slice(topic.0.as_bytes());
        put_count(out, partitions.len());
        partitions.into_iter().for_each(|partition| out.put_i32(partition));
    }
}

/// Reads the epoch of a group, and whether it is a share group.
///
/// # Errors
/// See [`RecordError`].
pub(in crate::group) fn decode_group(bytes: &Bytes) -> Result<(i32, bool), RecordError> {
    let mut from = Reader::new(bytes);
    let version = from.version("value of a consumer group", SHARE_VERSION)?;
    let epoch = from.i32()?;
    from.end()?;
    Ok((epoch, version == SHARE_VERSION))
}

/// Reads a member.
///
/// # Errors
/// See [`RecordError`].
pub(in crate::group) fn decode_member(bytes: &Bytes) -> Result<Arc<Consumer>, RecordError> {
    let mut from = Reader::new(bytes);
    let version = from.version("value of a consumer", CLASSIC_VERSION)?;
    let member = Consumer {
        epoch: from.i32()?,
        previous_epoch: from.i32()?,
        group_instance_id: from.nullable_string()?,
        rack_id: from.nullable_string()?,
        client_id: from.string()?,
        client_host: from.string()?,
        rebalance_timeout_ms: from.i32()?,
        topics: names(&mut from)?,
        pattern: from.nullable_string()?,
        matched: names(&mut from)?,
        assignor: from.nullable_string()?,
        assigned: share(&mut from)?,
        revoking: share(&mut from)?,
        held_since: BTreeMap::new(),
        classic: (version == CLASSIC_VERSION).then(|| classic(&mut from)).transpose()?,
    };
    from.end()?;
    Ok(Arc::new(member))
}

fn classic(from: &mut Reader<'_>) -> Result<Classic, RecordError> {
    let session_timeout_ms = from.i32()?;
    let protocols = (0..from.count(2 + 4)?)
        .map(|_| Ok(JoinGroupProtocol { name: from.string()?, metadata: from.bytes()? }));
    Ok(Classic { session_timeout_ms, protocols: protocols.collect::<Result<_, _>>()? })
}

fn names(from: &mut Reader<'_>) -> Result<BTreeSet<String>, RecordError> {
    (0..from.count(2)?).map(|_| from.string()).collect()
}

fn share(from: &mut Reader<'_>) -> Result<Share, RecordError> {
    let mut share = Share::new();
    for _ in 0..from.count(TOPIC_BYTES_MIN)? {
        let topic = TopicId::from_bytes(from.array()?);
        for _ in 0..from.count(4)? {
            share.insert((topic, from.i32()?));
        }
    }
    Ok(share)
}
