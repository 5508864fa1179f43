//! How far the links of other sites have copied each topic (docs/formats/links.md). Retention and compaction leave the records
//! that a link lacks, within limits of bytes, time and disk space.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis_meta::{Key, MetaError, Table, Versioned, Write, batches, items, keyspace, write_all};
use thetis_stream::Stream;
use thetis_types::{Offset, map_of};

use crate::{HookError, Registry, Topic, start_of_last};

const HOLDS: Table<Holds> = Table::json(&keyspace::LINK_HOLDS);

/// Links that hold the records of one topic.
const HOLDERS_MAX: usize = 8;
const HOLDER_BYTES_MAX: usize = 128;
/// How long a hold outlasts the last word of its link.
const AGE_MS_MAX: i64 = 7 * 24 * 60 * 60 * 1_000;
/// With less room on the disk nothing is held, so that producers are not refused because of a link.
const ROOM_BYTES_MIN: u64 = 1 << 30;

#[derive(Serialize, Deserialize)]
struct Hold {
    /// By partition, the first offset that the link lacks.
    offsets: Vec<u64>,
    at_ms: i64,
}

/// Those of one topic, by holder.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Holds(BTreeMap<String, Hold>);

pub(crate) fn key(topic: &Topic) -> Key {
    HOLDS.key().text(&topic.id.0.simple().to_string())
}

impl Holds {
    /// A damaged record holds nothing, and the link's next word replaces it.
    fn decode(stored: &Versioned) -> Holds {
        HOLDS.decode(&stored.value).unwrap_or_default()
    }

    fn write(&self, key: Key, before: Option<&Versioned>) -> Write {
        let write = HOLDS.put_or_delete(key, (!self.0.is_empty()).then_some(self));
        write.if_unchanged(before.map(|it| it.version))
    }

    /// The first offset of `stream` that a link lacks, and that link. `None` if nothing is held.
    pub(crate) fn first(&self, topic: &Topic, stream: &Stream) -> Option<(Offset, &str)> {
        let index = topic.partitions.iter().position(|it| it.id() == stream.id())?;
        let all = self.0.iter().map(|(holder, hold)| {
            // The link may not know of the partition yet.
            let offset = Offset(hold.offsets.get(index).copied().unwrap_or(0));
            (offset.max(stream.trim_offset()), holder.as_str())
        });
        all.min().filter(|(offset, _)| {
            *offset < stream.committed_end()
                && topic.link_hold_bytes() > 0
                && stream.has_room_for(ROOM_BYTES_MIN)
        })
    }
}

impl Topic {
    pub(crate) fn link_hold_bytes(&self) -> u64 {
        u64::try_from(self.config().link_hold_bytes).unwrap_or(u64::MAX)
    }
}

component! {
    /// Which records the links of other sites still need.
    pub struct LinkHolds {
        registry: Arc<Registry>,
    }
}

impl LinkHolds {
    /// Notes for each topic the first offsets that the link `holder` lacks, by partition. Without offsets, its hold ends. Blocks.
    ///
    /// # Errors
    /// Some were not noted: a limit was reached, another link came first, or metadata failed.
    pub fn set(&self, holder: &str, topics: Vec<(Arc<Topic>, Vec<u64>)>) -> Result<(), HookError> {
        if holder.len() > HOLDER_BYTES_MAX {
            return Err(format!("the link's name has more than {HOLDER_BYTES_MAX} bytes").into());
        }
        let (meta, at_ms) = (&self.registry.environment().meta, self.registry.stamp_ms());
        let (mut writes, mut outcome) = (Vec::new(), Ok(()));
        let keys = Vec::from_iter(topics.iter().map(|(topic, _)| key(topic)));
        for ((topic, mut offsets), stored) in topics.into_iter().zip(meta.get_all(&keys)?) {
            let mut holds = stored.as_ref().map(Holds::decode).unwrap_or_default();
            let was_held = holds.0.remove(holder).is_some();
            offsets.truncate(topic.partitions.len());
            match offsets.is_empty() {
                true if !was_held => continue,
                true => {}
                false if holds.0.len() >= HOLDERS_MAX => {
                    outcome = Err(format!("{HOLDERS_MAX} other links hold {}", topic.name).into());
                    continue;
                }
                false => drop(holds.0.insert(holder.to_owned(), Hold { offsets, at_ms })),
            }
            writes.push(holds.write(key(&topic), stored.as_ref()));
        }
        for batch in batches(writes) {
            if meta.batch(batch)?.iter().any(|it| it.done().is_none()) {
                outcome = Err("another link came first".into());
            }
        }
        outcome
    }

    /// The offset from which compaction leaves the records of `stream` for links. Blocks.
    ///
    /// # Errors
    /// Metadata or the stream cannot be read.
    pub fn held_from(&self, topic: &Topic, stream: &Stream) -> Result<Offset, HookError> {
        let holds = self.registry.environment().meta.get(&key(topic))?.as_ref().map(Holds::decode);
        Ok(match holds.as_ref().and_then(|it| it.first(topic, stream)) {
            Some((first, _)) => first.max(start_of_last(stream, topic.link_hold_bytes())?),
            None => stream.committed_end(),
        })
    }

    /// By the [`key`] of their topics.
    pub(crate) fn read_all(&self) -> Result<BTreeMap<Key, Holds>, MetaError> {
        let all = self.registry.environment().read_under(HOLDS.key())?;
        Ok(map_of(all.into_iter().map(|it| (it.key, Holds::decode(&it.stored)))))
    }

    /// Ends the holds whose links have been silent for too long. Those of deleted topics end so too.
    pub(crate) fn expire(&self) -> Result<(), MetaError> {
        let meta = &*self.registry.environment().meta;
        let Some(now_ms) = self.registry.stores().iter().map(|it| it.believed_ms()).min() else {
            return Ok(());
        };
        let mut writes = Vec::new();
        for item in items(meta, HOLDS.key()) {
            let item = item?;
            let mut holds = Holds::decode(&item.stored);
            let is_old = |_: &_, it: &mut Hold| now_ms.saturating_sub(it.at_ms) > AGE_MS_MAX;
            if holds.0.extract_if(.., is_old).count() > 0 {
                writes.push(holds.write(item.key, Some(&item.stored)));
            }
        }
        write_all(meta, writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_that_of_the_example() {
        let holds = Holds([("up@west".into(), Hold { offsets: vec![40, 7], at_ms: 1_000 })].into());
        let json = br#"{"up@west":{"offsets":[40,7],"at_ms":1000}}"#;
        assert_eq!(HOLDS.encode(&holds), [&[0x10, 0x0c, 1, 0], &json[..]].concat());
    }
}
