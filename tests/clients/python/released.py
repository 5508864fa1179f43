"""Writes the data of a release through Kafka and text clients, and checks it with a later one.

`write --program THETIS --library EXAMPLE --out DIRECTORY` starts the node of the release, writes until it is
killed in the middle, and puts what was acknowledged into acknowledged.json; tests/released/README.md says how
it is run. `check --bootstrap ADDRESS --text ADDRESS --acknowledged FILE --round N` looks for it with other
clients, writes a record to each partition, and may be run again with the next N. `--after-kill` says that the
node was killed since the round before.

The value of a record begins with its topic, partition and offset, so that records behind the last
acknowledged one, which a kill leaves, can be told from others, too.
"""

import argparse
import atexit
import json
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
import zlib

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

PATIENCE_S = 60
FOREVER = {"retention.ms": "-1"}
PROFILES = ["WAL_ONLY", "WAL_ASYNC_OBJECT", "WAL_SYNC_OBJECT", "OBJECT_WAL_SYNC_OBJECT", "OBJECT_WAL_ASYNC_OBJECT"]
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# Topics by name: partitions and settings.
TOPICS = {profile: (2, {"thetis.profile": profile}) for profile in PROFILES} | {
    "codecs": (len(CODECS), {}),
    "settings": (
        1,
        {
            "thetis.durability": "os",
            "cleanup.policy": "delete",
            "max.message.bytes": "2000000",
            "message.timestamp.type": "LogAppendTime",
            "retention.bytes": "1000000000",
        },
    ),
    "compacted": (1, {"cleanup.policy": "compact"}),
    "trimmed": (1, {}),
    "trimmed-objects": (1, {"thetis.profile": "OBJECT_WAL_ASYNC_OBJECT"}),
    "changed": (1, {"thetis.profile": "WAL_ONLY"}),
    "merged": (1, {"thetis.profile": "OBJECT_WAL_ASYNC_OBJECT"}),
    "deleted": (2, {}),
    "made-again": (1, {}),
}
# Those that are written when the kill comes.
UNDER_WAY = [*PROFILES, "changed"]
FLAGS = [
    "--journal-file-bytes",
    "1MiB",
    "--upkeep-interval",
    "200ms",
    "--objects-linger",
    "10ms",
    "--group-rebalance-delay",
    "0s",
    "--topic-retention",
    "forever",
]


def value_of(topic, partition, offset, size=40):
    return f"{topic} {partition} {offset} ".encode().ljust(size, b".")


def digest(records):
    """Of (offset, timestamp, key, value, headers), in order."""
    crc = 0
    for record in records:
        crc = zlib.crc32(repr(record).encode(), crc)
    return crc


def facts(message):
    return (message.offset(), message.timestamp()[1], message.key(), message.value(), message.headers() or [])


def expect(found, wanted, what):
    if found != wanted:
        sys.exit(f"{what}: {found!r}, not {wanted!r}")


def consumer(bootstrap, group="released"):
    return Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "check.crcs": True,
            "fetch.wait.max.ms": 10,
            "auto.offset.reset": "earliest",
        }
    )


def read(reader, topic, partition, is_compacted=False):
    """The first offset and all records of a partition. One that is compacted has fewer than offsets."""
    low, high = reader.get_watermark_offsets(TopicPartition(topic, partition), PATIENCE_S)
    reader.assign([TopicPartition(topic, partition, low)])
    records, at = [], low
    while at < high:
        message = reader.poll(PATIENCE_S)
        if message is None or message.error():
            sys.exit(f"{topic}/{partition} at {at} of {high}: {message and message.error()}")
        if not is_compacted:
            expect(message.offset(), at, f"{topic}/{partition}: next offset")
        at = message.offset() + 1
        records.append(facts(message))
    return low, records


class Text:
    """A connection of the text protocol."""

    def __init__(self, address):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=PATIENCE_S)

    def ask(self, request):
        self.socket.sendall(struct.pack("<I", len(request)) + request.encode())
        (length,) = struct.unpack("<I", self.exactly(4))
        return self.exactly(length).decode()

    def exactly(self, count):
        data = b""
        while len(data) < count:
            part = self.socket.recv(count - len(data))
            if not part:
                sys.exit("the node closed the connection")
            data += part
        return data


