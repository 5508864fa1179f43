//! The setting `thetis.schema.shared`. Owns bringing a topic's subjects and its Pulsar versions into step.
//!
//! Which id belongs to which version is not stored: it follows from the content of the schemas. So every node can repeat each
//! step, in any order with the others and after any crash.
//!
//! A stored record may have a schema that the other side's level would refuse, or one of another subject. It must be readable,
//! but must not become the latest there. So the registry gets it as a soft-deleted version, and Pulsar as an *unlisted* one.
//!
//! | module | owns |
//! |---|---|
//! | `forms`, `json` | a schema of one side in the form of the other |
//! | `rules` | that a new schema passes the levels of both sides |
//! | `translate` | what consumers get of the other side's records |

mod forms;
mod json;
mod rules;
mod translate;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_catalog::{Topic, TopicId};
use thetis_records::convert::schemas::{KeyPlace, Prefixes};
use thetis_schema::Digest;
use thetis_schema::registry::{Draft, Error, Subject, Version, View, Which};
use thetis_schema::topic::{self, Listed, Registered, SchemaError, SchemaType, Strategy};
use thetis_schema_formats::{Format, Parsed};

use self::forms::{draft_of, export, import, message_of, path_like};
use self::translate::Translated;
use crate::codecs::Halves;
use crate::framing::prefix;
use crate::primitive::Primitive;
use crate::{Identity, Resolver, Side, Unavailable};

/// The number of the first unlisted version.
const UNLISTED_VERSION_MIN: u64 = 1 << 32;

/// About the memory that [`Links`] take for each version of either side.
const VERSION_BYTES: usize = 1 << 10;

/// The id under which a topic's unlisted versions are stored. No topic has it: its UUID is of version 0.
#[must_use]
pub fn unlisted_id(topic: TopicId) -> TopicId {
    let mut bytes = topic.0.into_bytes();
    bytes[6] &= 0x0f;
    TopicId::from_bytes(bytes)
}

/// The versions of both sides, also deleted ones.
#[derive(Clone, PartialEq)]
struct State {
    keys: Vec<Version>,
    values: Vec<Version>,
    pulsar: Vec<Listed>,
}

/// The registry's schema for the keys or the values of a Pulsar version.
#[derive(Clone)]
struct Target {
    schema: Digest,
    /// Also covers the Protobuf message.
    identity: Identity,
    prefix: Bytes,
    /// Whether the Pulsar schema is exactly what would be made of it.
    is_origin: bool,
}

/// What a Pulsar version is in the registry.
#[derive(Clone)]
struct Link {
    key: Option<Target>,
    value: Option<Target>,
    prefixes: Prefixes,
}

/// How the two sides of a topic correspond, in one state.
pub(crate) struct Links {
    state: State,
    /// Pulsar's latest version. It decides where keys go, and which Protobuf message is meant.
    latest: Option<Halves>,
    /// Of the versions that are not deleted.
    live: BTreeMap<u64, Link>,
    translated: Mutex<Translated>,
}

impl Links {
    /// The Protobuf message of the latest version.
    pub(crate) fn message(&self, side: Side) -> Option<String> {
        message_of(self.latest.as_ref().map(|it| side.of(&it.key, &it.value))?)
    }

    /// Whether Pulsar's latest version only approximates a JSON Schema, so that comparing with it says nothing.
    fn is_approximate(&self) -> bool {
        let value = self.live.values().next_back().and_then(|it| it.value.as_ref());
        value.is_some_and(|it| it.is_origin)
            && self.latest.as_ref().is_some_and(|it| it.value.r#type == SchemaType::JSON)
    }

    fn has(&self, side: Side, version: &Version) -> bool {
        let mut targets = self.live.values().filter_map(|it| side.of(&it.key, &it.value).as_ref());
        targets.any(|it| it.schema == version.identity)
    }
}

impl Resolver {
    /// Gives each side of a shared topic the schemas of the other. `client` is the schema of the Pulsar client that asks.
    ///
    /// # Errors
    /// Some may be missing.
    pub fn share(&self, topic: &Topic, client: Option<&topic::Schema>) -> Result<(), Unavailable> {
        self.links(topic, client).map(drop)
    }

    /// The same, but only if the topic is shared and has a Pulsar schema.
    ///
    /// # Errors
    /// Some may be missing.
    pub fn share_existing(&self, topic: &Topic) -> Result<(), Unavailable> {
        self.links_in_use(topic).map(drop)
    }

    /// An unlisted version of a topic's schema; none if `version` is not the number of one.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn unlisted(&self, topic: &Topic, version: u64) -> Result<Option<Registered>, SchemaError> {
        let Some(number) = version.checked_sub(UNLISTED_VERSION_MIN) else { return Ok(None) };
        Ok(self.pulsar(unlisted_id(topic.id)).get(number)?.map(|it| Registered { version, ..it }))
    }

