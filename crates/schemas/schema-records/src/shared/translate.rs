//! What consumers get of the other side's records. A record whose schema does not exist, or has no form on their side, stays as
//! it is stored. While that cannot be told, they wait.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use thetis_catalog::Topic;
use thetis_records::convert::schemas::{KeyPlace, Prefixes, Versioned, Versions};
use thetis_records::convert::shared;
use thetis_records::kafka::empty;
use thetis_records::pulsar::schema_version;
use thetis_schema::topic::{self, SchemaError, Strategy};
use thetis_types::{Offset, StoredEntry, StreamId};

use super::forms::import;
use super::{
    Links, Origins, Sides, Target, UNLISTED_VERSION_MIN, first_model, is_primitive, unless_refused,
    unlisted_id,
};
use crate::codecs::Halves;
use crate::entries::{chunk_of, joined, visit_whole};
use crate::framing::Framing;
use crate::{Field, Identity, Reader, Record, Resolver, Schema, Side, Unavailable};

/// Combinations of a key's and a value's schema that are remembered for a topic. It starts over beyond that.
const COMBINATIONS_MAX: usize = 1_024;

/// What was found out about stored records, in one state of the two sides.
#[derive(Default)]
pub(super) struct Translated {
    versions: BTreeMap<[Written<Identity>; 2], Option<(u64, KeyPlace)>>,
    /// For deleted Pulsar versions.
    prefixes: BTreeMap<u64, Prefixes>,
}

/// How a key or a value is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Written<S> {
    Null,
    Plain,
    Typed(S),
}

type Part = Written<Arc<Schema>>;

impl Part {
    fn identity(&self) -> Written<Identity> {
        match self {
            Written::Null => Written::Null,
            Written::Plain => Written::Plain,
            Written::Typed(schema) => Written::Typed(schema.identity),
        }
    }

    fn fits(&self, target: Option<&Target>) -> bool {
        match self {
            Written::Null => true,
            Written::Plain => target.is_none(),
            Written::Typed(schema) => target.is_some_and(|it| it.identity == schema.identity),
        }
    }
}

impl Resolver {
    /// A chunked message comes whole at its last chunk, and the other chunks are empty batches.
    pub(crate) fn for_kafka(
        &self,
        topic: &Topic,
        stream: StreamId,
        entry: &StoredEntry,
        from: Offset,
    ) -> Result<Bytes, Unavailable> {
        let prefixes = self.stored_prefixes(topic, stream, entry)?;
        let convert = |whole: &StoredEntry| {
            shared::for_kafka(stream, whole, from, prefixes.as_ref()).map_err(Unavailable::of)
        };
        let nothing = || empty(entry.record_count).map_err(Unavailable::of);
        match chunk_of(entry) {
            None => convert(entry),
            Some(chunk) if chunk.is_last() => {
                let stream = self
                    .catalog
                    .stream(stream)
                    .ok_or_else(|| Unavailable::of("the partition has moved"))?;
                joined(&stream, entry, convert)?.unwrap_or_else(|why| {
                    tracing::warn!(topic = topic.name, offset = %entry.base_offset, why, "Kafka's consumers do not get a chunked message");
                    nothing()
                })
            }
            Some(_) => nothing(),
        }
    }

    /// A version that does not exist is looked for once for all entries that are committed by then.
    fn stored_prefixes(
        &self,
        topic: &Topic,
        stream: StreamId,
        entry: &StoredEntry,
    ) -> Result<Option<Prefixes>, Unavailable> {
        let version = schema_version(&entry.payload).filter(|_| topic.config().shares_schemas);
        let Some(key) = version.map(|it| (stream, it)) else { return Ok(None) };
        if self.trusted(&self.missing, &key).is_some_and(|end| entry.base_offset < end) {
            return Ok(None);
        }
        let end = self.catalog.stream(stream).map(|it| it.committed_end());
        let prefixes = self.prefixes(topic, &entry.payload)?;
        if let (None, Some(end)) = (&prefixes, end) {
            self.missing.lock().put(key, (end, self.now()), 0);
        }
        Ok(prefixes)
    }

