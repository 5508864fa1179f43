//! The setting `thetis.schema.validation`: a key or value must name a schema of its topic, and fit it. Null always passes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use thetis_catalog::config::Validation;
use thetis_catalog::{InvalidRecord, Topic, ValidationError};
use thetis_records::pulsar::{schema_version, with_schema_version};
use thetis_schema::registry::{Subject, Version, View};
use thetis_schema_formats::{Budget, Codec as _, Parsed};
use thetis_stream::Stream;
use thetis_types::{Entry, Offset, StoredEntry, share};

use crate::entries::{chunk_of, joined, unreadable, visit_whole, within_share};
use crate::shared::exact_json;
use crate::{Field, Identity, Reader, Record, Resolver, Side, Unavailable};

/// Records of one batch that a refusal names.
const NAMED_RECORDS_MAX: usize = 100;

/// Steps to check one batch.
const BATCH_STEPS_MAX: usize = 32_000_000;

/// Bytes of a parsed schema that count as a step, if a batch names more schemas than a reader keeps.
const SCHEMA_BYTES_PER_STEP: usize = 16;

impl From<Unavailable> for ValidationError {
    fn from(Unavailable(why): Unavailable) -> ValidationError {
        ValidationError::Unavailable(why)
    }
}

impl Resolver {
    /// Checks a new Pulsar message or batch. A chunked message is checked at its last chunk, once the others are committed in
    /// `stream`.
    ///
    /// Producers of plain bytes, such as those over WebSocket, name no version. If their message fits the latest one, this
    /// returns it with that version, to be stored in its place.
    ///
    /// # Errors
    /// It must not be stored.
    pub fn validate_message(
        &self,
        topic: &Topic,
        stream: &Stream,
        entry: &Entry,
    ) -> Result<Option<Bytes>, ValidationError> {
        let entry = entry.clone().stored_at(stream.committed_end());
        let check = |whole: &StoredEntry| self.check_message(topic, whole);
        let version = match chunk_of(&entry) {
            None => check(&entry)?,
            Some(_) if entry.record_count > 1 => {
                return Err(unchecked(0, "it is both a batch and a chunk"));
            }
            Some(chunk) if chunk.is_last() => {
                within_share(&entry, || joined(stream, &entry, check))??
                    .map_err(|why| unchecked(0, &why))??
            }
            Some(_) => None,
        };
        Ok(version.and_then(|it| with_schema_version(&entry.payload, it).ok()))
    }

    /// Returns the version that the message is to get.
    fn check_message(
        &self,
        topic: &Topic,
        entry: &StoredEntry,
    ) -> Result<Option<u64>, ValidationError> {
        self.with_check(topic, |check| {
            let as_sent = check.entry(entry, None);
            if !matches!(as_sent, Err(ValidationError::Invalid(_)))
                || schema_version(&entry.payload).is_some()
            {
                return as_sent.map(|()| None);
            }
            match check.reader.codecs(None)?.map(|it| it.version) {
                None => as_sent.map(|()| None),
                latest => check.entry(entry, latest).map(|()| latest),
            }
        })
    }

    pub(crate) fn validate_entry(
        &self,
        topic: &Topic,
        entry: &Entry,
    ) -> Result<(), ValidationError> {
        let entry = entry.clone().stored_at(Offset(0));
        self.with_check(topic, |check| check.entry(&entry, None))
    }

    /// A refusal never rests on a cache: the schema may have been registered a moment ago, at another node.
    fn with_check<T>(
        &self,
        topic: &Topic,
        attempt: impl Fn(&mut Check<'_>) -> Result<T, ValidationError>,
    ) -> Result<T, ValidationError> {
        let with = |reader| {
            let mut check = Check {
                topic,
                reader,
                budget: self.budget(),
                belonging: BTreeMap::new(),
                exact_json: BTreeMap::new(),
            };
            (attempt(&mut check), check.budget.steps())
        };
        let outcome = match with(self.reader(topic).trusting()) {
            // A batch that is refused for its cost would only cost as much again.
            (Err(ValidationError::Invalid(_)), ..=BATCH_STEPS_MAX) => with(self.reader(topic)).0,
            (outcome, _) => outcome,
        };
        if let Err(error @ ValidationError::Invalid(_)) = &outcome {
            self.log(topic, error);
        }
        outcome
    }

    /// Many clients show only the code of an error.
    fn log(&self, topic: &Topic, error: &ValidationError) {
        if !share::is_exceeded() && self.trusted(&self.logged, &topic.id).is_none() {
            self.logged.lock().put(topic.id, ((), self.now()), 0);
            tracing::warn!(topic = topic.name, why = error.to_string(), "a batch is refused");
        }
    }
}

fn unchecked(index: u32, why: &str) -> ValidationError {
    let why = format!("it cannot be checked, since {why}; use a topic without validation");
    ValidationError::Invalid(vec![InvalidRecord { index, why }])
}

struct Check<'a> {
    topic: &'a Topic,
    reader: Reader<'a>,
    budget: Budget,
    /// Whether schemas of the registry are the topic's, by their ids.
    belonging: BTreeMap<(Side, u32, Identity), bool>,
    /// The JSON Schemas that Pulsar's messages must also fit, once they were looked up.
    exact_json: BTreeMap<Side, Option<Parsed>>,
}

