//! Which columns the values of a history of schemas go to.

use thetis_iceberg::{Field, Type};

use super::*;
use crate::layout::leaves;

/// A schema, a value, and its row.
type Case<'a> = (Arc<dyn Codec>, Json, &'a str);

fn check_in(columns: &Columns, cases: &[Case<'_>]) {
    let mut writer = Writer::new(columns).unwrap();
    for (codec, value, _) in cases {
        push(&mut writer, columns, codec, [(0, value.clone())]).unwrap();
    }
    assert_eq!(rows(&writer.finish().unwrap()), Vec::from_iter(cases.iter().map(|it| it.2)));
}

/// Each version is written after the table has seen all of them.
fn check(cases: &[Case<'_>]) -> Columns {
    let columns = evolved(cases.iter().map(|it| &it.0));
    check_in(&columns, cases);
    columns
}

#[test]
fn a_column_widens_or_gets_a_sibling() {
    let case = |r#type, value, row| (avro(&[("a", r#type)]), json!({ "a": value }), row);
    check(&[
        case(json!("null"), json!(null), ""),
        case(json!("int"), json!(1), "a=1"),
        case(json!(["null", "long"]), json!(1_i64 << 40), "a=1099511627776"),
        case(json!("float"), json!(0.5), "a_float=0.5"),
        case(json!("double"), json!(0.1), "a_float=0.1"),
        case(decimal(4), json!("-1.25"), "a_decimal=-1.25"),
        case(
            decimal(30),
            json!("1234567890123456789012.00"),
            "a_decimal=1234567890123456789012.00",
        ),
        case(json!(["long", "string"]), json!(2), "a=2 a_union={long: 2, string: null}"),
        case(json!(["string", "long"]), json!("x"), r#"a_union={long: null, string: "x"}"#),
        case(record("Empty", &[]), json!({}), "a_struct={_empty: null}"),
        case(array(json!("int")), json!([1, 2]), "a_list=[1, 2]"),
        case(array(json!("long")), json!([]), "a_list=[]"),
        case(array(json!("boolean")), json!([true]), "a_list_2=[true]"),
        (codec(Format::Avro, json!("string")), json!("x"), r#"value="x""#),
    ]);
}

#[test]
fn renamed_fields_keep_their_columns_in_either_order() {
    let mut renamed = record("Root", &[("new", json!("int"))]);
    renamed["fields"][0]["aliases"] = json!(["old"]);
    let renamed = codec(Format::Avro, renamed);
    let [old, new] = ["old", "new"].map(|name| avro(&[(name, json!("int"))]));
    check(&[
        (old.clone(), json!({ "old": 1 }), "old=1"),
        (renamed.clone(), json!({ "new": 2 }), "old=2"),
        (new, json!({ "new": 3 }), "old=3"),
    ]);
    check(&[(renamed, json!({ "new": 1 }), "new=1"), (old, json!({ "old": 2 }), "new=2")]);
}

#[test]
fn only_the_first_aliases_declare_a_rename() {
    let mut renamed = record("Root", &[("new", json!("int"))]);
    renamed["fields"][0]["aliases"] = (1..=17).map(|it| format!("a{it}")).collect();
    let old = |name| avro(&[(name, json!("int"))]);
    let renamed = codec(Format::Avro, renamed);
    let columns = evolved([renamed.clone(), old("a16"), old("a17")].iter());
    let mut writer = Writer::new(&columns).unwrap();
    push(&mut writer, &columns, &renamed, [(0, json!({ "new": 1 }))]).unwrap();
    let row = rows(&writer.finish().unwrap()).remove(0);
    assert!(row.contains("new=1"), "{row}");
    let cases =
        [(old("a16"), json!({ "a16": 2 }), "new=2"), (old("a17"), json!({ "a17": 3 }), "a17=3")];
    check_in(&columns, &cases);
}

#[test]
fn the_new_name_of_a_renamed_field_leads_to_no_other_column() {
    let fields = |name| [("c", json!("int")), ("C", json!("int")), (name, json!("int"))];
    let mut renamed = record("Root", &fields("C_2"));
    renamed["fields"][2]["aliases"] = json!(["b"]);
    check(&[
        (avro(&fields("b")), json!({ "c": 1, "C": 2, "b": 3 }), "c=1 C_2_2=2 b=3"),
        (codec(Format::Avro, renamed), json!({ "c": 4, "C": 5, "C_2": 6 }), "c=4 C_2_2=5 b=6"),
    ]);
}

fn proto(text: &str) -> Arc<dyn Codec> {
    codec(Format::Protobuf, format!("syntax = \"proto3\"; message {text}"))
}

#[test]
fn a_protobuf_number_makes_a_rename_only_with_the_old_name_reserved() {
    check(&[
        (proto("A { int32 x = 1; int32 y = 2; }"), json!({ "x": 1, "y": 2 }), "x=1 y=2"),
        (proto("A { int32 y = 1; int32 z = 2; }"), json!({ "y": 3, "z": 4 }), "y=3 z=4"),
        (proto("A { int32 w = 2; reserved \"z\"; }"), json!({ "w": 5 }), "z=5"),
        (proto("A { int32 w = 2; }"), json!({ "w": 6 }), "z=6"),
    ]);
}

#[test]
fn the_golden_mapping_is_read_and_its_names_come_before_its_numbers() {
    let golden = include_str!("../../golden/columns-v1.json").trim_end();
    let mut schema = Columns::new().schema;
    let names = (12..).zip(["x", "y", "x_2", "z"]);
    schema.fields.splice(..0, names.map(|(id, name)| Field::optional(id, name, Type::Int)));
    let mut columns = Columns::load(&schema, 16, Some(golden)).unwrap();
    assert!(columns.lacks_units() && columns.property() == golden);
    let codec = proto("A { int32 y = 1; }");
    columns.evolve(Some(codec.shape()));
    check_in(&columns, &[(codec, json!({ "y": 1 }), "y=1")]);
    let later = golden.replace(r#""version":1"#, r#""version":2"#);
    assert!(Columns::load(&schema, 0, Some(&later)).is_err());
}

#[test]
fn names_are_distinct_in_any_case_and_have_no_punctuation() {
    let case = |name: &str, row| {
        let schema = json!({ "type": "object", "properties": { name: { "type": "boolean" } }, "additionalProperties": false });
        (codec(Format::Json, schema), json!({ name: true }), row)
    };
    check(&[
        case("id", "id=true"),
        case("ID", "ID_2=true"),
        case("a.b", "a_b_2=true"),
        case("a_b", "a_b=true"),
        case("größe €", "größe__=true"),
        case("", "_=true"),
        case("_thetis", "_thetis_2=true"),
    ]);
}

#[test]
fn recursive_and_huge_types_are_json() {
    let tree = avro(&[("next", json!(["null", "Root"]))]);
    check(&[(tree, json!({ "next": { "next": null } }), r#"next="{"next":null}""#)]);

    let doubling = (1..14).fold(record("T0", &[]), |inner, depth| {
        record(&format!("T{depth}"), &[("a", inner), ("b", json!(format!("T{}", depth - 1)))])
    });
    let deep = (0..25).fold(json!("int"), |inner, _| array(inner));
    let columns = evolved([&avro(&[("doubling", doubling), ("deep", deep)])]);
    assert_eq!(columns.schema.fields[0].r#type, Type::String);
    assert_eq!(leaves(&columns.schema.fields[1])[0].r#type, Type::String);

    let names = Vec::from_iter((0..2100).map(|it| format!("f{it}")));
    let wide = avro(&Vec::from_iter(names.iter().map(|it| (it.as_str(), json!(["null", "int"])))));
    let late = avro(&[("f1", json!("int")), ("late", json!("int"))]);
    let row = r#"f1=1 _overflow="{"f1":1,"late":2}""#;
    check_in(&evolved([&wide, &late]), &[(late, json!({ "f1": 1, "late": 2 }), row)]);
}

#[test]
fn another_program_may_rename_drop_and_add_columns() {
    let fields = ["renamed", "dropped", "added"].map(|name| (name, json!("int")));
    let before = evolved([&avro(&fields[..2])]);
    let mut schema = before.schema.clone();
    schema.fields[0].name = "theirs".to_owned();
    schema.fields.remove(1);
    schema.fields.push(Field::optional(20, "added", Type::Long));
    schema.fields.push(Field::optional(21, "renamed", Type::Int));
    schema.fields.push(Field::optional(22, "hash", Type::Fixed(4)));
    let mut columns = Columns::load(&schema, 30, Some(&before.property())).unwrap();
    let codec = avro(&fields);
    assert!(columns.plan(Some(codec.shape())).is_none() && columns.evolve(Some(codec.shape())));
    assert_eq!(columns.last_id, 31);
    let value = json!({ "renamed": 1, "dropped": 2, "added": 3 });
    check_in(&columns, &[(codec, value, "theirs=1 added=3 dropped=2")]);

    schema.fields[0].required = true;
    assert!(Columns::load(&schema, 30, None).unwrap_err().to_string().contains("theirs"));
}

#[test]
fn a_field_with_the_former_name_of_another_gets_a_column_of_its_own() {
    let root = |fields| json!({ "type": "record", "name": "Inner", "fields": fields });
    let old = json!({ "name": "a", "type": "int" });
    let renamed = json!({ "name": "b", "type": "int", "aliases": ["a"] });
    let again = json!({ "name": "a", "type": "int", "default": 0 });
    let versions = [
        (json!([old]), json!({ "a": 1 }), "b=1", "x={b: 1, a: null}"),
        (json!([renamed]), json!({ "b": 2 }), "b=2", "x={b: 2, a: null}"),
        (
            json!([again, { "name": "b", "type": "int" }]),
            json!({ "b": 3, "a": 4 }),
            "b=3 a=4",
            "x={b: 3, a: 4}",
        ),
        (json!([again]), json!({ "a": 5 }), "a=5", "x={b: null, a: 5}"),
        (json!([renamed, again]), json!({ "b": 6, "a": 7 }), "b=6 a=7", "x={b: 6, a: 7}"),
    ];
    for order in [[0, 1, 2, 3, 4], [1, 2, 0, 3, 4], [0, 4, 3, 2, 1], [4, 0, 1, 2, 3]] {
        let versions = order.map(|it| versions[it].clone());
        check(&versions.clone().map(|it| (codec(Format::Avro, root(it.0)), it.1, it.2)));
        check(&versions.map(|it| (avro(&[("x", root(it.0))]), json!({ "x": it.1 }), it.3)));
    }
    let columns = check(&[
        (proto("A { int32 a = 1; }"), json!({ "a": 1 }), "b=1"),
        (proto("A { int32 b = 1; reserved \"a\"; }"), json!({ "b": 2 }), "b=2"),
        (proto("A { int32 a = 2; int32 b = 1; }"), json!({ "b": 3, "a": 4 }), "b=3 a=4"),
        (proto("A { int32 a = 2; }"), json!({ "a": 5 }), "a=5"),
    ]);
    assert_eq!(columns.property(), include_str!("../../golden/columns-v1-reuse.json").trim_end());
}

#[test]
fn a_row_has_an_error_if_its_field_may_belong_to_another_column() {
    let version = |fields: &[(&str, &[&str])]| {
        let fields =
            fields.iter().map(|it| json!({ "name": it.0, "type": "int", "aliases": it.1 }));
        let fields = Vec::from_iter(fields);
        codec(Format::Avro, json!({ "type": "record", "name": "R", "fields": fields }))
    };
    let swapped = [version(&[("a", &[]), ("b", &[])]), version(&[("b", &["a"]), ("a", &["b"])])];
    let reused = [version(&[("b", &["a"]), ("a", &[])]), version(&[("a", &[])])];
    let many = Vec::from_iter("c d e f g h i j k l m n o p q r a".split(' '));
    let aliased = [version(&[("a", &[]), ("b", &many[..16])]), version(&[("z", &many)])];
    for (versions, last) in [(swapped, &[2, 4][..]), (reused, &[2]), (aliased, &[2])] {
        let columns = evolved(versions.iter());
        let is_whole = |codec: &Arc<dyn Codec>, payload| {
            let budget = &mut Budget::default();
            let plan = columns.plan(Some(codec.shape())).unwrap();
            let value = codec.decode(payload, budget).unwrap();
            let row = row(0, Content::Value(&plan, codec.shape(), &value));
            Writer::new(&columns).unwrap().push(&row, budget).unwrap()
        };
        assert!(is_whole(&versions[0], &[2, 4][..]));
        assert!(!is_whole(&versions[1], last));
    }
}