class Writer:
    """Writes records and remembers what was acknowledged, by partition and offset."""

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap
        self.acknowledged = {}
        self.next = {}

    def producer(self, **settings):
        return Producer(
            {
                "bootstrap.servers": self.bootstrap,
                "enable.idempotence": True,
                "linger.ms": 2,
                "log_level": 0,
                "message.timeout.ms": 5000,
                **settings,
            }
        )

    def send(self, producer, topic, partition, size=40, **record):
        at = self.next.get((topic, partition), 0)
        self.next[topic, partition] = at + 1

        def delivered(error, message):
            if not error:
                expect(message.value(), value_of(topic, partition, message.offset(), size), "an acknowledgement")
                # An acknowledgement does not repeat the headers.
                sent = (*facts(message)[:-1], record.get("headers", []))
                self.acknowledged.setdefault((topic, partition), {})[message.offset()] = sent

        producer.produce(
            topic, value_of(topic, partition, at, size), partition=partition, on_delivery=delivered, **record
        )

    def write(self, topic, partition, count, size=40, codec="none", **record):
        producer = self.producer(**{"compression.type": codec})
        for _ in range(count):
            self.send(producer, topic, partition, size, **record)
        expect(producer.flush(PATIENCE_S), 0, "records without acknowledgement")

    def look(self, topics):
        """Takes over what the node has, which must be all that was acknowledged, and perhaps more."""
        reader = consumer(self.bootstrap)
        for topic, partition in [key for key in self.acknowledged if key[0] in topics]:
            known = self.acknowledged[topic, partition]
            if topic == "compacted":
                continue  # The node removes records from it at any time.
            low, records = read(reader, topic, partition)
            has = {record[0]: record for record in records}
            for offset, record in known.items():
                # Where the node stamps records, the client does not learn the time.
                if offset >= low and topic != "settings":
                    expect(has.get(offset), record, f"{topic}/{partition}")
            self.acknowledged[topic, partition] = has
            self.next[topic, partition] = low + len(records)
        reader.close()


def configure(admin, topic, **settings):
    entries = [
        ConfigEntry(name.replace("_", "."), value, incremental_operation=AlterConfigOpType.SET)
        for name, value in settings.items()
    ]
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result(PATIENCE_S)


class Node:
    """The node of the release."""

    def __init__(self, program, out):
        self.command = [program, "serve", "--data", f"{out}/data", "--objects", f"file://{out}/objects", *FLAGS]
        self.log = open(f"{out}/log", "w")  # noqa: SIM115 - every start of the node writes to it
        self.bootstrap, self.text = "127.0.0.1:19092", "127.0.0.1:19091"
        self.start()

    def start(self):
        self.process = subprocess.Popen(
            [*self.command, "--kafka", self.bootstrap, "--text", self.text],
            stdout=subprocess.PIPE,
            stderr=self.log,
            text=True,
        )
        atexit.register(self.process.kill)
        for line in self.process.stdout:
            if line.strip() == "ready":
                return
        sys.exit("the node did not start")

    def stop(self, how):
        self.process.send_signal(how)
        self.process.wait()


