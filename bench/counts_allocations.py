"""Prints the allocations of a server for one batch, from producer to consumer: `counts_allocations.py SERVER PROTOCOL`.
The counter is glibc's libmemusage, which is quick enough for a test. It counts a whole process, so this compares a
short and a long run."""

import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import counts_kafka
import counts_pulsar
from counts import PARTITIONS, TOPIC, create_topic, fill
from object_cluster import Node

WARM_UP_ROUNDS, ROUNDS = 100, 200
SETTINGS = ["--maintenance-interval=1h", "--journal-file-bytes=1MiB"]


def kafka_round(address: str) -> Callable[[], None]:
    producer = counts_kafka.Producer(address, TOPIC, PARTITIONS)
    consumer = counts_kafka.Consumer(address, TOPIC, PARTITIONS, 0)

    def one_round() -> None:
        producer.send()
        consumer.send_fetch()
        consumer.receive_until(producer.end)

    return one_round


def pulsar_round(address: str) -> Callable[[], None]:
    producer = counts_pulsar.Producer(address, TOPIC, PARTITIONS)
    consumer = counts_pulsar.Consumer(address, TOPIC, PARTITIONS)
    return lambda: consumer.receive_and_acknowledge(producer.send())


def allocations(server: str, protocol: str, rounds: int) -> int:
    with tempfile.TemporaryDirectory() as home, tempfile.TemporaryFile("w+") as log:
        node = Node(Path(home) / "data")
        listeners = [f"--{it}={node.addresses[it]}" for it in ["kafka", "pulsar", "admin"]]
        command = [server, "serve", f"--data={node.data}", *listeners, *SETTINGS]
        with subprocess.Popen(command, env={"LD_PRELOAD": "libmemusage.so"}, stdout=log, stderr=log) as process:
            try:
                create_topic(node)
                fill({"kafka": kafka_round, "pulsar": pulsar_round}[protocol](node.addresses[protocol]), rounds)
            finally:
                process.terminate()
        log.seek(0)
        calls = re.findall(r"alloc\|\S*\s+(\d+)", log.read())
    if not calls:
        raise SystemExit("libmemusage printed no counts; use a server that is linked dynamically with glibc")
    return sum(map(int, calls))


if __name__ == "__main__":
    short, long = (allocations(sys.argv[1], sys.argv[2], WARM_UP_ROUNDS + more) for more in [0, ROUNDS])
    print((long - short) / ROUNDS / len(PARTITIONS))