    /// What names the schemas of a Pulsar message in the registry; none if it has no version that exists.
    ///
    /// # Errors
    /// The schemas cannot be read or registered now.
    pub fn prefixes(
        &self,
        topic: &Topic,
        message: &Bytes,
    ) -> Result<Option<Prefixes>, Unavailable> {
        let Some(version) = schema_version(message) else { return Ok(None) };
        let find = |links: &Links| {
            let live = links.live.get(&version).map(|it| it.prefixes.clone());
            live.or_else(|| links.translated.lock().prefixes.get(&version).cloned())
        };
        if let found @ Some(_) = self.trusted(&self.links, &topic.id).and_then(|it| find(&it)) {
            return Ok(found);
        }
        let Some(registered) = self.pulsar(topic.id).written_with(version)? else {
            return Ok(None);
        };
        let links = self.links(topic, Some(&registered.schema))?;
        if let found @ Some(_) = find(&links) {
            return Ok(found);
        }
        let sides = Sides { resolver: self, view: self.registry.view()?, topic };
        let prefixes = sides.link(&registered, true, &mut Origins::new())?.prefixes;
        links.translated.lock().prefixes.insert(version, prefixes.clone());
        Ok(Some(prefixes))
    }

    /// Whether entries of other protocols need [`Resolver::versions`]. From the first call while the topic is shared they always
    /// do, at every node. Its list of unlisted versions is the mark.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn settle_runs(&self, topic: &Topic) -> Result<bool, SchemaError> {
        let unlisted = self.pulsar(unlisted_id(topic.id));
        if topic.config().shares_schemas {
            unlisted.create().map(|()| true)
        } else {
            unlisted.exists()
        }
    }

    /// The Pulsar versions of the records in some entries of other protocols. A topic that is no longer shared has the same
    /// runs, without versions.
    ///
    /// # Errors
    /// The schemas cannot be read or registered now.
    pub fn versions(
        &self,
        topic: &Topic,
        entries: &[StoredEntry],
    ) -> Result<Vec<Versions>, Unavailable> {
        if !topic.config().shares_schemas {
            return entries.iter().map(|entry| runs(entry, |_| Ok(None))).collect();
        }
        let links =
            self.trusted(&self.links, &topic.id).map_or_else(|| self.links(topic, None), Ok)?;
        let reader = self.reader(topic).trusting();
        let mut translator = Translator { resolver: self, topic, reader, links };
        entries.iter().map(|entry| runs(entry, |first| translator.record(first))).collect()
    }
}

/// Asks `version` for the first record of each run. Runs become messages with ids, so only the stored bytes decide where they end.
fn runs(
    entry: &StoredEntry,
    mut version: impl FnMut(&Record) -> Result<Option<Versioned>, Unavailable>,
) -> Result<Versions, Unavailable> {
    let (mut versions, mut last) = (Versions::default(), None);
    // Records may alternate between more schemas than a reader keeps.
    let mut known = BTreeMap::new();
    let visited = visit_whole(entry, |record| {
        let framings = Some([Side::Key, Side::Value].map(|side| Framing::of(&record, side)));
        if framings != last {
            last = framings;
            match known.get(&last).copied().map_or_else(|| version(&record), Ok) {
                Ok(versioned) => {
                    if known.len() < COMBINATIONS_MAX {
                        known.insert(last.clone(), versioned);
                    }
                    versions.push(record.offset, versioned);
                }
                Err(unavailable) => return ControlFlow::Break(unavailable),
            }
        }
        ControlFlow::Continue(())
    });
    // The conversion tells of a malformed entry.
    visited.ok().flatten().map_or(Ok(versions), Err)
}

struct Translator<'a> {
    resolver: &'a Resolver,
    topic: &'a Topic,
    reader: Reader<'a>,
    links: Arc<Links>,
}