def write(options):
    node = Node(options.program, options.out)
    admin = AdminClient({"bootstrap.servers": node.bootstrap})
    new = [NewTopic(name, partitions, config=FOREVER | settings) for name, (partitions, settings) in TOPICS.items()]
    for future in admin.create_topics(new).values():
        future.result(PATIENCE_S)
    writer = Writer(node.bootstrap)
    for name, (partitions, _) in TOPICS.items():
        for partition in range(partitions):
            codec = CODECS[partition] if name == "codecs" else "none"
            writer.write(name, partition, 50, codec=codec, key=b"key", headers=[("name", b"value"), ("none", None)])
            writer.write(name, partition, 10, codec=codec, key=None)
    # Small objects, which upkeep merges.
    for _ in range(40):
        writer.write("merged", 0, 1, 60_000)
    group(node, writer)
    # A kill of which the node recovered.
    kill(node, writer)
    node.start()
    writer.look(UNDER_WAY)
    text = write_text(node)
    for profile in ["OBJECT_WAL_ASYNC_OBJECT", "WAL_ONLY", "WAL_ASYNC_OBJECT"]:
        configure(admin, "changed", thetis_profile=profile)
        writer.write("changed", 0, 30)
    for topic in ["trimmed", "trimmed-objects"]:
        at = TopicPartition(topic, 0, 25)
        expect(admin.delete_records([at])[at].result(PATIENCE_S).low_watermark, 25, topic)
    admin.create_partitions([NewPartitions("settings", 3)])["settings"].result(PATIENCE_S)
    for future in admin.delete_topics(["deleted", "made-again"]).values():
        future.result(PATIENCE_S)
    for name in [("deleted", 0), ("deleted", 1), ("made-again", 0)]:
        del writer.acknowledged[name], writer.next[name]
    admin.create_topics([NewTopic("made-again", 1, config=FOREVER)])["made-again"].result(PATIENCE_S)
    writer.write("made-again", 0, 5)
    time.sleep(1)  # Upkeep merges, copies and collects meanwhile.
    node.stop(signal.SIGTERM)
    node.start()
    writer.look({name for name, _ in writer.acknowledged})
    kill(node, writer)
    acknowledged = {"text": text, "deleted": ["deleted"], "groups": GROUPS, "topics": {}, "settings": {}}
    for (topic, partition), records in sorted(writer.acknowledged.items()):
        start, end = min(records), max(records) + 1
        expect(len(records), end - start, f"acknowledged records of {topic}/{partition}")
        acknowledged["topics"].setdefault(topic, []).append(
            [start, end, digest(records[offset] for offset in range(start, end))]
        )
    for name in acknowledged["topics"]:
        acknowledged["settings"][name] = FOREVER | TOPICS[name][1]
    acknowledged["settings"]["changed"]["thetis.profile"] = "WAL_ASYNC_OBJECT"
    acknowledged["library"] = write_library(options)
    with open(f"{options.out}/acknowledged.json", "w") as file:
        json.dump(acknowledged, file, indent=1)


def kill(node, writer):
    """SIGKILL while every profile is written."""
    producer = writer.producer()
    stopped = threading.Event()
    before = sum(len(records) for records in writer.acknowledged.values())
    while not stopped.is_set():
        for topic in UNDER_WAY:
            writer.send(producer, topic, 0)
        producer.poll(0.001)
        if sum(len(records) for records in writer.acknowledged.values()) > before + 500:
            node.stop(signal.SIGKILL)
            stopped.set()
    producer.flush(PATIENCE_S)


# What each group has committed: topic, partition, offset, text.
GROUPS = {"joined": [["codecs", 0, 20, ""], ["codecs", 1, 20, ""]], "scripted": [["WAL_ONLY", 1, 7, "by hand"]]}


def group(node, writer):
    for name, offsets in GROUPS.items():
        reader = consumer(node.bootstrap, name)
        if name == "joined":
            reader.subscribe(["codecs"])
            while not reader.assignment():
                reader.poll(0.1)
        wanted = [TopicPartition(topic, partition, offset, metadata=text) for topic, partition, offset, text in offsets]
        expect([p.error for p in reader.commit(offsets=wanted, asynchronous=False)], [None] * len(wanted), name)
        reader.close()


def write_text(node):
    text = Text(node.text)
    for request, answer in [
        ("REGISTER lines", "OK"),
        ("REGISTER quick durability=os", "OK"),
        *[(f"PUT lines line {n}", "OK") for n in range(40)],
        ("PUT quick one", "OK"),
        ("CURSOR lines first", "OK 0"),
        ("ACK lines first 11", "OK 11"),
        ("CURSOR lines second 30", "OK 30"),
        *[("GET lines", f"OK line {n}") for n in range(5)],
        ("TRIM lines 3", "OK 3"),
    ]:
        expect(text.ask(request), answer, request)
    attempt = text.ask("ATTEMPT lines").removeprefix("OK ")
    expect(text.ask(f"APPEND lines attempt={attempt} 3 3\nonetwo"), "OK 40 42 disk", "APPEND")
    return {"start": 3, "end": 42, "cursors": {"first": 11, "second": 30}, "queue": 5, "attempt": attempt}


def write_library(options):
    """The library's own directories; it says what was acknowledged until it is killed, too."""
    environment = os.environ | {"WALRUS_DATA_DIR": f"{options.out}/walrus"}
    process = subprocess.Popen([options.library, options.out], stdout=subprocess.PIPE, text=True, env=environment)
    said, under_way = {}, {}
    for line in process.stdout:
        name, *numbers = line.split()
        if name == "appended":
            under_way[numbers[0]] = int(numbers[1]) + 1
            if sum(under_way.values()) > 1500:
                process.kill()
        else:
            said[name] = [int(number) for number in numbers]
    process.wait()
    return said | {f"{name}.end": [end] for name, end in under_way.items()}