    /// The first Pulsar version is left to the first Pulsar client, which may say where it wants keys.
    pub(crate) fn links_in_use(&self, topic: &Topic) -> Result<Option<Arc<Links>>, Unavailable> {
        let is_in_use = topic.config().shares_schemas
            && self.pulsar(topic.id).versions()?.iter().any(|it| !it.is_deleted);
        is_in_use.then(|| self.links(topic, None)).transpose()
    }

    fn links(
        &self,
        topic: &Topic,
        client: Option<&topic::Schema>,
    ) -> Result<Arc<Links>, Unavailable> {
        let now = self.now();
        let sides = Sides { resolver: self, view: self.registry.view()?, topic };
        let state = sides.state()?;
        let known = self.links.lock().get(&topic.id).map(|it| it.0.clone());
        let known = known.filter(|it| it.state == state);
        // Without a Pulsar version, each client may be the one that tells what it is to look like.
        let is_complete = known.as_ref().is_some_and(|it| it.latest.is_some());
        let mut links = known.map_or_else(|| sides.export(state).map(Arc::new), Ok)?;
        if !is_complete && sides.import(&links, client)? {
            // It keeps the older state, so the next call does not overlook what others have added meanwhile.
            links = Arc::new(sides.export(links.state.clone())?);
        }
        let State { keys, values, pulsar } = &links.state;
        let bytes = VERSION_BYTES * (1 + keys.len() + values.len() + pulsar.len())
            + pulsar.last().map_or(0, |it| it.bytes);
        self.links.lock().put(topic.id, (links.clone(), now), bytes);
        Ok(links)
    }
}

/// The subjects and the Pulsar versions of one topic.
struct Sides<'a> {
    resolver: &'a Resolver,
    view: View<'a>,
    topic: &'a Topic,
}

impl Sides<'_> {
    fn subject(&self, side: Side) -> Subject {
        Subject::of_topic(&self.topic.name, side == Side::Key)
    }

    fn versions(&self, side: Side, with_deleted: bool) -> Vec<Version> {
        self.view.versions(&self.subject(side), with_deleted).unwrap_or_default()
    }

    /// The subjects come first. Otherwise they could have the copy of a Pulsar version that is not seen, and it would be
    /// copied back.
    fn state(&self) -> Result<State, Unavailable> {
        let (keys, values) = (self.versions(Side::Key, true), self.versions(Side::Value, true));
        Ok(State { keys, values, pulsar: self.resolver.pulsar(self.topic.id).versions()? })
    }

    /// Gives the subjects each Pulsar version that they lack.
    fn export(&self, state: State) -> Result<Links, Unavailable> {
        let all = self.resolver.pulsar(self.topic.id).all()?;
        // Likewise: the origin of a version that another node has just copied to Pulsar has to be seen.
        self.resolver.registry.view()?;
        let mut origins = Origins::new();
        let live = all.iter().map(|it| Ok((it.version, self.link(it, false, &mut origins)?)));
        let live = live.collect::<Result<_, Unavailable>>()?;
        let latest = all.last().map(|it| Halves::of(&it.schema));
        Ok(Links { state, latest, live, translated: Mutex::default() })
    }

    fn link(
        &self,
        registered: &Registered,
        is_deleted: bool,
        origins: &mut Origins,
    ) -> Result<Link, Unavailable> {
        let Halves { key, value, key_place } = Halves::of(&registered.schema);
        let key = self.target(Side::Key, &key, is_deleted, origins)?;
        let value = self.target(Side::Value, &value, is_deleted, origins)?;
        let prefix =
            |it: &Option<Target>| it.as_ref().map(|it| it.prefix.clone()).unwrap_or_default();
        let is_empty_null = self.resolver.pulsar_codecs(registered).is_empty_null;
        let prefixes =
            Prefixes { key: prefix(&key), value: prefix(&value), key_place, is_empty_null };
        Ok(Link { key, value, prefixes })
    }

    /// None if the registry has no form for `half`.
    fn target(
        &self,
        side: Side,
        half: &topic::Schema,
        is_deleted: bool,
        origins: &mut Origins,
    ) -> Result<Option<Target>, Unavailable> {
        let Ok(parsed) = export(half) else { return Ok(None) };
        let key = (side, message_of(half));
        if !origins.contains_key(&key) {
            origins.insert(key.clone(), self.origins(side, half)?);
        }
        let origin = origins[&key].get(&content(half)).cloned();
        let is_origin = origin.is_some();
        let version = match origin.map_or_else(|| self.register(side, &parsed, is_deleted), Ok) {
            Err(Error::Invalid(_) | Error::InvalidSubject(_)) => return Ok(None),
            version => version?,
        };
        Ok(path_like(&self.view.parsed(&version)?, half).map(|path| Target {
            schema: version.identity,
            identity: Identity::in_registry(&version, &path),
            prefix: prefix(version.id, &path),
            is_origin,
        }))
    }

    fn origins(
        &self,
        side: Side,
        like: &topic::Schema,
    ) -> Result<BTreeMap<Content, Version>, Unavailable> {
        let mut origins = BTreeMap::new();
        for version in self.versions(side, true) {
            if let Some(half) = import_like(&self.view.parsed(&version)?, like) {
                origins.insert(content(&half), version);
            }
        }
        Ok(origins)
    }

    fn register(&self, side: Side, parsed: &Parsed, is_deleted: bool) -> Result<Version, Error> {
        let subject = self.subject(side);
        let draft = draft_of(parsed, self.view, &subject)?;
        match self.view.look_up(&subject, &draft, true) {
            Err(error) if error.is_not_found() => {
                let level = self.view.config(&subject).level();
                let is_weaker =
                    parsed.format() == Format::Json && exact_json(self.view, &subject)?.is_some();
                let is_deleted =
                    is_deleted || is_weaker || self.objection(side, parsed, level)?.is_some();
                self.view.register(&subject, &Draft { is_deleted, ..draft })
            }
            found => found,
        }
    }

    /// Gives Pulsar each version of the subjects that it lacks. Returns whether there was one.
    fn import(&self, links: &Links, client: Option<&topic::Schema>) -> Result<bool, Unavailable> {
        let key = links.state.keys.iter().rfind(|it| !it.is_deleted);
        let mut model = links.latest.clone().unwrap_or_else(|| first_model(client, key.is_some()));
        let key =
            key.filter(|it| model.key_place != KeyPlace::Untyped && !links.has(Side::Key, it));
        if let Some(key) = key {
            let imported = import_like(&self.view.parsed(key)?, &model.key);
            model.key = imported
                .or_else(|| links.latest.as_ref().map(|it| it.key.clone()))
                .unwrap_or_default();
        }
        let mut values = Vec::new();
        for version in
            links.state.values.iter().filter(|it| !it.is_deleted && !links.has(Side::Value, it))
        {
            values.extend(import_like(&self.view.parsed(version)?, &model.value));
        }
        if values.is_empty() && key.is_some() && links.latest.is_some() {
            values.push(model.value.clone());
        }
        let strategy = match values.is_empty() || links.latest.is_none() || links.is_approximate() {
            true => Strategy::ALWAYS_COMPATIBLE,
            false => self.resolver.strategy(self.topic)?,
        };
        let mut has_grown = false;
        for value in values {
            let schema = Halves { value, ..model.clone() }.join();
            let version =
                unless_refused(self.resolver.pulsar(self.topic.id).register(&schema, strategy))?;
            has_grown |= version.is_some_and(|it| !links.live.contains_key(&it));
        }
        Ok(has_grown)
    }
}

