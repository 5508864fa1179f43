"""A writer and a reader of every kind, for `planned_moves.py`. Each does what an application would, and judges nothing.

A writer is a generator that is sent a value, and returns when that is stored. A reader yields values. An error
that reaches the application is an exception, or goes to `errors` if the application can go on."""

import base64
import json
import os
import socket
import struct
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from typing import NamedTuple

import pulsar
import websocket
from confluent_kafka import Consumer, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from direct_http import direct
from pulsar_wire import PATIENCE_S

TOPIC, COPIES = "messages", "copies"
POLL_S = 0.05
EARLIEST = pulsar.InitialPosition.Earliest


class Node(NamedTuple):
    """The addresses of its listeners."""

    pulsar: str
    http: str
    text: str
    kafka: str
    admin: str


class Text:
    def __init__(self, address: str):
        host, port = address.split(":")
        self.file = socket.create_connection((host, int(port))).makefile("rwb")

    def receive(self) -> str:
        return self.file.read(struct.unpack("<I", self.file.read(4))[0]).decode()

    def ask(self, request: str) -> str:
        self.file.write(struct.pack("<I", len(request)) + request.encode())
        self.file.flush()
        return self.receive()


class Clients:
    def __init__(self, nodes: list[Node]):
        self.nodes, self.errors = nodes, []
        # Not a logger of Python: the client's threads would call it while the interpreter ends, which aborts the process.
        quiet = pulsar.FileLogger(pulsar.LoggerLevel.Error, os.devnull)
        self.pulsar = pulsar.Client(f"pulsar://{nodes[0].pulsar}", operation_timeout_seconds=PATIENCE_S, logger=quiet)
        self.kafka = {"bootstrap.servers": nodes[0].kafka, "log_level": 0}

    def socket(self, node: int, path: str) -> websocket.WebSocket:
        role, rest = path.split("/", 1)
        url = f"ws://{self.nodes[node].http}/ws/v2/{role}/persistent/public/default/{rest}"
        return websocket.create_connection(url, http_no_proxy=["*"])

    def api(self, node: int, path: str, body: object = None):
        url = f"http://{self.nodes[node].admin}/api/v1/topics/{TOPIC}/{path}"
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
        return direct.open(request)

    def ask(self, text: Text, request: str) -> str:
        """On a busy machine a node may also be unavailable for other reasons than a move."""
        while {"unavailable", "throttled"} & set((reply := text.ask(request)).split()):
            self.errors.append(reply)
        return reply

    # Writers

    def write_pulsar(self):
        producer = self.pulsar.create_producer(TOPIC, send_timeout_millis=0, block_if_queue_full=True)
        while True:
            producer.send((yield).encode())

    def write_websocket(self):
        link = self.socket(1, f"producer/{TOPIC}")
        while True:
            link.send(json.dumps({"payload": base64.b64encode((yield).encode()).decode()}))
            assert (receipt := json.loads(link.recv()))["result"] == "ok", receipt

    def write_kafka(self):
        producer, outcomes = Producer(self.kafka | {"enable.idempotence": True}), []
        while True:
            producer.produce(TOPIC, (yield), on_delivery=lambda error, _: outcomes.append(error))
            producer.flush()
            assert (error := outcomes.pop()) is None, error

    def write_transactions(self):
        producer = Producer(self.kafka | {"transactional.id": "moves"})
        producer.init_transactions(PATIENCE_S)
        while True:
            value = yield
            producer.begin_transaction()
            producer.produce(TOPIC, value)
            producer.commit_transaction(PATIENCE_S)

    def write_text(self):
        text = Text(self.nodes[0].text)
        while True:
            assert (reply := self.ask(text, f"PUT {TOPIC} {(yield)}")) == "OK", reply

    def write_http(self):
        while True:
            self.api(2, "records", {"records": [{"value": (yield)}]}).close()

    # Readers

    def read_pulsar(self, topic: str = TOPIC) -> Iterator[str]:
        reader = self.pulsar.create_reader(topic, pulsar.MessageId.earliest)
        while True:
            yield reader.read_next().data().decode()

    def subscribe(self, kind: pulsar.ConsumerType) -> Iterator[str]:
        consumer = self.pulsar.subscribe(TOPIC, kind.name, kind, initial_position=EARLIEST)
        while True:
            yield (message := consumer.receive()).data().decode()
            consumer.acknowledge(message)

    def read_websocket(self, path: str) -> Iterator[str]:
        link = self.socket(2, path)
        while True:
            yield base64.b64decode((message := json.loads(link.recv()))["payload"]).decode()
            link.send(json.dumps({"messageId": message["messageId"]}))

    def read_group(self, protocol: str) -> Iterator[str]:
        settings = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest"}
        consumer = Consumer(self.kafka | settings)
        consumer.subscribe([TOPIC])
        while True:
            yield from self.values(consumer.consume(100, POLL_S))

    def read_share_group(self) -> Iterator[str]:
        entry = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
        admin, group = AdminClient(self.kafka), ConfigResource("GROUP", "share", incremental_configs=[entry])
        admin.incremental_alter_configs([group])[group].result(PATIENCE_S)
        consumer = ShareConsumer(self.kafka | {"group.id": "share"})
        consumer.subscribe([TOPIC])
        while True:
            yield from self.values(consumer.poll(POLL_S))

    def values(self, messages) -> list[str]:
        self.errors += [str(it.error()) for it in messages if it.error()]
        return [it.value().decode() for it in messages if not it.error()]

    def follow_text(self) -> Iterator[str]:
        text, offset = Text(self.nodes[1].text), 0
        while True:
            assert self.ask(text, f"FOLLOW {TOPIC} {offset} records=1").startswith("OK")
            while (reply := text.receive()).startswith("OK"):
                head, *value = reply.split("\n")
                offset = int(head.split()[2])
                yield from value[:1]
            self.errors.append(reply)
            assert "unavailable " in reply and text.receive().startswith("END"), reply

    def get_text(self) -> Iterator[str]:
        text = Text(self.nodes[2].text)
        while True:
            if (reply := self.ask(text, f"GET {TOPIC}")) == "EMPTY":
                time.sleep(POLL_S)
            else:
                yield reply.removeprefix("OK ")

    def follow_http(self) -> Iterator[str]:
        for line in self.api(0, "follow?from=earliest"):
            if line.startswith(b"data: "):
                event = json.loads(line[6:])
                assert "items" in event and not event["skipped"], event
                yield from (it["value"]["data"] for it in event["items"])

    def copy_in_transactions(self, repository: str) -> None:
        """Only Pulsar's Java client has them."""
        java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", ".tools/pulsar-client/*"]
        java += ["tests/clients/pulsar/Copy.java", f"pulsar://{self.nodes[0].pulsar}", TOPIC, COPIES]
        with subprocess.Popen(
            java, cwd=repository, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as program:
            for line in program.stdout:
                self.errors.append(line)
        raise ChildProcessError(program.returncode)
