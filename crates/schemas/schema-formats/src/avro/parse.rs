//! Builds the graph of types from a schema's text. Accepts what Java's Avro 1.12 does: also names that are used before
//! their definition, and a definition that is repeated.

use std::collections::{HashMap, HashSet};

use super::defaults::{Defaults, Test};
use super::{Field, Kind, Node, Schema, logical, namespace, print, short_name};
use crate::limits::{self, STEPS_MAX, Steps, excerpt, steps_of};
use crate::number::is_special;
use crate::shape::TypeId;
use crate::tree::{Json, Members, sort_members};
use crate::{Dependency, ParseError};

/// Types in a schema and its references. A primitive type without properties counts once.
const TYPES_MAX: usize = 100_000;

/// The keys of a type that are not properties.
const TYPE_KEYS: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "size",
    "items",
    "values",
];
/// The keys of a field that are not properties.
const FIELD_KEYS: &[&str] = &["name", "type", "doc", "default", "order", "aliases"];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rules {
    Strict,
    Lenient,
}

type Result<T> = std::result::Result<T, ParseError>;

pub(super) fn schema(text: &str, dependencies: &[Dependency<'_>], rules: Rules) -> Result<Schema> {
    limits::check_size(text, dependencies)?;
    let mut parser = Parser {
        rules,
        nodes: Vec::new(),
        ids: HashMap::new(),
        undefined: HashSet::new(),
        path: Vec::new(),
        budget: Steps::new(STEPS_MAX),
    };
    for dependency in dependencies {
        parser.path = vec![excerpt(dependency.name)];
        parser.any(&Json::of_schema(dependency.text)?, "")?;
    }
    parser.path.clear();
    parser.nodes.iter_mut().for_each(|node| node.is_imported = true);
    let root = parser.any(&Json::of_schema(text)?, "")?;
    let mut nodes = parser.finish()?;
    let canonical = print::text(&nodes, root, print::Order::AsWritten)?;
    limits::check_size(&canonical, dependencies)?;
    let shape = logical::shape(&mut nodes, root);
    Ok(Schema { nodes, root, shape, canonical })
}

struct Parser {
    rules: Rules,
    nodes: Vec<Node>,
    /// Named types by full name, and primitive types without properties by keyword.
    ids: HashMap<String, TypeId>,
    /// Names that were used, and whose definition has not ended yet.
    undefined: HashSet<TypeId>,
    /// The fields around the current type.
    path: Vec<String>,
    budget: Steps,
}

impl Parser {
    fn invalid(&self, message: &str) -> ParseError {
        if self.path.is_empty() {
            return ParseError::Invalid(message.to_owned());
        }
        ParseError::Invalid(format!("field {}: {message}", excerpt(&self.path.join("."))))
    }

    fn missing(&self, key: &str, what: &str) -> ParseError {
        self.invalid(&format!("\"{key}\" is missing or invalid: set it to {what}"))
    }

    fn finish(mut self) -> Result<Vec<Node>> {
        if let Some(id) = self.undefined.iter().min() {
            return Err(ParseError::Invalid(format!(
                "the type {:?} is not defined: correct the name, define it, or add a reference",
                self.nodes[*id].label()
            )));
        }
        if self.rules == Rules::Lenient {
            return Ok(self.nodes);
        }
        for node in &self.nodes {
            let Kind::Record(fields) = &node.kind else { continue };
            for field in fields {
                let Some(default) = &field.default else { continue };
                let mut defaults = Defaults::new(&self.nodes, &mut self.budget, Test::Parsing);
                if defaults.fits(field.r#type, default) {
                    continue;
                }
                if self.budget.is_exhausted() {
                    return Err(too_complex());
                }
                return Err(ParseError::Invalid(format!(
                    "field {}.{}: the default, {}, does not fit its {}: change one of them",
                    node.label(),
                    field.name,
                    default.describe(),
                    self.nodes[field.r#type].kind.keyword()
                )));
            }
        }
        Ok(self.nodes)
    }

    fn add(&mut self, node: Node) -> Result<TypeId> {
        if self.nodes.len() == TYPES_MAX {
            let message = format!("the schema has more than {TYPES_MAX} types: split it");
            return Err(ParseError::TooLarge(message));
        }
        self.nodes.push(node);
        Ok(self.nodes.len() - 1)
    }

    fn any(&mut self, json: &Json<'_>, space: &str) -> Result<TypeId> {
        match json {
            Json::String(name) => self.reference(name, space),
            Json::Array(branches) => self.union(branches, space),
            Json::Object(_) => self.definition(json, space),
            _ => Err(self.invalid(&format!(
                "{} is not a type: write a name in quotes, an object or an array",
                json.describe()
            ))),
        }
    }

    fn reference(&mut self, name: &str, space: &str) -> Result<TypeId> {
        if let Some(kind) = Kind::primitive(name) {
            if let Some(id) = self.ids.get(name) {
                return Ok(*id);
            }
            let id = self.add(Node { kind, ..Node::default() })?;
            self.ids.insert(name.to_owned(), id);
            return Ok(id);
        }
        let full = self.qualify(name, space)?;
        let defined = |name: &str| self.ids.get(name).filter(|id| !self.undefined.contains(id));
        match defined(&full).or_else(|| defined(name)) {
            Some(id) => Ok(*id),
            None => self.reserve(&full),
        }
    }

    /// The id of a full name, whether it is defined yet or not.
    fn reserve(&mut self, full: &str) -> Result<TypeId> {
        if let Some(id) = self.ids.get(full) {
            return Ok(*id);
        }
        let id = self.add(Node { name: Some(full.to_owned()), ..Node::default() })?;
        self.ids.insert(full.to_owned(), id);
        self.undefined.insert(id);
        Ok(id)
    }

    fn qualify(&mut self, name: &str, space: &str) -> Result<String> {
        let is_full = space.is_empty() || name.contains('.');
        let full = if is_full { name.to_owned() } else { format!("{space}.{name}") };
        limits::check_name(&full)?;
        if self.budget.spend(steps_of(&full)) { Ok(full) } else { Err(too_complex()) }
    }

    /// The full name of a definition or an alias. A leading dot stands for no namespace.
    fn declared_name(&mut self, name: &str, space: &str) -> Result<String> {
        self.check_word(short_name(name))?;
        let full = self.qualify(name, space)?;
        Ok(if namespace(&full).is_empty() { short_name(&full).to_owned() } else { full })
    }

    fn check_word(&self, word: &str) -> Result<()> {
        limits::check_name(word)?;
        let is_letter = |it: char| {
            it.is_alphabetic() || it == '_' || (it == '$' && self.rules == Rules::Lenient)
        };
        if word.starts_with(is_letter) && word.chars().all(|it| is_letter(it) || it.is_numeric()) {
            return Ok(());
        }
        Err(self.invalid(&format!(
            "{word:?} is not a valid name: use letters, digits and '_', and no digit first"
        )))
    }

    fn check_unique<'n>(&self, what: &str, mut names: impl Iterator<Item = &'n str>) -> Result<()> {
        let mut seen = HashSet::new();
        match names.find(|name| !seen.insert(*name)) {
            Some(name) => {
                Err(self.invalid(&format!("the {what} {name} appears twice: remove one")))
            }
            None => Ok(()),
        }
    }

    fn union(&mut self, branches: &[Json<'_>], space: &str) -> Result<TypeId> {
        let mut ids = Vec::with_capacity(branches.len());
        for branch in branches {
            if branch.as_array().is_some() {
                return Err(self.invalid("a union contains a union: merge their branches"));
            }
            ids.push(self.any(branch, space)?);
        }
        self.check_unique("union's branch", ids.iter().map(|id| self.nodes[*id].label()))?;
        let null_branch = ids.iter().position(|id| self.nodes[*id].label() == "null");
        self.add(Node { kind: Kind::Union(ids), null_branch, ..Node::default() })
    }

    fn definition(&mut self, json: &Json<'_>, space: &str) -> Result<TypeId> {
        let keyword = json.get_str("type").ok_or_else(|| self.missing("type", "a type's name"))?;
        let kind = match (keyword, Kind::primitive(keyword)) {
            (_, Some(kind)) => kind,
            ("record" | "error" | "enum" | "fixed", _) => return self.named(keyword, json, space),
            ("array", _) => Kind::Array(self.inner(json, "items", space)?),
            ("map", _) => Kind::Map(self.inner(json, "values", space)?),
            _ if self.rules == Rules::Lenient => return self.reference(keyword, space),
            _ => {
                return Err(self.invalid(&format!(
                    "{:?} is not a type of Avro: correct it, or refer to a named type by its name \
                     alone",
                    excerpt(keyword)
                )));
            }
        };
        self.add(Node { kind, properties: properties(json, TYPE_KEYS), ..Node::default() })
    }

    fn inner(&mut self, json: &Json<'_>, key: &str, space: &str) -> Result<TypeId> {
        self.any(json.get(key).ok_or_else(|| self.missing(key, "a type"))?, space)
    }

    fn named(&mut self, keyword: &str, json: &Json<'_>, space: &str) -> Result<TypeId> {
        let name = json.get_str("name").ok_or_else(|| self.missing("name", "the type's name"))?;
        let full = self.declared_name(name, json.get_str("namespace").unwrap_or(space))?;
        full.split('.').try_for_each(|word| self.check_word(word))?;
        if Kind::primitive(&full).is_some() {
            return Err(self.invalid(&format!("{full} is a primitive type: choose another name")));
        }
        let mut node = Node {
            doc: json.get_str("doc").map(str::to_owned),
            properties: properties(json, TYPE_KEYS),
            is_error: keyword == "error",
            ..Node::default()
        };
        match keyword {
            "enum" => {
                node.kind = self.enumeration(json)?;
                node.properties.retain(|(key, _)| key != "default");
            }
            "fixed" => {
                let size = json.get("size").and_then(|it| it.number::<i32>()?.try_into().ok());
                node.kind =
                    Kind::Fixed(size.ok_or_else(|| self.missing("size", "a count of bytes"))?);
            }
            _ => {
                let fields = self.fields(json, namespace(&full))?;
                node.parts = fields.iter().map(|field| steps_of(&field.name)).sum();
                node.kind = Kind::Record(fields);
            }
        }
        for alias in self.aliases(json)? {
            node.aliases.push(self.declared_name(&alias, namespace(&full))?);
        }
        node.aliases = distinct(node.aliases);
        node.name = Some(full);
        self.define(node)
    }

    fn define(&mut self, node: Node) -> Result<TypeId> {
        let id = self.reserve(node.label())?;
        if self.undefined.remove(&id) {
            self.nodes[id] = node;
        } else if !is_repetition(&self.nodes, &self.nodes[id], &node) {
            let name = node.label();
            return Err(self.invalid(&format!("{name} has two different definitions: rename one")));
        }
        Ok(id)
    }

    fn strings(&self, json: &Json<'_>, key: &str) -> Result<Vec<String>> {
        let items = json.get(key).and_then(Json::as_array);
        let strings =
            items.and_then(|it| it.iter().map(|it| it.as_str().map(str::to_owned)).collect());
        strings.ok_or_else(|| self.missing(key, "an array of strings"))
    }

    fn aliases(&self, json: &Json<'_>) -> Result<Vec<String>> {
        if json.get("aliases").is_some() { self.strings(json, "aliases") } else { Ok(Vec::new()) }
    }

    fn enumeration(&self, json: &Json<'_>) -> Result<Kind> {
        let symbols = self.strings(json, "symbols")?;
        symbols.iter().try_for_each(|symbol| self.check_word(symbol))?;
        self.check_unique("symbol", symbols.iter().map(String::as_str))?;
        let default = json.get_str("default").map(str::to_owned);
        if let Some(default) = default.as_ref().filter(|it| !symbols.contains(it)) {
            let default = excerpt(default);
            return Err(self.invalid(&format!("the default {default:?} is not a symbol: add it")));
        }
        Ok(Kind::Enum { symbols, default })
    }

    fn fields(&mut self, json: &Json<'_>, space: &str) -> Result<Vec<Field>> {
        let items = json.get("fields").and_then(Json::as_array);
        let items = items.ok_or_else(|| self.missing("fields", "an array of fields"))?;
        let mut fields = Vec::new();
        for item in items {
            let name =
                item.get_str("name").ok_or_else(|| self.missing("name", "the field's name"))?;
            self.check_word(name)?;
            self.path.push(name.to_owned());
            let r#type = self.inner(item, "type", space)?;
            fields.push(self.field(name, r#type, item)?);
            self.path.pop();
        }
        self.check_unique("field", fields.iter().map(|field| field.name.as_str()))?;
        Ok(fields)
    }

    fn field(&self, name: &str, r#type: TypeId, json: &Json<'_>) -> Result<Field> {
        let order = json.get("order").map(|it| it.as_str().unwrap_or("").to_ascii_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            Some(_) => return Err(self.missing("order", "ascending, descending or ignore")),
        };
        let default = match (json.get("default"), &self.nodes[r#type].kind) {
            (Some(Json::String(text)), Kind::Float | Kind::Double) => {
                let number = text.trim().trim_end_matches(['f', 'F', 'd', 'D']).parse::<f64>().ok();
                let number = number.filter(|it| it.is_finite() || is_special(text));
                Some(print::double(number.ok_or_else(|| self.missing("default", "a number"))?))
            }
            (default, _) => default.map(|it| it.map_numbers(print::number)),
        };
        Ok(Field {
            name: name.to_owned(),
            aliases: distinct(self.aliases(json)?),
            r#type,
            doc: json.get_str("doc").map(str::to_owned),
            default,
            order,
            properties: properties(json, FIELD_KEYS),
        })
    }
}

fn too_complex() -> ParseError {
    ParseError::TooLarge(format!(
        "the schema's names and defaults need more than {STEPS_MAX} steps, or a default contains \
         itself: simplify them"
    ))
}

fn properties(json: &Json<'_>, reserved: &[&str]) -> Members<'static> {
    let own = json.members().iter().filter(|(key, _)| !reserved.contains(&&**key));
    own.map(|(key, value)| (key.to_string().into(), value.map_numbers(print::number))).collect()
}

fn distinct(mut names: Vec<String>) -> Vec<String> {
    let mut seen = HashSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

/// Whether two definitions are equal, apart from descriptions and aliases.
fn is_repetition(nodes: &[Node], first: &Node, second: &Node) -> bool {
    let same_type = |a: TypeId, b: TypeId| {
        a == b || (nodes[a].name.is_none() && is_repetition(nodes, &nodes[a], &nodes[b]))
    };
    let same_field = |(a, b): (&Field, &Field)| {
        (&a.name, &a.default, a.order) == (&b.name, &b.default, b.order)
            && same_properties(&a.properties, &b.properties)
            && same_type(a.r#type, b.r#type)
    };
    let same_kind = match (&first.kind, &second.kind) {
        (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => same_type(*a, *b),
        (Kind::Union(a), Kind::Union(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same_type(*a, *b))
        }
        (Kind::Record(a), Kind::Record(b)) => a.len() == b.len() && a.iter().zip(b).all(same_field),
        (Kind::Enum { symbols: a, .. }, Kind::Enum { symbols: b, .. }) => a == b,
        (Kind::Fixed(a), Kind::Fixed(b)) => a == b,
        (a, b) => a.is_like(b),
    };
    same_kind && first.name == second.name && same_properties(&first.properties, &second.properties)
}

fn same_properties(first: &Members<'static>, second: &Members<'static>) -> bool {
    let mut both = [first.clone(), second.clone()];
    both.iter_mut().for_each(sort_members);
    both[0] == both[1]
}
