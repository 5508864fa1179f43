//! Builds the graph of a schema and its dependencies, and resolves references among them. An address is only a name here:
//! nothing is fetched. `keywords` reads each subschema.

use std::collections::{HashMap, VecDeque};
use std::ptr;
use std::rc::Rc;

use percent_encoding::percent_decode_str;

use super::graph::{ANYTHING, Graph, Id, NOTHING, Node, Types};
use super::{keywords, pattern};
use crate::ParseError;
use crate::limits::{self, Steps, excerpt};
use crate::tree::Json;

/// Subschemas in a schema and its references. The validator's compile time grows with their square.
const SUBSCHEMAS_MAX: usize = 10_000;

/// References and combinators inside each other that apply to the same value.
const IN_PLACE_DEPTH_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

/// A subschema in its document.
#[derive(Clone)]
pub(super) struct Place<'j> {
    pub(super) json: &'j Json<'j>,
    pub(super) draft: Draft,
    /// The address that its references are relative to.
    base: Rc<str>,
    /// For errors.
    path: String,
}

impl<'j> Place<'j> {
    pub(super) fn child(&self, key: &str, json: &'j Json<'j>) -> Place<'j> {
        let path = excerpt(&format!("{}/{key}", self.path));
        Place { json, draft: self.draft, base: self.base.clone(), path }
    }

    pub(super) fn invalid(&self, expected: &str) -> ParseError {
        ParseError::Invalid(format!(
            "{} is {}: set it to {expected}",
            self.path,
            self.json.describe()
        ))
    }

    /// Up to draft 7, the keywords beside `$ref` mean nothing.
    pub(super) fn is_only_reference(&self) -> bool {
        self.draft <= Draft::V7 && self.json.get("$ref").is_some()
    }
}

pub(super) struct Linker<'j> {
    nodes: Vec<Node>,
    ids: HashMap<*const Json<'j>, Id>,
    unread: VecDeque<(Id, Place<'j>)>,
    /// Each with its subschema, its keyword, and the keyword's value.
    unresolved: Vec<(Id, &'static str, Place<'j>)>,
    /// By `ADDRESS` and `ADDRESS#ANCHOR`.
    named: HashMap<String, Place<'j>>,
    /// The members of the objects that pointers have led through.
    members: HashMap<*const Json<'j>, HashMap<&'j str, &'j Json<'j>>>,
    pub(super) patterns: Steps,
}

pub(super) fn graph<'j>(
    root: &'j Json<'j>,
    dependencies: &'j [(&str, Json<'j>)],
) -> Result<Graph, ParseError> {
    let mut linker = Linker {
        nodes: vec![Node::default(), Node { types: Types::NONE, ..Node::default() }],
        ids: HashMap::new(),
        unread: VecDeque::new(),
        unresolved: Vec::new(),
        named: HashMap::new(),
        members: HashMap::new(),
        patterns: Steps::new(pattern::SCHEMA_STATES_MAX),
    };
    let draft = declared_draft(root).unwrap_or(Draft::V7);
    let root = linker.document("", root, draft)?;
    for (name, json) in dependencies {
        linker.document(name, json, draft)?;
    }
    loop {
        if let Some((id, place)) = linker.unread.pop_front() {
            linker.read(id, &place)?;
        } else if let Some((id, keyword, reference)) = linker.unresolved.pop() {
            let target = linker.resolve(keyword, &reference)?;
            let target = linker.subschema(target)?;
            linker.nodes[id].all_of.push(target);
        } else {
            break;
        }
    }
    let count = linker.nodes.len();
    let mut graph = Graph {
        nodes: linker.nodes,
        root,
        targets: (0..count).collect(),
        possible: vec![Types::ALL; count],
    };
    let mut heights = vec![None; count];
    (0..count).try_for_each(|id| summarize(&mut graph, &mut heights, id, 0).map(drop))?;
    Ok(graph)
}

