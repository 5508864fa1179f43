//! Validates values with the crate boon. It gets a flat document that is generated from the graph, never a user's text: so
//! it sees no address and no deep nesting, and does no more than `cost` has counted.

use std::error::Error;

use boon::{Compiler, ErrorKind, InstanceToken, SchemaIndex, Schemas, ValidationError};
use serde_json::{Map, Value, json};

use super::graph::{ANYTHING, Graph, Id, Node, Types};
use crate::ValueError;
use crate::limits::excerpt;
use crate::mismatch::Mismatch;

const DOCUMENT: &str = "urn:thetis:schema";

/// boon divides in floating point, where 19.99 is no multiple of 0.01. These formats replace such a `multipleOf`.
const DECIMAL_STEPS: [(f64, boon::Format); 8] = [
    (1e-1, boon::Format { name: "multipleOf 0.1", func: has_decimals::<1> }),
    (1e-2, boon::Format { name: "multipleOf 0.01", func: has_decimals::<2> }),
    (1e-3, boon::Format { name: "multipleOf 0.001", func: has_decimals::<3> }),
    (1e-4, boon::Format { name: "multipleOf 1e-4", func: has_decimals::<4> }),
    (1e-5, boon::Format { name: "multipleOf 1e-5", func: has_decimals::<5> }),
    (1e-6, boon::Format { name: "multipleOf 1e-6", func: has_decimals::<6> }),
    (1e-7, boon::Format { name: "multipleOf 1e-7", func: has_decimals::<7> }),
    (1e-8, boon::Format { name: "multipleOf 1e-8", func: has_decimals::<8> }),
];

fn has_decimals<const MOST: usize>(value: &Value) -> Result<(), Box<dyn Error>> {
    let text = value.as_f64().unwrap_or(0.0).to_string();
    match text.split_once('.') {
        Some((_, decimals)) if decimals.len() > MOST => Err("round it".into()),
        _ => Ok(()),
    }
}

pub(super) struct Compiled {
    schemas: Schemas,
    root: SchemaIndex,
    /// The root under two `not`, where boon collects no reasons.
    silent: SchemaIndex,
}

impl Compiled {
    pub(super) fn of(graph: &Graph) -> Result<Compiled, ValueError> {
        let definitions = graph.nodes.iter().map(|node| definition(graph, node)).collect();
        Compiled::new(definitions, graph.targets[graph.root]).map_err(|error| {
            let error = excerpt(&format!("{error:#}"));
            ValueError(format!("the schema cannot be used for validation: simplify it ({error})"))
        })
    }

    /// The definitions refer to each other by their indexes.
    pub(super) fn new(
        mut definitions: Vec<Value>,
        root: Id,
    ) -> Result<Compiled, Box<boon::CompileError>> {
        let silent = definitions.len();
        definitions.push(json!({"not": {"not": reference(root)}}));
        let by_index = definitions.into_iter().enumerate().map(|(id, it)| (id.to_string(), it));
        let mut compiler = Compiler::new();
        // The default loader reads files. This one knows no scheme.
        compiler.use_loader(Box::new(boon::SchemeUrlLoader::new()));
        compiler.set_default_draft(boon::Draft::V2020_12);
        compiler.enable_format_assertions();
        DECIMAL_STEPS.into_iter().for_each(|(_, format)| compiler.register_format(format));
        compiler
            .add_resource(DOCUMENT, Value::from_iter([("$defs", Value::from_iter(by_index))]))?;
        let mut schemas = Schemas::new();
        let mut compile = |id: Id| {
            compiler.compile(&format!("{DOCUMENT}#/$defs/{id}"), &mut schemas).map_err(Box::new)
        };
        // Leaves first: one call takes time by the square of the subschemas that are new to it.
        (0..silent).rev().try_for_each(|id| compile(id).map(drop))?;
        let root = compile(root)?;
        let silent = compile(silent)?;
        Ok(Compiled { schemas, root, silent })
    }

    pub(super) fn accepts(&self, value: &Value) -> bool {
        self.schemas.validate(value, self.silent).is_ok()
    }

