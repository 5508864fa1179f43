"""`cargo xtask bench object`: what three nodes ask of a bucket with the latencies of S3, under default clients.

A cell is one profile, client, number of partitions and rate, on a new cluster. Options that name several of these run
all combinations. Without any, each is varied alone. All servers listen on 127.0.0.1."""

import argparse
import collections
import contextlib
import itertools
import json
import math
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, OffsetSpec

from object_cluster import NODES, Cluster, Sender
from object_store import Request

# The first of each is that of the targets.
AXES: dict[str, list[Any]] = {
    "profiles": ["OBJECT_WAL_SYNC_OBJECT", "WAL_ASYNC_OBJECT"],
    "clients": ["librdkafka", "idempotent", "java", "pulsar"],
    "partitions": [1000, 100, 10000],
    "rates": ["10000", "idle", "100", "full"],
}
TOPIC, OUTPUT = "records", "output"
# Dollars, as S3 Standard charges in us-east-1.
PRICES = {"PUT": 5e-6, "LIST": 5e-6, "GET": 4e-7, "HEAD": 4e-7, "DELETE": 0}
PRICE_OF_BYTE = 0.023 / (1 << 30)
MONTH_S = 30 * 86400
# The defaults of objects.bytes and objects.bytes_max.
OBJECT_BYTES, OBJECT_BYTES_MAX = 4 << 20, 16 << 20
LATENCY_S_MAX = 1.5
FULL_SPEED_RECORD_BYTES = 1024
HANG_WATCHED_S = 6
SETTLE_S = 5
PATIENCE_S = 60
TRANSACTIONS = 4
WRITTEN = 'object_bytes_total{purpose="wal",request="create"}'
READS = 'object_requests_total{purpose="read",request="read"}'


class Cell(NamedTuple):
    profile: str
    client: str
    partitions: int
    rate: str


class Figure(NamedTuple):
    name: str
    value: float
    unit: str
    at_most: float | None = None
    # What arithmetic allows.
    minimum: float | None = None


def percentile_s(waits_ms: collections.Counter[int], share: float) -> float:
    left = share * waits_ms.total()
    for wait, records in sorted(waits_ms.items()):
        if (left := left - records) <= 0:
            return wait / 1000
    raise TimeoutError("no record was acknowledged")


def moved_bytes(requests: list[Request], kind: str) -> int:
    return sum(it.moved_bytes for it in requests if it.kind == kind)


def dollars_a_month(requests: list[Request], seconds: float) -> float:
    return sum(PRICES[it.kind] for it in requests) * MONTH_S / seconds


def request_rates(requests: list[Request], seconds: float) -> Iterator[Figure]:
    for kind in PRICES:
        yield Figure(f"{kind} requests", sum(it.kind == kind for it in requests) / seconds, "/s")


