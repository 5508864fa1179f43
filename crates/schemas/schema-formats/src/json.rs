//! JSON Schema, drafts 4 to 2020-12. Without `$schema`, a schema is of draft 7.
//!
//! | module | owns |
//! |---|---|
//! | `graph` | the form that all drafts are translated to |
//! | `link`, `keywords`, `pattern` | from text to the graph |
//! | `compatibility` | whether one schema accepts the values of another |
//! | `layout` | the shape of values, and decoding |
//! | `instance`, `cost`, `validator` | validation within limits |

mod compatibility;
mod cost;
mod graph;
mod instance;
mod keywords;
mod layout;
mod link;
mod pattern;
mod validator;

use std::sync::OnceLock;

pub(crate) use self::instance::copy_bytes;
pub use self::instance::tree_bytes;
use crate::limits;
use crate::shape::Shape;
use crate::tree::{Input, Json};
use crate::value::Value;
use crate::{Budget, Codec, Dependency, Incompatibility, ParseError, Policy, ValueError};

/// Steps of a validation up to which its error names the field. The validator keeps every reason in memory for that.
const EXPLAINED_STEPS_MAX: usize = 200_000;

/// Bytes of a value up to which building all of it is faster than finding the parts that no rule looks at.
const WHOLE_BYTES_MAX: usize = 4 << 10;

/// Memory of the validator's reasons, for each step.
const REASON_BYTES: usize = 640;

/// Memory of a subschema, with its part of the validator.
const SUBSCHEMA_BYTES: usize = 6 << 10;

/// A parsed schema with all that it refers to.
pub struct Schema {
    canonical: String,
    normalized: String,
    graph: graph::Graph,
    layout: layout::Layout,
    title: Option<String>,
    memory_bytes: usize,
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
        let title = json.get_str("title").map(str::to_owned);
        let mut layout = layout::Layout::new(&graph)?;
        layout.shape.name = title.clone().unwrap_or_default();
        let canonical = json.to_string();
        let memory_bytes = 2 * canonical.len()
            + layout.shape.codec_bytes()
            + graph.nodes.iter().map(memory_bytes).sum::<usize>();
        json.sort();
        Ok(Schema {
            title,
            memory_bytes,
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

    /// What serializers take as the name of its records.
    #[must_use]
    pub fn title(&self) -> Option<&str> {
        self.title.as_deref()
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

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn decode<'a>(
        &'a self,
        payload: &'a [u8],
        budget: &mut Budget,
    ) -> Result<Value<'a>, ValueError> {
        Input::read_all(payload, budget, |input| self.layout.decode(self.shape().root, input))
    }

    fn validate(&self, payload: &[u8], budget: &mut Budget) -> Result<(), ValueError> {
        let mark = budget.mark();
        let root = (payload.len() > WHOLE_BYTES_MAX).then_some(self.graph.root);
        let value = Input::read_all(payload, budget, |it| instance::read(&self.graph, root, it))?;
        let steps = cost::steps(&self.graph, &value, payload.len(), budget)?;
        let validator = self.validator.get_or_init(|| validator::Compiled::of(&self.graph));
        let validator = validator.as_ref().map_err(ValueError::clone)?;
        let is_valid = validator.accepts(&value);
        if !is_valid && steps <= EXPLAINED_STEPS_MAX {
            budget.take(steps * REASON_BYTES)?;
            validator.check(&value)?;
        }
        drop(value);
        budget.rewind(mark);
        if is_valid {
            return Ok(());
        }
        budget.discarding(|budget| self.decode(payload, budget))?;
        Err(ValueError(
            "the value breaks a rule of its schema: send a smaller one to learn which".into(),
        ))
    }

    fn to_json(&self, payload: &[u8], budget: &mut Budget) -> Result<String, ValueError> {
        // A valid value may lack a shape, such as an integer of more than 64 bits.
        let shaped = budget.discarding(|budget| self.decode(payload, budget));
        shaped.or_else(|_| self.validate(payload, budget))?;
        Input::read_all(payload, budget, Input::text)
    }

    fn encode_text(&self, text: &[u8], budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        let payload = Json::sorted_text(text, budget)?.into_bytes();
        self.validate(&payload, budget)?;
        Ok(payload)
    }
}

fn memory_bytes(node: &graph::Node) -> usize {
    let patterns = node.pattern.iter().chain(node.pattern_properties.iter().map(|it| &it.0));
    // The graph and the validator each have the values and the names.
    let values = node.values.iter().flat_map(|it| it.values()).map(copy_bytes).sum::<usize>();
    let names = 4 * size_of::<String>() * (node.steps + node.properties.len());
    SUBSCHEMA_BYTES
        + 2 * (values + names)
        + patterns.map(pattern::Pattern::memory_bytes).sum::<usize>()
}
