//! Reads and changes the versions of a topic's schema. A change takes effect with one conditional write, on any node.

use thetis_catalog::{Catalog, TopicId};
use thetis_meta::{
    Component, Condition, Key, MetaError, MetaStore, Write, batches, items, keyspace, write_all,
};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::turn;

use super::record::{Entry, Listed, Place, Record};
use super::rules::Comparable;
use super::{Schema, SchemaError, Strategy};
use crate::{Definitions, Digest};

/// Attempts at a change. One is lost only if another change of the topic's schema succeeds.
const ATTEMPTS_MAX: usize = 1_000;
/// Records that are read at once.
const READ_RECORDS_MAX: usize = 128;

/// A version of a topic's schema.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registered {
    /// Its number.
    pub version: u64,
    /// The schema.
    pub schema: Schema,
    /// When it was registered, in milliseconds since 1970.
    pub registered_ms: i64,
}

/// All versions of a topic's schema, on their way to a second site (docs/formats/links.md).
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Exported {
    next: u64,
    versions: Vec<(Listed, Schema)>,
}

/// The schemas of one topic. Functions that can fail block, and fail if metadata does.
pub struct Schemas<'a> {
    meta: &'a dyn MetaStore,
    clock: &'a dyn Clock,
    entropy: &'a dyn Entropy,
    topic: [u8; 16],
    /// Whether a node of 0.2.0 may read what is written.
    has_old_readers: bool,
    /// Whether Kafka's consumers depend on what the numbers in stored messages mean.
    is_shared: bool,
}

