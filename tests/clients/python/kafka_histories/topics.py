"""Steps that create, change and delete topics, and that make a server compact or expire their records."""

import itertools
import time
from dataclasses import dataclass, field
from typing import Any

from .batches import NOW, RETENTION_MS, Reading, Record, encode, first_partition, list_offset, produce, read, timestamp
from .client import ANY, OK, UNKNOWN_TOPIC, Client, Outcome, attempts, error_name

EARLIEST = -2
LATEST = -1
TOPIC_RESOURCE = 2
GROUP_RESOURCE = 32
TIMEOUT_MS = 60_000
YEAR_MS = 365 * 24 * 3_600_000

# The key of the records that show that compaction has passed. They are not compared.
PROBE = "probe"
# One removes the records of an aborted transaction, the next starts the clock of its marker, the third removes that.
COMPACTION_ROUNDS = 3

_serial = itertools.count()


@dataclass
class Topic:
    """What the client knows of a topic that exists."""

    created: Create
    partitions: int
    id: Any = None
    # From the first `Compact` or `Expire` on, the server may remove records at any moment.
    compacts: bool = False
    expires: bool = False
    # Partitions that have had DeleteRecords.
    trimmed: set[int] = field(default_factory=set)


def partition_of(client: Client, topic: str, number: int) -> int:
    """Steps name a partition by any number, so they stay valid when other steps are taken out."""
    return number % client.topics[topic].partitions if topic in client.topics else 0


def read_all(client: Client, topic: str, partition: int, *, committed: bool) -> tuple[int, Reading]:
    """The start offset, and everything from there on."""
    for _ in attempts("a start offset that can be read"):
        start = list_offset(client, topic, partition, EARLIEST)[1].offset
        reading = read(client, topic, partition, start, committed=committed)
        if reading.error != "OFFSET_OUT_OF_RANGE" or not client.topics[topic].expires:
            break
    return start, reading


def _configure(client: Client, kind: int, name: str, setting: str, value: int) -> str:
    configs = [{"name": setting, "config_operation": 0, "value": str(value)}]
    fields = {"resources": [{"resource_type": kind, "resource_name": client.name(name), "configs": configs}]}
    return client.ask(ANY, "IncrementalAlterConfigs", 1, fields, lambda it: it.responses[0], reads=True)[0]


def _await_change(client: Client, topic: str) -> None:
    """Waits until every node shows the topic as the client knows it, and its partitions are served."""
    known = client.topics.get(topic)
    for address in client.server.addresses:
        for _ in attempts("metadata that shows the change"):
            shown = client.metadata(address, topic).topics[0]
            if known is None and error_name(shown.error_code) == UNKNOWN_TOPIC:
                break
            if known and len(shown.partitions) == known.partitions:
                known.id = shown.topic_id
                break
    if client.server.is_apache:
        _await_coordinators(client)
    client.routes = {route: address for route, address in client.routes.items() if route[:2] != ("leader", topic)}
    for partition in range(known.partitions if known else 0):
        list_offset(client, topic, partition, LATEST)


def _await_coordinators(client: Client) -> None:
    """Apache Kafka shows a change in Metadata before its coordinators know it, but applies one change at a time.

    So they know it when a later change is shown."""
    setting = "consumer.session.timeout.ms"
    value = 100_000 + next(_serial)
    _configure(client, GROUP_RESOURCE, "unused", setting, value)
    resource = {
        "resource_type": GROUP_RESOURCE,
        "resource_name": client.name("unused"),
        "configuration_keys": [setting],
    }
    for _ in attempts("a later change"):
        _, shown = client.ask(
            ANY, "DescribeConfigs", 4, {"resources": [resource]}, lambda it: it.results[0], reads=True
        )
        if shown.configs[0].value == str(value):
            return


@dataclass(frozen=True)
class Create:
    """Nothing is removed from the topic before `Compact` or `Expire`."""

    topic: str
    partitions: int = 1
    policy: str = "delete"
    keeps_tombstones: bool = False
    stamps: str = "CreateTime"
    codec: str = "producer"

    def run(self, client: Client) -> Outcome:
        settings = {
            "cleanup.policy": self.policy,
            "message.timestamp.type": self.stamps,
            "compression.type": self.codec,
            "retention.ms": -1,
            "delete.retention.ms": YEAR_MS if self.keeps_tombstones else 0,
            "min.compaction.lag.ms": YEAR_MS,
            "min.cleanable.dirty.ratio": 0,
            # Apache Kafka then begins a segment with each batch that is younger than the first of the last segment.
            "segment.ms": 1,
        }
        configs = [{"name": name, "value": str(value)} for name, value in settings.items()]
        name = client.name(self.topic)
        topic = {"name": name, "num_partitions": self.partitions, "replication_factor": -1, "configs": configs}
        error, _ = client.ask(ANY, "CreateTopics", 7, {"topics": [topic]}, lambda it: it.topics[0])
        if error == OK:
            client.topics[self.topic] = Topic(self, self.partitions)
            _await_change(client, self.topic)
        return {"error": error}


@dataclass(frozen=True)
class Delete:
    topic: str

    def run(self, client: Client) -> Outcome:
        error = self.send(client)
        if known := client.topics.pop(self.topic, None):
            _await_change(client, self.topic)
            if known.partitions > 1:
                # A late copy could name a partition that the next topic of this name lacks, and find no leader.
                for producer in client.producers.values():
                    producer.sent.clear()
        return {"error": error}

    def send(self, client: Client) -> str:
        fields = {"topic_names": [client.name(self.topic)], "timeout_ms": TIMEOUT_MS}
        return client.ask(ANY, "DeleteTopics", 5, fields, lambda it: it.responses[0])[0]


