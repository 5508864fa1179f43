//! Every type of column in all three readers. Each row begins in a file of its own, so a wrong bound loses it under a filter.

use serde_json::{Value, json};
use thetis_e2e::builder::Listener::{Admin, Registry};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::Server;
use thetis_e2e::wait::eventually;

use super::readers::{Filter, Reader, Source};

const ROWS: usize = 4;
/// From this row on, the schema has wider types.
const WIDER_FROM: usize = 2;

/// For each column: its Avro type, its values, and the second of them as a filter writes it. Missing values are null.
fn columns(is_wider: bool) -> Value {
    let logical = |base, name| json!({ "type": base, "logicalType": name });
    let decimal = |precision| json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": 2 });
    let (int, float, digits) = if is_wider { ("long", "double", 20) } else { ("int", "float", 9) };
    let [a, b, c] = ["a", "ä", "€"].map(|it| it.repeat(40));
    let uuids = ["0", "9", "f"].map(|it| format!("{it}0000000-0000-4000-8000-000000000000"));
    let point = |name| json!({ "type": "record", "name": name, "fields": [{ "name": "x", "type": ["null", int] }] });
    let huge = "-123456789012345678901234567890123456.78";
    json!({
        "flag": ["boolean", [false, true], true],
        "small": ["int", [i32::MIN, -1, i32::MAX], -1],
        "large": ["long", [i64::MIN, -1, i64::MAX], -1],
        "widened": [int, [-300, -2, 1_i64 << 40], -2],
        "single": ["float", ["-Infinity", 0.0, "NaN"], 0.0],
        "ratio": [float, ["NaN", -0.5, 0.1], -0.5],
        "price": [decimal(digits), ["-1.29", "1.28", "123456789012345678.00"], "1.28"],
        "sum": [decimal(18), ["-9999999999999999.99", "0.00", "0.01"], "0.00"],
        "huge": [decimal(38), [huge, "-0.01", "2.55"], "-0.01"],
        "text": ["string", [a, b, c], b],
        "color": [{ "type": "enum", "name": "Color", "symbols": ["RED", "BLUE"] }, ["BLUE", "RED"], "RED"],
        "blob": ["bytes", ["", "ÿ".repeat(40), "\u{0}"]],
        "hash": [{ "type": "fixed", "name": "Hash", "size": 2 }, ["ab", "ÿ\u{0}"]],
        "id": [logical("string", "uuid"), uuids, uuids[1]],
        "day": [logical("int", "date"), [-1, 1, 20_000], "1970-01-02"],
        "clock": [logical("long", "time-micros"), [0, 1_000_000, 86_399_999_999_i64], "00:00:01"],
        "instant": [logical("long", "timestamp-micros"), [-1, 0, 1], "1970-01-01T00:00:00+00:00"],
        "wall": [logical("long", "local-timestamp-micros"), [-1, 0, 1], "1970-01-01T00:00:00"],
        "point": [point("Point"), [{ "x": null }, { "x": 1 }, { "x": 2 }]],
        // Never null: PyIceberg reads a null list of structs as an empty one.
        "points": [{ "type": "array", "items": ["null", point("Item")] }, [[], [{ "x": 1 }, null, { "x": null }], [null], []]],
        "groups": [{ "type": "map", "values": { "type": "array", "items": int } }, [{}, { "a": [], "b": [1, 2] }]],
        // DuckDB has columns of its own by these names.
        "filename": ["string", ["a", "b"], "b"],
        "file_row_number": ["long", [7, 8], 8],
    })
}

/// The schema and the value of a row.
fn record(row: usize) -> (Value, Value) {
    let columns = columns(row >= WIDER_FROM);
    let columns = columns.as_object().expect("an object");
    let fields = columns.iter().map(|(name, it)| json!({ "name": name, "type": ["null", it[0]] }));
    let schema = json!({ "type": "record", "name": "All", "fields": Vec::from_iter(fields) });
    (schema, columns.iter().map(|(name, it)| (name, it[1][row].clone())).collect())
}

fn check(reader: &mut Reader, source: &Source) {
    let name = reader.name().to_owned();
    let mut expect = |filters: &[Filter<'_>], rows: &[usize]| {
        let mut found = reader.rows(source, filters).expect("the table can be read");
        found
            .iter_mut()
            .for_each(|it| drop(it.as_object_mut().expect("an object").remove("_thetis")));
        assert_eq!(
            found,
            Vec::from_iter(rows.iter().map(|it| record(*it).1)),
            "{name}: {filters:?}"
        );
    };
    expect(&[], &[0, 1, 2, 3]);
    let columns = columns(false);
    let comparable =
        columns.as_object().expect("an object").iter().filter(|(_, it)| !it[2].is_null());
    expect(&Vec::from_iter(comparable.map(|(name, it)| (name.as_str(), "=", it[2].clone()))), &[1]);
    let ascending = [
        "small", "large", "widened", "price", "sum", "huge", "text", "day", "clock", "instant",
        "wall",
    ];
    for (operator, row) in [("<", 0), (">", 2)] {
        expect(&ascending.map(|name| (name, operator, columns[name][2].clone())), &[row]);
    }
    expect(&[("point.x", ">=", json!(1))], &[1, 2]);
}

#[test]
#[ignore = "ci: tables, iceberg"]
fn all_readers_agree_on_every_type_before_and_after_a_merge() {
    let node = Server::builder()
        .listen(&[Admin, Registry])
        .flags(["--table-upkeep-interval=200ms"])
        .start();
    let mut readers = [Reader::duckdb(), Reader::pyiceberg(), Reader::java()];
    let api = node.api();
    let settings = json!({ "thetis.table": "schema", "thetis.table.interval.ms": "100", "thetis.table.upkeep": "false", "retention.ms": "-1" });
    api.ok(
        "POST",
        "/topics",
        Some(&json!({ "name": "types", "partitions": 1, "settings": settings })),
    );
    let await_files = |count: usize| {
        eventually("the table has its files", || {
            api.get("/tables/types")["contents"]["data_files"] == count
        });
    };
    let mut producer =
        Driver::python("table_types.py", &[node.bootstrap(), node.address(Registry)]);
    for row in 0..ROWS {
        producer.send(&json!(record(row)).to_string());
        producer.await_word("sent");
        await_files(row + 1);
    }
    let source = Source::catalog(&format!("http://{}/iceberg", node.admin()), "types");
    readers.iter_mut().for_each(|reader| check(reader, &source));

    api.ok(
        "PATCH",
        "/topics/types",
        Some(&json!({ "settings": { "thetis.table.upkeep": "true" } })),
    );
    await_files(1);
    readers.iter_mut().for_each(|reader| check(reader, &source));
}
