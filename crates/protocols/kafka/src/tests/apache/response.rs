//! A response as a tree of named values, and how two of them differ.

use std::collections::BTreeMap;

/// Fields by which the elements of a list are told apart, whatever their order.
const KEYS: [&str; 18] = [
    "transactional_id",
    "user",
    "entity_type",
    "api_key",
    "index",
    "node_id",
    "partition_id",
    "replica_id",
    "broker_id",
    "topic_name",
    "feature",
    "name",
    "topic",
    "resource_name",
    "group_id",
    "key",
    "partition_index",
    "partition",
];

/// Keys that tell nothing.
const EMPTY: [&str; 2] = ["None", "\"\""];

/// A value of a response.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Value {
    /// A number, a text, a code, nothing.
    One(String),
    /// A structure.
    Fields(BTreeMap<String, Value>),
    /// A list.
    Items(Vec<Value>),
}

impl Value {
    /// Reads what `{:#?}` prints of a message.
    pub(super) fn parse(printed: &str) -> Value {
        let mut lines = printed.lines().map(|line| line.trim().trim_end_matches(','));
        Value::read(lines.next().unwrap_or_default(), &mut lines)
    }

    /// Reads the value that begins with `first` and goes on in `lines`.
    fn read(first: &str, lines: &mut dyn Iterator<Item = &str>) -> Value {
        match first.chars().last() {
            Some('{') => {
                let mut fields = BTreeMap::new();
                while let Some(line) = lines.next().filter(|line| *line != "}") {
                    let (name, value) = line.split_once(": ").expect("a field has a name");
                    fields.insert(name.to_owned(), Value::read(value, lines));
                }
                Value::Fields(fields)
            }
            Some('[') => {
                let mut items = Vec::new();
                while let Some(line) = lines.next().filter(|line| *line != "]") {
                    items.push(Value::read(line, lines));
                }
                Value::Items(items)
            }
            // `Some(`, and whatever is in it.
            Some('(') => {
                let line = lines.next().expect("there is a value in parentheses");
                let value = Value::read(line, lines);
                lines.next();
                value
            }
            _ if first == "[]" => Value::Items(Vec::new()),
            _ => Value::One(first.to_owned()),
        }
    }

    /// What tells it from its neighbours.
    fn key(&self) -> Vec<String> {
        match self {
            Value::Fields(fields) => {
                let key = |key: &&str| fields.get(*key).map(Value::shown);
                let named = KEYS.iter().find_map(key).filter(|name| !EMPTY.contains(&&name[..]));
                // Topics have both, and ids of internal ones differ.
                named
                    .or_else(|| key(&"topic_id"))
                    .into_iter()
                    .chain(key(&"resource_type"))
                    .collect()
            }
            other => vec![other.shown()],
        }
    }

    /// The path of an item of the list at `path`: settings are told apart by what they are of.
    fn place(&self, path: &str) -> String {
        match self {
            Value::Fields(fields) if fields.contains_key("resource_type") => {
                format!("{path}[{}]", fields["resource_type"].shown())
            }
            _ => path.to_owned(),
        }
    }

    fn shown(&self) -> String {
        match self {
            Value::One(text) => text.clone(),
            Value::Fields(_) => "{..}".to_owned(),
            Value::Items(items) => format!("{} items", items.len()),
        }
    }
}

/// Where two responses differ: the path of the field, and both values.
pub(super) type Difference = (String, String, String);

/// Compares answers, `path` being that of `theirs` and `ours`. `same` says which values of a field count as equal.
pub(super) fn compare(
    path: &str,
    theirs: &Value,
    ours: &Value,
    same: &dyn Fn(&str, &str) -> String,
    found: &mut Vec<Difference>,
) {
    match (theirs, ours) {
        (Value::Fields(theirs), Value::Fields(ours)) => {
            for (name, value) in theirs {
                let nothing = Value::One("no such field".to_owned());
                let ours = ours.get(name).unwrap_or(&nothing);
                compare(&format!("{path}.{name}"), value, ours, same, found);
            }
        }
        (Value::Items(theirs), Value::Items(ours)) => {
            let by_key = |items: &[Value]| -> BTreeMap<(Vec<String>, usize), Value> {
                let mut seen: BTreeMap<Vec<String>, usize> = BTreeMap::new();
                let place = |item: &Value| {
                    let key = item.key();
                    let times = seen.entry(key.clone()).or_default();
                    *times += 1;
                    ((key, *times), item.clone())
                };
                items.iter().map(place).collect()
            };
            let (theirs, ours) = (by_key(theirs), by_key(ours));
            for (key, value) in &theirs {
                match ours.get(key) {
                    Some(other) => compare(&value.place(path), value, other, same, found),
                    None => found.push((path.to_owned(), key.0.join(" "), "missing".to_owned())),
                }
            }
            for (key, _) in ours.iter().filter(|(key, _)| !theirs.contains_key(*key)) {
                found.push((path.to_owned(), "missing".to_owned(), key.0.join(" ")));
            }
        }
        _ => {
            let field = path.rsplit('.').next().unwrap_or_default();
            let [theirs, ours] = [theirs, ours].map(|value| same(field, &value.shown()));
            if theirs != ours {
                found.push((path.to_owned(), theirs, ours));
            }
        }
    }
}
