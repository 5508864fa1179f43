"""`cargo xtask bench link`: the first copy of a topic from Apache Kafka into Thetis, by a link and by MirrorMaker 2.

The source is filled once. Each round then copies it with both, in turn, into a new node. CPU is that of the target, and
for MirrorMaker also that of its process. With --partitions 10000 --alone it shows connections and memory.
All servers listen on 127.0.0.1."""

import argparse
import contextlib
import math
import os
import random
import statistics
import subprocess
import tempfile
import time
from dataclasses import astuple, dataclass
from functools import partial
from pathlib import Path

import confluent_kafka
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from moves import CLUSTER_ID, JVM, PATIENCE_S, accepts, free_address, wait_for

TOPIC_PARTITIONS_MAX = 1_000
# A broker keeps several files open for each.
BROKER_PARTITIONS_MAX = 5_000
RECORD_BYTES = 1_000
LOOK_EVERY_S = 0.1
MIRROR = """
clusters = kafka, thetis
kafka.bootstrap.servers = {source}
thetis.bootstrap.servers = {target}
kafka->thetis.enabled = true
thetis->kafka.enabled = false
topics = copied-.*
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
tasks.max = 2
emit.heartbeats.enabled = false
sync.topic.acls.enabled = false
listeners = http://127.0.0.1:0
# Tuned for throughput. With the defaults it is slower.
thetis.producer.batch.size = 500000
thetis.producer.linger.ms = 20
thetis.producer.compression.type = {codec}
kafka.consumer.max.poll.records = 5000
kafka.consumer.receive.buffer.bytes = -1
thetis.producer.send.buffer.bytes = -1
replication.factor = 1
checkpoints.topic.replication.factor = 1
offset-syncs.topic.replication.factor = 1
config.storage.replication.factor = 1
offset.storage.replication.factor = 1
status.storage.replication.factor = 1
offset.storage.partitions = 1
status.storage.partitions = 1
"""


@dataclass
class Copy:
    """From the first copied record to the last, so that MirrorMaker's start does not count."""

    mib_per_s: float
    cpu_s_per_gib: float
    peak_mib: float
    connections: float


def start(stack: contextlib.ExitStack, command: list[object], log: Path) -> int:
    with log.open("w") as output:
        process = subprocess.Popen(list(map(str, command)), stdout=output, stderr=output, cwd=log.parent)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process.pid


def cpu_s(processes: list[int]) -> float:
    fields = [Path(f"/proc/{it}/stat").read_text().rsplit(")", 1)[1].split() for it in processes]
    return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def peak_mib(process: int) -> float:
    lines = Path(f"/proc/{process}/status").read_text().splitlines()
    return next(int(it.split()[1]) for it in lines if it.startswith("VmHWM")) / 1024


def connections_to(address: str) -> int:
    port = f":{int(address.split(':')[1]):04X}"
    sockets = [it.split() for name in ["tcp", "tcp6"] for it in Path("/proc/net", name).read_text().splitlines()]
    return sum(it[2].endswith(port) and it[3] == "01" for it in sockets)


def start_source(stack: contextlib.ExitStack, directory: Path, options: argparse.Namespace) -> str:
    """Returns the address of the first broker, which is also the controller."""
    controller, addresses = free_address(), []
    for node in range(1, 1 + math.ceil(options.partitions / BROKER_PARTITIONS_MAX)):
        addresses.append(free_address())
        roles, listener = ("broker,controller", f",CONTROLLER://{controller}") if node == 1 else ("broker", "")
        properties = directory / f"kafka-{node}.properties"
        properties.write_text(
            f"process.roles={roles}\nnode.id={node}\nlog.dirs={directory / f'kafka-{node}'}\n"
            f"listeners=PLAINTEXT://{addresses[-1]}{listener}\ncontroller.quorum.voters=1@{controller}\n"
            "controller.listener.names=CONTROLLER\noffsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n"
            "log.index.size.max.bytes=1048576\n"
        )
        java = ["java", *JVM, "-cp", f"{options.jars}/*"]
        formatting = ["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(properties)]
        subprocess.run([*java, *formatting], check=True, capture_output=True)
        start(stack, [*java, "kafka.Kafka", properties], directory / f"kafka-{node}.log")
        wait_for("the broker accepts", partial(accepts, addresses[-1]))
    return addresses[0]


def is_served(admin: AdminClient, topic: str, partition: int) -> bool:
    # The client remembers for minutes that a topic was unknown.
    if topic not in admin.list_topics(timeout=PATIENCE_S).topics:
        return False
    (end,) = admin.list_offsets({confluent_kafka.TopicPartition(topic, partition): OffsetSpec.latest()}).values()
    return not end.exception()


def fill(source: str, options: argparse.Namespace) -> list[tuple[str, int]]:
    """Writes records of words, which compress to about half. Returns the partitions."""
    partitions = [
        (f"copied-{it // TOPIC_PARTITIONS_MAX}", it % TOPIC_PARTITIONS_MAX) for it in range(options.partitions)
    ]
    admin = AdminClient({"bootstrap.servers": source, "log_level": 0})
    for topic, last in dict(partitions).items():
        admin.create_topics([NewTopic(topic, last + 1, 1)])[topic].result(PATIENCE_S)
        wait_for("the topic has its logs", partial(is_served, admin, topic, last))
    words = [os.urandom(4).hex() for _ in range(500)]
    values = [" ".join(random.choices(words, k=RECORD_BYTES))[:RECORD_BYTES] for _ in range(10_000)]
    settings = {"compression.type": options.codec, "batch.size": options.batch_bytes, "linger.ms": 100}
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": source, "enable.idempotence": True, "log_level": 0, **settings}
    )
    for number in range(record_count(options)):
        topic, partition = partitions[number % len(partitions)]
        producer.produce(topic, values[number % len(values)], str(number), partition)
        while len(producer) > 50_000:
            producer.poll(LOOK_EVERY_S)
    if producer.flush(PATIENCE_S):
        raise RuntimeError("the source was not filled")
    return partitions


