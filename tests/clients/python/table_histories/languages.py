"""The types of each schema language, and a record as its schema, its bytes, and what the language's own library decodes."""

import base64
import io
import json
import struct
import uuid
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import ClassVar

import fastavro
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND = timedelta(microseconds=1)
Proto = descriptor_pb2.FieldDescriptorProto


@dataclass
class Field:
    name: str
    # The name of a type, or the fields of a struct.
    type: str | list[Field]
    number: int
    is_list: bool = False
    # Its earlier names, if this version declares the rename.
    aliases: list[str] = field(default_factory=list)


@dataclass
class Type:
    """`make` gives a value for a number, and `read` what a table shows for the decoded value. Columns do not mix units."""

    schema: object
    make: object = int
    read: object = lambda value: value
    unit: str = ""


def debezium(name, schema):
    return schema | {
        "connect.name" if schema["type"] in ("int", "long", "string") else "title": f"io.debezium.time.{name}"
    }


def counts(int_type, long_type):
    return {
        "ms": Type(debezium("Timestamp", long_type), read=lambda it: it * 1000, unit="local"),
        "us": Type(debezium("MicroTimestamp", long_type), unit="local"),
        "ns": Type(debezium("NanoTimestamp", long_type), lambda n: n * 1000, lambda it: it // 1000, "local"),
        "days": Type(debezium("Date", int_type), unit="days"),
        "micros": Type(debezium("MicroDuration", long_type), unit="micros"),
        "nanos": Type(debezium("NanoDuration", long_type), unit="nanos"),
    }


def instant(logical, micros):
    schema = {"type": "long", "logicalType": logical}
    return Type(schema, lambda n: EPOCH + n * micros * MICROSECOND, lambda it: (it - EPOCH) // MICROSECOND, "instant")


def decimal(precision, scale):
    schema = {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}
    return Type(schema, lambda n: Decimal(n).scaleb(-scale), lambda it: f"{it:f}")


def connect_decimal(scale):
    schema = {
        "type": "number",
        "title": "org.apache.kafka.connect.data.Decimal",
        "connect.parameters": {"scale": str(scale)},
    }

    def read(text):
        return f"{Decimal(int.from_bytes(base64.b64decode(text), signed=True)).scaleb(-scale):f}"

    return Type(schema, lambda n: base64.b64encode(n.to_bytes(4)).decode(), read)


def text(number):
    return f"text {number}"


def half(number):
    return number + 0.5


def binary(schema):
    return Type(schema, lambda n: b"\xff%d" % n, lambda it: it.decode("latin-1"))


class Avro:
    name = "AVRO"
    types = counts({"type": "int"}, {"type": "long"}) | {
        "int": Type("int"),
        "long": Type("long", lambda n: n << 33),
        "float": Type("float", half),
        "double": Type("double", half),
        "string": Type("string", text),
        "bytes": binary("bytes"),
        "uuid": Type({"type": "string", "logicalType": "uuid"}, lambda n: uuid.UUID(int=n), str),
        "date": Type(
            {"type": "int", "logicalType": "date"}, date.fromordinal, lambda it: (it - EPOCH.date()).days, "days"
        ),
        "instant ms": instant("timestamp-millis", 1000),
        "instant us": instant("timestamp-micros", 1),
        "instant ns": Type({"type": "long", "logicalType": "timestamp-nanos"}, unit="instant ns"),
        **{f"decimal {it}": decimal(*it) for it in [(8, 2), (20, 2), (20, 4), (50, 2), (50, 4)]},
    }

    def __init__(self, fields):
        self.schema = self.record(fields, "Row")
        self.text = json.dumps(self.schema)

    def record(self, fields, name):
        def kind(it):
            one = (
                self.record(it.type, f"{name}_{it.number}") if isinstance(it.type, list) else self.types[it.type].schema
            )
            return ["null", {"type": "array", "items": one} if it.is_list else one]

        members = [{"name": it.name, "type": kind(it), "default": None, "aliases": it.aliases} for it in fields]
        return {"type": "record", "name": name, "fields": members}

    def encode(self, schema_id, value):
        payload = io.BytesIO()
        fastavro.schemaless_writer(payload, self.schema, value)
        decoded = fastavro.schemaless_reader(io.BytesIO(payload.getvalue()), self.schema)
        return struct.pack(">bI", 0, schema_id) + payload.getvalue(), decoded


class Json:
    name = "JSON"
    types = counts({"type": "integer"}, {"type": "integer"}) | {
        "int": Type({"type": "integer"}),
        "double": Type({"type": "number"}, half),
        "string": Type({"type": "string"}, text),
        "decimal 2": connect_decimal(2),
        "decimal 4": connect_decimal(4),
    }

    def __init__(self, fields):
        self.text = json.dumps(self.record(fields))

    def record(self, fields):
        def kind(it):
            one = self.record(it.type) if isinstance(it.type, list) else self.types[it.type].schema
            return {"oneOf": [{"type": "null"}, {"type": "array", "items": one} if it.is_list else one]}

        return {"type": "object", "properties": {it.name: kind(it) for it in fields}, "additionalProperties": False}

    def encode(self, schema_id, value):
        payload = json.dumps(value).encode()
        return struct.pack(">bI", 0, schema_id) + payload, json.loads(payload)


class Protobuf:
    name = "PROTOBUF"
    types: ClassVar = {
        "int": Type(Proto.TYPE_INT32),
        "long": Type(Proto.TYPE_INT64, lambda n: n << 33),
        "zigzag": Type(Proto.TYPE_SINT64, lambda n: -n),
        "unsigned": Type(Proto.TYPE_UINT64, lambda n: (1 << 63) + n, str),
        "float": Type(Proto.TYPE_FLOAT, half),
        "double": Type(Proto.TYPE_DOUBLE, half),
        "string": Type(Proto.TYPE_STRING, text),
        "bytes": binary(Proto.TYPE_BYTES),
        "instant": Type(Proto.TYPE_MESSAGE, lambda n: {"seconds": n}, lambda it: it.ToMicroseconds(), "instant"),
    }

    def __init__(self, fields):
        file = descriptor_pb2.FileDescriptorProto(name="row.proto", syntax="proto3")
        file.dependency.append(timestamp_pb2.DESCRIPTOR.name)
        self.fill(file.message_type.add(name="Row"), ".Row", fields)
        self.text = base64.b64encode(file.SerializeToString()).decode()
        pool = descriptor_pool.DescriptorPool()
        pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
        row = pool.AddSerializedFile(file.SerializeToString()).message_types_by_name["Row"]
        self.message = message_factory.GetMessageClass(row)

    def fill(self, message, path, fields):
        message.reserved_name.extend({alias for it in fields for alias in it.aliases} - {it.name for it in fields})
        for it in fields:
            label = Proto.LABEL_REPEATED if it.is_list else Proto.LABEL_OPTIONAL
            added = message.field.add(name=it.name, number=it.number, label=label, type=Proto.TYPE_MESSAGE)
            if isinstance(it.type, list):
                added.type_name = f"{path}.Of{it.number}"
                self.fill(message.nested_type.add(name=f"Of{it.number}"), added.type_name, it.type)
            elif it.type == "instant":
                added.type_name = ".google.protobuf.Timestamp"
            else:
                added.type = self.types[it.type].schema

    def encode(self, schema_id, value):
        payload = self.message(**value).SerializeToString()
        return struct.pack(">bIb", 0, schema_id, 0) + payload, self.message.FromString(payload)
