"""The rows that a table must have: what a read_committed consumer gets, decoded by Python's own libraries.

The form of a row is that of tests/e2e/tables/readers.rs.
"""

import base64
import datetime
import functools
import io
import json
import time
import uuid
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any

import confluent_kafka as kafka
import fastavro
import versions
from confluent_kafka.schema_registry import SchemaRegistryClient
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError, Message

UNKNOWN_ID = 2**31 - 1


def plain(value: Any) -> Any:
    if isinstance(value, Message):
        return plain_message(value)
    if isinstance(value, dict):
        return {key: plain(member) for key, member in value.items()}
    if isinstance(value, list):
        return [plain(element) for element in value]
    if isinstance(value, datetime.datetime):
        return (value - versions.EPOCH) // datetime.timedelta(microseconds=1)
    if isinstance(value, Decimal | uuid.UUID):
        return str(value)
    return value.decode("latin-1") if isinstance(value, bytes) else value


def plain_message(message: Message) -> Any:
    if message.DESCRIPTOR.name == "Timestamp":
        return message.ToMicroseconds()
    members = {}
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if field.is_repeated:
            members[field.name] = list(value)
        elif not field.has_presence or message.HasField(field.name):
            members[field.name] = Decimal(value) if field.type == field.TYPE_UINT64 else value
    return plain(members)


@functools.cache
def decoder(registry: SchemaRegistryClient, schema_id: int) -> Callable[[bytes], Any]:
    schema = registry.get_schema(schema_id, fmt="serialized")
    if schema.schema_type == "JSON":
        return json.loads
    if schema.schema_type == "PROTOBUF":
        message = versions.first_class(FileDescriptorProto.FromString(base64.b64decode(schema.schema_str)))
        return lambda payload: message.FromString(payload[1:])
    parsed = fastavro.parse_schema(json.loads(schema.schema_str))
    return lambda payload: fastavro.schemaless_reader(io.BytesIO(payload), parsed)


def columns(registry: SchemaRegistryClient, value: bytes) -> dict[str, Any] | None:
    """None if the value cannot be decoded."""
    if value[0] != 0:
        return {"value": value}
    schema_id = int.from_bytes(value[1:5], "big")
    if schema_id == UNKNOWN_ID:
        return None
    decode = decoder(registry, schema_id)
    try:
        decoded = plain(decode(value[5:]))
    except DecodeError, EOFError, IndexError, ValueError:
        return None
    # A column keeps its name when its field is renamed.
    return {"name" if name == "title" else name: member for name, member in decoded.items()}


def row(registry: SchemaRegistryClient, record: kafka.Message) -> dict[str, Any]:
    value = record.value()
    envelope = {
        "partition": record.partition(),
        "offset": record.offset(),
        "timestamp": record.timestamp()[1] * 1000,
        "key": record.key(),
        "headers": [{"key": key, "value": content} for key, content in record.headers() or []],
        "error": None,
        "raw": None,
    }
    decoded = {"value": value} if value is None or record.topic() == "text" else columns(registry, value)
    if decoded is None:
        envelope |= {"error": True, "raw": value}
    return plain({"_thetis": envelope} | (decoded or {}))


def end_of(consumer: kafka.Consumer, place: kafka.TopicPartition) -> int:
    """The client does not ask again when the partition has just moved."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return consumer.get_watermark_offsets(place, 60)[1]
        except kafka.KafkaException:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)
        consumer.list_topics(place.topic, 60)


def records(bootstrap: str, partitions: dict[str, int]) -> Iterator[kafka.Message]:
    """All committed records. Waits until no transaction is open."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "judge", "enable.auto.commit": False}
    places = [kafka.TopicPartition(topic, index, 0) for topic, count in partitions.items() for index in range(count)]
    uncommitted = kafka.Consumer(settings | {"isolation.level": "read_uncommitted"})
    ends = {(place.topic, place.partition): end_of(uncommitted, place) for place in places}
    uncommitted.close()
    consumer = kafka.Consumer(settings | {"isolation.level": "read_committed", "enable.partition.eof": True})
    consumer.assign(places)
    while ends:
        record = consumer.poll(120)
        assert record is not None, f"the consumer does not reach {ends}"
        place = (record.topic(), record.partition())
        if not record.error():
            yield record
        elif record.error().code() == kafka.KafkaError._PARTITION_EOF and record.offset() >= ends.get(place, 0):
            ends.pop(place, None)
    consumer.close()


def tables(bootstrap: str, registry: SchemaRegistryClient, partitions: dict[str, int]) -> dict[str, list[Any]]:
    kept = {topic: {} for topic in partitions}
    for record in records(bootstrap, partitions):
        is_compacted = record.topic() == "latest"
        identity = (record.partition(), record.key() if is_compacted else record.offset())
        kept[record.topic()][identity] = row(registry, record)
        if is_compacted and record.value() is None:
            del kept[record.topic()][identity]
    return {topic: list(rows.values()) for topic, rows in kept.items()}
