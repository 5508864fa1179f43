//! The copy of a database table, whose keys move between partitions.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use thetis_columns::Splitter;
use thetis_schema_formats::{Budget, Codec, Format, Parsed, connect};
use thetis_types::clock::Clock as _;

use super::*;

const PLACEHOLDER: &str = "__debezium_unavailable_value";

struct Changes {
    log: Log,
    codec: Arc<dyn Codec>,
    micros: i64,
    /// Further members of the next events.
    more: Json,
    /// The log before each record.
    history: Vec<Log>,
}

fn field(name: &str, r#type: &str) -> Json {
    json!({ "field": name, "type": r#type, "optional": true })
}

fn group(name: &str, fields: &[Json]) -> Json {
    json!({ "field": name, "type": "struct", "optional": true, "fields": fields })
}

impl Changes {
    fn new() -> Changes {
        Changes::with_after(group("after", &[field("text", "string")]))
    }

    fn with_after(after: Json) -> Changes {
        let before = group("before", &[field("text", "string")]);
        let source = group(
            "source",
            &[
                field("connector", "string"),
                field("table", "string"),
                field("txId", "int64"),
                field("db", "string"),
                field("lsn", "int64"),
            ],
        );
        let fields = [after, before, source, field("op", "string"), field("ts_us", "int64")];
        let origin = Origin { is_keyed: true, is_copy: true, ..Origin::default() };
        Changes {
            log: Log { origin, ..Log::default() },
            codec: Arc::new(connect::Schema::parse(&group("", &fields).to_string()).unwrap()),
            micros: 0,
            more: json!({}),
            history: Vec::new(),
        }
    }

    /// All have the same millisecond. A key has other bytes in each partition.
    fn push(&mut self, partition: u8, operation: &str, key: u64, text: &str) -> (i32, u64) {
        self.micros += 1;
        let mut value = self.more.clone();
        value["op"] = operation.into();
        value["ts_us"] = self.micros.into();
        if !text.is_empty() {
            value[if operation == "d" { "before" } else { "after" }] = json!({ "text": text });
        }
        self.add(partition, (operation != "t").then_some(key), Some(value.to_string().into()))
    }

    fn add(&mut self, partition: u8, key: Option<u64>, value: Option<Bytes>) -> (i32, u64) {
        self.history.push(self.log.clone());
        let records = &mut self.log.partitions[usize::from(partition)];
        let offset = records.len() as u64;
        records.push(Record {
            partition: partition.into(),
            offset,
            timestamp_ms: 0,
            key: key.map(|it| format!("{partition} {it}").into()),
            decoded_key: key.map(|it| json!({ "id": it }).to_string()),
            has_null_in_key: false,
            value: value.clone(),
            headers: Vec::new(),
            encoding: value.map_or(Encoding::Raw, |it| Encoding::Typed(self.codec.clone(), it)),
        });
        (partition.into(), offset)
    }

    fn last(&mut self, partition: u8) -> &mut Record {
        self.log.partitions[usize::from(partition)].last_mut().unwrap()
    }

    /// Odd keys are in partition 1.
    fn change_key(&mut self, old: u8, new: u8, before: &str, after: &str) {
        let header = |name, key| (Bytes::from(name), Some(json!({ "id": key }).to_string().into()));
        self.push(old % 2, "d", old.into(), before);
        self.last(old % 2).headers.push(header("__debezium.newkey", new));
        self.add(old % 2, Some(old.into()), None);
        self.push(new % 2, "c", new.into(), after);
        self.last(new % 2).headers.push(header("__debezium.oldkey", old));
    }

    /// Checks the first column and the report, with a commit and a restart before each record in turn.
    #[track_caller]
    fn check(&self, expected: &[&str], report: &str) {
        for (cut, earlier) in self.history.iter().enumerate() {
            let lake = Lake::new(0);
            for log in [earlier, &self.log] {
                let mut appender = lake.appender();
                // It waits a few times for the row of an old key.
                (0..=crate::append::WAITS_MAX).for_each(|_| catch_up(&mut appender, log));
            }
            assert_eq!(lake.texts(), expected, "cut {cut}");
            let found = lake.report(&self.log);
            assert!(
                found.contains(report) && found.is_empty() == report.is_empty(),
                "cut {cut}: {found}"
            );
        }
    }
}

impl Lake {
    /// The values in the first column, sorted.
    fn texts(&self) -> Vec<String> {
        let mut table = self.table();
        let id = table.schema().fields[0].id;
        let files = Files::of(&table).unwrap();
        let draft = Draft::new(&self.context, &mut table);
        let mut texts = Vec::new();
        for data in files.data.values() {
            let deleted = files.deleted(&draft, data).unwrap();
            let add =
                |at, text: &str| texts.extend((!deleted.contains(&at)).then(|| text.to_owned()));
            files::texts(&draft, &data.file, Some(id), add).unwrap();
        }
        texts.sort();
        texts
    }

    /// What a node reports that has just started.
    fn report(&self, log: &Log) -> String {
        let mut appender = self.appender();
        catch_up(&mut appender, log);
        appender.differences.unwrap().concat()
    }
}

#[test]
fn the_last_change_of_a_key_wins_in_whatever_order_its_partitions_are_read() {
    for seed in 0..20 {
        let (lake, mut changes, dice) =
            (Lake::new(1 << 20), Changes::new(), SeededEntropy::new(seed));
        let (mut nodes, mut keeper) = ([lake.appender(), lake.appender()], lake.keeper());
        keeper.waits = Some((0, 1));
        let mut expected = BTreeMap::new();
        for _ in 0..60 {
            let (partition, key) = (u8::from(dice.next_u64() % 2 == 0), dice.next_u64() % 5);
            changes.more["source"] = json!({ "table": (key % 2).to_string() });
            match dice.next_u64() % 20 {
                0 => {
                    changes.push(partition, "t", 0, "");
                    expected.retain(|it, _| it % 2 != key % 2);
                }
                1..6 => drop((changes.push(partition, "d", key, ""), expected.remove(&key))),
                6..17 => drop(expected.insert(key, changes.push(partition, "u", key, "text"))),
                _ => {
                    let log =
                        Log { elsewhere: Some((1 - partition).into()), ..changes.log.clone() };
                    catch_up(&mut nodes[usize::from(partition)], &log);
                    keeper.step().unwrap();
                }
            }
        }
        catch_up(&mut nodes[0], &changes.log);
        assert_eq!(
            lake.rows(),
            Vec::from_iter(BTreeSet::from_iter(expected.into_values())),
            "seed {seed}"
        );
    }
}

#[test]
fn an_unchanged_value_is_restored_or_reported_until_a_snapshot() {
    let mut changes = Changes::new();
    for key in [1, 2, 3] {
        changes.push(0, "c", key, "stored");
    }
    changes.push(0, "u", 2, "newer");
    changes.push(0, "d", 3, "");
    for key in [1, 2, 3].repeat(2) {
        changes.push(0, "u", key, PLACEHOLDER);
    }
    changes.check(&["newer", "stored"], "1 of its rows (field text");
    changes.push(0, "r", 3, "read");
    changes.check(&["newer", "read", "stored"], "");
}

#[test]
fn a_placeholder_stands_for_null_unless_the_database_would_have_sent_that() {
    for (connector, is_reported) in [("sqlserver", false), ("postgresql", true)] {
        let (lake, mut changes) = (Lake::new(0), Changes::new());
        changes.more = json!({ "source": { "connector": connector }, "after": { "text": null } });
        changes.push(0, "c", 1, "");
        changes.push(0, "u", 1, PLACEHOLDER);
        assert_eq!(!lake.report(&changes.log).is_empty(), is_reported, "{connector}");
    }
}

#[test]
fn each_form_of_the_placeholder_leaves_the_value() {
    let parse =
        |format, text: String| Parsed::parse(format, &text, &[]).unwrap().codec(&[]).unwrap();
    let avro = |it: Json| {
        parse(
            Format::Avro,
            json!({ "type": "record", "name": "R", "fields": [{ "name": "x", "type": it }] })
                .to_string(),
        )
    };
    let array = |it: Json| avro(json!({ "type": "array", "items": it }));
    let schema = |it: Json| {
        parse(Format::Json, json!({ "type": "object", "properties": { "x": it } }).to_string())
    };
    let proto = |it| {
        parse(
            Format::Protobuf,
            format!(
                "syntax = 'proto3'; message R {{ {it} x = 1; message E {{ string key = 1; string value = 2; }} }}"
            ),
        )
    };
    let base64 = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";
    let hex = Vec::from_iter(PLACEHOLDER.bytes().map(|it| format!("{it:x}"))).concat();
    let numbers = json!(PLACEHOLDER.as_bytes());
    let hstore = json!({ PLACEHOLDER: PLACEHOLDER });
    let decimal = json!({ "type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2 });
    let uuid = json!({ "type": "string", "logicalType": "uuid" });
    for (codec, value, placeholder) in [
        (avro(json!("string")), json!("ab"), json!(hex)),
        (avro(json!("string")), json!("{}"), json!(hstore.to_string())),
        (avro(json!({ "type": "map", "values": "string" })), json!({ "a": "b" }), hstore.clone()),
        (array(json!(["null", "string"])), json!(["a", null, ""]), json!([PLACEHOLDER])),
        (array(json!("double")), json!([0.5, 2]), numbers.clone()),
        (
            array(decimal),
            json!(["1.25"]),
            PLACEHOLDER.bytes().map(|it| format!("{it}.00")).collect(),
        ),
        (array(uuid), json!([]), json!(["b68a35a7-17ad-35b3-af2a-ae46edb4545a"])),
        (
            schema(json!({ "type": "string", "connect.type": "bytes" })),
            json!("AAEC"),
            json!(base64),
        ),
        (schema(json!({ "type": "object" })), json!({ "a": "b" }), hstore),
        (schema(json!({})), json!([1]), numbers.clone()),
        (proto("repeated bytes"), json!(["AAEC"]), json!([base64])),
        (proto("repeated int32"), json!([1, 2]), numbers),
        (
            proto("repeated E"),
            json!([{ "key": "a" }]),
            json!([{ "key": PLACEHOLDER, "value": PLACEHOLDER }]),
        ),
    ] {
        let lake = Lake::new(0);
        let mut changes = Changes { codec, ..Changes::new() };
        let [first, second] = [&value, &placeholder].map(|it| {
            let payload = changes.codec.encode(&json!({ "x": it }), &mut Budget::default());
            changes.add(0, Some(1), Some(payload.unwrap().into()));
            assert_eq!(lake.report(&changes.log), "");
            let mut table = lake.table();
            let mut splitter = Splitter::new(&begin::columns_of(&table).unwrap()).unwrap();
            let newest = Files::of(&table).unwrap().data.into_values().max_by_key(|it| it.sequence);
            let draft = Draft::new(&lake.context, &mut table);
            format!(
                "{:?}",
                splitter
                    .read(files::read(&draft, &newest.unwrap().file), &[0], usize::MAX)
                    .unwrap()
            )
        });
        assert_eq!(first, second, "{placeholder}");
    }
}

#[test]
fn an_unchanged_value_follows_its_row_to_another_key_and_node() {
    let mut changes = Changes::new();
    changes.push(1, "c", 1, "first");
    changes.push(1, "u", 1, "large");
    changes.change_key(1, 2, "", PLACEHOLDER);

    let lake = Lake::new(0);
    let mut nodes = [lake.appender(), lake.appender()];
    for node in [0, 1, 0] {
        catch_up(
            &mut nodes[node as usize],
            &Log { elsewhere: Some(1 - node), ..changes.log.clone() },
        );
    }
    assert_eq!(lake.texts(), ["large"]);

    changes.change_key(2, 4, "", PLACEHOLDER);
    changes.push(0, "c", 2, "other");
    changes.check(&["large", "other"], "");
    changes.change_key(2, 4, "", PLACEHOLDER);
    changes.check(&[], "REPLICA IDENTITY");
}

#[test]
fn nodes_that_wait_for_each_other_get_the_unchanged_values() {
    let mut changes = Changes::new();
    changes.push(1, "c", 1, "a");
    changes.push(0, "c", 2, "b");
    for (old, new) in [(1, 4), (2, 3), (4, 5), (3, 6)] {
        changes.change_key(old, new, "", PLACEHOLDER);
    }
    let lake = Lake::new(0);
    let mut nodes = [lake.appender(), lake.appender()];
    let mut keeper = lake.keeper();
    keeper.waits = Some((lake.clock.wall_ms() + 3_000, 1_000));
    for node in [0, 1].repeat(3) {
        let log = Log { elsewhere: Some(1 - node), ..changes.log.clone() };
        catch_up(&mut nodes[node as usize], &log);
        keeper.step().unwrap();
    }
    assert_eq!(lake.texts(), ["a", "b"]);
    assert_eq!(lake.rows().len(), 2);
}

#[test]
fn shifting_a_deferrable_key_keeps_all_rows() {
    for (before, report) in [("b", ""), ("", "deferrable")] {
        let mut changes = Changes::new();
        changes.push(1, "c", 1, "a");
        changes.push(0, "c", 2, "b");
        changes.change_key(1, 2, "a", "a");
        changes.change_key(2, 3, before, "b");
        changes.check(&["a", "b"], report);
        changes.push(0, "d", 2, "a");
        changes.check(&["b"], "");
    }
}

#[test]
fn a_change_of_key_that_compaction_may_have_cut_is_reported() {
    let mut changes = Changes::new();
    changes.push(1, "c", 1, "a");
    changes.push(0, "c", 2, "b");
    changes.log.thinned = u64::MAX;
    changes.change_key(1, 2, "a", "a");
    changes.change_key(2, 3, "b", "b");
    changes.check(&["a", "b"], "thetis.table.hold.bytes");
    changes.push(0, "r", 2, "a");
    changes.push(1, "r", 3, "b");
    changes.check(&["a", "b"], "");
}

#[test]
fn a_repeated_change_of_key_in_mysql_is_not_a_second_row() {
    let mut changes = Changes::new();
    changes.more["source"] = json!({ "connector": "mysql" });
    for (old, new) in [(1, 2), (1, 2), (2, 3)] {
        changes.change_key(old, new, "a", "a");
    }
    changes.check(&["a"], "");
}

#[test]
fn a_repeated_insert_is_not_a_second_row() {
    let mut changes = Changes::new();
    for (operation, key, text, transaction) in [
        ("c", 1, "a", 1),
        ("c", 1, "a", 1),
        ("d", 1, "a", 1),
        ("r", 2, "a", 2),
        ("c", 2, "b", 3),
        ("d", 2, "", 4),
        ("c", 3, "a", 5),
        ("c", 3, "a", 5),
        ("u", 3, "b", 5),
        ("d", 3, "", 5),
    ] {
        changes.more["source"] = json!({ "txId": transaction });
        changes.push(0, operation, key, text);
    }
    changes.check(&[], "");
}

#[test]
fn a_truncation_reports_the_rows_that_it_cannot_judge() {
    for (table, rows, report) in [(TOPIC, &[][..], ""), ("t_1", &["old"], "_thetis.source")] {
        let mut changes = Changes::new();
        changes.push(1, "c", 1, "old");
        changes.more["source"] = json!({ "table": table });
        changes.push(0, "t", 0, "");
        changes.check(rows, report);
    }
    let mut changes = Changes::new();
    changes.push(1, "c", 1, "tied");
    changes.micros -= 1;
    changes.push(0, "t", 0, "");
    changes.check(&["tied"], "ts_us");
    changes.push(0, "t", 0, "");
    changes.check(&[], "");
}

#[test]
fn documents_are_replaced_and_deleted_and_an_update_without_one_is_reported() {
    let mut changes = Changes::with_after(field("after", "string"));
    for (operation, key, document) in
        [("c", 1, Some("a")), ("r", 2, Some("b")), ("u", 2, Some("c")), ("u", 1, None)]
    {
        changes.more["after"] = json!(document);
        changes.push(0, operation, key, "");
    }
    changes.check(&["a", "c"], "capture.mode");
    changes.push(0, "d", 1, "");
    changes.check(&["c"], "");
}

#[test]
fn keys_with_other_fields_are_reported_unless_a_field_is_null() {
    let mut changes = Changes::new();
    changes.push(0, "c", 1, "a");
    changes.push(0, "c", 2, "b");
    changes.last(0).decoded_key = Some(r#"{"b":1}"#.to_owned());
    changes.check(&["a", "b"], "other fields");
    changes.last(0).has_null_in_key = true;
    changes.check(&["a", "b"], "");
}

#[test]
fn null_after_a_large_array_of_doubles_is_reported() {
    let array =
        json!({ "field": "x", "type": "array", "optional": true, "items": { "type": "double" } });
    for (length, thinned, is_reported) in [(3, 0, false), (500, 0, true), (500, 9, true)] {
        let lake = Lake::new(0);
        let mut changes = Changes::with_after(group("after", std::slice::from_ref(&array)));
        changes.log.thinned = thinned;
        for value in [json!(vec![0.5; length]), Json::Null, Json::Null] {
            changes.more["after"] = json!({ "x": value });
            changes.push(0, "u", 1, "");
            assert_eq!(
                lake.report(&changes.log).contains("field x"),
                is_reported && value.is_null()
            );
        }
    }
}

#[test]
fn repeated_shifts_of_a_deferrable_key_keep_its_row() {
    let events = [("c", "b"), ("d", "a"), ("c", "c"), ("d", "b")];
    for (stop, resume) in [(1, 0), (2, 1), (3, 1), (4, 0)] {
        let mut changes = Changes::new();
        changes.push(0, "r", 1, "a");
        for at in (0..stop).chain(resume..4) {
            let (operation, text) = events[at];
            changes.more["source"] = json!({ "txId": 1 + at / 2, "lsn": 8 + at });
            changes.push(0, operation, 1, text);
            if operation == "d" {
                changes.add(0, Some(1), None);
            }
        }
        changes.check(&["c"], "");
        changes.more["source"]["lsn"] = 12.into();
        changes.push(0, "d", 1, "c");
        changes.check(&[], "");
    }
}

#[test]
fn a_truncation_reports_the_rows_of_what_may_be_a_former_name() {
    for (old, new, report) in [
        (("a", "t_1"), ("b", "t_1"), "former name"),
        (("a", TOPIC), ("a", "t_2"), "former name"),
        (("a", "t_1"), ("a", "t_2"), ""),
    ] {
        let [old, new] = [old, new].map(|(db, table)| json!({ "db": db, "table": table }));
        let mut changes = Changes::new();
        changes.more["source"] = old.clone();
        changes.push(1, "c", 1, "old");
        changes.more["source"] = new;
        changes.push(0, "c", 2, "new");
        changes.push(0, "t", 0, "");
        changes.check(&["old"], report);
        changes.more["source"] = old;
        changes.push(1, "c", 3, "shard");
        changes.check(&["old", "shard"], "");
    }
}

#[test]
fn a_null_array_without_the_row_of_the_old_key_is_reported_until_a_snapshot() {
    let array =
        json!({ "field": "x", "type": "array", "optional": true, "items": { "type": "double" } });
    for (is_found, report) in [(true, ""), (false, "field x")] {
        let mut changes =
            Changes::with_after(group("after", &[field("text", "string"), array.clone()]));
        if is_found {
            changes.push(1, "c", 1, "a");
        }
        changes.change_key(1, 2, "", "a");
        changes.change_key(1, 2, "", "a");
        changes.push(0, "u", 2, "b");
        changes.change_key(2, 3, "", "b");
        changes.check(&["b"], report);
        changes.push(1, "r", 3, "b");
        changes.check(&["b"], "");
    }
}

#[test]
fn a_small_array_of_a_large_row_is_kept_in_protobuf_too() {
    let text = "syntax = 'proto3'; message E { R after = 1; string op = 2; \
        message R { repeated double x = 1; string a = 2; string b = 3; } }";
    let codec = Parsed::parse(Format::Protobuf, text, &[]).unwrap().codec(&[]).unwrap();
    for (length, others, is_reported) in
        [(0, 900, false), (3, 900, false), (90, 0, false), (90, 700, true)]
    {
        let lake = Lake::new(0);
        let mut changes = Changes { codec: codec.clone(), ..Changes::new() };
        for (operation, length, others) in [("c", length, others), ("u", 0, 0), ("u", 0, 0)] {
            let other = "a".repeat(others);
            let after = json!({ "x": vec![0.5; length], "a": other, "b": other });
            let event =
                codec.encode(&json!({ "op": operation, "after": after }), &mut Budget::default());
            changes.add(0, Some(1), Some(event.unwrap().into()));
            assert_eq!(
                lake.report(&changes.log).contains("field x"),
                is_reported && operation == "u"
            );
        }
        assert_eq!(
            crate::differences::doubts(&lake.table()).unwrap().is_empty(),
            is_reported || length == 0
        );
    }
}

#[test]
fn what_only_the_database_can_tell_is_a_doubt() {
    let (lake, mut changes) = (Lake::new(0), Changes::new());
    for (table, operation, thinned, doubt) in [
        ("a", "c", 0, ""),
        ("a", "t", 0, ""),
        ("b", "c", 0, ""),
        ("a", "t", 0, "left the rows of b"),
        ("a", "c", 9, "deferrable"),
    ] {
        changes.more["source"] = json!({ "table": table });
        changes.log.thinned = thinned;
        changes.push(0, operation, 1, "row");
        assert_eq!(lake.report(&changes.log), "");
        let found = crate::differences::doubts(&lake.table()).unwrap().concat();
        assert!(found.contains(doubt) && found.is_empty() == doubt.is_empty(), "{found}");
    }
}
