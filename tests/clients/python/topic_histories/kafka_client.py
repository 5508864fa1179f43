"""The Kafka requests of one history, with the messages of kafka-python. Retries what a client would; judges nothing."""

import socket
import struct
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from kafka import errors
from kafka.protocol import admin, consumer, metadata, producer
from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.memory_records import MemoryRecords

from history_run import Node
from pulsar_wire import PATIENCE_S

from .history import Difference, Interrupted, eventually
from .pulsar_client import Message

MESSAGES = vars(admin) | vars(consumer) | vars(metadata) | vars(producer)
NETWORK_EXCEPTION, POLICY_VIOLATION, CONCURRENT_TRANSACTIONS = 13, 44, 51
TOPIC_RESOURCE, SET, DELETE = 2, 0, 1
GROUP, TRANSACTION = 0, 1
EARLIEST, LATEST = -2, -1
GZIP = 1
FETCH_BYTES = 1 << 20
TRANSACTION_TIMEOUT_MS = 900_000


class KafkaError(Difference):
    """A response with an error that clients do not retry."""


@dataclass
class Producer:
    """It is idempotent, so that a batch can be sent again."""

    transactional_id: str | None
    id: int
    epoch: int
    sequences: Counter[int] = field(default_factory=Counter)

    def fields(self) -> dict[str, Any]:
        return {"transactional_id": self.transactional_id, "producer_id": self.id, "producer_epoch": self.epoch}


def build(kind: type, fields: dict[str, Any]) -> Any:
    """A message from nested dictionaries."""
    values = dict(fields)
    for name, value in fields.items():
        if kind.fields[name].is_struct_array() and value is not None:
            values[name] = [build(kind.fields[name].data_class, item) for item in value]
    return kind(**values)


def encoded(text: str | None) -> bytes | None:
    return None if text is None else text.encode()


def decoded(data: bytes | None) -> str | None:
    return None if data is None else bytes(data).decode()