impl Check<'_> {
    /// `assumed` is the version of Pulsar messages that name none.
    fn entry(&mut self, entry: &StoredEntry, assumed: Option<u64>) -> Result<(), ValidationError> {
        let mut invalid = Vec::new();
        let mut index = 0;
        let each = |mut record: Record| {
            record.version = record.version.or(assumed);
            match self.record(&record) {
                Ok(why) => invalid.extend(why.map(|why| InvalidRecord { index, why })),
                Err(unavailable) => return ControlFlow::Break(Some(unavailable)),
            }
            if self.budget.steps() > BATCH_STEPS_MAX {
                let why = format!(
                    "checking the batch takes more than {BATCH_STEPS_MAX} steps; send smaller batches"
                );
                invalid.push(InvalidRecord { index, why });
                return ControlFlow::Break(None);
            }
            index += 1;
            match invalid.len() < NAMED_RECORDS_MAX {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(None),
            }
        };
        let visited = within_share(entry, || visit_whole(entry, each))?;
        let last = index.min(entry.record_count.saturating_sub(1));
        match visited.map(Option::flatten) {
            _ if !invalid.is_empty() => Err(ValidationError::Invalid(invalid)),
            Ok(Some(unavailable)) => Err(unavailable.into()),
            Ok(None) if index == entry.record_count => Ok(()),
            Ok(None) => Err(unchecked(last, "its batch hides records")),
            Err(error) => Err(unchecked(last, &unreadable(error))),
        }
    }

    /// Why it is refused, if it is.
    fn record(&mut self, record: &Record) -> Result<Option<String>, Unavailable> {
        if self.topic.config().schema_validation == Validation::KeyAndValue
            && let why @ Some(_) = self.field(record, Side::Key)?
        {
            return Ok(why);
        }
        self.field(record, Side::Value)
    }

    fn field(&mut self, record: &Record, side: Side) -> Result<Option<String>, Unavailable> {
        let objection = self.objection(record, side);
        let steps = 1 + std::mem::take(&mut self.reader.dropped_bytes) / SCHEMA_BYTES_PER_STEP;
        let _told_at_the_end = self.budget.work(steps);
        self.budget.end_value().map_err(Unavailable)?;
        objection
    }

    fn objection(&mut self, record: &Record, side: Side) -> Result<Option<String>, Unavailable> {
        let topic = &self.topic.name;
        let remedy = || {
            let kind = side.of("KeyValue schema", "schema");
            format!(
                "write it with a serializer for the subject {topic}-{side}, or with a Pulsar producer that has a {kind}"
            )
        };
        let is_translated = record.version.is_some() && self.topic.config().shares_schemas;
        if is_translated && !self.exact_json.contains_key(&side) {
            let subject = Subject::of_topic(topic, side == Side::Key);
            self.exact_json.insert(side, exact_json(self.reader.view()?, &subject)?);
        }
        let (schema, payload) = match self.reader.field(record, side)? {
            Field::Null => return Ok(None),
            Field::Plain(_) => {
                return Ok(Some(format!("its {side} names no schema; {}", remedy())));
            }
            Field::Bad(why) => {
                return Ok(Some(format!("its {side} cannot be decoded: {why}; {}", remedy())));
            }
            Field::Typed(schema, payload) => (schema.clone(), payload),
        };
        if schema.is_pulsar_json
            && let Some(Some(Parsed::Json(exact))) = self.exact_json.get(&side)
            && let Err(why) = exact.validate(payload, &mut self.budget)
        {
            return Ok(Some(format!(
                "its {side} does not fit the latest schema of {topic}-{side}: {why}; correct the {side}"
            )));
        }
        let (name, fit) = (&schema.name, schema.codec.validate(payload, &mut self.budget));
        // First, because the other refusal would show the fields of a schema that the producer may not read.
        if let Some((version, path)) = &schema.origin {
            let key = (side, version.id, schema.identity);
            if !self.belonging.contains_key(&key) {
                self.belonging
                    .insert(key, belongs(self.reader.view()?, topic, side, version, path)?);
            }
            if !self.belonging[&key] {
                return Ok(Some(format!(
                    "its {side} has {name}, which is not in the subject {topic}-{side}; register it there"
                )));
            }
        }
        Ok(fit
            .err()
            .map(|why| format!("its {side} does not fit {name}: {why}; correct the {side}")))
    }
}

/// Whether the schema is in the topic's subject, or in `TOPIC-RECORD_NAME`, in any context.
fn belongs(
    view: View<'_>,
    topic: &str,
    side: Side,
    version: &Version,
    path: &[u32],
) -> Result<bool, Unavailable> {
    let is_in = |name: &str| {
        let is_it = |it: &Version| !it.is_deleted && it.subject.name() == name;
        is_it(version) || view.holders(version).iter().any(is_it)
    };
    if is_in(Subject::of_topic(topic, side == Side::Key).name()) {
        return Ok(true);
    }
    let record_name = match view.parsed(version)? {
        Parsed::Avro(schema) => schema.name(schema.root()).map(str::to_owned),
        Parsed::Protobuf(file) => file.message_name(path),
        Parsed::Json(schema) => schema.title().map(str::to_owned),
    };
    Ok(record_name.is_some_and(|name| is_in(&format!("{topic}-{name}"))))
}
