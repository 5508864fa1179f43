//! From schemas to files and back. The rows are assembled by the Parquet library, which shares no code with the shredder.

mod evolution;
mod files;
mod meanings;

use std::sync::Arc;

use parquet::file::reader::{FileReader as _, SerializedFileReader};
use serde_json::{Value as Json, json};
use thetis_schema_formats::{Budget, Codec, Format, Parsed};

use crate::{Columns, Content, Error, File, Row, Writer};

fn record(name: &str, fields: &[(&str, Json)]) -> Json {
    let fields = fields.iter().map(|(name, it)| json!({ "name": name, "type": it }));
    json!({ "type": "record", "name": name, "fields": Vec::from_iter(fields) })
}

fn array(items: Json) -> Json {
    json!({ "type": "array", "items": items })
}

fn decimal(precision: u8) -> Json {
    json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": 2 })
}

fn codec(format: Format, text: impl ToString) -> Arc<dyn Codec> {
    Parsed::parse(format, &text.to_string(), &[]).unwrap().codec(&[]).unwrap()
}

fn avro(fields: &[(&str, Json)]) -> Arc<dyn Codec> {
    codec(Format::Avro, record("Root", fields))
}

/// The columns after these versions, stored and loaded again after each.
fn evolved<'a>(versions: impl IntoIterator<Item = &'a Arc<dyn Codec>>) -> Columns {
    versions.into_iter().fold(Columns::new(), |mut columns, version| {
        columns.evolve(Some(version.shape()));
        Columns::load(columns.schema(), columns.last_id, Some(&columns.property())).unwrap()
    })
}

fn row(offset: i64, content: Content<'_>) -> Row<'_> {
    let key = (offset % 3 > 0).then_some(b"key".as_slice());
    Row {
        partition: 7,
        offset,
        timestamp_micros: 0,
        key,
        decoded_key: None,
        source: None,
        note: None,
        headers: &[],
        content,
        error: None,
        stored: b"stored",
    }
}

/// Writes values with their offsets, and stops at the first error.
fn push(
    writer: &mut Writer,
    columns: &Columns,
    codec: &Arc<dyn Codec>,
    values: impl IntoIterator<Item = (i64, Json)>,
) -> Result<(), Error> {
    let plan = columns.plan(Some(codec.shape())).unwrap();
    values.into_iter().try_for_each(|(offset, json)| {
        let budget = &mut Budget::default();
        let payload = codec.encode(&json, budget).unwrap();
        let value = codec.decode(&payload, budget).unwrap();
        writer.push(&row(offset, Content::Value(&plan, codec.shape(), &value)), budget).map(drop)
    })
}

/// Each row as text, without `_thetis` and without the top-level columns that are null.
fn rows(file: &File) -> Vec<String> {
    let reader = SerializedFileReader::new(file.bytes.clone()).unwrap();
    let rows = reader.get_row_iter(None).unwrap().map(|row| {
        let cells = row.unwrap().into_columns().into_iter().filter(|it| it.0 != "_thetis");
        let cells = cells.map(|(name, value)| format!("{name}={value}"));
        Vec::from_iter(cells.filter(|it| !it.ends_with("=null"))).join(" ")
    });
    rows.collect()
}