def record_count(options: argparse.Namespace) -> int:
    return int(options.mib << 20) // RECORD_BYTES


def copied_records(admin: AdminClient, partitions: list[tuple[str, int]]) -> int:
    known = admin.list_topics(timeout=PATIENCE_S).topics
    asked = {confluent_kafka.TopicPartition(*it): OffsetSpec.latest() for it in partitions if it[0] in known}
    ends = admin.list_offsets(asked).values() if asked else []
    return sum(it.result().offset for it in ends if not it.exception())


def copy(by_link: bool, source: str, partitions: list[tuple[str, int]], options: argparse.Namespace) -> Copy:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
        target, api = free_address(), free_address()
        serve = [options.server, "serve", "--data", directory / "data", "--kafka", target, "--admin", api]
        processes = [start(stack, serve, directory / "node.log")]
        wait_for("the node is ready", lambda: "\nready" in (directory / "node.log").read_text())
        admin = AdminClient({"bootstrap.servers": target, "log_level": 0})
        if by_link:
            create = ["link", "create", "bench", "--admin", api, "--source", source, "--topics", "copied-*"]
            start(stack, [options.server, *create], directory / "link.log")
        else:
            (directory / "mirror.properties").write_text(
                MIRROR.format(source=source, target=target, codec=options.codec)
            )
            java = [
                "java",
                *JVM,
                "-cp",
                f"{options.jars.parent}/mirror/*",
                "org.apache.kafka.connect.mirror.MirrorMaker",
            ]
            processes.append(start(stack, [*java, "mirror.properties"], directory / "mirror.log"))
        first = 0
        while not first:
            time.sleep(LOOK_EVERY_S)
            first = copied_records(admin, partitions)
        began, cpu_before, connections = time.monotonic(), cpu_s(processes), 0
        # Asking for many partitions is work for the target, too.
        look_every_s = LOOK_EVERY_S * max(1, len(partitions) // 500)
        while copied_records(admin, partitions) < record_count(options):
            connections = max(connections, connections_to(source))
            time.sleep(look_every_s)
        mib = (record_count(options) - first) * RECORD_BYTES / (1 << 20)
        if mib < options.mib / 2:
            raise RuntimeError("most was copied before the first look; raise --mib")
        cpu = (cpu_s(processes) - cpu_before) * 1024 / mib
        return Copy(mib / (time.monotonic() - began), cpu, sum(map(peak_mib, processes)), connections)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", type=Path, required=True)
    parser.add_argument("--jars", type=Path, required=True)
    parser.add_argument("--directory", type=Path, help="where the servers keep their data")
    parser.add_argument("--mib", type=int, default=2048, help="of values, before compression")
    parser.add_argument("--partitions", type=int, default=12)
    parser.add_argument("--codec", default="lz4", choices=["none", "gzip", "snappy", "lz4", "zstd"])
    parser.add_argument("--batch-bytes", type=int, default=16_384, help="of the source; the default is Java's")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--alone", action="store_true", help="without MirrorMaker")
    options = parser.parse_args()
    options.server, options.jars = options.server.resolve(), options.jars.resolve()
    results: dict[str, list[Copy]] = {"link": []} if options.alone else {"link": [], "MirrorMaker 2": []}
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
        source = start_source(stack, directory, options)
        partitions = fill(source, options)
        for _ in range(options.rounds):
            for name, copies in results.items():
                copies.append(copy(name == "link", source, partitions, options))
                print(name, copies[-1], flush=True)
    print("| copier | MiB/s | CPU s/GiB | peak memory, MiB | connections |\n|---|---|---|---|---|")
    for name, copies in results.items():
        medians = [f"{statistics.median(it):.1f}" for it in zip(*map(astuple, copies), strict=True)]
        print("|", " | ".join([name, *medians]), "|")


if __name__ == "__main__":
    main()
