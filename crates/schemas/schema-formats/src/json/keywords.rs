//! Reads and checks the keywords of one subschema, and translates those of older drafts. Unknown keywords are ignored.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Number, Value};

use super::graph::{BOUNDS, Id, Node, Types};
use super::link::{Draft, Linker, Place};
use super::pattern::Pattern;
use crate::ParseError;
use crate::limits::{self, VALUE_DEPTH_MAX};
use crate::number::unscaled;
use crate::shape::Label;
use crate::tree::Json;

type Result<T> = std::result::Result<T, ParseError>;

/// The keywords with one subschema apart from `items`: the first draft that has each, and the types that it is about.
const SINGLES: [(&str, Draft, Types); 9] = [
    ("additionalProperties", Draft::V4, Types::OBJECT),
    ("propertyNames", Draft::V6, Types::OBJECT),
    ("unevaluatedProperties", Draft::V2019, Types::OBJECT),
    ("contains", Draft::V6, Types::ARRAY),
    ("unevaluatedItems", Draft::V2019, Types::ARRAY),
    ("not", Draft::V4, Types::ALL),
    ("if", Draft::V7, Types::ALL),
    ("then", Draft::V7, Types::ALL),
    ("else", Draft::V7, Types::ALL),
];

pub(super) fn read<'j>(linker: &mut Linker<'j>, place: &Place<'j>) -> Result<Node> {
    let node = Node {
        description: place.json.get_str("description").map(str::to_owned),
        label: label(place.json),
        has_default: place.json.get("default").is_some(),
        ..Node::default()
    };
    let mut reader = Reader { linker, place, node };
    for keyword in ["definitions", "$defs"] {
        for (_, definition) in members(reader.get(keyword))? {
            if matches!(definition.json, Json::Object(_)) {
                reader.linker.subschema(definition)?;
            }
        }
    }
    if !place.is_only_reference() {
        reader.types()?;
        reader.values()?;
        reader.scalars()?;
        reader.arrays()?;
        reader.objects()?;
        reader.combinators()?;
    }
    Ok(reader.node)
}

fn label(json: &Json<'_>) -> Option<Label> {
    let text = |keyword| json.get_str(keyword);
    let named = text("title").and_then(|it| Label::of_connect(it, json.get("connect.parameters")));
    let is_bytes = text("connect.type") == Some("bytes") && text("type") == Some("string");
    let is_decimal = named.as_ref().is_some_and(|it| it.name == Label::CONNECT_DECIMAL);
    if is_bytes && !is_decimal { Some(Label::named(Label::BASE64)) } else { named }
}

struct Reader<'r, 'j> {
    linker: &'r mut Linker<'j>,
    place: &'r Place<'j>,
    node: Node,
}