class KafkaClient:
    """For one topic, whose name is also that of its group."""

    def __init__(self, node: Callable[[], Node], topic: str):
        self.node, self.topic = node, topic
        self.sockets: dict[str, socket.socket] = {}
        # The addresses of leaders and coordinators.
        self.known: dict[object, str] = {}

    def disconnect(self) -> None:
        self.known.clear()
        while self.sockets:
            self.sockets.popitem()[1].close()

    def call(self, address: str, api: str, version: int, fields: dict[str, Any]) -> Any:
        if address not in self.sockets:
            host, port = address.split(":")
            self.sockets[address] = socket.create_connection((host, int(port)), PATIENCE_S)
        request = build(MESSAGES[f"{api}Request"], fields)
        request.API_VERSION = version
        request.with_header(client_id="histories")
        self.sockets[address].sendall(request.encode(header=True, framed=True))
        with self.sockets[address].makefile("rb") as stream:
            if len(size := stream.read(4)) < 4:
                raise ConnectionError
            data = stream.read(struct.unpack(">i", size)[0])
        return MESSAGES[f"{api}Response"].decode(data, version=version, header=True)

    def ask(self, to: Callable[[], str], api: str, version: int, part: Callable[[Any], Any], **fields: Any) -> Any:
        """The part of the response that has the error code, once that is 0."""
        codes = []

        def attempt() -> Any:
            try:
                answer = part(self.call(to(), api, version, fields))
            except ConnectionError:
                self.disconnect()
                answer = SimpleNamespace(error_code=NETWORK_EXCEPTION)
            if not (code := answer.error_code):
                return answer
            if code == POLICY_VIOLATION and api == "CreatePartitions":
                # The server has not yet noticed that the sockets of Pulsar's consumers are closed.
                return None
            if code != CONCURRENT_TRANSACTIONS and not issubclass(errors.for_code(code), errors.RetriableError):
                if codes and api.endswith(("Topics", "Partitions")):
                    raise Interrupted(f"{api} may have been done twice")
                raise KafkaError(f"{api} got {errors.for_code(code).__name__}")
            codes.append(code)
            self.known.clear()
            return None

        try:
            return eventually(f"{api} succeeds", attempt)
        except Difference as failure:
            raise type(failure)(f"{failure}{f', after the errors {set(codes)}' if codes else ''}") from None

    def any_node(self) -> str:
        return self.node().kafka

    def leaders(self) -> dict[int, str | None]:
        response = self.call(
            self.any_node(), "Metadata", 8, {"topics": [{"name": self.topic}], "allow_auto_topic_creation": False}
        )
        nodes = {it.node_id: f"{it.host}:{it.port}" for it in response.brokers}
        return {it.partition_index: nodes.get(it.leader_id) for it in response.topics[0].partitions}

    def leader(self, index: int) -> Callable[[], str]:
        def find() -> str:
            if index not in self.known:
                self.known[index] = eventually(f"partition {index} has a leader", lambda: self.leaders().get(index))
            return self.known[index]

        return find

    def coordinator(self, kind: int, key: str) -> Callable[[], str]:
        def find() -> str:
            if (kind, key) not in self.known:
                found = self.ask(self.any_node, "FindCoordinator", 2, lambda it: it, key=key, key_type=kind)
                self.known[kind, key] = f"{found.host}:{found.port}"
            return self.known[kind, key]

        return find

    def create(self, partitions: int) -> None:
        topic = {"name": self.topic, "num_partitions": partitions, "replication_factor": -1}
        self.ask(self.any_node, "CreateTopics", 4, lambda it: it.topics[0], topics=[topic], timeout_ms=60_000)

    def delete(self) -> None:
        self.ask(
            self.any_node, "DeleteTopics", 3, lambda it: it.responses[0], topic_names=[self.topic], timeout_ms=60_000
        )

    def grow(self, partitions: int) -> None:
        topic = {"name": self.topic, "count": partitions, "assignments": None}
        self.ask(self.any_node, "CreatePartitions", 1, lambda it: it.results[0], topics=[topic], timeout_ms=60_000)

    def configure(self, settings: dict[str, object]) -> None:
        """None takes a setting back."""
        configs = [
            {"name": name, "config_operation": DELETE if value is None else SET, "value": str(value)}
            for name, value in settings.items()
        ]
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": self.topic, "configs": configs}
        self.ask(self.any_node, "IncrementalAlterConfigs", 0, lambda it: it.responses[0], resources=[resource])

    def setting(self, name: str) -> str:
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": self.topic, "configuration_keys": [name]}
        return (
            self.ask(self.any_node, "DescribeConfigs", 2, lambda it: it.results[0], resources=[resource])
            .configs[0]
            .value
        )

    def producer(self, transactional_id: str | None) -> Producer:
        to = self.coordinator(TRANSACTION, transactional_id) if transactional_id else self.any_node
        fields = {"transactional_id": transactional_id, "transaction_timeout_ms": TRANSACTION_TIMEOUT_MS}
        answer = self.ask(to, "InitProducerId", 1, lambda it: it, **fields)
        return Producer(transactional_id, answer.producer_id, answer.producer_epoch)

    def add_partition(self, writer: Producer, index: int) -> None:
        fields = {f"v3_and_below_{name}": value for name, value in writer.fields().items()}

        def part(response: Any) -> Any:
            result = response.results_by_topic_v3_and_below[0].results_by_partition[0]
            return SimpleNamespace(error_code=result.partition_error_code)

        to = self.coordinator(TRANSACTION, writer.transactional_id)
        self.ask(
            to,
            "AddPartitionsToTxn",
            1,
            part,
            v3_and_below_topics=[{"name": self.topic, "partitions": [index]}],
            **fields,
        )

    def end(self, writer: Producer, commits: bool) -> None:
        """Returns when the transaction is complete. Until then, a new coordinator would write its markers again."""
        to = self.coordinator(TRANSACTION, writer.transactional_id)
        self.ask(to, "EndTxn", 1, lambda it: it, committed=commits, **writer.fields())

        def is_complete() -> bool:
            ids = [writer.transactional_id]
            found = self.ask(to, "DescribeTransactions", 0, lambda it: it.transaction_states[0], transactional_ids=ids)
            return found.transaction_state.startswith("Complete")

        eventually("the transaction is complete", is_complete)

    def produce(self, writer: Producer, index: int, messages: list[Message], time_ms: int, is_compressed: bool) -> int:
        """Returns the offset of the first message."""
        is_transactional, sequence = bool(writer.transactional_id), writer.sequences[index]
        batch = DefaultRecordBatchBuilder(
            2, GZIP * is_compressed, is_transactional, writer.id, writer.epoch, sequence, FETCH_BYTES
        )
        for delta, (number, key, value) in enumerate(messages):
            batch.append(delta, time_ms, encoded(key), encoded(value), [("n", b"%d" % number)])
        data = [{"name": self.topic, "partition_data": [{"index": index, "records": bytes(batch.build())}]}]
        fields = {"transactional_id": writer.transactional_id, "acks": -1, "timeout_ms": 60_000, "topic_data": data}
        answer = self.ask(self.leader(index), "Produce", 8, lambda it: it.responses[0].partition_responses[0], **fields)
        writer.sequences[index] += len(messages)
        return answer.base_offset

    def offset(self, index: int, which: int, is_committed: bool = False) -> int:
        topics = [{"name": self.topic, "partitions": [{"partition_index": index, "timestamp": which}]}]
        fields = {"replica_id": -1, "isolation_level": int(is_committed), "topics": topics}
        return self.ask(self.leader(index), "ListOffsets", 3, lambda it: it.topics[0].partitions[0], **fields).offset

    def delete_records(self, index: int, before: int) -> int:
        """Returns the start of the partition."""
        topics = [{"name": self.topic, "partitions": [{"partition_index": index, "offset": before}]}]
        fields = {"topics": topics, "timeout_ms": 60_000}
        return self.ask(
            self.leader(index), "DeleteRecords", 1, lambda it: it.topics[0].partitions[0], **fields
        ).low_watermark

    def read(self, index: int, offset: int, end: int, is_committed: bool) -> list[tuple[int, Message]]:
        """What a consumer passes on from `offset`, until its position is at `end`."""
        found = []

        def has_reached_end() -> bool:
            nonlocal offset
            while True:
                wanted = {"partition": index, "fetch_offset": offset, "partition_max_bytes": FETCH_BYTES}
                fields = {
                    "isolation_level": int(is_committed),
                    "topics": [{"topic": self.topic, "partitions": [wanted]}],
                }
                fields |= {"replica_id": -1, "max_wait_ms": 0, "min_bytes": 0, "max_bytes": FETCH_BYTES}
                fetched = self.ask(self.leader(index), "Fetch", 10, lambda it: it.responses[0].partitions[0], **fields)
                before, offset = offset, take_records(fetched, offset, found)
                if offset == before or offset >= end:
                    return offset >= end

        eventually(f"a Kafka consumer reaches offset {end}", has_reached_end)
        return found

    def commit(self, index: int, offset: int) -> None:
        topics = [{"name": self.topic, "partitions": [{"partition_index": index, "committed_offset": offset}]}]
        to = self.coordinator(GROUP, self.topic)
        self.ask(to, "OffsetCommit", 5, lambda it: it.topics[0].partitions[0], group_id=self.topic, topics=topics)

    def committed(self, index: int) -> int:
        def part(response: Any) -> Any:
            return response if response.error_code else response.topics[0].partitions[0]

        fields = {"group_id": self.topic, "topics": [{"name": self.topic, "partition_indexes": [index]}]}
        return self.ask(self.coordinator(GROUP, self.topic), "OffsetFetch", 5, part, **fields).committed_offset


def take_records(fetched: Any, offset: int, found: list[tuple[int, Message]]) -> int:
    """Adds the records of a response to `found`, as the Java consumer filters them. Returns the next offset."""
    aborts = sorted((it.first_offset, it.producer_id) for it in fetched.aborted_transactions or [])
    aborting: set[int] = set()
    batches = MemoryRecords(bytes(fetched.records or b""))
    while batches.has_next():
        batch = batches.next_batch()
        if not batch.validate_crc():
            raise Difference(f"the batch at offset {batch.base_offset} has a wrong checksum")
        while aborts and aborts[0][0] <= batch.last_offset:
            aborting.add(aborts.pop(0)[1])
        if batch.is_control_batch:
            if any(it.abort for it in batch):
                aborting.discard(batch.producer_id)
        elif not (batch.is_transactional and batch.producer_id in aborting):
            for record in batch:
                number = int(dict(record.headers).get("n", -1))
                if record.offset >= offset:
                    found.append((record.offset, Message(number, decoded(record.key), decoded(record.value))))
        offset = max(offset, batch.next_offset)
    return offset
