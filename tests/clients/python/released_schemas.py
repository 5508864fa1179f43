"""The part of released_protocols.py for the schema registry and for Iceberg tables."""

import json
import struct

import fastavro
from confluent_kafka import Producer

from released import expect
from released_common import api, eventually, expect_part, http, kafka_settings, send


def avro(name, *fields):
    return json.dumps({"type": "record", "name": name, "fields": fields})


def reference(name, subject):
    return [{"name": name, "subject": subject, "version": 1}]


ITEM = {"name": "item", "type": "string"}
NOTE = {"name": "note", "type": "string", "default": ""}
SALE = {"schema": avro("Sale", ITEM, NOTE), "metadata": {"properties": {"team": "red"}}}
PROTO_MONEY = 'syntax = "proto3"; message Money { int64 cents = 1; }'
PROTO_BILL = 'syntax = "proto3"; import "money.proto"; message Bill { Money sum = 1; }'
# In this order: ids count from 1, and a reference needs its subject.
REGISTRATIONS = [
    ("sales-value", {"schema": avro("Sale", ITEM)}),
    ("sales-value", SALE),
    (
        "basket",
        {"schema": avro("Basket", {"name": "sale", "type": "Sale"}), "references": reference("Sale", "sales-value")},
    ),
    ("money", {"schemaType": "PROTOBUF", "schema": PROTO_MONEY}),
    ("bill", {"schemaType": "PROTOBUF", "schema": PROTO_BILL, "references": reference("money.proto", "money")}),
    ("name", {"schemaType": "JSON", "schema": '{"type": "string"}'}),
    ("guest", {"schemaType": "JSON", "schema": '{"$ref": "name.json"}', "references": reference("name.json", "name")}),
    ("hidden", {"schema": '"int"'}),
    ("gone", {"schema": '"long"'}),
]
REGISTRY_CHANGES = [
    *[("POST", f"/subjects/{subject}/versions", schema) for subject, schema in REGISTRATIONS],
    ("POST", "/subjects/:.other:name/versions", {"schema": '"string"'}),
    ("DELETE", "/subjects/hidden", None),
    ("DELETE", "/subjects/gone", None),
    ("DELETE", "/subjects/gone?permanent=true", None),
    ("PUT", "/config", {"compatibility": "FORWARD"}),
    ("PUT", "/config/sales-value", {"compatibility": "FULL_TRANSITIVE"}),
    ("PUT", "/mode/money", {"mode": "READONLY"}),
]
REGISTRY_QUESTIONS = [
    "/subjects",
    "/subjects?deleted=true",
    "/schemas?deleted=true",
    "/contexts",
    "/subjects/:.other:name/versions/1",
    "/subjects/money/versions/1/referencedby",
    "/config",
    "/config/sales-value",
    "/mode/money",
    *[f"/schemas/ids/{number}" for number in range(1, len(REGISTRATIONS))],
]


def registry(node, method, path, body=None):
    status, response = http(node.registry, method, path, body)
    expect(status, 200, f"{method} {path}: {response}")
    return response


def write_registry(node):
    for method, path, body in REGISTRY_CHANGES:
        registry(node, method, path, body)
    return {path: registry(node, "GET", path) for path in REGISTRY_QUESTIONS}


def check_registry(node, wanted, round_):
    for path, response in wanted.items():
        expect_part(registry(node, "GET", path), response, path)
    expect(registry(node, "POST", "/subjects/sales-value/versions", SALE)["id"], 2, "the id of a known schema")
    for method, path, body, code in [
        # Only the subject's own level refuses a new field without a default.
        ("POST", "/subjects/sales-value/versions", {"schema": avro("Sale", ITEM, {"name": "n", "type": "int"})}, 409),
        ("DELETE", "/subjects/money", None, 42205),
        ("DELETE", "/subjects/name", None, 42206),
        ("GET", f"/schemas/ids/{len(REGISTRATIONS)}", None, 40403),
    ]:
        expect(http(node.registry, method, path, body)[1].get("error_code"), code, f"{method} {path}")
    new = registry(node, "POST", "/subjects/later/versions", {"schema": avro(f"Later{round_}")})
    expect(new["id"], len(REGISTRATIONS) + 1 + round_, "the id after that of a deleted schema")
    registry(node, "DELETE", "/subjects/later")
    registry(node, "DELETE", "/subjects/later?permanent=true")


# Tables

TABLE = {"thetis.table.interval.ms": "100"}
SALES = TABLE | {"thetis.table": "schema", "thetis.schema.validation": "value"}
STOCK = TABLE | {"thetis.table": "raw", "cleanup.policy": "compact"}
DATA, POSITION_DELETES = 0, 1
DELETED_ENTRY = 2


def sell(node, count):
    """Appends records of the first schema of `sales-value`."""
    item = b"\x06tea"
    send(Producer(kafka_settings(node)), "sales", [(0, None, struct.pack(">bI", 0, 1) + item)] * count)


def stock(node, values):
    send(Producer(kafka_settings(node)), "stock", [(0, key, value) for key, value in values.items()])


def read_avro(location):
    with open(location.removeprefix("file://"), "rb") as file:
        return list(fastavro.reader(file))


