//! Debezium's envelope: which change a record is, where and when it happened, and the row that it leaves.

use thetis_columns::{DECODED_KEY_BYTES_MAX, Placeholder, json_key_text};
use thetis_schema_formats::Budget;
use thetis_schema_formats::shape::{Field, Shape, Type};
use thetis_schema_formats::value::Value;

use crate::batch::{DAY_MS, Form, Pending, TIMESTAMP_MS_MAX};
use crate::{Encoding, Record};

/// The fields of `source` that say where a database table is.
const SCOPES: [&str; 5] = ["name", "db", "keyspace", "shard", "schema"];
/// The connectors whose databases have no deferrable keys.
const IMMEDIATE: [&str; 6] = ["mysql", "mariadb", "sqlserver", "mongodb", "vitess", "spanner"];
/// Characters that count of each field of `source`.
const SOURCE_CHARS_MAX: usize = 128;

/// The places of its fields.
pub(crate) struct Envelope {
    /// The shape of `after`, or of the whole envelope if that has a document.
    pub(crate) row: Shape,
    /// Whether `after` is a MongoDB document, as JSON text.
    has_document: bool,
    after: usize,
    /// Only if it has the fields of `after`.
    before: Option<usize>,
    /// The fields of the row that are arrays for which Debezium 3.7 sends null in place of a placeholder.
    unmarked: Vec<usize>,
    /// Protobuf cannot tell null from an empty array.
    is_empty_null: bool,
    operation: usize,
    /// With the names of its fields.
    source: Option<(usize, Vec<String>)>,
    /// When the connector read the change, and the microseconds in one unit of that.
    time: Option<(usize, i64)>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Operation {
    Insert,
    Update,
    Delete,
    Truncate,
    /// A row of a snapshot, one without an envelope, or an insert whose key cannot be deferrable.
    #[default]
    Read,
}

/// What a record of a copy says besides its row.
#[derive(Default)]
pub(crate) struct Event {
    pub(crate) operation: Operation,
    /// The full name of the database table.
    pub(crate) source: Option<String>,
    pub(crate) transaction: Option<String>,
    /// Its position in the database's log.
    pub(crate) lsn: Option<String>,
    /// A change of the key is a delete and an insert. Each has the key of the other; empty if that cannot be decoded.
    pub(crate) other_key: Option<String>,
    /// The fields whose values it leaves out.
    pub(crate) omitted: Vec<usize>,
    /// Whether such a value may be null, as in SQL Server. PostgreSQL sends a null as it is.
    pub(crate) may_omit_null: bool,
    /// The fields that are null, but may have been left out.
    pub(crate) doubtful: Vec<usize>,
    /// Whether it changes a document without containing it.
    pub(crate) lacks_document: bool,
}

impl Event {
    /// [`Event::lsn`], if it is a number.
    pub(crate) fn position(&self) -> Option<u64> {
        let lsn = self.lsn.as_ref()?;
        // Db2 writes groups of hexadecimal digits, of which the last is the position.
        lsn.rsplit_once(':').map_or_else(|| lsn.parse(), |it| u64::from_str_radix(it.1, 16)).ok()
    }

    pub(crate) fn may_omit(&self) -> bool {
        !(self.omitted.is_empty() && self.doubtful.is_empty())
    }

    /// Whether it is the second half of a change of a key that may be deferrable.
    pub(crate) fn changes_key(&self) -> bool {
        self.operation == Operation::Insert && self.other_key.is_some()
    }

