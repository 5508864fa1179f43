"""The loads that train the compiler for `cargo xtask package`. They differ from those of the benchmarks in their
clients, sizes, rates and partitions. All servers listen on 127.0.0.1. Usage: training.py SERVER LOG_FILE"""

import contextlib
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import IO

import pulsar
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaConsumer, KafkaProducer

from moves import START_PATIENCE_S, accepts, wait_for
from object_cluster import NODES, Node

PARTITIONS = 37
RECORDS, RECORDS_PER_BURST, BURST_EVERY_S = 9_000, 6, 0.002
VALUE_BYTES = [60, 300, 700, 3_000]
CODECS = ["none", "lz4", "snappy", "zstd", "gzip"]


def records() -> Iterator[tuple[str, bytes]]:
    dice = random.Random(1)
    for number in range(RECORDS):
        if number % RECORDS_PER_BURST == 0:
            time.sleep(BURST_EVERY_S)
        yield str(number), dice.randbytes(dice.choice(VALUE_BYTES) // 2).hex().encode()


def run_together(*tasks: Callable[[], None]) -> None:
    with ThreadPoolExecutor(len(tasks)) as pool:
        for running in [pool.submit(it) for it in tasks]:
            running.result()


def load_kafka(node: Node) -> None:
    """kafka-python has fetch sessions, and produces to many partitions in one request. librdkafka does neither."""
    address = node.addresses["kafka"]
    settings = {"bootstrap.servers": address, "log_level": 0}
    python = KafkaProducer(bootstrap_servers=address, linger_ms=10, acks=-1)
    native = Producer({**settings, "enable.idempotence": True})
    python.partitions_for("kafka")

    def produce() -> None:
        for key, value in records():
            python.send("kafka", value, key.encode())
            native.produce("kafka", value, key)
        python.close(START_PATIENCE_S)
        native.flush(START_PATIENCE_S)

    def follow() -> None:
        options = {"auto_offset_reset": "earliest", "consumer_timeout_ms": 1000 * START_PATIENCE_S}
        with contextlib.closing(KafkaConsumer("kafka", bootstrap_servers=address, **options)) as consumer:
            for _ in range(2 * RECORDS):
                next(consumer)

    run_together(produce, follow)
    with contextlib.closing(Consumer({**settings, "group.id": "replay", "auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe(["kafka"])
        if len(consumer.consume(2 * RECORDS, START_PATIENCE_S)) < 2 * RECORDS:
            raise RuntimeError("a replay has not returned all records")


def load_pulsar(node: Node, kind: pulsar.ConsumerType, batches: bool) -> None:
    quiet, topic = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error), f"pulsar-{kind.name}"
    create_topic(node, topic)
    with contextlib.closing(pulsar.Client(f"pulsar://{node.addresses['pulsar']}", logger=quiet)) as client:
        consumer = client.subscribe(topic, "training", kind)
        producer = client.create_producer(topic, batching_enabled=batches, block_if_queue_full=True)

        def produce() -> None:
            for key, value in records():
                producer.send_async(value, None, partition_key=key)

        def consume() -> None:
            for _ in range(RECORDS):
                consumer.acknowledge(consumer.receive(int(1000 * START_PATIENCE_S)))

        run_together(produce, consume)


def create_topic(node: Node, topic: str) -> None:
    admin = AdminClient({"bootstrap.servers": node.addresses["kafka"], "log_level": 0})
    admin.create_topics([NewTopic(topic, PARTITIONS)], request_timeout=START_PATIENCE_S)[topic].result()


def train(server: str, count: int, log: IO[str]) -> None:
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as stack:
        nodes = [Node(Path(home, str(it))) for it in range(count)]
        for node in nodes:
            flags = [f"--{it}={address}" for it, address in node.addresses.items() if count > 1 or it != "cluster"]
            flags += ["--join=" + ",".join(it.addresses["cluster"] for it in nodes)] if count > 1 else []
            command = [server, "serve", f"--data={node.data}", *flags]
            # Without the caller's settings. Only a server that stops in order writes its profile.
            stack.callback(stack.enter_context(subprocess.Popen(command, env={}, stdout=log, stderr=log)).terminate)
        first = nodes[0]
        wait_for("the server accepts", partial(accepts, first.addresses["kafka"]))
        wait_for("each node leads a shard", lambda: count == 1 or all(it.leads_whole_shard() for it in nodes))
        create_topic(first, "kafka")
        load_kafka(first)
        load_pulsar(first, pulsar.ConsumerType.Shared, batches=True)
        load_pulsar(first, pulsar.ConsumerType.Failover, batches=False)
        load = [server, "load", f"--server={first.addresses['kafka']}", "--records=20000", "--size=400"]
        for codec in CODECS:
            subprocess.run([*load, f"--compression={codec}"], env={}, check=True, stdout=log)


if __name__ == "__main__":
    with Path(sys.argv[2]).open("w") as output:
        for size in [1, NODES]:
            train(sys.argv[1], size, output)