def check(options):
    with open(options.acknowledged) as file:
        wanted = json.load(file)
    admin = AdminClient({"bootstrap.servers": options.bootstrap})
    there = admin.list_topics(timeout=PATIENCE_S).topics
    expect([name for name in wanted["deleted"] if name in there], [], "deleted topics")
    reader = consumer(options.bootstrap)
    writer = Writer(options.bootstrap)
    producer = writer.producer()
    for topic, partitions in wanted["topics"].items():
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
        settings = admin.describe_configs([resource])[resource].result(PATIENCE_S)
        for name, value in wanted["settings"][topic].items():
            expect(settings[name].value, value, f"{name} of {topic}")
        for partition, (start, end, crc) in enumerate(partitions):
            name = f"{topic}/{partition}"
            is_compacted = wanted["settings"][topic].get("cleanup.policy") == "compact"
            low, records = read(reader, topic, partition, is_compacted)
            expect(low, start, f"start of {name}")
            acknowledged = 0 if is_compacted else end - start
            if is_compacted:
                expect(records[-1][0] >= end - 1, True, f"the last record of {name} is there")
            else:
                expect(digest(records[:acknowledged]), crc, f"checksum of {name} from {start} to {end}")
            for offset, _, _, value, _ in records[acknowledged:]:
                expect(value, value_of(topic, partition, offset), f"value of {offset} of {name}")
            writer.next[topic, partition] = records[-1][0] + 1 if records else low
            writer.send(producer, topic, partition, key=b"key")
    expect(producer.flush(PATIENCE_S), 0, "records without acknowledgement")
    reader.close()
    check_groups(options, wanted["groups"])
    check_text(options, wanted["text"])
    print("checked", len(wanted["topics"]), "topics")


def check_groups(options, groups):
    for name, offsets in groups.items():
        reader = consumer(options.bootstrap, name)
        for topic, partition, offset, text in offsets:
            found = reader.committed([TopicPartition(topic, partition)], PATIENCE_S)[0]
            expect((found.offset, found.metadata or ""), (offset, text), f"{name} at {topic}/{partition}")
        if name == "joined":
            # A member goes on behind what was committed.
            first = {}
            reader.subscribe(["codecs"])
            while len(first) < len(CODECS):
                message = reader.poll(PATIENCE_S)
                if message is None or message.error() and message.error().code() != KafkaError._PARTITION_EOF:
                    sys.exit(f"{name}: {message and message.error()}")
                first.setdefault(message.partition(), message.offset())
            expect([first[partition] for partition in range(len(CODECS))], [20, 20, 0, 0, 0], f"{name} goes on")
        reader.close()


def check_text(options, wanted):
    text = Text(options.text)
    start, end, queue = wanted["start"], wanted["end"], wanted["queue"] + options.round
    state = json.loads(text.ask("STATE lines"))
    # GET saves its position after the reply, so a kill may deliver the last record again.
    if options.after_kill and state["queue"] == queue - 1:
        expect(text.ask("GET lines"), f"OK line {queue - 1}", "the record that comes again")
        state["queue"] = queue
    expect([state["start"], state["end"], state["queue"]], [start, end + options.round, queue], "STATE lines")
    expect(text.ask("GET lines"), f"OK line {queue}", "the queue goes on")
    for name, position in wanted["cursors"].items():
        expect(text.ask(f"CURSOR lines {name}"), f"OK {position}", name)
        expect(text.ask(f"READ lines @{name} records=1").split("\n")[1], f"line {position}", name)
    values = "".join(f"line {number}" for number in range(start, 40)) + "onetwo" + "more" * options.round
    expect(text.ask("READ lines start records=10000").split("\n")[1], values, "all lines")
    expect(text.ask(f"RESOLVE lines {wanted['attempt']}"), "OK committed 40 42", "an attempt")
    expect(text.ask("PUT lines more"), "OK", "PUT")
    expect(text.ask("REGISTER quick durability=os"), "OK", "the durability of a topic")


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("act", choices=["write", "check"])
    for option in ["--program", "--library", "--out", "--bootstrap", "--text", "--acknowledged"]:
        parser.add_argument(option)
    parser.add_argument("--round", type=int, default=0)
    parser.add_argument("--after-kill", action="store_true")
    arguments = parser.parse_args()
    globals()[arguments.act](arguments)
