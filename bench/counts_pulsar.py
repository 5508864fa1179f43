"""The Pulsar clients of `bench counts`. Each has one connection for all partitions, and checks every receipt and every
message. The numbers of commands and fields are those of PulsarApi.proto."""

import io
import socket
import struct
from collections.abc import Sequence
from typing import Any

from kafka.record.util import calc_crc32c

from aged_client import VALUE, now_ms

CONNECT, CONNECTED, SUBSCRIBE, PRODUCER, SEND, SEND_RECEIPT = range(2, 8)
MESSAGE, ACK, FLOW, SUCCESS, PRODUCER_SUCCESS, PING, PONG = 9, 10, 11, 13, 17, 18, 19
PROTOCOL_VERSION = 19
CHECKSUM_MAGIC = 0x0E01
EXCLUSIVE, INDIVIDUAL = 0, 0
PERMITS = 1000
TIMEOUT_S = 120

# A Protobuf message: integers and bytes by the numbers of their fields.
Fields = dict[int, Any]


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def read_varint(source: io.BytesIO) -> int:
    (byte,) = source.read(1)
    return byte if byte < 0x80 else byte & 0x7F | read_varint(source) << 7


def encode(fields: Fields) -> bytes:
    encoded = b""
    for number, value in fields.items():
        if isinstance(value, int):
            encoded += varint(number << 3) + varint(value)
        else:
            encoded += varint(number << 3 | 2) + varint(len(value)) + value
    return encoded


def decode(encoded: bytes) -> Fields:
    source = io.BytesIO(encoded)
    fields: Fields = {}
    while source.tell() < len(encoded):
        key, value = read_varint(source), read_varint(source)
        fields[key >> 3] = source.read(value) if key & 7 == 2 else value
    return fields


def sized(content: bytes) -> bytes:
    return struct.pack(">i", len(content)) + content


def frame(kind: int, fields: Fields, payload: bytes = b"") -> bytes:
    return sized(sized(encode({1: kind, kind: encode(fields)})) + payload)


def partition_name(topic: str, partition: int) -> bytes:
    return f"persistent://public/default/{topic}-partition-{partition}".encode()


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.frames = self.socket.makefile("rb")
        self.socket.sendall(frame(CONNECT, {1: b"counts", 4: PROTOCOL_VERSION}))
        self.receive(CONNECTED)

    def receive(self, kind: int) -> tuple[Fields, bytes]:
        """The next command, which must be of this kind, and its payload."""
        frame_bytes, command_bytes = struct.unpack(">ii", self.frames.read(8))
        command = decode(self.frames.read(command_bytes))
        payload = self.frames.read(frame_bytes - 4 - command_bytes)
        if command[1] == PING:
            self.socket.sendall(frame(PONG, {}))
            return self.receive(kind)
        if command[1] != kind:
            raise RuntimeError(f"expected command {kind}, and got {command}")
        return decode(command[kind]), payload


class Producer(Connection):
    def __init__(self, address: str, topic: str, partitions: Sequence[int]) -> None:
        super().__init__(address)
        self.partitions, self.sequence = partitions, 0
        for it in partitions:
            self.socket.sendall(frame(PRODUCER, {1: partition_name(topic, it), 2: it, 3: it, 4: b"counts"}))
            self.receive(PRODUCER_SUCCESS)

    def send(self) -> bytes:
        """Sends one message to each partition, and returns it."""
        message = sized(encode({1: b"counts", 2: self.sequence, 3: now_ms()})) + VALUE
        payload = struct.pack(">HI", CHECKSUM_MAGIC, calc_crc32c(message)) + message
        self.socket.sendall(b"".join(frame(SEND, {1: it, 2: self.sequence}, payload) for it in self.partitions))
        receipts = [self.receive(SEND_RECEIPT)[0] for _ in self.partitions]
        if {it[1]: it[2] for it in receipts} != dict.fromkeys(self.partitions, self.sequence):
            raise RuntimeError(f"expected receipts for message {self.sequence}, and got {receipts}")
        self.sequence += 1
        return payload


class Consumer(Connection):
    """Has a durable subscription, which begins at the end of each partition."""

    def __init__(self, address: str, topic: str, partitions: Sequence[int]) -> None:
        super().__init__(address)
        self.partitions = partitions
        for it in partitions:
            fields = {1: partition_name(topic, it), 2: b"counts", 3: EXCLUSIVE, 4: it, 5: it}
            self.socket.sendall(frame(SUBSCRIBE, fields))
            self.receive(SUCCESS)
            self.socket.sendall(frame(FLOW, {1: it, 2: PERMITS}))

    def receive_and_acknowledge(self, sent: bytes) -> None:
        messages = [self.receive(MESSAGE) for _ in self.partitions]
        if {command[1]: payload for command, payload in messages} != dict.fromkeys(self.partitions, sent):
            raise RuntimeError("the consumers have not received the messages that were sent")
        self.socket.sendall(b"".join(frame(ACK, {1: it[1], 2: INDIVIDUAL, 3: it[2]}) for it, _ in messages))
