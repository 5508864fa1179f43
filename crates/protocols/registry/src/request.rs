//! Reads the parameters and the body of a request. Unknown ones are ignored, as newer clients send more.

use std::cell::Cell;
use std::collections::BTreeMap;

use axum::http::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use thetis_access::rights::Row;
use thetis_access::{Attempt, CLUSTER, Denied, Operation, Resource};
use thetis_input::encoding;
use thetis_schema::registry::{Draft, Error, Guid, Reference, Subject, View, Which};
use thetis_schema_formats::Format;

use crate::response::{INVALID_VERSION, Refusal};

/// In `subjectPrefix`: all contexts.
const ANY_CONTEXT: &str = ":*:";

/// A request's route, and what its address says.
pub(crate) struct Address {
    pub(crate) row: &'static Row,
    /// The subject in the path, or else the context.
    pub(crate) subject: Subject,
    /// Whether the path begins with a context.
    pub(crate) has_context: bool,
    /// The parts of the path, by their names with braces.
    pub(crate) parts: BTreeMap<&'static str, String>,
    pub(crate) query: Vec<(String, String)>,
}

impl Address {
    /// Checks the right of the row on the subject's topic, or on the cluster.
    pub(crate) fn authorize(&self, attempt: Attempt<'_>) -> Result<(), Denied> {
        let (resource, name) = self.resource();
        attempt.check(resource, name)
    }

    pub(crate) fn resource(&self) -> (Resource, &str) {
        match self.subject.is_context() {
            true => (Resource::Cluster, CLUSTER),
            false => (Resource::Topic, self.subject.topic()),
        }
    }
}

/// A request, and the registry as its client may see it.
pub(crate) struct Request<'a> {
    pub(crate) view: View<'a>,
    pub(crate) cluster_id: &'a str,
    pub(crate) attempt: Attempt<'a>,
    pub(crate) address: &'a Address,
    pub(crate) body: &'a [u8],
    /// Whether [`Request::draft`] has found a Protobuf descriptor in the body.
    pub(crate) has_descriptor: Cell<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaBody {
    schema: Option<Value>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    metadata: Option<Map<String, Value>>,
    rule_set: Option<Map<String, Value>>,
    id: Option<i32>,
    version: Option<i32>,
    guid: Option<Guid>,
}

