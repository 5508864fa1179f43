//! JSON Schema, drafts 4 to 2020-12. Without `$schema`, a schema is of draft 7.
//!
//! | module | owns |
//! |---|---|
//! | `graph` | the form that all drafts are translated to |
//! | `link`, `keywords`, `pattern` | from text to the graph |
//! | `compatibility` | whether one schema accepts the values of another |
//! | `layout` | the shape of values, and decoding |
//! | `cost`, `validator` | validation within limits |

mod compatibility;
mod cost;
mod graph;
mod keywords;
mod layout;
mod link;
mod pattern;
mod validator;

use std::sync::OnceLock;

use crate::limits::{self, Budget};
use crate::shape::Shape;
use crate::tree::Json;
use crate::value::Value;
use crate::{Codec, Dependency, Incompatibility, ParseError, Policy, ValueError};

/// Steps of a validation up to which its error names the field. The validator keeps every reason in memory for that.
const EXPLAINED_STEPS_MAX: usize = 200_000;

/// A parsed schema with all that it refers to.
pub struct Schema {
    canonical: String,
    normalized: String,
    graph: graph::Graph,
    layout: layout::Layout,
    /// Compiled for the first value that is validated.
    validator: OnceLock<Result<validator::Compiled, ValueError>>,
}

impl Schema {
    /// Parses `text`, whose `$ref` may name `dependencies`.
    ///
    /// # Errors
    /// It is invalid, beyond a limit, or refers to something else.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<Schema, ParseError> {
        limits::check_size(text, dependencies)?;
        let mut json = Json::of_schema(text)?;
        let documents = dependencies.iter().map(|it| Ok((it.name, Json::of_schema(it.text)?)));
        let documents = documents.collect::<Result<Vec<_>, ParseError>>()?;
        let graph = link::graph(&json, &documents)?;
        let layout = layout::Layout::new(&graph)?;
        let canonical = json.to_string();
        json.sort();
        Ok(Schema {
            canonical,
            normalized: json.to_string(),
            graph,
            layout,
            validator: OnceLock::new(),
        })
    }

    /// Its text without white space. Keys keep their order.
    #[must_use]
    pub fn canonical(&self) -> String {
        self.canonical.clone()
    }

    /// The canonical text with all keys sorted.
    #[must_use]
    pub fn normalized(&self) -> String {
        self.normalized.clone()
    }

    /// Why this schema may refuse a value that `writer` allows.
    #[must_use]
    pub fn reads(&self, writer: &Schema, policy: Policy) -> Vec<Incompatibility> {
        compatibility::check(&self.graph, &writer.graph, policy)
    }
}

impl Codec for Schema {
    fn shape(&self) -> &Shape {
        &self.layout.shape
    }

    fn decode<'a>(&'a self, payload: &'a [u8]) -> Result<Value<'a>, ValueError> {
        let json = Json::of_payload(payload)?;
        Ok(self.layout.decode(self.shape().root, json, &mut Budget::for_payload(payload.len()))?)
    }

    fn validate(&self, payload: &[u8]) -> Result<(), ValueError> {
        let value = keywords::to_value(&Json::of_payload(payload)?);
        let value = value
            .ok_or_else(|| ValueError("a number is beyond 1e308: write it as a string".into()))?;
        let steps = cost::steps(&self.graph, &value, payload.len())?;
        let validator = self.validator.get_or_init(|| validator::Compiled::of(&self.graph));
        let validator = validator.as_ref().map_err(ValueError::clone)?;
        if steps <= EXPLAINED_STEPS_MAX {
            return Ok(validator.check(&value)?);
        }
        if validator.accepts(&value) {
            return Ok(());
        }
        self.decode(payload)?;
        Err(ValueError(
            "the value breaks a rule of its schema: send a smaller one to learn which".into(),
        ))
    }

    fn to_json(&self, payload: &[u8]) -> Result<String, ValueError> {
        // A valid value may lack a shape, such as an integer of more than 64 bits.
        self.decode(payload).map(drop).or_else(|_| self.validate(payload))?;
        Ok(Json::of_payload(payload)?.to_string())
    }

    fn encode(&self, json: &serde_json::Value) -> Result<Vec<u8>, ValueError> {
        let payload = json.to_string().into_bytes();
        self.validate(&payload)?;
        Ok(payload)
    }
}
