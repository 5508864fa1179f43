//! State that a protocol keeps in a partition's shard, on its way to the next one (docs/formats/topics.md). Owns how it lies
//! in metadata, and that each part gets it at most once. Does not read it.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::{Component, Key, Write, keys_under, keyspace, write_all};
use thetis_stream::Stream;
use thetis_types::{StreamId, map_of, planted};

use super::Place;
use crate::{CatalogError, Leadership, Registry, Topic, TopicHooks};

/// Bytes of one piece: a value of metadata takes it.
const PIECE_BYTES: usize = 512 << 10;

fn stream_key(stream: StreamId) -> Key {
    keyspace::HANDOVERS.key().number(stream.0)
}

fn part_key(stream: StreamId, place: &Place) -> Key {
    if planted("move: all handovers of a stream have one key") {
        return stream_key(stream);
    }
    stream_key(stream).number(place.moves.into()).number(place.part.0)
}

component! {
    /// The state that protocols pass on when a partition moves.
    pub struct Handovers {
        registry: Arc<Registry>,
        leadership: Arc<Leadership>,
    }
}

impl Handovers {
    /// What `protocol` has handed over to this part of a partition with [`TopicHooks::leaving`], until it is cleared. Blocks
    /// only if anything came with the part.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn get(&self, stream: &Stream, protocol: &str) -> Result<Option<Vec<u8>>, CatalogError> {
        let Some(key) = self.handover_key(stream)? else { return Ok(None) };
        Ok(self.read(key.text(protocol))?.remove(protocol))
    }

    /// The protocol has made its handover durable in this shard. It MUST NOT change any of it before this has returned: after
    /// a crash it would take the handover again. Blocks.
    ///
    /// # Errors
    /// The partition has left, or metadata failed: call again.
    pub fn clear(&self, stream: &Stream, protocol: &str) -> Result<(), CatalogError> {
        let Some(key) = self.handover_key(stream)? else { return Ok(()) };
        let meta = self.leadership.fenced_meta(stream).map_err(|_| has_left(stream))?;
        let pieces = self.registry.environment().read_under(key.text(protocol))?.into_iter();
        Ok(write_all(&*meta, pieces.map(|item| Write::delete(item.key)).collect())?)
    }

    /// Under which the handovers to this part are, if it got any.
    fn handover_key(&self, stream: &Stream) -> Result<Option<Key>, CatalogError> {
        match self.registry.shards.places.known(stream.id()) {
            Some(known) if known.place.part != stream.part() => Err(has_left(stream)),
            Some(known) if known.has_handover => Ok(Some(part_key(stream.id(), &known.place))),
            _ => Ok(None),
        }
    }

    /// Those under `key`, by protocol. One that lacks a piece is being cleared.
    fn read(&self, key: Key) -> Result<BTreeMap<String, Vec<u8>>, CatalogError> {
        let mut found: BTreeMap<String, (u64, Vec<u8>)> = BTreeMap::new();
        for item in self.registry.environment().read_under(key)? {
            let odd = || CatalogError::Record { detail: format!("{} is no handover", item.key) };
            let [.., Component::Text(protocol), Component::Number(count), Component::Number(_)] =
                &item.key.components()[..]
            else {
                return Err(odd());
            };
            let (_, piece) =
                keyspace::HANDOVERS.envelope.open(&item.stored.value).map_err(|_| odd())?;
            let (missing, bytes) = found.entry(protocol.clone()).or_insert((*count, Vec::new()));
            *missing = missing.saturating_sub(1);
            bytes.extend_from_slice(&piece);
        }
        let whole = found.into_iter().filter(|(_, (missing, _))| *missing == 0);
        Ok(map_of(whole.map(|(protocol, (_, bytes))| (protocol, bytes))))
    }

    /// Writes what the protocols hand over to the `next` part of a closed stream; returns whether that is anything.
    ///
    /// SUBTLE: it is never written twice. A write that arrived late would bring back what was cleared. After an unknown
    /// outcome the move fails, and the next try has another part.
    pub(super) fn write(
        &self,
        topic: &Topic,
        stream: &Stream,
        next: &Place,
        hooks: &[Arc<dyn TopicHooks>],
    ) -> Result<bool, CatalogError> {
        let uncleared = self.handover_key(stream)?;
        let uncleared =
            uncleared.filter(|_| !planted("move: a handover that is not cleared is dropped"));
        let mut all = uncleared.map(|key| self.read(key)).transpose()?.unwrap_or_default();
        for hooks in hooks {
            if !all.contains_key(hooks.name()) {
                let bytes = hooks.leaving(topic, stream);
                let bytes = bytes.map_err(|why| CatalogError::not_moved(true, why.to_string()))?;
                all.extend(bytes.map(|bytes| (hooks.name().to_owned(), bytes)));
            }
        }
        let mut writes = Vec::new();
        for (protocol, bytes) in &all {
            let count = bytes.len().div_ceil(PIECE_BYTES).max(1);
            let key = part_key(stream.id(), next).text(protocol).number(count as u64);
            let mut pieces = bytes.chunks(PIECE_BYTES);
            writes.extend((0..count as u64).map(|index| {
                let piece = keyspace::HANDOVERS.envelope.seal(pieces.next().unwrap_or_default());
                Write::put(key.clone().number(index), piece)
            }));
        }
        if planted("move: the write of a handover is repeated") {
            let _ = write_all(&*self.registry.environment().meta, writes.clone());
        }
        write_all(&*self.registry.environment().meta, writes)?;
        Ok(!all.is_empty())
    }

    /// Removes the handovers of a stream but for those that `stays` names by their count of moves and their part.
    pub(super) fn remove(
        &self,
        stream: StreamId,
        stays: impl Fn(u32, StreamId) -> bool,
    ) -> Result<(), CatalogError> {
        let stays = |key: &Key| match key.components()[..] {
            [_, _, Component::Number(moves), Component::Number(part), ..] => {
                stays(u32::try_from(moves).unwrap_or(u32::MAX), StreamId(part))
            }
            _ => true,
        };
        let meta = &*self.registry.environment().meta;
        let gone = keys_under(meta, stream_key(stream))?.into_iter().filter(|key| !stays(key));
        Ok(write_all(meta, gone.map(Write::delete).collect())?)
    }

    /// The same, if it can be done now. The next move does it otherwise.
    pub(super) fn try_remove(&self, stream: StreamId, stays: impl Fn(u32, StreamId) -> bool) {
        if let Err(error) = self.remove(stream, stays) {
            tracing::debug!(%stream, %error, "unused handovers stay for now");
        }
    }
}

fn has_left(stream: &Stream) -> CatalogError {
    let why = thetis_stream::error::Refusal::Moved;
    thetis_stream::StreamError::Refused { stream: stream.id(), why }.into()
}