@dataclass(frozen=True)
class AddPartition:
    topic: str

    def run(self, client: Client) -> Outcome:
        known = client.topics.get(self.topic)
        wanted = {"name": client.name(self.topic), "count": known.partitions + 1 if known else 2, "assignments": None}
        fields = {"topics": [wanted], "timeout_ms": TIMEOUT_MS}
        error, _ = client.ask(ANY, "CreatePartitions", 3, fields, lambda it: it.results[0])
        if known and error == OK:
            known.partitions += 1
            _await_change(client, self.topic)
        return {"error": error}


@dataclass(frozen=True)
class DeleteRecords:
    topic: str
    partition: int
    # Of the end offset; None is the request's own word for the end.
    percent: int | None

    def run(self, client: Client) -> Outcome:
        known = client.topics.get(self.topic)
        partition = partition_of(client, self.topic, self.partition)
        end = max(list_offset(client, self.topic, partition, LATEST)[1].offset, 0)
        offset = LATEST if self.percent is None else end * self.percent // 100
        topics = [{"name": client.name(self.topic), "partitions": [{"partition_index": partition, "offset": offset}]}]
        route = ("leader", self.topic, partition)
        fields = {"topics": topics, "timeout_ms": TIMEOUT_MS}
        error, part = client.ask(route, "DeleteRecords", 2, fields, first_partition, topic=self.topic)
        if error != OK:
            return {"error": error}
        known.trimmed.add(partition)
        return {"error": error, "start": None if known.expires else part.low_watermark}


@dataclass(frozen=True)
class Compact:
    """Switches compaction on, and compares each partition without an open transaction once nothing more can go."""

    topic: str

    def run(self, client: Client) -> Outcome:
        known = client.topics.get(self.topic)
        if not known or "compact" not in known.created.policy:
            return {}
        known.compacts = True
        outcome = {"error": _configure(client, TOPIC_RESOURCE, self.topic, "min.compaction.lag.ms", 0)}
        for partition in range(known.partitions):
            stable, end = (list_offset(client, self.topic, partition, LATEST, committed=it)[1] for it in (True, False))
            # With retention, the stable offset of an open transaction can reach the end at any moment.
            if stable.offset == end.offset > 0 and not self._is_open(client, partition):
                for _ in range(COMPACTION_ROUNDS):
                    self._await_round(client, partition)
                outcome |= {f"{name} {partition}": it for name, it in self._observe(client, partition).items()}
        return outcome

    def _is_open(self, client: Client, partition: int) -> bool:
        fields = {"topics": [{"name": client.name(self.topic), "partition_indexes": [partition]}]}
        route = ("leader", self.topic, partition)
        _, part = client.ask(route, "DescribeProducers", 0, fields, first_partition, reads=True)
        return any(it.current_txn_start_offset >= 0 for it in part.active_producers)

    def _await_round(self, client: Client, partition: int) -> None:
        """Writes a key twice, closes Apache Kafka's segment with a third record, and waits until the first is gone."""
        probe = Record(PROBE, "0", NOW)
        _, first = produce(client, self.topic, partition, encode(client, (probe, probe)))
        time.sleep(0.003)
        produce(client, self.topic, partition, encode(client, (probe,)))
        for _ in attempts("a round of compaction"):
            if first not in read(client, self.topic, partition, first, committed=False).records:
                return

    def _observe(self, client: Client, partition: int) -> Outcome:
        known = client.topics[self.topic]
        _, reading = read_all(client, self.topic, partition, committed=False)
        records = {offset: it for offset, it in reading.records.items() if it.time >= 0 or not known.expires}
        outcome = {
            "compacted": {offset: it for offset, it in records.items() if it.key != PROBE},
            "aborts": [offset for offset, kind in reading.markers.items() if kind == "abort"],
        }
        # Markers have times too, and when those of commits go is free. So a lookup must only skip no record.
        for moment in {it.time for it in outcome["compacted"].values()} - {NOW}:
            found = list_offset(client, self.topic, partition, timestamp(client, moment))[1].offset
            first = min(offset for offset, it in records.items() if it.time >= moment)
            if not 0 <= found <= first:
                outcome["lookup"] = f"time {moment} gives offset {found}, not {first}"
        return outcome


@dataclass(frozen=True)
class Expire:
    """Switches retention on, and waits until the batches in front of the first fresh one are gone."""

    topic: str

    def run(self, client: Client) -> Outcome:
        known = client.topics.get(self.topic)
        if not known:
            return {}
        is_first = not known.expires
        outcome = {"error": _configure(client, TOPIC_RESOURCE, self.topic, "retention.ms", RETENTION_MS)}
        known.expires = "delete" in known.created.policy
        for partition in range(known.partitions if known.expires else 0):
            # After compaction or DeleteRecords, a segment of Apache Kafka can have old batches in front of fresh ones.
            is_exact = is_first and not known.compacts and partition not in known.trimmed
            if is_exact:
                outcome[f"expired {partition}"] = self._await_expiry(client, partition)
            elif not client.server.is_apache:
                self._await_expiry(client, partition)
        return outcome

    def _await_expiry(self, client: Client, partition: int) -> int:
        for _ in attempts("the expiry of old records"):
            start, reading = read_all(client, self.topic, partition, committed=False)
            kept_from = reading.position if reading.first_fresh is None else reading.first_fresh
            if all(offset >= kept_from for offset in reading.records):
                break
        return reading.bounds[0] if reading.bounds else start
