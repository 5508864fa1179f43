"""The client of `bench aged`. It writes and reads Kafka's batches without decoding them, so that the server sets the
pace on a machine with two cores."""

import os
import socket
import struct
import time
from collections.abc import Sequence

from kafka.record.default_records import DefaultRecordBatchBuilder

PRODUCE, FETCH, LIST_OFFSETS = (0, 7), (1, 4), (2, 1)
RECORD_BYTES = 1000
# The defaults of Java's consumer.
PARTITION_FETCH_BYTES, FETCH_BYTES = 1 << 20, 50 << 20
REQUESTS_IN_FLIGHT = 4
TIMEOUT_S = 600
VALUE = os.urandom(RECORD_BYTES)


def now_ms() -> int:
    return int(time.time() * 1000)


def batch() -> bytes:
    """One record with the present time."""
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1 << 20)
    builder.append(0, now_ms(), None, VALUE, [])
    return bytes(builder.build())


BATCH_BYTES = len(batch())


class Refused(Exception):
    """A partition has answered with an error code."""


def check(code: int, partition: int) -> None:
    if code:
        raise Refused(f"error {code} in partition {partition}")


class Client:
    """A connection for one topic."""

    def __init__(self, address: str, topic: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.responses = self.socket.makefile("rb")
        self.topic = struct.pack(">ih", 1, len(topic)) + topic.encode()

    def request(self, kind: tuple[int, int], fields: bytes, partitions: list[bytes], trailer: bytes = b"") -> bytes:
        header = struct.pack(">hhih", *kind, 0, -1)
        body = b"".join([header, fields, self.topic, struct.pack(">i", len(partitions)), *partitions, trailer])
        return struct.pack(">i", len(body)) + body

    def receive(self, field_bytes: int = 0) -> tuple[bytes, int, int]:
        """A response, the number of its partitions, and where the first begins."""
        response = self.responses.read(int.from_bytes(self.responses.read(4), "big"))
        at = 4 + field_bytes + len(self.topic)
        return response, int.from_bytes(response[at : at + 4], "big"), at + 4

    def produce_request(self, partitions: Sequence[int]) -> bytes:
        records = batch()
        parts = [struct.pack(">ii", partition, len(records)) + records for partition in partitions]
        return self.request(PRODUCE, struct.pack(">hhi", -1, -1, TIMEOUT_S * 1000), parts)

    def await_acknowledgement(self) -> None:
        response, count, at = self.receive()
        for partition, code in struct.iter_unpack(">ih24x", response[at : at + 30 * count]):
            check(code, partition)

    def fill(self, partitions: int, rounds: int) -> None:
        """Each round is a request with one batch for each partition."""
        built_at, request = 0, b""
        for sent in range(rounds + REQUESTS_IN_FLIGHT):
            if now_ms() - built_at > 100:
                built_at, request = now_ms(), self.produce_request(range(partitions))
            if sent < rounds:
                self.socket.sendall(request)
            if sent >= REQUESTS_IN_FLIGHT:
                self.await_acknowledgement()

    def waits(self, every_s: float, seconds: float) -> list[float]:
        """Sends single batches at a fixed rate. Returns how long after it was due each was acknowledged."""
        request, began, waits = self.produce_request([0]), time.monotonic(), []
        for number in range(int(seconds / every_s)):
            due = began + number * every_s
            time.sleep(max(0, due - time.monotonic()))
            self.socket.sendall(request)
            self.await_acknowledgement()
            waits.append(time.monotonic() - due)
        return waits

    def offsets_at(self, partitions: Sequence[int], timestamp: int) -> list[int]:
        parts = [struct.pack(">iq", partition, timestamp) for partition in partitions]
        self.socket.sendall(self.request(LIST_OFFSETS, struct.pack(">i", -1), parts))
        response, count, at = self.receive()
        found = list(struct.iter_unpack(">ih8xq", response[at : at + 22 * count]))
        for partition, code, _ in found:
            check(code, partition)
        return [offset for _, _, offset in found]

    def replay(self, partitions: Sequence[int], end: int, seconds: float) -> int:
        """Reads from the start until `end`, or for `seconds`. Returns the bytes of the batches."""
        offsets, received, deadline = dict.fromkeys(partitions, 0), 0, time.monotonic() + seconds
        while offsets and time.monotonic() < deadline:
            parts = [struct.pack(">iqi", *place, PARTITION_FETCH_BYTES) for place in offsets.items()]
            self.socket.sendall(self.request(FETCH, struct.pack(">iiiib", -1, 500, 1, FETCH_BYTES, 0), parts))
            response, count, at = self.receive(field_bytes=4)
            for _ in range(count):
                partition, code, length = struct.unpack_from(">ih20xi", response, at)
                check(code, partition)
                batches = max(length, 0) // BATCH_BYTES
                if batches:
                    # Like Java's consumer, it asks last for the partitions that have just had their turn.
                    following = offsets.pop(partition) + batches
                    (last,) = struct.unpack_from(">q", response, at + 30 + (batches - 1) * BATCH_BYTES)
                    if last + 1 != following:
                        raise RuntimeError(f"partition {partition} has sent offset {last} for {following - 1}")
                    offsets.update({partition: following} if following < end else {})
                received, at = received + batches * BATCH_BYTES, at + 30 + max(length, 0)
        return received
