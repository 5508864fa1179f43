"""Records that are small as they are stored and costly to decode, in each schema language: validated, translated, made
into tables, viewed, searched and downloaded."""

import json
import time
from dataclasses import dataclass

import kafka_wire as kafka
import pulsar_frames as pulsar
from node import MIB, Node, expect
from web import api, at_once, await_tables, call, eventually, register
from zstandard import compress

INVALID_RECORD = 87
PULSAR_JSON, PULSAR_ZSTD, SCHEMA_VERSION = 2, 3, 16
VALIDATED = {"thetis.schema.validation": "value"}
TABLE = {"thetis.table": "schema", "thetis.table.interval.ms": "200"}
# One for each table that is written at a time.
TOPICS = 3
PARTS = 1_900_000


@dataclass(frozen=True)
class Costly:
    language: str
    schema: object
    # Values of the most parts, and of the longest text when they are shown.
    large: tuple[bytes, bytes]
    # A few bytes that are about 16 000 steps.
    slow: bytes


def record(name: str, **types: object) -> dict:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": it} for key, it in types.items()]}


def array(items: object) -> dict:
    return {"type": "array", "items": items}


def avro() -> Costly:
    schema = record("R", parts=array(record("P", n="int")), text="string", slow=array("null"))
    parts = kafka.signed(PARTS) + bytes(PARTS + 3)
    text = b"\0" + kafka.signed(15 * MIB) + b"\1" * 15 * MIB + b"\0"
    return Costly("AVRO", schema, (parts, text), b"\0\0" + kafka.signed(16_000) + b"\0")


def protobuf() -> Costly:
    wide = "".join(f"int32 f{it} = {it};" for it in range(1, 401))
    schema = f"""syntax = "proto3"; message R {{ repeated P parts = 1; string text = 2; repeated W slow = 3; }}
        message P {{ int32 n = 1; }} message W {{ {wide} }}"""
    large = (pulsar.encode((1, b"")) * PARTS, pulsar.encode((2, b"\1" * 15 * MIB)))
    return Costly("PROTOBUF", schema, large, pulsar.encode((3, b"")) * 40)


def json_schema() -> Costly:
    def of(**properties: object) -> dict:
        return {"type": "object", "properties": properties}

    wide = of(**{f"f{it}": {"type": "integer"} for it in range(400)}) | {"anyOf": [{"type": "object"}] * 400}
    schema = of(parts=array(of(n={"type": "integer"})), slow=array(wide))
    parts = b'{"n":0},' * PARTS + b"{}]}"
    return Costly("JSON", schema, (b'{"parts":[' + parts, b'{"free":[' + parts), b'{"slow":[' + b"{}," * 39 + b"{}]}")


def batch(values: list[bytes]) -> bytes:
    records = b"".join(kafka.record(value, index) for index, value in enumerate(values))
    return kafka.batch(compress(records), len(values), kafka.ZSTD)


def client(node: Node) -> kafka.Client:
    return kafka.Client(node.address("kafka"))


def create(node: Node, topic: str, costly: Costly, settings: dict[str, str] | None = None) -> bytes:
    """Returns the prefix of its values."""
    client(node).create_topic(topic, configs=settings)
    return register(node, f"{topic}-value", costly.language, costly.schema)


def store(node: Node, topic: str, costly: Costly, slow_records: int) -> None:
    prefix = create(node, topic, costly)
    batches = [batch([prefix + it]) for it in costly.large] + [batch([prefix + costly.slow] * slow_records)]
    expect(client(node).produce(topic, *batches), 0, "the error of a batch")


def validate(node: Node, costly: Costly) -> None:
    topic = f"validated-{costly.language}"
    prefix = create(node, topic, costly, VALIDATED)
    batches = [batch([prefix + it]) for it in costly.large]
    errors = at_once(lambda it: client(node).produce(topic, it), batches * 4)
    expect(set(errors) - {0, INVALID_RECORD}, set(), "other errors")
    expect(client(node).produce(topic, batch([prefix + costly.slow] * 50)), 0, "the error of a costly batch")
    expect(
        client(node).produce(topic, batch([prefix + costly.slow] * 50_000)), INVALID_RECORD, "the error past the limit"
    )


def translate(node: Node, costly: Costly) -> None:
    topic = f"shared-{costly.language}"
    store(node, topic, costly, 50_000)
    api(node, "PATCH", f"/topics/{topic}", {"settings": {"thetis.schema.shared": "true"}})

    def consume(number: int) -> None:
        consumer = pulsar.Client(node)
        consumer.accepted(pulsar.subscribe(topic, str(number)))
        consumer.accepted(pulsar.flow(1, 1_000), pulsar.MESSAGE)

    at_once(consume, range(8))