#[expect(clippy::missing_errors_doc, reason = "the type says it once")]
impl<'a> Schemas<'a> {
    /// Those of the topic with this id.
    #[must_use]
    pub fn of(catalog: &'a Catalog, topic: TopicId) -> Schemas<'a> {
        let environment = catalog.environment();
        Schemas {
            meta: &*environment.meta,
            clock: &*environment.clock,
            entropy: &*environment.entropy,
            topic: *topic.0.as_bytes(),
            has_old_readers: catalog.view().level < keyspace::TOPIC_SCHEMAS.level,
            is_shared: catalog.get_by_id(topic).is_some_and(|it| it.config().shares_schemas),
        }
    }

    /// Shows `visit` the id of each topic that has a schema, and its versions.
    pub fn visit_all(
        meta: &dyn MetaStore,
        mut visit: impl FnMut(&[u8], Vec<Listed>),
    ) -> Result<(), SchemaError> {
        for item in items(meta, prefix()) {
            let item = item?;
            if let Some(Component::Bytes(topic)) = item.key.components().last() {
                let record = Record::decode(&item.stored.value)?;
                visit(topic, record.versions.iter().map(|it| it.listed).collect());
            }
        }
        Ok(())
    }

    /// Removes all that is stored for these topics, which were deleted.
    pub fn forget(meta: &dyn MetaStore, topics: &[TopicId]) -> Result<(), MetaError> {
        for topics in topics.chunks(READ_RECORDS_MAX) {
            let keys = Vec::from_iter(topics.iter().map(|it| prefix().bytes(it.0.as_bytes())));
            let mut writes = Vec::new();
            for ((stored, key), topic) in meta.get_all(&keys)?.iter().zip(keys).zip(topics) {
                if stored.is_some() {
                    writes.extend(Definitions::of(meta, topic.0.as_bytes()).removal()?);
                    writes.push(Write::delete(key));
                }
            }
            write_all(meta, writes)?;
        }
        Ok(())
    }

    /// Whether there is a list of versions, even an empty one.
    pub fn exists(&self) -> Result<bool, SchemaError> {
        Ok(self.meta.get(&prefix().bytes(&self.topic))?.is_some())
    }

    /// Stores an empty list, unless there is a list.
    pub fn create(&self) -> Result<(), SchemaError> {
        if !self.exists()? {
            self.write(Record::default(), Condition::Absent, &[])?;
        }
        Ok(())
    }

    /// All versions without their schemas, also the deleted ones, oldest first.
    pub fn versions(&self) -> Result<Vec<Listed>, SchemaError> {
        Ok(self.read()?.0.versions.iter().map(|it| it.listed).collect())
    }

    /// All versions that are not deleted, oldest first.
    pub fn all(&self) -> Result<Vec<Registered>, SchemaError> {
        self.read()?.0.live().iter().map(|it| self.load(it)).collect()
    }

    /// The newest version, unless it is deleted.
    pub fn latest(&self) -> Result<Option<Registered>, SchemaError> {
        self.last_of(|it| !it.is_deleted)
    }

    /// A version, unless it is deleted.
    pub fn get(&self, version: u64) -> Result<Option<Registered>, SchemaError> {
        self.last_of(|it| it.version == version && !it.is_deleted)
    }

    /// The version that a stored message names, also if it is deleted.
    pub fn written_with(&self, version: u64) -> Result<Option<Registered>, SchemaError> {
        self.last_of(|it| it.version == version)
    }

    /// The version with the type and the very bytes of `schema`. Parses no definition.
    pub fn find_exact(&self, schema: &Schema) -> Result<Option<u64>, SchemaError> {
        Ok(exact(self.read()?.0.live(), schema))
    }

    /// The version that equals `schema`, however that is written. Refuses an invalid one.
    pub fn find(&self, schema: &Schema) -> Result<Option<u64>, SchemaError> {
        let (record, _) = self.read()?;
        match exact(record.live(), schema) {
            None => Ok(equal(record.live(), schema, &Comparable::of(schema)?)),
            found => Ok(found),
        }
    }

    /// Refuses `schema` unless it is valid and may follow the versions.
    pub fn check(&self, schema: &Schema, strategy: Strategy) -> Result<(), SchemaError> {
        let (record, _) = self.read()?;
        let new = match exact(record.live(), schema) {
            Some(_) => Comparable::of_stored(schema),
            None => Comparable::of(schema)?,
        };
        self.compare(record.live(), schema, &new, strategy)
    }

    /// Refuses the schema of a consumer unless it may read a topic with this strategy.
    pub fn check_reader(&self, schema: &Schema, strategy: Strategy) -> Result<(), SchemaError> {
        let (record, _) = self.read()?;
        let reader = match (strategy, exact(record.live(), schema)) {
            (Strategy::ALWAYS_COMPATIBLE, _) => return Ok(()),
            (_, Some(_)) => Comparable::of_stored(schema),
            (_, None) => Comparable::of_reader(schema)?,
        };
        if strategy == Strategy::AlwaysIncompatible
            && equal(record.live(), schema, &reader).is_some()
        {
            return Ok(());
        }
        self.compare(record.live(), schema, &reader, strategy.for_consumers())
    }

    /// Returns the version that equals `schema`. Without one, adds it if [`Schemas::check`] and the limits allow.
    pub fn register(&self, schema: &Schema, strategy: Strategy) -> Result<u64, SchemaError> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut record, unchanged) = self.read()?;
            // First, because 0.2.0 gave versions to invalid and to reformatted schemas.
            if let Some(version) = exact(record.live(), schema) {
                return Ok(version);
            }
            let new = Comparable::of(schema)?;
            if let Some(version) = equal(record.live(), schema, &new) {
                return Ok(version);
            }
            self.compare(record.live(), schema, &new, strategy)?;
            let version = record.push(schema.clone(), self.clock.wall_ms());
            let removed = record.make_room()?;
            if self.write(record, unchanged, &removed)? {
                return Ok(version);
            }
        }
        Err(contended())
    }

    /// All versions, also the deleted ones.
    pub fn export(&self) -> Result<Exported, SchemaError> {
        let (record, _) = self.read()?;
        let versions = record.versions.iter().map(|it| Ok((it.listed, self.load(it)?.schema)));
        Ok(Exported { next: record.next, versions: versions.collect::<Result<_, SchemaError>>()? })
    }

    /// Replaces the versions by those of another site, unless all of them are here and it `may_be_stale`. Copied messages name their numbers.
    pub fn import(&self, exported: &Exported, may_be_stale: bool) -> Result<(), SchemaError> {
        for _ in 0..ATTEMPTS_MAX {
            let (old, unchanged) = self.read()?;
            let is_here = |(listed, schema): &(Listed, Schema)| {
                let entry = old.versions.iter().find(|it| it.listed == *listed);
                entry.is_some_and(|it| it.exact == Digest::of(&schema.definition))
            };
            // A soft deletion adds no version, but takes a number.
            if may_be_stale && exported.versions.iter().all(is_here) && exported.next <= old.next {
                return Ok(());
            }
            let entry =
                |(listed, schema): &(Listed, Schema)| Entry::inline(*listed, schema.clone());
            let versions = exported.versions.iter().map(entry).collect();
            let mut record = Record { next: exported.next, versions };
            record.make_room()?;
            if self.write(record, unchanged, &old.versions)? {
                return Ok(());
            }
        }
        Err(contended())
    }

    /// The number that a soft deletion took, unless a version has followed.
    pub fn deletion(&self) -> Result<Option<u64>, SchemaError> {
        let (record, _) = self.read()?;
        Ok(record.next.checked_sub(1).filter(|_| record.live().is_empty()))
    }

    /// Whether a deletion can keep the versions for stored messages. If not, every deletion is permanent.
    #[must_use]
    pub fn deletes_softly(&self) -> bool {
        !self.has_old_readers
    }

    /// Refuses what [`Schemas::delete`] would refuse.
    pub fn check_deletion(&self, is_permanent: bool) -> Result<(), SchemaError> {
        if is_permanent && self.is_shared {
            let why = "nothing was deleted: stored messages would get the schemas that take their numbers; delete softly, \
                       or turn off thetis.schema.shared first";
            return Err(SchemaError::Incompatible(why.to_owned()));
        }
        Ok(())
    }

    /// Deletes all versions. A soft deletion takes a number, which is returned. After a permanent one, numbers begin at 0.
    pub fn delete(&self, is_permanent: bool) -> Result<Option<u64>, SchemaError> {
        self.check_deletion(is_permanent)?;
        for _ in 0..ATTEMPTS_MAX {
            let (mut record, unchanged) = self.read()?;
            let number = record.take_number();
            record.versions.iter_mut().for_each(|it| it.listed.is_deleted = true);
            let is_done = match is_permanent || !self.deletes_softly() {
                true => self.write(Record::default(), unchanged, &record.versions)?,
                false => self.write(record, unchanged, &[])?,
            };
            if is_done {
                return Ok((!is_permanent).then_some(number));
            }
        }
        Err(contended())
    }

    fn compare(
        &self,
        live: &[Entry],
        schema: &Schema,
        new: &Comparable,
        strategy: Strategy,
    ) -> Result<(), SchemaError> {
        let digest = Digest::of(&schema.definition);
        let differs = |it: &Entry| it.exact != digest || it.listed.r#type != schema.r#type;
        let refusal = |old: &Entry, why: &str| {
            let version = old.listed.version;
            Err(SchemaError::Incompatible(format!(
                "the schema is incompatible with version {version} under {}: {why}",
                strategy.name()
            )))
        };
        let Strategy::Level(level) = strategy else {
            let why = "use that version, or change schemaCompatibilityStrategy";
            return live.last().filter(|it| differs(it)).map_or(Ok(()), |it| refusal(it, why));
        };
        // One version is in memory at a time.
        let comparisons = Vec::from_iter(level.comparisons(live).filter(|(old, _)| differs(old)));
        for of_one in comparisons.chunk_by(|a, b| a.0.listed == b.0.listed) {
            let (entry, _) = of_one[0];
            let old = Comparable::of_stored(&self.load(entry)?.schema);
            if let Some(why) =
                of_one.iter().find_map(|(_, direction)| new.objection(&old, *direction))
            {
                return refusal(entry, &why);
            }
        }
        Ok(())
    }

    fn last_of(
        &self,
        is_wanted: impl Fn(&Listed) -> bool,
    ) -> Result<Option<Registered>, SchemaError> {
        let (record, _) = self.read()?;
        record.versions.iter().rfind(|it| is_wanted(&it.listed)).map(|it| self.load(it)).transpose()
    }

    fn load(&self, entry: &Entry) -> Result<Registered, SchemaError> {
        let Listed { version, registered_ms, .. } = entry.listed;
        let gone = || {
            SchemaError::Unavailable(format!(
                "version {version} of the schema was just deleted; try again"
            ))
        };
        let schema = match &entry.place {
            Place::Inline(schema) => schema.clone(),
            Place::Stored { digest, .. } => entry
                .decode(&Definitions::of(self.meta, &self.topic).get(*digest)?.ok_or_else(gone)?)?,
        };
        Ok(Registered { version, schema, registered_ms })
    }

    /// The record, and the condition that it is still so.
    fn read(&self) -> Result<(Record, Condition), SchemaError> {
        Ok(match self.meta.get(&prefix().bytes(&self.topic))? {
            Some(stored) => (Record::decode(&stored.value)?, Condition::Version(stored.version)),
            None => (Record::default(), Condition::Absent),
        })
    }

    /// Replaces the record, which has lost the `removed` versions. False if another change came first.
    fn write(
        &self,
        record: Record,
        unchanged: Condition,
        removed: &[Entry],
    ) -> Result<bool, SchemaError> {
        let (value, added) = match self.has_old_readers && record.is_inline() {
            true => (record.encode_inline()?, Vec::new()),
            false => record.encode(|| self.entropy.next_u64())?,
        };
        let definitions = Definitions::of(self.meta, &self.topic);
        let mut writes = Vec::from_iter(added.iter().map(|it| definitions.put(it)));
        writes.push(Write::put(prefix().bytes(&self.topic), value).only_if(unchanged));
        turn::end_if(|| true);
        let mut is_done = false;
        for batch in batches(writes) {
            is_done = self.meta.batch(batch)?.last().is_some_and(|it| it.done().is_some());
        }
        let unused: Vec<Digest> = match is_done {
            true => removed.iter().filter_map(Entry::digest).collect(),
            false => added.iter().map(|it| Digest::of(it)).collect(),
        };
        // The outcome is decided. What a failure leaves here goes with the topic.
        let _ = write_all(self.meta, unused.into_iter().map(|it| definitions.delete(it)).collect());
        Ok(is_done)
    }
}

fn prefix() -> Key {
    keyspace::TOPIC_SCHEMAS.key()
}

fn exact(live: &[Entry], schema: &Schema) -> Option<u64> {
    let digest = Digest::of(&schema.definition);
    first_version(live, schema, |it| it.exact == digest)
}

fn equal(live: &[Entry], schema: &Schema, new: &Comparable) -> Option<u64> {
    let identity = new.identity(schema);
    first_version(live, schema, |it| it.identity() == identity)
}

fn first_version(live: &[Entry], schema: &Schema, is_it: impl Fn(&Entry) -> bool) -> Option<u64> {
    let found = live.iter().find(|it| it.listed.r#type == schema.r#type && is_it(it))?;
    Some(found.listed.version)
}

fn contended() -> SchemaError {
    SchemaError::Unavailable("others keep changing the topic's schema; try again".to_owned())
}

#[cfg(test)]
mod tests;