impl Translator<'_> {
    fn record(&mut self, record: &Record) -> Result<Option<Versioned>, Unavailable> {
        let (value, value_prefix_bytes) = self.part(record, Side::Value)?;
        let (key, key_prefix_bytes) = self.part(record, Side::Key)?;
        let both = [key.identity(), value.identity()];
        let known = self.links.translated.lock().versions.get(&both).copied();
        let found = known.map_or_else(|| self.version(&key, &value), Ok)?;
        if known.is_none() {
            let versions = &mut self.links.translated.lock().versions;
            if versions.len() >= COMBINATIONS_MAX {
                versions.clear();
            }
            versions.insert(both, found);
        }
        Ok(found.map(|(version, key_place)| {
            let key_prefix_bytes =
                if key_place == KeyPlace::Untyped { 0 } else { key_prefix_bytes };
            Versioned { version, key_prefix_bytes, value_prefix_bytes, key_place }
        }))
    }

    /// Also the length of its prefix.
    fn part(&mut self, record: &Record, side: Side) -> Result<(Part, usize), Unavailable> {
        let bytes = side.of(&record.key, &record.value).as_ref().map_or(0, Bytes::len);
        // The first bytes of a large number look like a prefix.
        let is_untyped =
            self.links.latest.as_ref().is_some_and(|it| is_primitive(side.of(&it.key, &it.value)));
        let is_own = |schema: &Schema| {
            schema.origin.as_ref().is_some_and(|it| it.0.subject.topic() == self.topic.name)
        };
        Ok(match self.reader.field(record, side)? {
            Field::Null => (Written::Null, 0),
            Field::Typed(schema, payload) if !is_untyped || is_own(schema) => {
                (Written::Typed(schema.clone()), bytes - payload.len())
            }
            _ => (Written::Plain, 0),
        })
    }

    fn version(
        &mut self,
        key: &Part,
        value: &Part,
    ) -> Result<Option<(u64, KeyPlace)>, Unavailable> {
        let (key_half, value_half) = (self.half(key)?, self.half(value)?);
        // A record may be the first to tell which Protobuf message is meant.
        let first = Halves {
            key: key_half.clone().unwrap_or_default(),
            value: value_half.clone().unwrap_or_default(),
            ..first_model(None, key_half.is_some())
        };
        self.links = self
            .resolver
            .links(self.topic, value_half.as_ref().map(|_| first.clone().join()).as_ref())?;
        let model = self.links.latest.clone().unwrap_or(first);
        let is_untyped = model.key_place == KeyPlace::Untyped;
        if is_untyped && value_half.is_none() {
            return Ok(None);
        }
        let linked = self.links.live.iter().rfind(|(_, it)| {
            it.prefixes.key_place == model.key_place
                && value.fits(it.value.as_ref())
                && (is_untyped || key.fits(it.key.as_ref()))
        });
        if let Some((version, _)) = linked {
            return Ok(Some((*version, model.key_place)));
        }
        let or_model = |part: &Part, half: Option<topic::Schema>, model: topic::Schema| {
            half.or((matches!(part, Written::Null) || is_primitive(&model)).then_some(model))
                .unwrap_or_default()
        };
        let (key, value) =
            (or_model(key, key_half, model.key), or_model(value, value_half, model.value));
        self.find_or_add(&Halves { key, value, key_place: model.key_place }.join())
    }

    fn half(&mut self, part: &Part) -> Result<Option<topic::Schema>, Unavailable> {
        let Written::Typed(schema) = part else { return Ok(None) };
        let Some((version, path)) = &schema.origin else { return Ok(None) };
        Ok(import(&self.reader.view()?.parsed(version)?, path))
    }

    /// The version that equals `schema`, or else an unlisted one.
    fn find_or_add(&self, schema: &topic::Schema) -> Result<Option<(u64, KeyPlace)>, Unavailable> {
        let (resolver, topic) = (self.resolver, self.topic);
        let listed = resolver.pulsar(topic.id);
        let found = listed.find(schema).and_then(|known| match known {
            Some(version) => listed.written_with(version),
            None => {
                let number = resolver
                    .pulsar(unlisted_id(topic.id))
                    .register(schema, Strategy::ALWAYS_COMPATIBLE)?;
                resolver.unlisted(topic, UNLISTED_VERSION_MIN + number)
            }
        });
        let found = found.inspect_err(|error| tracing::warn!(topic = topic.name, %error, "a record's schema gets no Pulsar version"));
        // Pulsar takes schemas as equal that differ in the place of the key.
        Ok(unless_refused(found)?
            .flatten()
            .map(|it| (it.version, Halves::of(&it.schema).key_place)))
    }
}