/// The latest version of `subject`, if it is a JSON Schema that somebody has registered. It may have bounds and required
/// properties, which a Pulsar schema cannot express. So none takes its place, and it holds for Pulsar's messages too.
pub(crate) fn exact_json(view: View<'_>, subject: &Subject) -> Result<Option<Parsed>, Error> {
    let latest = view.version(subject, Which::Latest, false).ok();
    let parsed = latest.filter(|it| it.format == Format::Json).map(|it| view.parsed(&it));
    Ok(parsed.transpose()?.filter(|it| !json::is_derived(&it.canonical())))
}

/// The type and the definition of a Pulsar schema.
type Content = (i32, Digest);

/// For a side and a Protobuf message: the subject's versions, by what they are as Pulsar schemas.
type Origins = BTreeMap<(Side, Option<String>), BTreeMap<Content, Version>>;

fn content(half: &topic::Schema) -> Content {
    (half.r#type.0, Digest::of(&half.definition))
}

fn import_like(parsed: &Parsed, like: &topic::Schema) -> Option<topic::Schema> {
    import(parsed, &path_like(parsed, like)?)
}

fn is_primitive(half: &topic::Schema) -> bool {
    Primitive::of(half.r#type).is_some()
}

/// What the first Pulsar version is to look like.
fn first_model(client: Option<&topic::Schema>, has_key_subject: bool) -> Halves {
    let typed = client.filter(|it| it.r#type != SchemaType::AUTO_CONSUME).map(Halves::of);
    // A consumer must not bring a definition of its own into the topic.
    typed.filter(|it| has_key_subject || is_primitive(&it.key)).unwrap_or_else(|| {
        let key_place = if has_key_subject { KeyPlace::Separated } else { KeyPlace::Untyped };
        Halves { key_place, ..Halves::default() }
    })
}

/// None if another attempt would not help.
fn unless_refused<T>(result: Result<T, SchemaError>) -> Result<Option<T>, Unavailable> {
    match result {
        Err(SchemaError::Invalid(_) | SchemaError::Incompatible(_) | SchemaError::Full(_)) => {
            Ok(None)
        }
        result => Ok(Some(result?)),
    }
}