def expect_rows(node: Node, topics: list[str], rows: int) -> None:
    for topic in topics:
        api(node, "PATCH", f"/topics/{topic}", {"settings": TABLE})
    await_tables(node)
    for topic in topics:
        expect(api(node, "GET", f"/tables/{topic}")["contents"]["rows"], rows, "the rows of a table")


def tabulate(node: Node, costly: Costly) -> None:
    topics = [f"table-{costly.language}-{it}" for it in range(TOPICS)]
    for topic in topics:
        store(node, topic, costly, 500)
    expect_rows(node, topics, 502)


def view(node: Node, costly: Costly) -> None:
    topic = f"viewed-{costly.language}"
    store(node, topic, costly, 50_000)
    conditions = "+or+".join(["value.parts.n=1"] * 16)
    reads = ("records?limit=1000", "search?query=absent", f"search?where={conditions}")
    pages = [f"{it}&from={end}" for it in reads for end in ("earliest", "latest")]
    values = [f"partitions/0/records/{it}/value?decoded=true" for it in (0, 1)]
    paths = [*pages, *values, "follow?from=earliest"]
    statuses = at_once(lambda it: call(node, "admin", "GET", f"/api/v1/topics/{topic}/{it}")[0], paths * 2)
    expect(set(statuses) - {200, 422, 429, 503}, set(), "other statuses")


def case_conditions(node: Node) -> None:
    """The most conditions on the largest values without a schema, and each limit of `where` exceeded."""
    client(node).create_topic("t")
    for value in (
        b'{"a":[' + b"0," * 30 * MIB + b"0]}",
        b'{"a":' + b"[" * 60 * MIB,
        b'{"a":"' + b"\\n" * 30 * MIB + b'"}',
    ):
        expect(client(node).produce("t", batch([value])), 0, "the error of a batch")

    def search(conditions: str, offset: int = 0) -> int:
        return call(node, "admin", "GET", f"/api/v1/topics/t/search?offset={offset}&where={conditions}")[0]

    most = "+or+".join(["value.a=1"] * 16)
    statuses = at_once(lambda offset: search(most, offset), [0, 1, 2] * 2)
    expect(set(statuses) - {200, 429, 503}, set(), "other statuses")
    too_much = (f"{most}+or+key=1", "value" + ".a" * 17 + "=1", "key=" + "x" * 4_096)
    eventually("they are refused", lambda: [search(it) for it in too_much] == [422, 422, 400])


USES = (validate, translate, tabulate, view)
LANGUAGES = (avro, protobuf, json_schema)
for use in USES:
    for language in LANGUAGES:
        globals()[f"case_{use.__name__}_{language.__name__}"] = lambda node, use=use, it=language: use(node, it())


def case_all_at_once(node: Node) -> None:
    at_once(lambda it: it[0](node, it[1]), [(use, it()) for it in LANGUAGES for use in USES])


def case_json_of_pulsar(node: Node) -> None:
    schema = record("R", parts=["null", array(record("P", n=["null", "int"]))])
    named = pulsar.encode((7, pulsar.encode((1, ""), (3, json.dumps(schema)), (4, PULSAR_JSON))))
    topics = [f"t{it}" for it in range(TOPICS)]

    def produce(topic: str) -> None:
        client(node).create_topic(topic, configs=VALIDATED | {"thetis.schema.shared": "true"})
        producer = pulsar.Client(node)
        producer.accepted(pulsar.producer(topic, more=named), pulsar.PRODUCER_SUCCESS)
        for value in (b'{"parts":[' + b'{"x":0},' * 900_000 + b"{}]}", json_schema().large[1]):
            metadata = pulsar.encode((8, PULSAR_ZSTD), (9, len(value)), (SCHEMA_VERSION, bytes(8)))
            producer.accepted(pulsar.send(compress(value), metadata), pulsar.SEND_RECEIPT)
        expect(len(client(node).fetch(topic, 0)) > 0, True, "whether Kafka's reader got records")

    at_once(produce, topics)
    expect_rows(node, topics, 2)


def case_largest_rows(node: Node) -> None:
    """Their files are also merged."""
    topics = [f"t{it}" for it in range(TOPICS)]
    for topic in topics:
        client(node).create_topic(topic)
        expect(client(node).produce(topic, *[batch([bytes(63 * MIB)])] * 4), 0, "the error of a batch")
    expect_rows(node, topics, 4)
    eventually("files are merged", lambda: api(node, "GET", "/tables/t0")["contents"]["data_files"] < 4)