    /// Needs memory for every rule that the value breaks.
    pub(super) fn check(&self, value: &Value) -> Result<(), Mismatch> {
        self.schemas.validate(value, self.root).map_err(|error| explain(&error))
    }
}

/// The cause that lies deepest in the value. Of a union's branches, one of the right type is preferred.
fn explain(error: &ValidationError<'_, '_>) -> Mismatch {
    let rank = |it: &ValidationError<'_, '_>| {
        let is_type = matches!(it.kind, ErrorKind::Type { .. });
        (it.causes.is_empty(), it.instance_location.tokens.len(), !is_type)
    };
    let mut best = error;
    let mut pending = vec![error];
    while let Some(error) = pending.pop() {
        pending.extend(&error.causes);
        if rank(error) >= rank(best) {
            best = error;
        }
    }
    let reason = Mismatch::new(match &best.kind {
        ErrorKind::Pattern { got, want } => {
            format!("{:?} does not match the pattern {}", excerpt(got), excerpt(want))
        }
        kind => excerpt(&kind.to_string()),
    });
    best.instance_location.tokens.iter().rev().fold(reason, |reason, token| match token {
        InstanceToken::Prop(name) => reason.in_field(name),
        InstanceToken::Item(index) => reason.in_item(*index),
    })
}

fn reference(id: Id) -> Value {
    json!({"$ref": format!("#/$defs/{id}")})
}

fn definition(graph: &Graph, node: &Node) -> Value {
    if node.types == Types::NONE {
        return false.into();
    }
    let link = |id: &Id| match graph.targets[*id] {
        ANYTHING => true.into(),
        id if graph.nodes[id].types == Types::NONE => false.into(),
        id => reference(id),
    };
    let mut keywords = assertions(node);
    keywords.extend(node.singles.iter().map(|(keyword, id)| ((*keyword).to_owned(), link(id))));
    let lists = [
        ("allOf", &node.all_of),
        ("anyOf", &node.any_of),
        ("oneOf", &node.one_of),
        ("prefixItems", &node.prefix_items),
    ];
    for (keyword, ids) in lists.into_iter().filter(|it| !it.1.is_empty()) {
        keywords.insert(keyword.to_owned(), ids.iter().map(link).collect());
    }
    // `cost` refuses the values that reach the other patterns.
    let patterns = node.pattern_properties.iter().filter(|it| it.0.can_be_evaluated());
    let patterns = patterns.map(|(pattern, id)| (pattern.text.clone(), *id)).collect();
    let maps = [
        ("properties", &node.properties),
        ("patternProperties", &patterns),
        ("dependentSchemas", &node.dependent_schemas),
    ];
    for (keyword, ids) in maps.into_iter().filter(|it| !it.1.is_empty()) {
        keywords.insert(keyword.to_owned(), ids.iter().map(|(key, id)| (key, link(id))).collect());
    }
    keywords.into()
}

/// The keywords without subschemas.
fn assertions(node: &Node) -> Map<String, Value> {
    let mut keywords: Vec<(&str, Value)> = vec![("type", node.types.names().into())];
    keywords.extend(node.bounds.iter().map(|(keyword, limit)| (*keyword, limit.clone().into())));
    if let Some(values) = &node.values {
        keywords.push(("enum", values.values().cloned().collect()));
    }
    if let Some(factor) = &node.multiple_of {
        keywords.push(match DECIMAL_STEPS.iter().find(|it| Some(it.0) == factor.as_f64()) {
            Some((_, format)) => ("format", format.name.into()),
            None => ("multipleOf", factor.clone().into()),
        });
    }
    if let Some(pattern) = node.pattern.as_ref().filter(|it| it.can_be_evaluated()) {
        keywords.push(("pattern", pattern.text.as_str().into()));
    }
    if node.unique_items {
        keywords.push(("uniqueItems", true.into()));
    }
    if !node.required.is_empty() {
        keywords.push(("required", json!(node.required)));
    }
    if !node.dependent_required.is_empty() {
        keywords.push(("dependentRequired", json!(node.dependent_required)));
    }
    keywords.into_iter().map(|(keyword, value)| (keyword.to_owned(), value)).collect()
}
