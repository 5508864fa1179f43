//! A new schema of a shared topic has to pass the level of the subject and the strategy of Pulsar, wherever it comes from.

use thetis_catalog::Topic;
use thetis_records::convert::schemas::KeyPlace;
use thetis_schema::Level;
use thetis_schema::registry::{Error, Guard, Mode, Subject};
use thetis_schema::topic::{Schema, SchemaError, SchemaType, Strategy};
use thetis_schema_formats::{Format, Parsed, Policy};

use super::forms::export;
use super::{Sides, import_like, is_primitive, json};
use crate::codecs::Halves;
use crate::{Resolver, Side, Unavailable};

impl Resolver {
    /// Refuses a new Pulsar schema that the topic's subjects would not take.
    ///
    /// # Errors
    /// It is refused, or the schemas cannot be read now.
    pub fn check_subjects(&self, topic: &Topic, schema: &Schema) -> Result<(), SchemaError> {
        if self.pulsar(topic.id).find(schema)?.is_some() {
            return Ok(());
        }
        let view = self.registry.view().map_err(Unavailable::from)?;
        let sides = Sides { resolver: self, view, topic };
        let Halves { key, value, key_place } = Halves::of(schema);
        let key = (key_place != KeyPlace::Untyped).then_some((Side::Key, key));
        for (side, half) in key.into_iter().chain([(Side::Value, value)]) {
            if let Some(why) = sides.refusal(side, &half).map_err(Unavailable::from)? {
                let subject = sides.subject(side);
                return Err(SchemaError::Incompatible(format!(
                    "the topic shares its schemas with the subject {subject}, and {why}"
                )));
            }
        }
        Ok(())
    }

    /// What is left of Pulsar's `strategy` for `schema`, once both sides are in step. Where the latest version only
    /// approximates a JSON Schema, the subject judges JSON.
    ///
    /// # Errors
    /// The schemas cannot be read now.
    pub fn strategy_for(
        &self,
        topic: &Topic,
        schema: &Schema,
        strategy: Strategy,
    ) -> Result<Strategy, Unavailable> {
        let (links, new) = (self.links(topic, Some(schema))?, Halves::of(schema));
        let is_left_to_subject = links.is_approximate()
            && new.value.r#type == SchemaType::JSON
            && links.latest.as_ref().is_some_and(|it| it.key_place == new.key_place)
            && strategy != Strategy::AlwaysIncompatible;
        Ok(if is_left_to_subject { Strategy::ALWAYS_COMPATIBLE } else { strategy })
    }

    pub(super) fn strategy(&self, topic: &Topic) -> Result<Strategy, Unavailable> {
        let policies = self.policies.get().and_then(|it| it.upgrade());
        let policies = policies.ok_or_else(|| Unavailable::of("the node starts or stops"))?;
        // A topic that Pulsar's clients cannot use has none.
        Ok(super::unless_refused(policies.strategy(&topic.name))?
            .unwrap_or(Strategy::ALWAYS_COMPATIBLE))
    }

    /// Why Pulsar's strategy refuses a new version of one of the topic's subjects.
    fn pulsar_refusal(
        &self,
        topic: &Topic,
        side: Side,
        new: &Parsed,
    ) -> Result<Option<String>, Unavailable> {
        let latest = self.links_in_use(topic)?.and_then(|it| it.latest.clone());
        let strategy = self.strategy(topic)?;
        let has_keys = latest.as_ref().is_some_and(|it| it.key_place != KeyPlace::Untyped);
        if strategy == Strategy::ALWAYS_COMPATIBLE || (side == Side::Key && !has_keys) {
            return Ok(None);
        }
        let sides = Sides { resolver: self, view: self.registry.view()?, topic };
        let is_json = |it: &Halves| {
            new.format() == Format::Json && side.of(&it.key, &it.value).r#type == SchemaType::JSON
        };
        let why = match (latest.filter(|it| !is_json(it)), strategy) {
            (Some(latest), _) => self.refusal_after(topic, latest, side, new, strategy)?,
            // Pulsar compares only the name of the message.
            (None, Strategy::Level(_)) if new.format() == Format::Protobuf => None,
            (None, Strategy::Level(level)) => sides.objection(side, new, level)?,
            (None, Strategy::AlwaysIncompatible) => {
                sides.versions(side, false).last().map(|_| "it accepts no second schema".to_owned())
            }
        };
        Ok(why.map(|why| {
            format!("the topic {} shares its schemas with Pulsar, where its schemaCompatibilityStrategy is {}: {why}", topic.name, strategy.name())
        }))
    }

