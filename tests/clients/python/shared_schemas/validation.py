"""Cases of `thetis.schema.validation`, and of records as JSON."""

import base64
import json
import socket
import struct
import tempfile

import clients as c
import kafka
import pulsar
import websocket
from clients import NEW, OLD, same
from confluent_kafka import KafkaError

VALUE = "thetis.schema.validation=value"


def decoded(topic: str) -> list:
    return [json.loads(it or "null") for it in c.thetis("consume", topic, "--decode").splitlines()]


def text(line: str, data: bytes | None = None) -> str:
    host, port = c.NODES[0]["text"].split(":")
    body = line.encode() if data is None else f"{line} {len(data)}\n".encode() + data
    with socket.create_connection((host, int(port)), c.WAIT) as connection, connection.makefile("rb") as replies:
        connection.sendall(struct.pack("<I", len(body)) + body)
        return replies.read(struct.unpack("<I", replies.read(4))[0]).decode()


def kafka_producers_go_on() -> None:
    topic = c.create("checked", VALUE)
    good = [c.serialized(topic, c.avro(OLD, conf), {"id": 1}) for conf in [{}, c.IN_HEADER]]
    cut = {"value": good[0]["value"][:5]}
    producer = c.kafka_producer({"compression.type": "gzip"})
    # This client shows the text of an error.
    telling = kafka.KafkaProducer(bootstrap_servers=c.KAFKA["bootstrap.servers"], enable_idempotence=False)
    for bad, words in [
        (cut, "does not fit AVRO schema"),
        ({"value": b"plain"}, "names no schema"),
        ({"value": b"\0\x7f\0\0\1?"}, "not in the registry"),
        (c.serialized("other", c.avro(NEW), {"id": 1, "note": ""}), f"not in the subject {topic}-value"),
    ]:
        assert words in (why := c.refusal(lambda it=bad: telling.send(topic, **it).get(c.WAIT))), why
    telling.close()
    same(c.attempt(producer, topic, good), [])
    same([it.code() for it in c.attempt(producer, topic, [cut])], [KafkaError.INVALID_RECORD])
    same(c.attempt(producer, topic, good), [])

    producer = c.kafka_producer({"transactional.id": topic})
    producer.init_transactions(c.WAIT)
    producer.begin_transaction()
    same(c.attempt(producer, topic, good), [])
    assert c.attempt(producer, topic, [cut])
    producer.abort_transaction(c.WAIT)
    producer.begin_transaction()
    # This client skips the refused sequence numbers, and begins a new epoch only when it is told so, as with Kafka.
    if c.attempt(producer, topic, [{"key": "tombstone"}]):
        producer.abort_transaction(c.WAIT)
        producer.begin_transaction()
        same(c.attempt(producer, topic, [{"key": "tombstone"}]), [])
    producer.commit_transaction(c.WAIT)
    same([it.value() for it in c.fetch(topic, 5)], [it["value"] for it in good] * 2 + [None])


class Careless(pulsar.schema.AvroSchema):
    def encode(self, value: dict) -> bytes:
        return super().encode(value)[: -1 if value["id"] < 0 else None]


def pulsar_producers_go_on() -> None:
    topic = c.create("checked-pulsar", VALUE)
    written = []
    for note, options in [("a", {}), ("b", {"batching_enabled": True}), ("c" * 300_000, {"chunking_enabled": True})]:
        producer = c.pulsar_producer(topic, Careless(None, NEW), **options)
        assert "Checksum" in c.refusal(lambda to=producer, it=note: to.send({"note": it, "id": -1}))
        written.append({"note": note, "id": 1})
        producer.send(written[-1])

    address = f"ws://{c.NODES[0]['http']}/ws/v2/producer/persistent/public/default/{topic}"
    connection = websocket.create_connection(address, c.WAIT, suppress_origin=True)
    for payload, words in [(b"\2w", "does not fit version 0"), (b"\2w\4", '"ok"')]:
        connection.send(json.dumps({"payload": base64.b64encode(payload).decode()}))
        assert words in (reply := connection.recv()), reply
    written.append({"note": "w", "id": 2})
    same(c.values(c.subscribe(topic, c.typed(NEW)), 4), written)
    same(decoded(topic), written)
    same([it.value() for it in c.fetch(topic, 4)], [c.typed(NEW).encode(it) for it in written])