impl<'j> Reader<'_, 'j> {
    fn get(&self, keyword: &str) -> Option<Place<'j>> {
        Some(self.place.child(keyword, self.place.json.get(keyword)?))
    }

    /// A keyword about `types`, unless the draft lacks it or the subschema has other types.
    fn rule(&mut self, keyword: &str, since: Draft, types: Types) -> Option<Place<'j>> {
        if self.place.draft < since || self.node.types.and(types) == Types::NONE {
            return None;
        }
        let value = self.get(keyword)?;
        self.node.constrains = Some(self.node.constrains.unwrap_or(Types::NONE).or(types));
        Some(value)
    }

    fn types(&mut self) -> Result<()> {
        const NAMES: &str =
            "null, boolean, integer, number, string, array, object, or a list of them";
        let Some(value) = self.get("type") else { return Ok(()) };
        self.node.types = Types::NONE;
        for name in value.json.as_array().unwrap_or(std::slice::from_ref(value.json)) {
            let named = name.as_str().and_then(Types::named).ok_or_else(|| value.invalid(NAMES))?;
            self.node.types = self.node.types.or(named);
        }
        Ok(())
    }

    fn values(&mut self) -> Result<()> {
        if let Some(list) = self.get("enum") {
            self.allow(&list, list.json.as_array().ok_or_else(|| list.invalid("an array"))?)?;
        }
        if let Some(only) = self.get("const").filter(|_| self.place.draft >= Draft::V6) {
            self.allow(&only, std::slice::from_ref(only.json))?;
        }
        Ok(())
    }

    /// Refuses all values but these.
    fn allow(&mut self, place: &Place<'_>, listed: &[Json<'_>]) -> Result<()> {
        let mut values = BTreeMap::new();
        for json in listed {
            let value = (json.depth() <= VALUE_DEPTH_MAX).then(|| to_value(json)).flatten();
            let value = value.ok_or_else(|| place.invalid("values of a usual size and depth"))?;
            let text = value.to_string();
            let is_listed = self.node.values.as_ref().is_none_or(|it| it.contains_key(&text));
            if is_listed && self.node.types.contains(Types::of(&value)) {
                values.insert(text, value);
            }
        }
        self.node.types = values.values().map(Types::of).fold(Types::NONE, Types::or);
        self.node.values = Some(values);
        self.node.steps += place.json.steps();
        Ok(())
    }

    fn scalars(&mut self) -> Result<()> {
        for bound in BOUNDS {
            let since = if bound.keyword.ends_with("Contains") { Draft::V2019 } else { Draft::V4 };
            let Some(value) = self.rule(bound.keyword, since, bound.applies_to) else { continue };
            let limit = match (bound.keyword, value.json) {
                // Draft 4 has flags beside the bounds.
                ("exclusiveMinimum", Json::Bool(true)) => self.node.bounds.remove("minimum"),
                ("exclusiveMaximum", Json::Bool(true)) => self.node.bounds.remove("maximum"),
                ("exclusiveMinimum" | "exclusiveMaximum", Json::Bool(false)) => None,
                (_, json) if bound.applies_to == Types::NUMBER => {
                    Some(to_number(json).ok_or_else(|| value.invalid("a number"))?)
                }
                (_, json) => {
                    let count = to_number(json).filter(Number::is_u64);
                    Some(count.ok_or_else(|| value.invalid("an integer from 0 on"))?)
                }
            };
            self.node.bounds.extend(limit.map(|limit| (bound.keyword, limit)));
        }
        if let Some(value) = self.rule("multipleOf", Draft::V4, Types::NUMBER) {
            let factor = to_number(value.json).filter(|it| it.as_f64() > Some(0.0));
            self.node.multiple_of = Some(factor.ok_or_else(|| value.invalid("a number above 0"))?);
        }
        if let Some(value) = self.rule("pattern", Draft::V4, Types::STRING) {
            let text = value.json.as_str().ok_or_else(|| value.invalid("a string"))?;
            self.node.pattern = Some(Pattern::new(text, &mut self.linker.patterns)?);
        }
        Ok(())
    }

    fn arrays(&mut self) -> Result<()> {
        let mut rest = self.rule("items", Draft::V4, Types::ARRAY);
        let mut prefix = self.rule("prefixItems", Draft::V2020, Types::ARRAY);
        if self.place.draft < Draft::V2020
            && rest.as_ref().is_some_and(|it| it.json.as_array().is_some())
        {
            prefix = std::mem::replace(&mut rest, self.get("additionalItems"));
        } else if let Some(idle) = self.rule("additionalItems", Draft::V4, Types::ARRAY) {
            // It has no effect on values here, but other registries compare it.
            self.node.singles.insert("additionalItems", self.linker.subschema(idle)?);
        }
        self.node.prefix_items = self.list(prefix)?;
        if let Some(rest) = rest {
            self.node.singles.insert("items", self.linker.subschema(rest)?);
        }
        if let Some(value) = self.rule("uniqueItems", Draft::V4, Types::ARRAY) {
            let Json::Bool(is_unique) = value.json else {
                return Err(value.invalid("true or false"));
            };
            self.node.unique_items = *is_unique;
        }
        Ok(())
    }

    fn objects(&mut self) -> Result<()> {
        for (name, value) in members(self.rule("properties", Draft::V4, Types::OBJECT))? {
            self.node.properties.insert(name.to_owned(), self.linker.subschema(value)?);
            self.node.order.push(name.to_owned());
        }
        for (text, value) in members(self.rule("patternProperties", Draft::V4, Types::OBJECT))? {
            let pattern = Pattern::new(text, &mut self.linker.patterns)?;
            self.node.pattern_properties.push((pattern, self.linker.subschema(value)?));
        }
        if let Some(value) = self.rule("required", Draft::V4, Types::OBJECT) {
            self.node.required = self.names(&value)?;
        }
        let keywords = [
            ("dependencies", Draft::V4),
            ("dependentRequired", Draft::V2019),
            ("dependentSchemas", Draft::V2019),
        ];
        for (keyword, since) in keywords {
            for (name, value) in members(self.rule(keyword, since, Types::OBJECT))? {
                if value.json.as_array().is_some() {
                    let names = self.names(&value)?;
                    self.node.dependent_required.insert(name.to_owned(), names);
                } else {
                    self.node
                        .dependent_schemas
                        .insert(name.to_owned(), self.linker.subschema(value)?);
                }
            }
        }
        Ok(())
    }

    fn combinators(&mut self) -> Result<()> {
        for (keyword, since, types) in SINGLES {
            if let Some(value) = self.rule(keyword, since, types) {
                self.node.singles.insert(keyword, self.linker.subschema(value)?);
            }
        }
        self.node.all_of = self.list(self.get("allOf"))?;
        self.node.any_of = self.list(self.get("anyOf"))?;
        self.node.one_of = self.list(self.get("oneOf"))?;
        let is_empty = |keyword| self.place.json.get(keyword).and_then(Json::as_array) == Some(&[]);
        if is_empty("anyOf") || is_empty("oneOf") {
            self.node.types = Types::NONE;
        }
        Ok(())
    }

    fn list(&mut self, place: Option<Place<'j>>) -> Result<Vec<Id>> {
        let Some(place) = place else { return Ok(Vec::new()) };
        let items = place.json.as_array().ok_or_else(|| place.invalid("an array of schemas"))?;
        let places =
            items.iter().enumerate().map(|(index, it)| place.child(&index.to_string(), it));
        places.map(|place| self.linker.subschema(place)).collect()
    }

    fn names(&mut self, place: &Place<'_>) -> Result<BTreeSet<String>> {
        self.node.steps += place.json.steps();
        let items = place.json.as_array();
        let names =
            items.and_then(|it| it.iter().map(|it| it.as_str().map(str::to_owned)).collect());
        names.ok_or_else(|| place.invalid("an array of the names of properties"))
    }
}

/// The members of a keyword's object; none if the keyword is absent.
fn members<'j>(place: Option<Place<'j>>) -> Result<impl Iterator<Item = (&'j str, Place<'j>)>> {
    if let Some(place) = &place {
        let Json::Object(members) = place.json else { return Err(place.invalid("an object")) };
        members.iter().try_for_each(|(key, _)| limits::check_name(key))?;
    }
    Ok(place.into_iter().flat_map(|place| {
        place.json.members().iter().map(move |(key, json)| (&**key, place.child(key, json)))
    }))
}

/// Gives `1` and `1.0` the same form.
pub(super) fn to_number(json: &Json<'_>) -> Option<Number> {
    let Json::Number(digits) = json else { return None };
    let integer = unscaled(digits, 0).and_then(Number::from_i128);
    integer.or_else(|| Number::from_f64(digits.parse().ok()?))
}

/// The form that the validator needs. None if a number is beyond floating point.
pub(super) fn to_value(json: &Json<'_>) -> Option<Value> {
    json.to_value(|digits| to_number(&Json::Number(digits.into())).map(Value::Number))
}