    /// The former key of the row, if that row has values which this event needs.
    pub(crate) fn needed_key(&self) -> Option<&String> {
        self.other_key.as_ref().filter(|_| self.may_omit())
    }
}

impl Envelope {
    /// None if the values of `shape` are rows themselves.
    pub(crate) fn of(shape: &Shape) -> Option<Envelope> {
        let Type::Struct(fields) = &shape.types[shape.root] else { return None };
        let find = |name: &str, is_right: fn(&Type) -> bool| {
            fields
                .iter()
                .position(|it: &Field| it.name == name && is_right(&shape.types[it.r#type]))
        };
        let names = |place: usize| match &shape.types[fields[place].r#type] {
            Type::Struct(members) => Some(Vec::from_iter(members.iter().map(|it| it.name.clone()))),
            _ => None,
        };
        let after = find("after", |it| matches!(it, Type::Struct(_) | Type::String | Type::Json))?;
        let operation = find("op", |it| *it == Type::String)?;
        let source = find("source", |_| true).and_then(|it| Some((it, names(it)?)));
        let time = |(name, micros)| Some((find(name, |it| *it == Type::Long)?, micros));
        let time = [("ts_us", 1), ("ts_ms", 1_000)].into_iter().find_map(time);
        let has_document = names(after).is_none();
        // A table of its own may have columns of text with these names, but it also has a key.
        let is_known =
            |it: &Field| ["before", "after", "op", "ts_ms", "ts_us", "_other"].contains(&&*it.name);
        if has_document && source.is_none() && !fields.iter().all(is_known) {
            return None;
        }
        let root = if has_document { shape.root } else { fields[after].r#type };
        let before =
            find("before", |_| true).filter(|it| !has_document && names(*it) == names(after));
        let row = Shape { root, ..shape.clone() };
        Some(Envelope {
            unmarked: unmarked(&row),
            is_empty_null: fields[after].number.is_some(),
            row,
            has_document,
            after,
            before,
            operation,
            source,
            time,
        })
    }

    /// The row that a change leaves.
    pub(crate) fn after<'a>(&self, value: Value<'a>) -> Value<'a> {
        if self.has_document { value } else { member(value, Some(self.after)) }
    }

    /// The row that it found, as far as the database tells.
    pub(crate) fn before<'a>(&self, value: Value<'a>) -> Value<'a> {
        member(value, self.before)
    }