    fn refusal_after(
        &self,
        topic: &Topic,
        mut next: Halves,
        side: Side,
        new: &Parsed,
        strategy: Strategy,
    ) -> Result<Option<String>, Unavailable> {
        let half = side.of(&mut next.key, &mut next.value);
        let Some(imported) = import_like(new, half) else {
            return Ok(Some("keep the type and the message of the topic's schema".to_owned()));
        };
        *half = imported;
        let (schemas, next) = (self.pulsar(topic.id), next.join());
        match schemas
            .find(&next)
            .and_then(|known| known.map_or_else(|| schemas.check(&next, strategy), |_| Ok(())))
        {
            Err(SchemaError::Incompatible(why) | SchemaError::Invalid(why)) => Ok(Some(why)),
            checked => Ok(checked.map(|()| None)?),
        }
    }
}

impl Guard for Resolver {
    fn objection(&self, subject: &Subject, new: &Parsed) -> Result<Option<String>, String> {
        let is_of =
            |side: &Side| *subject == Subject::of_topic(subject.topic(), *side == Side::Key);
        let Some(side) = [Side::Key, Side::Value].into_iter().find(is_of) else { return Ok(None) };
        match self.catalog.look(subject.topic()).map_err(|it| it.to_string())? {
            Some(topic) if topic.config().shares_schemas => {
                self.pulsar_refusal(&topic, side, new).map_err(|it| it.0)
            }
            _ => Ok(None),
        }
    }

    /// A JSON Schema that was derived from Pulsar's lacks bounds and required properties only because Pulsar has no words for
    /// them. So the two are compared as if the registered one had come first. Stored messages keep the id of the derived one.
    fn may_narrow(&self, old: &Parsed, new: &Parsed) -> bool {
        let is_derived =
            |it: &Parsed| it.format() == Format::Json && json::is_derived(&it.canonical());
        is_derived(old) && !is_derived(new) && old.reads(new, Policy::Lenient).is_empty()
    }
}

impl Sides<'_> {
    /// Why the subject would not take this half of a Pulsar schema.
    fn refusal(&self, side: Side, half: &Schema) -> Result<Option<String>, Error> {
        let (subject, versions) = (self.subject(side), self.versions(side, false));
        let level = self.view.config(&subject).level();
        let new = match export(half) {
            Ok(parsed) => parsed,
            // Kafka's clients write such values without a registry.
            Err(_) if is_primitive(half) && (versions.is_empty() || level == Level::None) => {
                return Ok(None);
            }
            Err(why) => {
                return Ok(Some(format!("{why}; use a record in AVRO, JSON or PROTOBUF_NATIVE")));
            }
        };
        let text = new.canonical();
        for version in versions.iter().filter(|it| it.references.is_empty()) {
            if self.view.parsed(version)?.canonical() == text {
                return Ok(None);
            }
        }
        Ok(match self.view.mode(&subject) {
            Mode::ReadWrite => self
                .objection(side, &new, level)?
                .map(|why| format!("under its level {} {why}", level.name())),
            mode => Some(format!(
                "its mode is {}; set READWRITE, or use one of its schemas",
                mode.name()
            )),
        })
    }

    /// Why `new` may not follow the subject's versions under `level`. Pulsar's clients add and remove optional JSON fields
    /// freely, so those are judged leniently.
    pub(super) fn objection(
        &self,
        side: Side,
        new: &Parsed,
        level: Level,
    ) -> Result<Option<String>, Error> {
        for (version, direction) in level.comparisons(&self.versions(side, false)) {
            let (old, number) = (&self.view.parsed(version)?, version.number);
            let (reader, writer) = direction.reader_and_writer(new, old);
            if let Some(why) = reader.reads(writer, Policy::Lenient).first()
                && !self.resolver.may_narrow(old, new)
            {
                let old_name = format!("version {number}");
                let (reader, writer) = direction.reader_and_writer("the schema", &old_name);
                return Ok(Some(format!("{reader} cannot read {writer}: {why}")));
            }
        }
        Ok(None)
    }
}