def caught_up(node, topic):
    """Once the table has all records of its topic: its metadata and its live files, as a query engine finds them."""
    end = api(node, "GET", f"/topics/{topic}/partitions")["items"][0]["log"]["end"]

    def has_all():
        table = api(node, "GET", f"/tables/{topic}")
        return [partition["next_offset"] for partition in table["partitions"]] == [end] and table

    table = eventually(f"the table of {topic} has offset {end - 1}", has_all)
    expect([table["bad_records"], table["lost_records"]], [0, 0], f"bad and lost records of {topic}")
    metadata = http(node.admin, "GET", f"/iceberg/v1/namespaces/thetis/tables/{topic}")[1]["metadata"]
    (snapshot,) = (it for it in metadata["snapshots"] if it["snapshot-id"] == metadata["current-snapshot-id"])
    manifests = read_avro(snapshot["manifest-list"])
    entries = [entry for manifest in manifests for entry in read_avro(manifest["manifest_path"])]
    files = [entry["data_file"] for entry in entries if entry["status"] != DELETED_ENTRY]
    for file in files:
        with open(file["file_path"].removeprefix("file://"), "rb") as parquet:
            expect(len(parquet.read()), file["file_size_in_bytes"], file["file_path"])
    return metadata, files


def identity(metadata):
    """A table that was created again has another UUID, and one that began again another generation."""
    return [metadata["table-uuid"], json.loads(metadata["properties"]["thetis.progress"])["generation"]]


def rows(files):
    counts = {DATA: 0, POSITION_DELETES: 0}
    for file in files:
        counts[file["content"]] += file["record_count"]
    return counts[DATA] - counts[POSITION_DELETES]


def offsets(metadata, files):
    """The offsets in a table of one partition without deletes, from the bounds of its files."""
    (columns,) = (field["type"]["fields"] for field in metadata["schemas"][-1]["fields"] if field["name"] == "_thetis")
    (column,) = (field["id"] for field in columns if field["name"] == "offset")

    def bound(bounds):
        return next(struct.unpack("<q", it["value"])[0] for it in bounds if it["key"] == column)

    ranges = [range(bound(file["lower_bounds"]), bound(file["upper_bounds"]) + 1) for file in files]
    return sorted(offset for offsets in ranges for offset in offsets)


def write_tables(node):
    api(node, "POST", "/topics", {"name": "sales", "partitions": 1, "settings": SALES})
    api(node, "POST", "/topics", {"name": "stock", "partitions": 1, "settings": STOCK})
    for values in [{f"key {key}": "first" for key in range(20)}, {"key 0": "second", "key 1": None}]:
        sell(node, 10)
        stock(node, values)
        tables = {topic: identity(caught_up(node, topic)[0]) for topic in ["sales", "stock"]}
    # The kill comes before these are in the table.
    api(node, "PATCH", "/topics/sales", {"settings": {"thetis.table.interval.ms": "3600000"}})
    sell(node, 5)
    return {"identities": tables, "sales": 25, "stock": 19}


def check_tables(node, wanted, round_):
    api(node, "PATCH", "/topics/sales", {"settings": TABLE})
    invalid = http(node.admin, "POST", "/api/v1/topics/sales/records", {"records": [{"value": "no schema"}]})
    expect(invalid[0] in range(400, 500), True, f"a record without a schema is refused: {invalid}")
    sell(node, 1)
    metadata, files = caught_up(node, "sales")
    count = wanted["sales"] + round_ + 1
    expect(identity(metadata), wanted["identities"]["sales"], "the table of sales")
    expect([rows(files), offsets(metadata, files)], [count, list(range(count))], "the rows of sales")
    # Each replaces or deletes a row in a file of the release.
    stock(node, {f"key {10 + round_}": "later", f"key {2 + round_}": None})
    metadata, files = caught_up(node, "stock")
    expect(identity(metadata), wanted["identities"]["stock"], "the table of stock")
    expect(rows(files), wanted["stock"] - round_ - 1, "the rows of stock")


# A copy of a database table

ID = {"field": "id", "type": "int32", "optional": False}
CUSTOMER = {"type": "struct", "optional": True, "fields": [ID, {"field": "name", "type": "string", "optional": True}]}
CHANGE = [CUSTOMER | {"field": "before"}, CUSTOMER | {"field": "after"}, {"field": "op", "type": "string"}]


def change_customers(node, changes):
    """Appends an event of Debezium for each operation and id, in the JSON of Kafka Connect."""

    def encoded(name, fields, payload):
        schema = {"type": "struct", "name": f"shop.customers.{name}", "fields": fields}
        return json.dumps({"schema": schema, "payload": payload})

    def event(operation, id_):
        row = {"before" if operation == "d" else "after": {"id": id_, "name": operation}}
        value = {"before": None, "after": None, "op": operation} | row
        return 0, encoded("Key", [ID], {"id": id_}), encoded("Envelope", CHANGE, value)

    send(Producer(kafka_settings(node)), "customers", [event(*change) for change in changes])
    metadata, files = caught_up(node, "customers")
    return {"identity": identity(metadata), "columns": metadata["schemas"][-1]["fields"], "rows": rows(files)}


def write_cdc(node):
    api(node, "POST", "/topics", {"name": "customers", "partitions": 1, "settings": TABLE | {"thetis.table": "cdc"}})
    change_customers(node, [("c", id_) for id_ in range(20)])
    table = change_customers(node, [("u", 0), ("d", 1)])
    expect(table["rows"], 19, "the rows of customers")
    return table


def check_cdc(node, wanted, round_):
    # Each replaces or deletes a row in a file of the release.
    table = change_customers(node, [("u", 10 + round_), ("d", 2 + round_)])
    # `_thetis` gains two optional members at its end.
    members, before = (it["columns"][-1]["type"]["fields"] for it in [table, wanted])
    expect([(it["name"], it["required"]) for it in members[-2:]], [("source", False), ("note", False)], "_thetis")
    del members[len(before) :]
    expect_part(table, wanted | {"rows": wanted["rows"] - round_ - 1}, "the table of customers")