    fn micros(&self, fields: &[Value<'_>]) -> Option<i64> {
        let (place, each) = self.time?;
        if let Value::Long(count) = fields[place] { count.checked_mul(each) } else { None }
    }

    fn of_source(&self, fields: &[Value<'_>], name: &str) -> Option<String> {
        let (place, names) = self.source.as_ref()?;
        let Value::Struct(values) = &fields[*place] else { return None };
        // Protobuf has zero or empty text in place of null.
        match &values[names.iter().position(|it| it == name)?] {
            Value::String(text) if !text.is_empty() => Some(format!("{text:.SOURCE_CHARS_MAX$}")),
            Value::Long(number @ 1..) => Some(number.to_string()),
            _ => None,
        }
    }

    /// Fails with the reason why the change cannot be applied.
    fn event(
        &self,
        fields: &[Value<'_>],
        record: &Record,
        placeholders: &[Placeholder],
        event: &mut Event,
    ) -> Result<(), String> {
        let of_source = |name| self.of_source(fields, name);
        event.source = ["table", "collection"].into_iter().find_map(of_source).map(|table| {
            Vec::from_iter(SCOPES.into_iter().filter_map(of_source).chain([table])).join(".")
        });
        event.transaction = of_source("txId");
        event.lsn = ["lsn", "scn", "change_lsn"].into_iter().find_map(of_source);
        let code = if let Value::String(it) = &fields[self.operation] { &**it } else { "" };
        let no_row = || Err(format!("its operation {code:.20?} leaves no row"));
        (event.operation, event.other_key) = match code {
            "u" | "d" if record.key.is_none() => {
                return Err("it changes a row that has no key; give the source table a primary key, or set message.key.columns".to_owned());
            }
            "c" if of_source("connector").is_some_and(|it| IMMEDIATE.contains(&&*it)) => {
                (Operation::Read, header_key(record, "__debezium.oldkey"))
            }
            "c" => (Operation::Insert, header_key(record, "__debezium.oldkey")),
            "d" => (Operation::Delete, header_key(record, "__debezium.newkey")),
            "u" => (Operation::Update, None),
            "r" => (Operation::Read, None),
            "t" => (Operation::Truncate, None),
            _ => return no_row(),
        };
        match &fields[self.after] {
            _ if matches!(event.operation, Operation::Delete | Operation::Truncate) => {}
            Value::Struct(row) => {
                event.omitted = omitted(row, placeholders);
                event.may_omit_null = of_source("connector").is_none_or(|it| it != "postgresql");
                // With REPLICA IDENTITY FULL, an update has the previous row and omits nothing.
                let is_partial = event.operation == Operation::Update
                    && self.before.is_none_or(|it| fields[it] == Value::Null);
                if is_partial || event.other_key.is_some() {
                    let is_null = |field: &&usize| match &row[**field] {
                        Value::List(items) => self.is_empty_null && items.is_empty(),
                        other => *other == Value::Null,
                    };
                    event.doubtful.extend(self.unmarked.iter().filter(is_null));
                }
            }
            Value::String(document) if !document.is_empty() => {}
            _ if self.has_document => {
                event.omitted = vec![self.after];
                event.lacks_document = true;
            }
            _ => return no_row(),
        }
        Ok(())
    }
}

fn member(value: Value<'_>, place: Option<usize>) -> Value<'_> {
    match (value, place) {
        (Value::Struct(mut fields), Some(place)) => fields.swap_remove(place),
        _ => Value::Null,
    }
}

fn unmarked(row: &Shape) -> Vec<usize> {
    let Type::Struct(fields) = &row.types[row.root] else { return Vec::new() };
    let is_unmarked = |place: &usize| {
        let Type::List(element) = row.types[fields[*place].r#type] else { return false };
        let label = row.labels.get(&element).map_or("", |it| &it.name);
        // An array of `int` has a placeholder, but its shape is also that of `smallint`.
        label.starts_with("io.debezium.time.")
            || label.starts_with("org.apache.kafka.")
            || !matches!(row.types[element], Type::String | Type::Bytes | Type::Long | Type::Uuid)
    };
    (0..fields.len()).filter(is_unmarked).collect()
}

fn omitted(row: &[Value<'_>], placeholders: &[Placeholder]) -> Vec<usize> {
    (0..row.len()).filter(|field| placeholders.iter().any(|it| it.matches(&row[*field]))).collect()
}

/// Connect writes a key into a header as JSON, with or without its schema.
fn header_key(record: &Record, name: &str) -> Option<String> {
    let json = record.headers.iter().find(|it| it.0 == name)?.1.as_ref();
    let text = json.filter(|it| it.len() <= DECODED_KEY_BYTES_MAX).and_then(|json| {
        json_key_text(json).or_else(|| {
            let whole: serde_json::Value = serde_json::from_slice(json).ok()?;
            json_key_text(whole.get("payload")?.to_string().as_bytes())
        })
    });
    Some(text.unwrap_or_default())
}

/// Notes in a record of a copy what it does to the row of its key. A record that cannot be decoded stays as it is, and its
/// row gets the error.
pub(crate) fn examine(
    forms: &mut [Form],
    pending: &mut Pending,
    placeholders: &[Placeholder],
    budget: &mut Budget,
) {
    let Some((place, payload)) = Form::of(forms, &pending.record) else { return };
    let form = &forms[place];
    let Ok((Value::Struct(fields), _)) = form.codec.salvage(payload, budget) else { return };
    let event = pending.event.insert(Box::default());
    let mut applies = Ok(());
    if let Some(envelope) = &form.envelope {
        // It orders changes that have the same millisecond. Far from the record's time, it would scatter the rows over days.
        let is_near = |it: &i64| {
            it.abs_diff(pending.micros) / 1_000 < DAY_MS.unsigned_abs()
                && (0..TIMESTAMP_MS_MAX * 1_000).contains(it)
        };
        pending.micros = envelope.micros(&fields).filter(is_near).unwrap_or(pending.micros);
        applies = envelope.event(&fields, &pending.record, placeholders, event);
    } else {
        event.omitted = omitted(&fields, placeholders);
    }
    drop(fields);
    match (applies, event.operation) {
        (Err(why), _) => pending.record.encoding = Encoding::Bad(why),
        (_, Operation::Delete | Operation::Truncate) => pending.deletes = true,
        _ => forms[place].last_micros = forms[place].last_micros.max(pending.micros),
    }
}