def case_many_large_schemas(node: Node) -> None:
    for topic, settings in (("stored", None), ("validated", VALIDATED)):
        client(node).create_topic(topic, configs=settings)
        schemas = [record(f"R{it}") | {"notes": [[0]] * 200_000} for it in range(24)]
        values = [register(node, f"{topic}-{it['name']}", "AVRO", it) for it in schemas]
        error = client(node).produce(topic, batch(values * (1_000 if settings else 1)))
        expect(error, INVALID_RECORD if settings else 0, "the error of a batch")
    at_once(lambda _: call(node, "admin", "GET", "/api/v1/topics/stored/records?from=earliest"), range(30))
    expect_rows(node, ["stored"], 24)


def case_names_and_aliases(node: Node) -> None:
    """A table stores them for each column, and one type can make hundreds of columns."""
    aliased, named = record("Part", a="int"), record("Part", **{"a" * 1_024: "int"})
    named["fields"][0]["aliases"] = ["a" * 900_000] + [f"a{it:01023}" for it in range(15)]
    aliased["fields"][0]["aliases"] = [f"a{it}" for it in range(80_000)]
    shared = record("Row", **{f"f{it}": "int" for it in range(490)})
    for field in shared["fields"]:
        field["aliases"] = [f"a{it}" for it in range(200)]
    repeated = [record("Row", first=part, **{f"f{it}": "Part" for it in range(489)}) for part in (aliased, named)]
    schemas = dict(zip(("shared", "aliased", "named"), (shared, *repeated), strict=True))
    for topic, schema in schemas.items():
        client(node).create_topic(topic)
        value = register(node, f"{topic}-value", "AVRO", schema) + bytes(490)
        expect(client(node).produce(topic, batch([value])), 0, "the error of a batch")
    expect_rows(node, list(schemas), 1)


def case_schemas_within_records(node: Node) -> None:
    """Each record has its own: of the largest size, just past it, nested deeply, or with the longest decimals."""

    def value(number: int, fields: list[dict], payload: object) -> bytes:
        schema = {"type": "struct", "name": f"R{number}", "fields": fields}
        return json.dumps({"schema": schema, "payload": payload}, separators=(",", ":")).encode()

    def wide(count: int) -> list[dict]:
        return [{"field": f"f{it:05}", "type": "int32", "optional": True} for it in range(count)]

    deep = {"type": "int32"}
    for _ in range(400):
        deep = {"type": "array", "items": deep}
    decimal = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal"}
    decimal["parameters"] = {"scale": "2000000000", "connect.decimal.precision": "1000"}
    decimals = [{"field": "a", "type": "array", "items": decimal}]
    values = [value(it, wide(20_000 + it % 2 * 2_000), {}) for it in range(40)]
    values += [value(0, [deep | {"field": "a"}], {"a": []}), value(0, decimals, {"a": ["f///" * 170] * 20_000})]
    topics = [f"t{it}" for it in range(TOPICS)]
    for topic in topics:
        client(node).create_topic(topic)
        expect(client(node).produce(topic, batch(values)), 0, "the error of a batch")
    expect_rows(node, topics, len(values))


def case_producers_that_leave(node: Node) -> None:
    """Their requests are minutes of work."""
    costly = avro()
    batches = [batch([create(node, "t", costly, VALIDATED) + costly.slow] * 1_500)] * 10
    producers = [client(node) for _ in range(200)]
    for producer in producers:
        producer.socket.sendall(kafka.frame(kafka.PRODUCE, 7, kafka.produce_body("t", batches)))
    for producer in producers:
        producer.socket.close()

    def is_idle() -> bool:
        before = node.cpu_seconds()
        time.sleep(1)
        return node.cpu_seconds() - before < 0.3

    eventually("the work ends", is_idle)
    stored = api(node, "GET", "/topics/t/records?from=earliest&limit=1")["progress"]["total"]
    expect(stored < 100 * 1_500, True, f"whether most batches were given up, with {stored} records stored")


def case_placeholders_of_a_copy(node: Node) -> None:
    def create(placeholder: str, mode: str = "cdc") -> int:
        settings = {"thetis.table": mode, "thetis.table.placeholder": placeholder}
        return call(node, "admin", "POST", "/api/v1/topics", {"name": "t", "settings": settings})[0]

    for bad in ["abc", "x" * 257, "hex:", "hex:" + "ff" * 257, "hex:123456789", "hex:+1+2+3+4", "hex:éééé"]:
        expect(create(bad), 422, f"the status for {bad}")
    expect(create("omitted", "raw"), 422, "the status for another mode")
    expect(create("hex:" + "ff" * 256), 200, "the status for the longest")
    other = {"settings": {"thetis.table.placeholder": "other"}}
    expect(call(node, "admin", "PATCH", "/api/v1/topics/t", other)[0], 422, "the status for a change")
