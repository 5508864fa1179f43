"""Plays generated histories of uploads, producers, consumers, policies and deletions on Thetis, and compares each answer
with Apache Pulsar's (docs/conformance/pulsar-schemas.md).

Without `--apache` it compares with the answers in the file `--recorded`. A history depends on its seed alone."""

import itertools
import json
import socket
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pulsar_schema_samples as samples
import pulsar_wire as wire
from history_run import Options, Server, say, say_working
from pulsar_schema_samples import Schema
from pulsar_wire import numbers

STEPS = 40
GET_SCHEMA, GET_OR_CREATE_SCHEMA = 34, 39
# Apache Pulsar confirms a policy before its topics have it.
SETTLE_S = 0.7
LEVELS = [it + reach for it in ("BACKWARD", "FORWARD", "FULL") for reach in ("", "_TRANSITIVE")]
STRATEGIES = [*LEVELS, "ALWAYS_COMPATIBLE", "ALWAYS_INCOMPATIBLE", "UNDEFINED"]
POLICIES = [
    *[("namespace", "PUT", "schemaCompatibilityStrategy", STRATEGIES)] * 3,
    *[("topic", "PUT", "schemaCompatibilityStrategy", STRATEGIES[:-1])] * 2,
    ("topic", "DELETE", "schemaCompatibilityStrategy", [None]),
    ("namespace", "PUT", "schemaAutoUpdateCompatibilityStrategy", ["Backward", "FullTransitive", "AutoUpdateDisabled"]),
    ("namespace", "POST", "isAllowAutoUpdateSchema", [True, False]),
    ("namespace", "POST", "schemaValidationEnforced", [True, True, False]),
    ("topic", "POST", "schemaValidationEnforced", [True, True, False]),
]
WEIGHTS = {"upload": 6, "produce": 6, "consume": 7, "add": 2, "test": 2, "find": 1, "get": 2, "fetch": 2, "policy": 4}
WEIGHTS |= {"delete": 2, "close": 2}
# The step, the answer of Thetis, and an internal error of Apache Pulsar.
BOTH_REFUSE = {("test", "[202,false]", "[500,null]"), ("test", "[422,null]", "[500,null]"), ("consume", "18", "0")}


def history(seed: int) -> Iterator[tuple]:
    random = Random(seed)
    known, policies = [samples.first(random)], {}
    for step in random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=STEPS - 1):
        luck, schema = random.random(), random.choice(known)
        if luck < 0.6:
            known.append(schema := samples.changed(random, schema))
        elif luck < 0.7:
            schema = samples.first(random)
        partition = random.randrange(2)
        if step in ("produce", "consume"):
            schema = random.choice([schema] * 8 + [None, Schema("AUTO_CONSUME") if step == "consume" else None])
            # The differences that docs/conformance/pulsar-schemas.md lists.
            is_frozen = {"ALWAYS_INCOMPATIBLE", "AutoUpdateDisabled"} & set(policies.values())
            if (schema and schema.kind == "NONE") or (step == "consume" and is_frozen):
                schema = None
            yield (step, partition, schema, random.random() < 0.15) if step == "produce" else (step, partition, schema)
        elif step == "add":
            yield step, partition, schema
        elif step == "get":
            yield step, random.choice(["schema", "schemas", f"schema/{random.randrange(4)}"])
        elif step == "fetch":
            yield step, partition, random.choice([None, None, b"", *[it.to_bytes(8, "big") for it in range(4)]])
        elif step == "policy":
            level, method, name, values = random.choice(POLICIES)
            policies[level, name] = random.choice(values)
            yield step, level, method, name, policies[level, name]
        elif step == "delete":
            yield step, random.choice(["false", "false", "true"])
        else:
            yield (step,) if step == "close" else (step, schema)
    yield "get", "schemas"


def shown(version: dict) -> list:
    data = json.loads(version["data"]) if version["type"] == "KEY_VALUE" else version["data"]
    return [version["version"], version["type"], data, version["properties"]]


