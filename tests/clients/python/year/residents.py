"""The topics and clients that stay all year. Every record is read back, once and in order."""

import json
import logging
import random
import subprocess
import time
from collections import defaultdict

import pulsar
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from programs.process import REPOSITORY
from programs.waiting import PATIENCE_S, same
from pulsar_wire import varint

from .sites import PASSWORD, until

PROFILES = {"local": "WAL_ONLY", "tiered": "WAL_ASYNC_OBJECT", "object": "OBJECT_WAL_SYNC_OBJECT"}
PARTITIONS = 2
ACCOUNT = {"type": "record", "name": "Account", "fields": [{"name": "text", "type": "string"}]}


def login(nodes, user="admin"):
    return {
        "bootstrap.servers": ",".join(f"{it.host}:9092" for it in nodes),
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "server-ca.pem",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": PASSWORD,
        "reconnect.backoff.max.ms": 1000,
        "logger": logging.getLogger("kafka"),
    }


def consumer(settings, group):
    return Consumer(settings | {"group.id": group, "auto.offset.reset": "earliest"})


def receive(reader):
    """The records, and the ends of partitions if the reader asks for them."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        if (record := reader.poll(1)) is None:
            continue
        if record.error() and record.error().code() != KafkaError._PARTITION_EOF:
            logging.getLogger("kafka").warning(record.error())
        else:
            yield record
    raise TimeoutError(f"records are missing after {reader.position(reader.assignment())}")


def expect(reader, written):
    """Reads exactly these values of each topic and partition."""
    left = {place: list(values) for place, values in written.items()}
    for record in receive(reader):
        place = record.topic(), record.partition()
        assert left[place][:1] == [record.value()], f"{place} has {record.value()!r:.40} at {record.offset()}"
        del left[place][0]
        if not any(left.values()):
            return


class Residents:
    def __init__(self, sites, oracle):
        self.sites, self.oracle = sites, oracle
        self.create()
        self.producer = Producer(login(sites.east) | {"enable.idempotence": True})
        self.readers = [consumer(login(nodes), f"resident-{nodes[0].site}") for nodes in [sites.east, [sites.west]]]
        for reader in self.readers:
            reader.subscribe(list(PROFILES))
        self.scanner = consumer(login(sites.east) | {"enable.partition.eof": True, "enable.auto.commit": False}, "-")
        self.pulsar = pulsar.Client(
            f"pulsar+ssl://{sites.one.host}:6651",
            pulsar.AuthenticationBasic("admin", PASSWORD),
            operation_timeout_seconds=PATIENCE_S,
            tls_trust_certs_file_path="server-ca.pem",
            logger=pulsar.FileLogger(pulsar.LoggerLevel.Warn, "pulsar.log"),
        )
        self.subscriber = self.pulsar.subscribe("messages", "resident")
        self.publisher = self.pulsar.create_producer("messages", "resident", send_timeout_millis=0)
        self.last_entry = (-1, -1)
        # What was acknowledged and is not read yet, and what the compacted topic must have.
        self.unread, self.accounts = defaultdict(list), {}
        # For each topic and day, an offset of partition 0.
        self.offsets = defaultdict(dict)

    def create(self):
        one, west = self.sites.one, self.sites.west
        for name, profile in PROFILES.items():
            one.api("POST", "topics", {"name": name, "partitions": PARTITIONS, "settings": {"thetis.profile": profile}})
        # Pulsar's client dates its messages by the real clock, so they would expire at once.
        one.api("PATCH", "topics/messages", {"settings": {"retention.ms": "-1", "retention.bytes": "50000"}})
        self.schema = one.api("POST", "subjects/accounts-value/versions", {"schema": json.dumps(ACCOUNT)})["id"]
        # Only a table with keys can level off: any other keeps every record.
        table = {"cleanup.policy": "compact", "thetis.table": "schema", "thetis.table.interval.ms": "2000"}
        one.api("POST", "topics", {"name": "accounts", "partitions": 1, "settings": table})
        ca = (self.sites.directory / "server-ca.pem").read_text()
        access = {"user": "admin", "password": PASSWORD, "tls_authorities": ca}
        link = {"name": "east", "source": [f"{it.host}:9092" for it in self.sites.east]} | access
        registry = {f"registry_{key}": value for key, value in (access | {"url": f"https://{one.host}:8081"}).items()}
        west.api("POST", "links", link | registry)
        until("the topics are copied", lambda: {it["name"] for it in west.items("topics")} >= set(PROFILES))

    def work(self, turn):
        """Writes a turn's records, and reads them."""
        errors, values = [], [f"{turn}-{number}-".encode() + random.randbytes(1000) for number in range(40)]

        def delivered(error, record):
            if error:
                errors.append(error)
            elif record.partition() == 0:
                self.offsets[record.topic()][self.sites.day] = record.offset()

        options = {"timestamp": self.sites.now_ms(), "on_delivery": delivered}
        for topic in PROFILES:
            for number, value in enumerate(values):
                self.producer.produce(topic, value, partition=number % PARTITIONS, **options)
                self.unread[topic, number % PARTITIONS].append(value)
        gone = set(self.accounts)
        self.accounts = {f"{key:06}": f"{key:06} in {turn:04}" for key in range(10 * turn, 10 * turn + 100)}
        for key, text in self.accounts.items():
            self.producer.produce("accounts", self.avro(text), key, **options)
        for key in gone - set(self.accounts):
            self.producer.produce("accounts", None, key, **options)
        with self.oracle.writing():
            same((self.producer.flush(PATIENCE_S), errors), (0, []))
            for value in values[:10]:
                self.publisher.send(value)
        for value in values[:10]:
            same(self.next_message(), value)
        for reader in self.readers:
            expect(reader, self.unread)
        self.unread.clear()

    def avro(self, text):
        return b"\0" + self.schema.to_bytes(4, "big") + varint(2 * len(text)) + text.encode()

    def next_message(self):
        """Skips what comes again because a failover has lost its acknowledgement."""
        while True:
            message = self.subscriber.receive(PATIENCE_S * 1000)
            self.subscriber.acknowledge(message)
            if (entry := (message.message_id().ledger_id(), message.message_id().entry_id())) > self.last_entry:
                self.last_entry = entry
                return message.data()

    def scan_accounts(self):
        """Checks the last value of each key, and returns all records of the compacted topic."""
        self.scanner.assign([TopicPartition("accounts", 0, OFFSET_BEGINNING)])
        records = []
        for record in receive(self.scanner):
            if record.error():
                break
            records.append(record)
        self.scanner.unassign()
        last = {it.key().decode(): it.value() for it in records}
        same({key: it for key, it in last.items() if it}, {key: self.avro(it) for key, it in self.accounts.items()})
        return records

    def table_directory(self):
        (hint,) = self.sites.directory.glob("buckets/east/tables/**/version-hint.text")
        return hint.parents[1]

    def check_table(self, python):
        def has_the_accounts():
            request = json.dumps({"directory": str(self.table_directory()), "filters": [], "output": "rows.json"})
            command = [python, REPOSITORY / "tests/clients/tables/read_table.py", "duckdb"]
            same(subprocess.check_output(command, input=request, text=True), "answer null\n")
            rows = json.loads((self.sites.directory / "rows.json").read_text())
            same(sorted(it["text"] for it in rows), sorted(self.accounts.values()))
            return True

        until("the table has the last value of each key", has_the_accounts)