def topic_of_plain_records() -> None:
    topic = "plain"
    same(text(f"REGISTER {topic}"), "OK")
    c.configure(topic, "thetis.schema.validation", "value")
    c.configure(topic, "thetis.schema.shared", "true")
    good = c.serialized(topic, c.avro(OLD), {"id": 1})["value"]
    assert (reply := text(f"APPEND {topic}", good[:5])).startswith("ERR invalid nothing was stored"), reply
    assert "names no schema" in text(f"PUT {topic} hello")
    assert text(f"APPEND {topic}", good).startswith("OK 0 1")
    c.pulsar_producer(topic, c.typed(OLD)).send({"id": 2})
    same(c.deserialized(c.fetch(topic, 2)), [{"id": 1}, {"id": 2}])
    same(c.values(c.subscribe(topic, c.typed(OLD)), 2), [{"id": 1}, {"id": 2}])


def commands_and_api() -> None:
    topic = c.create("by-hand", "thetis.schema.validation=key-and-value")
    path = f"/api/v1/topics/{topic}"
    assert f"{topic}-value has no schema" in c.thetis("produce", topic, "--encode", fails=True)
    for side, schema in [("key", OLD), ("value", NEW)]:
        c.http("POST", "registry", f"/subjects/{topic}-{side}/versions", {"schema": json.dumps(schema)})
    for flags, line, words in [
        ([], "{}", "value names no schema"),
        (["--encode"], '{"id": "one"}', "does not fit"),
        (["--encode", "--key=k"], '{"id": 1}', "key names no schema"),
    ]:
        assert words in (why := c.thetis("produce", topic, *flags, stdin=line, fails=True)), why
    c.thetis("produce", topic, "--encode", "--encode-key", "-K|", stdin='{"id": 7}|{"id": 4711}')
    records = [{"value": None}, {"value": '{"id": 2, "note": "é"}'}]
    assert "record 1" in c.http("POST", "admin", f"{path}/records", {"records": records}, status=422)["error"]
    c.http("POST", "admin", f"{path}/records", {"records": records, "encode": {}})

    messages = c.fetch(topic, 3)
    written = [{"note": "none", "id": 4711}, None, {"note": "é", "id": 2}]
    same((c.deserialized(messages), decoded(topic)), (written, written))
    same(c.deserialized(messages, side="key"), [{"id": 7}, None, None])
    same(c.thetis("search", topic, "4711").split("\t")[3:], ['{"id":7}', '{"note":"none","id":4711}\n'])
    shown = c.http("GET", "admin", f"{path}/records?offset=2&preview_bytes=10")["items"][0]["value"]["decoded"]
    same((shown["json"], shown["is_cut"]), ('{"note":"', True))


def saved_files() -> None:
    topic = c.create("saved")
    c.http("POST", "registry", f"/subjects/{topic}-value/versions", {"schema": json.dumps(OLD)})

    def load(content: bytes, *flags: str, fails: bool = False) -> str:
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(content)
            return c.thetis("produce", topic, "--encode", "--file", file.name, *flags, fails=fails)

    load('\r\n{"id": 1}\r\n \r\n\ufeff{"id": 2}\r\n\r\n'.encode("utf-16"))
    load('{\n  "id": 3\n}\n'.encode("utf-16"), "--whole")
    for content, parts in [
        (b'{\n  "id": 4\n}\n', ["line 1 is not JSON", "--whole"]),
        (b'[{"id": 4}]', ["line 1 does not fit", "jq -c '.[]'"]),
        (b'{"id": 4}\n"caf\xe9"\n', ["line 2 is not UTF-8", "nothing was written"]),
        (b'\n{"id": 5}\n' * 1_100 + b"?\n", ["line 2201 is", "1000 records were written, none from line 2001 on"]),
    ]:
        why = load(content, fails=True)
        assert all(it in why for it in parts), why
        assert "nothing was changed" not in why, why
    same([it["id"] for it in decoded(topic)], [1, 2, 3] + [5] * 1_000)
    assert "cannot compare" in c.thetis("search", topic, "--where", "value.id > 2024-05-04", fails=True)


CASES = [kafka_producers_go_on, pulsar_producers_go_on, topic_of_plain_records, commands_and_api, saved_files]