impl<'j> Linker<'j> {
    fn document(&mut self, name: &str, json: &'j Json<'j>, draft: Draft) -> Result<Id, ParseError> {
        limits::check_name(name)?;
        let address = join("", split(name).0);
        let place = Place { json, draft, base: address.as_str().into(), path: format!("{name}#") };
        self.named.entry(address).or_insert(identify(place.clone())?);
        self.subschema(place)
    }

    /// The id of the subschema at `place`, which is read later.
    pub(super) fn subschema(&mut self, place: Place<'j>) -> Result<Id, ParseError> {
        if let Some(id) = self.ids.get(&ptr::from_ref(place.json)) {
            return Ok(*id);
        }
        if self.ids.len() == SUBSCHEMAS_MAX {
            let message = format!("the schema has more than {SUBSCHEMAS_MAX} subschemas: split it");
            return Err(ParseError::TooLarge(message));
        }
        let json = place.json;
        let id = match json {
            Json::Bool(true) => ANYTHING,
            Json::Bool(false) => NOTHING,
            Json::Object(_) => {
                self.unread.push_back((self.nodes.len(), identify(place)?));
                self.nodes.push(Node::default());
                self.nodes.len() - 1
            }
            _ => return Err(place.invalid("a schema: an object, true or false")),
        };
        self.ids.insert(json, id);
        Ok(id)
    }

    fn read(&mut self, id: Id, place: &Place<'j>) -> Result<(), ParseError> {
        self.named.entry(place.base.to_string()).or_insert_with(|| place.clone());
        let in_id = declared_id(place).map(|it| split(it).1);
        let anchors = [in_id, place.json.get_str("$anchor"), place.json.get_str("$dynamicAnchor")];
        for anchor in anchors.into_iter().flatten() {
            self.named.entry(format!("{}#{anchor}", place.base)).or_insert_with(|| place.clone());
        }
        let references =
            [("$ref", Draft::V4), ("$recursiveRef", Draft::V2019), ("$dynamicRef", Draft::V2020)];
        for (keyword, since) in references {
            if let Some(json) = place.json.get(keyword).filter(|_| place.draft >= since) {
                self.unresolved.push((id, keyword, place.child(keyword, json)));
            }
        }
        self.nodes[id] = keywords::read(self, place)?;
        Ok(())
    }

    fn resolve(&mut self, keyword: &str, reference: &Place<'j>) -> Result<Place<'j>, ParseError> {
        let text = reference.json.as_str().ok_or_else(|| reference.invalid("an address"))?;
        limits::check_name(text)?;
        let (address, fragment) = split(text);
        // A dependency's name is the address as it is written, or as it is resolved.
        let document =
            [&*reference.base, ""].iter().find_map(|base| self.named.get(&join(base, address)));
        let document = document.cloned().ok_or_else(|| {
            reference.invalid("the name of one of the schema's references, as nothing is fetched")
        })?;
        let fragment = percent_decode_str(fragment).decode_utf8_lossy();
        let target = self.locate(&document, &fragment);
        let target = target.ok_or_else(|| reference.invalid("a place that exists"))?;
        let anchor = match keyword {
            "$recursiveRef" => "$recursiveAnchor",
            "$dynamicRef" if !fragment.starts_with('/') => "$dynamicAnchor",
            _ => return Ok(target),
        };
        // The root document is always the outermost scope. The scopes between depend on the value, and are not considered.
        let outer = self.locate(&self.named[""].clone(), &fragment);
        let mut is_dynamic = |it: &Place<'j>| {
            self.member(it.json, anchor)
                .is_some_and(|it| *it == Json::Bool(true) || it.as_str() == Some(&fragment))
        };
        Ok(outer.filter(|outer| is_dynamic(outer) && is_dynamic(&target)).unwrap_or(target))
    }

