"""Generates Pulsar schemas of all types for schema_histories.py: each a small change of an earlier one, some invalid."""

import base64
import copy
import json
from dataclasses import dataclass, replace
from random import Random

from pulsar_wire import encode

NUMBERS = {"NONE": 0, "STRING": 1, "JSON": 2, "PROTOBUF": 3, "AVRO": 4, "BOOLEAN": 5, "INT32": 8, "INT64": 9}
NUMBERS |= {"TIMESTAMP": 14, "KEY_VALUE": 15, "INSTANT": 16, "PROTOBUF_NATIVE": 20, "AUTO_CONSUME": 21, "EXTERNAL": 22}
STRUCTS = ["AVRO", "JSON", "PROTOBUF"]
KINDS = [*NUMBERS, *["AVRO"] * 12, *["KEY_VALUE"] * 6, *["JSON", "PROTOBUF_NATIVE"] * 3]

PLACE = {"type": "record", "name": "Place", "fields": [{"name": "x", "type": "int"}]}
SIZE = {"type": "enum", "name": "Size", "symbols": ["S", "M"]}
# Types that may replace each other, with their defaults.
FAMILIES = [
    [("int", 0), ("int", 1), ("long", 0), ("double", 0.5), ({"type": "int"}, 0), (["null", "int"], None)],
    [("long", 0), ({"type": "long", "logicalType": "timestamp-millis"}, 0), (["null", "long", "string"], None)],
    [("string", ""), ("bytes", ""), ({"type": "string", "avro.java.string": "String"}, ""), (["string", "null"], "")],
    [(SIZE, "S"), (SIZE | {"symbols": ["S"]}, "S"), (SIZE | {"default": "M"}, "S"), (SIZE | {"name": "Fit"}, "S")],
    [(PLACE, {"x": 0}), (PLACE | {"name": "Spot"}, {"x": 0}), (["null", PLACE], None), (PLACE | {"fields": []}, {})],
    [({"type": "array", "items": it}, []) for it in ("int", "long", "string")]
    + [({"type": "map", "values": "int"}, {})],
    [({"type": "fixed", "name": name, "size": size}, "a" * size) for name, size in [("Id", 2), ("Id", 3), ("No", 2)]],
]
ODD = ["{", "", '"string"', '["null","int"]', '{"type":"record","name":"A"}', '{"type":"object","properties":{}}']


@dataclass(frozen=True)
class Schema:
    kind: str
    text: str = ""
    record: dict | None = None
    parts: tuple[Schema, ...] = ()
    encoding: str = "INLINE"

    def __repr__(self) -> str:
        return f"{self.kind} {self.parts or self.text}"

    def properties(self) -> dict[str, str]:
        said = {"kv.encoding.type" if self.parts else "note": self.encoding}
        for side, part in zip(("key", "value"), self.parts):
            said |= {f"{side}.schema.name": side, f"{side}.schema.type": part.kind}
            said[f"{side}.schema.properties"] = '{"by":"test"}'
        return said

    def command(self) -> dict:
        data = b"".join(len(it.text).to_bytes(4, "big") + it.text.encode() for it in self.parts) or self.text
        return {1: "s", 3: data, 4: NUMBERS[self.kind], 5: [{1: k, 2: v} for k, v in self.properties().items()]}

    def body(self) -> dict:
        halves = [f'"{side}":' + (it.text or '""') for side, it in zip(("key", "value"), self.parts)]
        text = "{" + ",".join(halves) + "}" if halves else self.text
        return {"type": self.kind, "schema": text, "properties": self.properties()}


def changed_record(random: Random, record: dict | None) -> dict:
    record = copy.deepcopy(record or {"type": "record", "name": "Order", "fields": [{"name": "f0", "type": "int"}]})
    fields = {int(it["name"][1:]): it for it in record["fields"]}
    family = random.choice([*fields, random.randrange(len(FAMILIES))])
    change = random.randrange(10)
    if change < 5 or family not in fields:
        kind, default = random.choice(FAMILIES[family])
        fields[family] = {"name": f"f{family}", "type": kind} | ({"default": default} if random.random() < 0.7 else {})
    elif change == 5:
        del fields[family]
    elif change == 6:
        renamed = {"name": f"g{family}", "aliases": [f"f{family}"]}
        fields[family] |= random.choice([renamed, {"doc": "d"}, {"aliases": ["z"]}, {"order": "ignore"}, {"own": 1}])
    elif change == 7:
        record |= random.choice([{"name": "Sale"}, {"namespace": "eu"}, {"doc": "d"}, {"aliases": ["Old"]}, {"a": 1}])
    elif change == 8:
        fields = dict(reversed(fields.items()))
    return record | {"fields": list(fields.values())}


def native(random: Random) -> str:
    field = {1: "id", 3: 1, 4: 1, 5: random.choice([3, 5, 9])}
    file = {1: "shop.proto", 2: "shop", 4: [{1: "Order", 2: field, 3: {1: "Line"}}, {1: "Sale"}], 12: "proto3"}
    return json.dumps(
        {
            "fileDescriptorSet": base64.b64encode(encode({1: file})).decode(),
            "rootMessageTypeName": "shop." + random.choice(["Order"] * 6 + ["Sale", "Order.Line", "Absent"]),
            "rootFileDescriptorName": "shop.proto",
        }
    )


def first(random: Random) -> Schema:
    kind = random.choice(KINDS)
    if kind != "KEY_VALUE":
        return changed(random, Schema(kind))
    kinds = [random.choice(["STRING", "AVRO", "INT32", "BYTES"]), random.choice(["AVRO", "AVRO", "JSON", "STRING"])]
    return Schema(kind, parts=tuple(changed(random, Schema(it), False) for it in kinds))


def changed(random: Random, schema: Schema, may_be_odd: bool = True) -> Schema:
    if schema.parts:
        parts = tuple(changed(random, it, False) if random.random() < 0.5 else it for it in schema.parts)
        return replace(schema, parts=parts, encoding=random.choice(["INLINE", "SEPARATED"]))
    if may_be_odd and random.random() < 0.06:
        return replace(schema, text=random.choice(ODD))
    if schema.kind in STRUCTS:
        record = changed_record(random, schema.record)
        style = random.choice([{"separators": (",", ":")}, {"sort_keys": True}])
        return Schema(schema.kind, json.dumps(record, **style), record)
    if schema.kind == "STRING" and may_be_odd:
        return Schema(schema.kind, random.choice(["", "", "null"]))
    return Schema(schema.kind, native(random) if schema.kind == "PROTOBUF_NATIVE" else "")