class Run:
    """One cell. Each phase gives figures, and leaves the cluster to the next."""

    def __init__(self, stack: contextlib.ExitStack, cell: Cell, options: argparse.Namespace) -> None:
        self.stack, self.cell, self.options = stack, cell, options
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="object-", dir=options.dir)))
        flags = ["--topic-profile", cell.profile, *options.flag]
        self.cluster = Cluster(stack, home, options.server, flags, options.etcd)
        self.store = self.cluster.store
        self.waits_for_store = cell.profile != "WAL_ASYNC_OBJECT"
        self.rate = int(cell.rate) if cell.rate.isdigit() else 0
        self.record_bytes = options.record_bytes or (100 if self.rate else FULL_SPEED_RECORD_BYTES)
        admin = AdminClient(self.cluster.client())
        topic = NewTopic(TOPIC, cell.partitions, config={"retention.ms": str(1000 * options.retention)})
        for created in admin.create_topics([topic, NewTopic(OUTPUT, 1)]).values():
            created.result()

    def phases(self) -> list[Callable[[], Iterator[Figure]]]:
        if self.cell.rate == "idle":
            return [self.idle, self.cost]
        disposable = [self.empty_disks] if self.options.etcd and self.cell.profile.startswith("OBJECT_WAL") else []
        return [self.load, self.hang, self.cost, self.kill, self.replay, self.cost, *disposable]

    def write_to_all(self, is_idempotent: bool = False) -> None:
        """With idempotence, librdkafka has five partitions in flight to each node."""
        failures: list[object] = []
        # The default backoff of up to 10 s would hide when the nodes are back.
        producer = Producer(self.cluster.client(enable_idempotence=is_idempotent, reconnect_backoff_max_ms=500))
        for partition in range(self.cell.partitions):
            producer.produce(TOPIC, b"one", partition=partition, on_delivery=lambda error, _: failures.append(error))
        producer.flush(PATIENCE_S)
        if missing := self.cell.partitions - failures.count(None):
            raise TimeoutError(f"{missing} partitions took no write in {PATIENCE_S} s")

    def idle(self) -> Iterator[Figure]:
        self.write_to_all()
        time.sleep(self.options.warm)
        before = len(self.store.log)
        time.sleep(self.options.seconds)
        requests = self.store.log[before:]
        yield from request_rates(requests, self.options.seconds)
        yield Figure("cost of requests", dollars_a_month(requests, self.options.seconds), "$/month", 1, 0)

    def watch(self, seconds: float, share_of_space: float) -> list[int]:
        """Waits, unless the bucket gets too large. Returns the size of the metadata in each second."""
        until, sizes = time.monotonic() + seconds, list[int]()
        space = share_of_space * self.options.gigabytes * 1e9
        while len(sizes) < 2 or (time.monotonic() < until and self.store.stored_bytes() < space):
            time.sleep(1)
            sizes.append(self.cluster.metadata_bytes())
        return sizes

    def load(self) -> Iterator[Figure]:
        arguments = TOPIC, self.rate, self.record_bytes, int(not self.options.no_keys)
        self.write_to_all()
        self.sender = Sender(self.stack, self.cluster, self.cell.client, *arguments)
        self.watch(self.options.warm, 0.25)
        metadata_before = self.cluster.metric("object_metadata_bytes_total")
        self.sender.take_waits_ms()
        began, before = time.monotonic(), len(self.store.log)
        sizes = self.watch(self.options.seconds, 1)
        seconds, requests, waits = time.monotonic() - began, self.store.log[before:], self.sender.take_waits_ms()
        metadata = self.cluster.metric("object_metadata_bytes_total") - metadata_before
        yield Figure("measured for", seconds, "s")
        yield Figure("records acknowledged", waits.total() / seconds, "/s")
        yield Figure("latency, median", percentile_s(waits, 0.5), "s")
        yield Figure("latency, p99", percentile_s(waits, 0.99), "s", LATENCY_S_MAX if self.rate else None)
        yield from self.bill(requests, seconds, waits.total() * self.record_bytes / seconds)
        yield Figure("metadata written", metadata / seconds * 3600 / 1e6, "MB/h")
        yield Figure("metadata files, most in the first half", max(sizes[: len(sizes) // 2]) / 1e6, "MB")
        yield Figure("metadata files, most in the second half", max(sizes[len(sizes) // 2 :]) / 1e6, "MB")
        # No consumer has run, so all downloads are for merging.
        if written := self.cluster.metric(WRITTEN):
            yield Figure("uploads, the first included", moved_bytes(self.store.log, "PUT") / written, "x written", 3, 1)
            yield Figure("downloads", moved_bytes(self.store.log, "GET") / written, "x written", 3, 0)

    def bill(self, requests: list[Request], seconds: float, bytes_per_s: float) -> Iterator[Figure]:
        puts_min = bytes_per_s / OBJECT_BYTES_MAX
        if self.waits_for_store:
            puts_min = max(puts_min, min(NODES / LATENCY_S_MAX, bytes_per_s / self.record_bytes))
        puts = collections.Counter(it.sender for it in requests if it.kind == "PUT")
        busiest, puts_max = max(puts.values(), default=0) / seconds, 5 if self.rate and bytes_per_s < 16e6 else None
        yield from request_rates(requests, seconds)
        yield Figure("PUTs of the busiest node", busiest, "/s", puts_max, puts_min / NODES)
        yield Figure("requests for each MB of values", len(requests) / seconds / bytes_per_s * 1e6, "/MB")
        yield Figure("uploaded", moved_bytes(requests, "PUT") / seconds / 1e6, "MB/s", None, bytes_per_s / 1e6)
        yield Figure("downloaded", moved_bytes(requests, "GET") / seconds / 1e6, "MB/s", None, 0)
        dollars_min = puts_min * PRICES["PUT"] * MONTH_S
        yield Figure("cost of requests", dollars_a_month(requests, seconds), "$/month", None, dollars_min)
        stored, kept = self.store.stored_bytes(), bytes_per_s * min(self.options.retention, seconds)
        yield Figure("stored", stored / 1e6, "MB", None, kept / 1e6)
        yield Figure("cost of storage", stored * PRICE_OF_BYTE, "$/month", None, kept * PRICE_OF_BYTE)

    def hang(self) -> Iterator[Figure]:
        if self.rate:
            self.sender.take_waits_ms()
            self.store.hangs.release()
            time.sleep(HANG_WATCHED_S)
        has_hung = self.rate and not self.store.hangs.acquire(blocking=False)
        # The later phases need records that stay.
        admin = AdminClient(self.cluster.client())
        forever = ConfigEntry("retention.ms", "-1", incremental_operation=AlterConfigOpType.SET)
        topic = ConfigResource("topic", TOPIC, incremental_configs=[forever])
        admin.incremental_alter_configs([topic])[topic].result()
        self.sender.finish()
        waits = self.sender.take_waits_ms()
        yield Figure("records that failed", self.sender.failures, "", 0)
        if has_hung:
            yield Figure("longest latency while a PUT hangs", percentile_s(waits, 1), "s", 3)

    def cost(self) -> Iterator[Figure]:
        """Requests go on meanwhile, so any count between the store's two is right."""
        low = len(self.store.log) - self.cluster.requests_before_start
        # A node counts a request when it has ended.
        time.sleep(1)
        told = self.cluster.requests_in_cost()
        high = len(self.store.log) - self.cluster.requests_before_start
        name = "error of `thetis cost`" + (" since the restart" if self.cluster.requests_before_start else "")
        yield Figure(name, 100 * max(low - told, told - high, 0) / high, "%", 2)

    def kill(self) -> Iterator[Figure]:
        self.cluster.nodes[0].kill()
        began, before = time.monotonic(), len(self.store.log)
        self.write_to_all(is_idempotent=True)
        yield Figure("after a kill, all partitions take writes", time.monotonic() - began, "s", 10)
        yield Figure("after a kill, GETs until then", sum(it.kind == "GET" for it in self.store.log[before:]), "")
        began, before = time.monotonic(), len(self.store.log)
        self.write_to_all(is_idempotent=True)
        yield Figure("the same writes once more", time.monotonic() - began, "s")
        yield Figure("the same writes once more, PUTs", sum(it.kind == "PUT" for it in self.store.log[before:]), "")

    def records_kept(self) -> int:
        admin = AdminClient(self.cluster.client())

        def offsets(which: object) -> int:
            asked = {TopicPartition(TOPIC, it): which for it in range(self.cell.partitions)}
            return sum(it.result().offset for it in admin.list_offsets(asked, request_timeout=PATIENCE_S).values())

        return offsets(OffsetSpec.latest()) - offsets(OffsetSpec.earliest())

    def read(self, topic: str, partitions: int) -> Iterator[Any]:
        """All committed records."""
        settings = self.cluster.client(group_id="replay", enable_auto_commit=False, enable_partition_eof=True)
        with contextlib.closing(Consumer(settings)) as consumer:
            consumer.list_topics(topic, PATIENCE_S)
            consumer.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in range(partitions)])
            unread, until = set(range(partitions)), time.monotonic() + max(PATIENCE_S, self.options.retention)
            while unread:
                if time.monotonic() > until:
                    raise TimeoutError(f"{len(unread)} partitions were not read to their ends")
                for message in consumer.consume(10000, 0.02):
                    if not message.error():
                        yield message
                    elif message.error().name() == "_PARTITION_EOF":
                        unread.discard(message.partition())

    def replay(self) -> Iterator[Figure]:
        self.cluster.kill()
        self.cluster.start()
        self.cluster.await_whole()
        # Shards may still return to their nodes, and a client backs off when it meets that.
        time.sleep(SETTLE_S)
        reads_before, before = self.cluster.metric(READS), len(self.store.log)
        began, records = time.monotonic(), self.read(TOPIC, self.cell.partitions)
        count = int(next(records, None) is not None)
        yield Figure("cold replay, first record", time.monotonic() - began, "s", 1)
        count += sum(1 for _ in records)
        yield Figure("cold replay, all records", time.monotonic() - began, "s")
        gets = [it for it in self.store.log[before:] if it.kind == "GET" and "/log/" in it.key]
        least = sum(math.ceil(size / OBJECT_BYTES) for _, size in {(it.key, it.object_bytes) for it in gets})
        yield Figure("cold replay, GETs", len(gets), "", 3 * least, least)
        yield Figure("cold replay, GETs without merging", self.cluster.metric(READS) - reads_before, "")
        values = count * self.record_bytes
        yield Figure("cold replay, downloaded", moved_bytes(gets, "GET") / 1e6, "MB", None, values / 1e6)
        yield Figure("cold replay, records missing or repeated", abs(self.records_kept() - count), "", 0)

    def empty_disks(self) -> Iterator[Figure]:
        with contextlib.closing(Consumer(self.cluster.client(group_id="job"))) as group:
            producer = Producer(self.cluster.client(transactional_id="job"))
            producer.init_transactions(PATIENCE_S)
            for number in range(TRANSACTIONS):
                producer.begin_transaction()
                producer.produce(OUTPUT, str(number))
                position = [TopicPartition(TOPIC, 0, number)]
                producer.send_offsets_to_transaction(position, group.consumer_group_metadata(), PATIENCE_S)
                producer.flush(PATIENCE_S)
                (producer.abort_transaction if number % 2 else producer.commit_transaction)(PATIENCE_S)
            expected = self.records_kept() + self.cell.partitions
            self.cluster.kill()
            for node in self.cluster.nodes:
                shutil.rmtree(node.data)
            began = time.monotonic()
            self.cluster.start()
            self.write_to_all(is_idempotent=True)
            yield Figure("empty disks, all partitions take writes", time.monotonic() - began, "s", 30)
            yield Figure("empty disks, records missing or repeated", abs(self.records_kept() - expected), "", 0)
            output = [int(it.value()) for it in self.read(OUTPUT, 1)]
            offset = group.committed([TopicPartition(TOPIC, 0)], PATIENCE_S)[0].offset
            is_whole = output == list(range(0, TRANSACTIONS, 2)) and offset == output[-1]
            yield Figure("empty disks, exactly-once output is wrong", int(not is_whole), "", 0)


def report(cell: Cell, figure: Figure, as_json: bool) -> None:
    met = None if figure.at_most is None else figure.value <= figure.at_most
    if as_json:
        line = {"work": figure.name, "ours": figure.value, "unit": figure.unit, "minimum": figure.minimum}
        print(json.dumps(cell._asdict() | line | {"at_most": figure.at_most, "met": met}), flush=True)
        return
    minimum = "" if figure.minimum is None else f"minimum {figure.minimum:.2f}"
    target = "" if met is None else f"{'meets' if met else 'MISSES'} <= {figure.at_most}"
    print(f"  {figure.name:44}{figure.value:11.2f} {figure.unit:10}{minimum:18}{target}".rstrip(), flush=True)


def measure(cell: Cell, options: argparse.Namespace) -> list[Figure]:
    print(f"{cell.profile}, {cell.client}, {cell.partitions} partitions, rate {cell.rate}", file=sys.stderr)
    figures = []
    with contextlib.ExitStack() as stack:
        run = Run(stack, cell, options)
        for phase in run.phases():
            try:
                for figure in phase():
                    report(cell, figure, options.json)
                    figures.append(figure)
            except (OSError, KafkaException, subprocess.SubprocessError) as error:
                report(cell, Figure(f"the phase {phase.__name__} failed: {error}", 1, "", 0), options.json)
                if phase == run.load:
                    break
    return figures


def cells(options: argparse.Namespace) -> list[Cell]:
    given = [getattr(options, axis) for axis in AXES]
    usual = [values[0] for values in AXES.values()]
    if any(given):
        return [Cell(*it) for it in itertools.product(*(its or [one] for its, one in zip(given, usual, strict=True)))]
    combinations = itertools.product(*AXES.values())
    return [Cell(*it) for it in combinations if sum(value not in usual for value in it) <= 1]


def rate(text: str) -> str:
    if text not in ("idle", "full") and int(text) <= 0:
        raise ValueError(text)
    return text


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench object", description=__doc__)
    parser.add_argument("--server", type=Path, required=True, help="the program thetis")
    parser.add_argument("--profiles", nargs="+")
    parser.add_argument("--clients", nargs="+", choices=AXES["clients"])
    parser.add_argument("--partitions", nargs="+", type=int)
    parser.add_argument("--rates", nargs="+", type=rate, help="records a second, idle or full")
    parser.add_argument("--record-bytes", type=int, help="100, or 1024 at full speed")
    parser.add_argument("--no-keys", action="store_true", help="let the client fill one partition at a time")
    parser.add_argument("--warm", type=int, default=1200, help="seconds before the measurement")
    parser.add_argument("--seconds", type=int, default=600, help="of the measurement")
    parser.add_argument("--retention", type=int, default=600, help="of the topic, in seconds")
    parser.add_argument("--quick", action="store_true", help="30, 80 and 60 for those three; no steady state")
    parser.add_argument("--gigabytes", type=float, default=8, help="in the bucket, at which the load ends early")
    parser.add_argument("--etcd", type=Path, help="this program keeps the metadata, and all disks are emptied")
    parser.add_argument("--flag", action="append", default=[], help="for the nodes: --flag=--objects-cache=1GiB")
    parser.add_argument("--json", action="store_true", help="print one JSON object a line")
    parser.add_argument("--dir", type=Path, help="where to write; beside the server")
    if parser.parse_args().quick:
        parser.set_defaults(warm=30, seconds=80, retention=60, gigabytes=2)
    options = parser.parse_args()
    options.server = options.server.resolve()
    options.dir = options.dir or options.server.parent
    per_mb = {cell: it.value for cell in cells(options) for it in measure(cell, options) if it.unit == "/MB"}
    for cell, requests in per_mb.items():
        if cell.partitions == 10000 and (fewer := per_mb.get(cell._replace(partitions=1000))):
            report(cell, Figure("requests, 10 000 against 1 000 partitions", requests / fewer, "x", 2, 1), options.json)


if __name__ == "__main__":
    main()