    /// Follows an anchor or a JSON pointer.
    fn locate(&mut self, document: &Place<'j>, fragment: &str) -> Option<Place<'j>> {
        if !fragment.is_empty() && !fragment.starts_with('/') {
            return self.named.get(&format!("{}#{fragment}", document.base)).cloned();
        }
        let mut json = document.json;
        for token in fragment.split('/').skip(1) {
            json = match json {
                Json::Array(items) => items.get(token.parse::<usize>().ok()?)?,
                _ => self.member(json, &token.replace("~1", "/").replace("~0", "~"))?,
            };
        }
        Some(document.child(fragment.trim_start_matches('/'), json))
    }

    fn member(&mut self, object: &'j Json<'j>, key: &str) -> Option<&'j Json<'j>> {
        self.members.entry(object).or_insert_with(|| object.by_key()).get(key).copied()
    }
}

fn declared_draft(json: &Json<'_>) -> Option<Draft> {
    let drafts = [
        ("draft-04", Draft::V4),
        ("draft-06", Draft::V6),
        ("draft-07", Draft::V7),
        ("2019-09", Draft::V2019),
        ("2020-12", Draft::V2020),
    ];
    let address = json.get_str("$schema")?;
    drafts.into_iter().find(|(name, _)| address.contains(name)).map(|(_, draft)| draft)
}

fn declared_id<'j>(place: &Place<'j>) -> Option<&'j str> {
    let keyword = if place.draft == Draft::V4 { "id" } else { "$id" };
    place.json.get_str(keyword).filter(|_| !place.is_only_reference())
}

/// Applies `$schema` and `$id`.
fn identify(mut place: Place<'_>) -> Result<Place<'_>, ParseError> {
    place.draft = declared_draft(place.json).unwrap_or(place.draft);
    if let Some(id) = declared_id(&place) {
        place.base = join(&place.base, split(id).0).into();
        limits::check_name(&place.base)?;
    }
    Ok(place)
}

/// The address and the fragment.
fn split(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

/// Resolves `address` against `base`, which may be relative itself.
fn join(base: &str, address: &str) -> String {
    if address.is_empty() {
        return base.to_owned();
    }
    if address.split('/').next().is_some_and(|first| first.contains(':')) {
        return address.to_owned();
    }
    let mut segments: Vec<&str> = base.split('/').collect();
    // The scheme, the gap between the slashes, and the host.
    let origin = if base.contains("://") { 3 } else { 0 };
    segments.truncate(if address.starts_with('/') {
        origin
    } else {
        origin.max(segments.len() - 1)
    });
    for segment in address.trim_start_matches('/').split('/') {
        match segment {
            "." => {}
            ".." if segments.len() > origin && segments.last() != Some(&"..") => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    segments.join("/")
}

/// Sets the target and the possible types of `id`. Returns the levels of subschemas below it that apply to the same value.
fn summarize(
    graph: &mut Graph,
    heights: &mut [Option<usize>],
    id: Id,
    depth: usize,
) -> Result<usize, ParseError> {
    if depth + heights[id].unwrap_or(0) > IN_PLACE_DEPTH_MAX {
        return Err(ParseError::Invalid(format!(
            "references and combinators form a loop, or a chain of more than {IN_PLACE_DEPTH_MAX}: \
             let a schema refer to itself only from a property or an item"
        )));
    }
    if let Some(height) = heights[id] {
        return Ok(height);
    }
    let mut height = 0;
    for inner in graph.nodes[id].in_place().collect::<Vec<Id>>() {
        height = height.max(1 + summarize(graph, heights, inner, depth + 1)?);
    }
    heights[id] = Some(height);
    let node = &graph.nodes[id];
    let possible = |id: &Id| graph.possible[*id];
    let unions = [&node.any_of, &node.one_of].map(|it| it.iter().map(possible).reduce(Types::or));
    let parts = node.all_of.iter().map(possible).chain(unions.into_iter().flatten());
    graph.possible[id] = parts.fold(node.types, Types::and);
    if !node.has_own_rules() && node.in_place().count() <= 1 {
        graph.targets[id] = node.in_place().next().map_or(ANYTHING, |only| graph.targets[only]);
    }
    Ok(height)
}