class Player:
    """One history on one system, in a namespace of its own. Requests go to the nodes in turn."""

    def __init__(self, server: Server, seed: int, settle_s: float):
        self.nodes = itertools.cycle(server.nodes)
        self.settle_s = settle_s
        self.namespace = f"public/schemas-{seed}-{time.time_ns()}"
        self.topic, self.open = f"{self.namespace}/t", []
        self.done("PUT", f"/namespaces/{self.namespace}", {"bundles": {"numBundles": 1}})
        is_partitioned = seed % 3 == 0
        self.done("PUT", f"/persistent/{self.topic}" + "/partitions" * is_partitioned, 2 if is_partitioned else None)
        self.names = [f"persistent://{self.topic}" + f"-partition-{it}" * is_partitioned for it in range(2)]
        self.links = [wire.Connection(wire.owner(next(self.nodes).pulsar, it)) for it in self.names]

    def done(self, method: str, path: str, body: object) -> None:
        status, _ = wire.admin(next(self.nodes).http, method, path, body)
        assert status < 300, (method, path, status)

    def schemas(self, method: str, path: str, body: object = None) -> tuple:
        return wire.admin(next(self.nodes).http, method, f"/schemas/{self.topic}/{path}", body)

    def upload(self, schema: Schema) -> object:
        status, answer = self.schemas("POST", "schema", schema.body())
        return [status, answer and answer["version"]["version"]]

    def test(self, schema: Schema) -> object:
        status, answer = self.schemas("POST", "compatibility", schema.body())
        # Thetis keeps the status that it has released.
        status = 202 if status == 200 else status
        return [status, answer and answer["compatibility"] and answer["schemaCompatibilityStrategy"]]

    def find(self, schema: Schema) -> object:
        status, answer = self.schemas("POST", "version", schema.body())
        return [status, answer and answer["version"]]

    def delete(self, force: str) -> object:
        status, answer = self.schemas("DELETE", f"schema?force={force}")
        return [status, answer and answer["version"]]

    def get(self, path: str) -> object:
        status, answer = self.schemas("GET", path)
        return [shown(it) for it in answer.get("getSchemaResponses", [answer])] if answer else status

    def policy(self, level: str, method: str, name: str, value: object) -> None:
        owner = f"persistent/{self.topic}" if level == "topic" else f"namespaces/{self.namespace}"
        self.done(method, f"/{owner}/{name}", value)
        time.sleep(self.settle_s)

    def produce(self, partition: int, schema: Schema | None, sends: bool) -> object:
        link, number = self.links[partition], next(numbers)
        answer = link.ask(
            wire.PRODUCER, {1: self.names[partition], 2: number, 3: number, 7: schema and schema.command()}
        )
        self.open.append((link, wire.CLOSE_PRODUCER, number))
        if sends:
            metadata = wire.encode({1: answer[2], 2: 0, 3: time.time_ns() // 10**6})
            link.ask(wire.SEND, {1: number, 2: 0}, len(metadata).to_bytes(4, "big") + metadata + b"x")
        return list(answer[4][-1:])

    def consume(self, partition: int, schema: Schema | None) -> None:
        link, number = self.links[partition], next(numbers)
        asked = {1: self.names[partition], 2: "s", 3: wire.SHARED, 4: number, 5: number, 13: 1}
        link.ask(wire.SUBSCRIBE, asked | {12: schema and schema.command()})
        self.open.append((link, wire.CLOSE_CONSUMER, number))

    def add(self, partition: int, schema: Schema) -> object:
        asked = {1: next(numbers), 2: self.names[partition], 3: schema.command()}
        answer = self.links[partition].ask(GET_OR_CREATE_SCHEMA, asked)
        return answer[2] if 2 in answer else list(answer[4][-1:])

    def fetch(self, partition: int, version: bytes | None) -> object:
        answer = self.links[partition].ask(GET_SCHEMA, {1: next(numbers), 2: self.names[partition], 3: version})
        if 2 in answer:
            return answer[2]
        schema = wire.decode(answer[4])
        return [list(answer[5][-1:]), schema[4], schema[3].decode("latin-1")]

    def close(self) -> None:
        while self.open:
            link, kind, number = self.open.pop()
            link.ask(kind, {1: number, 2: next(numbers)})


def play(server: Server, seed: int, settle_s: float = 0) -> list[str]:
    player, answers = Player(server, seed, settle_s), []
    for step, *arguments in history(seed):
        try:
            answer = getattr(player, step)(*arguments)
        except wire.Refused as refused:
            answer = refused.args[0]
        answers.append(json.dumps(answer, sort_keys=True, separators=(",", ":")))
    for link in player.links:
        link.socket.shutdown(socket.SHUT_RDWR)
    return answers


def short(answer: str) -> str:
    """An answer as one word of the recorded file."""
    return answer if len(answer) < 12 else f"#{zlib.crc32(answer.encode()):08x}"


def difference(seed: int, ours: list[str], theirs: list[str]) -> str | None:
    """The history up to the first answer that differs."""
    lines = [f"history {seed}:"]
    for step, our, their in zip(history(seed), ours, theirs, strict=True):
        lines.append(f"  {step} -> {our}")
        if short(our) != short(their) and (step[0], our, their) not in BOTH_REFUSE:
            return "\n".join([*lines, f"  Apache Pulsar: {their}"])
    return None


def run(options: Options) -> bool:
    lines = [] if options.apache else options.recorded.read_text().splitlines()
    theirs = {int(seed): answers for seed, *answers in map(str.split, lines)}
    seeds = list(theirs or options.seeds)

    def compare(seed: int) -> str | None:
        say_working()
        ours = play(options.thetis, seed)
        # A policy may have been late on a busy machine.
        for settle_s in [SETTLE_S, 4 * SETTLE_S] if options.apache else []:
            if seed not in theirs or difference(seed, ours, theirs[seed]):
                theirs[seed] = play(options.apache, seed, settle_s)
        found = difference(seed, ours, theirs[seed])
        return found and f"{found}\n{options.to_repeat(seed)}"

    with ThreadPoolExecutor(8 if options.apache else 2) as pool:
        differences = list(filter(None, pool.map(compare, seeds)))
    if options.apache and options.recorded:
        options.recorded.write_text("".join(f"{it} {' '.join(map(short, theirs[it]))}\n" for it in seeds))
    say("\n".join([*differences, f"{len(differences)} of {len(seeds)} histories differ"]))
    return not differences
