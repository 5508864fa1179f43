"""Kafka's requests as bytes, in versions without compact lengths: a library would refuse or be slow to make the worst."""

import struct
import time
from collections.abc import Sequence

from kafka.record.util import calc_crc32c
from node import MIB, PASSWORD, USER, Address, connect, expect, receive, transmit

PRODUCE, FETCH, LIST_OFFSETS, METADATA = range(4)
OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR, JOIN_GROUP = range(8, 12)
DESCRIBE_GROUPS, LIST_GROUPS, SASL_HANDSHAKE, API_VERSIONS, CREATE_TOPICS = range(15, 20)
INIT_PRODUCER_ID, DESCRIBE_CONFIGS, SASL_AUTHENTICATE = 22, 32, 36
ZSTD = 4
NULL = struct.pack(">h", -1)


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def blob(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def array(elements: Sequence[bytes]) -> bytes:
    return struct.pack(">i", len(elements)) + b"".join(elements)


def signed(number: int) -> bytes:
    """A variable-length integer of a record."""
    rest, data = number << 1 ^ number >> 63, bytearray()
    while rest > 127:
        data.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*data, rest])


def record(value: bytes, index: int = 0, empty_headers: int = 0) -> bytes:
    """It has no key."""
    headers = signed(empty_headers) + b"\0\0" * empty_headers
    fields = b"\0\0" + signed(index) + signed(-1) + signed(len(value)) + value + headers
    return signed(len(fields)) + fields


def batch(records: bytes, count: int, codec: int = 0, producer: int = -1) -> bytes:
    """With a producer, it is the first batch of that."""
    first = 0 if producer >= 0 else -1
    now_ms = time.time_ns() // 1_000_000
    checked = struct.pack(">hiqqqhii", codec, count - 1, now_ms, now_ms, producer, first, first, count) + records
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, calc_crc32c(checked)) + checked


def frame(api: int, version: int, body: bytes) -> bytes:
    return blob(struct.pack(">hhi", api, version, 1) + string("worst") + body)


def of_topic(topic: str, partitions: Sequence[bytes]) -> bytes:
    """A list with one topic."""
    return array([string(topic) + array(partitions)])


def produce_body(topic: str, batches: Sequence[bytes]) -> bytes:
    """Version 7; all batches are for partition 0."""
    return NULL + struct.pack(">hi", -1, 30_000) + of_topic(topic, [bytes(4) + blob(it) for it in batches])


def fetch_body(topic: str, offset: int, partitions: int = 1, wait_ms: int = 0) -> bytes:
    """Version 4."""
    wanted = [struct.pack(">iqi", index, offset, MIB) for index in range(partitions)]
    return struct.pack(">iiiib", -1, wait_ms, 1, MIB, 0) + of_topic(topic, wanted)


def code_at(response: bytes, at: int) -> int:
    return struct.unpack_from(">h", response, at)[0]


class Client:
    """A connection that has logged in."""

    def __init__(self, address: Address) -> None:
        self.socket = connect(address)
        self.call(SASL_HANDSHAKE, 1, string("PLAIN"))
        response = self.call(SASL_AUTHENTICATE, 0, blob(f"\0{USER}\0{PASSWORD}".encode()))
        expect(code_at(response, 0), 0, "the error of a login")

    def call(self, api: int, version: int, body: bytes) -> bytes:
        transmit(self.socket, frame(api, version, body))
        return self.response()

    def response(self) -> bytes:
        (size,) = struct.unpack(">i", receive(self.socket, 4))
        return receive(self.socket, size)[4:]

    def create_topic(self, topic: str, partitions: int = 1, configs: dict[str, str] | None = None) -> None:
        expect(self.try_create_topic(topic, partitions, configs), 0, "the error of a new topic")

    def try_create_topic(self, topic: str, partitions: int, configs: dict[str, str] | None = None) -> int:
        """Returns the error."""
        settings = array([string(name) + string(value) for name, value in (configs or {}).items()])
        wanted = string(topic) + struct.pack(">ih", partitions, -1) + array([]) + settings
        response = self.call(CREATE_TOPICS, 2, array([wanted]) + struct.pack(">ib", 30_000, 0))
        return code_at(response, 10 + len(topic))

    def produce(self, topic: str, *batches: bytes) -> int:
        """Returns the error of the last batch."""
        # Behind that error: three numbers of the partition, and the throttle time.
        return code_at(self.call(PRODUCE, 7, produce_body(topic, batches)), -30)

    def fetch(self, topic: str, offset: int) -> bytes:
        """Returns the batches. Version 10 is the first that takes zstd."""
        wanted = of_topic(topic, [struct.pack(">iiqqi", 0, -1, offset, -1, MIB)])
        response = self.call(FETCH, 10, struct.pack(">iiiibii", -1, 0, 1, MIB, 0, 0, -1) + wanted + array([]))
        expect(code_at(response, 24 + len(topic)), 0, "the error of a fetch")
        return response[58 + len(topic) :]