impl Request<'_> {
    pub(crate) fn subject(&self) -> &Subject {
        &self.address.subject
    }

    /// An import chooses ids and GUIDs, which all subjects share, so a right on one topic is not enough.
    pub(crate) fn authorize_import(&self) -> Result<(), Denied> {
        self.attempt.require_on_cluster(Operation::AlterConfigs)
    }

    /// A part of the path, such as `{id}`; empty if the route has none.
    pub(crate) fn part(&self, name: &str) -> &str {
        self.address.parts.get(name).map_or("", String::as_str)
    }

    pub(crate) fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.address
            .query
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.parameters(name).next()
    }

    pub(crate) fn flag(&self, name: &'static str) -> bool {
        self.parameter(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Whether soft-deleted versions count.
    pub(crate) fn with_deleted(&self) -> bool {
        self.flag("deleted") || self.flag("deletedOnly")
    }

    /// The version in the path, if the route has one.
    pub(crate) fn which(&self) -> Result<Option<Which>, Refusal> {
        let text = self.part("{version}");
        match text.trim().parse::<i32>() {
            _ if text.is_empty() => Ok(None),
            _ if text.eq_ignore_ascii_case("latest") => Ok(Some(Which::Latest)),
            Ok(-1) => Ok(Some(Which::Latest)),
            Ok(number @ 1..) => Ok(Some(Which::Number(number.unsigned_abs()))),
            _ => Err(Refusal::Coded(
                INVALID_VERSION,
                format!(
                    "The specified version '{text}' is not a valid version id. Allowed values are between [1, 2^31-1] and the string \"latest\""
                ),
            )),
        }
    }

    /// A parameter that counts items. A negative one is as good as none.
    pub(crate) fn count(&self, name: &'static str) -> Result<Option<usize>, Refusal> {
        let Some(text) = self.parameter(name) else { return Ok(None) };
        let wrong = |_| {
            Refusal::http(
                StatusCode::BAD_REQUEST,
                format!("{name} is {text:?}; give a whole number"),
            )
        };
        Ok(usize::try_from(text.parse::<i64>().map_err(wrong)?).ok())
    }

    /// The part of a list that `offset` and `limit` select.
    pub(crate) fn page<T>(&self, items: impl IntoIterator<Item = T>) -> Result<Vec<T>, Refusal> {
        let rest = items.into_iter().skip(self.count("offset")?.unwrap_or(0));
        Ok(rest.take(self.count("limit")?.unwrap_or(usize::MAX)).collect())
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        let unreadable =
            |why| Refusal::http(StatusCode::BAD_REQUEST, format!("the body cannot be read: {why}"));
        let parsed = match serde_json::from_slice(self.body) {
            // It may be a file with a byte order mark, or in UTF-16.
            Err(error) if error.is_syntax() => {
                serde_json::from_str(&encoding::decode(self.body).map_err(unreadable)?)
            }
            parsed => parsed,
        };
        parsed.map_err(|error| {
            let is_json = error.is_data() || self.body.is_empty();
            let status =
                if is_json { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::BAD_REQUEST };
            Refusal::http(
                status,
                format!("the body is not the JSON object that this route expects: {error}"),
            )
        })
    }

    pub(crate) fn draft(&self) -> Result<Draft, Refusal> {
        let body: SchemaBody = self.json()?;
        let format = match body.schema_type.as_deref() {
            None | Some("" | "AVRO") => Format::Avro,
            Some("PROTOBUF") => Format::Protobuf,
            Some("JSON") => Format::Json,
            Some(other) => {
                Err(Error::Invalid(format!("schemaType is {other:?}; use AVRO, PROTOBUF or JSON")))?
            }
        };
        let no_text = || {
            Error::Invalid("put its definition into the field \"schema\", as a string".to_owned())
        };
        let text = match body.schema {
            Some(Value::String(text)) if !text.trim().is_empty() => text,
            Some(Value::String(_)) => Err(Refusal::from(no_text()).worded("Empty schema"))?,
            _ => Err(no_text())?,
        };
        // Clients send 0 or -1 for none.
        let given = |number: Option<i32>| number.filter(|it| *it > 0).map(i32::unsigned_abs);
        let draft = Draft {
            references: body.references.unwrap_or_default(),
            metadata: body.metadata.map(Value::Object),
            rule_set: body.rule_set.map(Value::Object),
            normalize: self.flag("normalize"),
            id: given(body.id),
            version: given(body.version),
            guid: body.guid,
            ..Draft::new(format, text)
        };
        self.has_descriptor.set(draft.is_descriptor());
        Ok(draft)
    }

    /// What the audit trail says about a change that got this response. It has no definitions.
    pub(crate) fn summary(&self, response: &str) -> String {
        match serde_json::from_str::<Value>(response) {
            Ok(it) if it.get("schema").is_some() => {
                format!("version {}, id {}", it["version"], it["id"])
            }
            // Rules may have secrets among their parameters.
            Ok(Value::Object(settings)) => {
                let shown = |(name, value): (String, Value)| {
                    if value.is_object() { name } else { format!("{name}={value}") }
                };
                Vec::from_iter(settings.into_iter().map(shown)).join(", ")
            }
            Ok(versions) if self.flag("permanent") => format!("versions {versions}, permanently"),
            Ok(versions) => format!("versions {versions}"),
            Err(_) => String::new(),
        }
    }
}

/// The subjects that `subjectPrefix` and the context in the path select. Without either, those of all contexts.
pub(crate) fn selected(request: &Request<'_>) -> Result<Vec<Subject>, Error> {
    let prefix = request.parameter("subjectPrefix").unwrap_or(ANY_CONTEXT);
    let is_anywhere = prefix.starts_with(ANY_CONTEXT) && !request.address.has_context;
    let prefix = request.subject().resolve(prefix.strip_prefix(ANY_CONTEXT).unwrap_or(prefix))?;
    let mut subjects = request.view.subjects(request.with_deleted());
    subjects.retain(|it| {
        (is_anywhere || it.context() == prefix.context()) && it.name().starts_with(prefix.name())
    });
    Ok(subjects)
}
