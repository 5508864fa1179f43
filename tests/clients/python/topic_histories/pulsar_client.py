"""Producers, consumers and admin requests of one history, as raw frames. Retries what a client would; judges nothing."""

import contextlib
import socket
import struct
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

import lz4.block
import zstandard

import pulsar_wire as wire
from history_run import Node
from pulsar_wire import Refused, decode, encode, numbers

from .history import Difference, Interrupted, eventually

T = TypeVar("T")
Fields = dict[int, Any]
# The ledger and the entry.
Id = tuple[int, int]

PERSISTENCE_ERROR, SERVICE_NOT_READY, TOO_MANY_REQUESTS = 2, 6, 14
RETRYABLE = {PERSISTENCE_ERROR, SERVICE_NOT_READY, TOO_MANY_REQUESTS}
TYPES = {wire.EXCLUSIVE: "Exclusive", wire.SHARED: "Shared", wire.FAILOVER: "Failover", wire.KEY_SHARED: "Key_Shared"}
PERMITS = 100_000
LZ4, ZLIB, ZSTD = 1, 2, 3
CHECKSUM_MAGIC = b"\x0e\x01"
EARLIEST: Id = (-1, -1)
LATEST: Id = (2**63 - 1, 2**63 - 1)


class Message(NamedTuple):
    """The number is a property or header, so that a tombstone has one too."""

    number: int
    key: str | None
    value: str | None

    def __str__(self) -> str:
        return f"m{self.number}"

    def in_full(self) -> str:
        return f"{self}({self.key or ''}{'' if self.value else ' deleted'})"


@dataclass
class Delivery:
    """An entry as a consumer got it. `messages` has those that a client would pass on, by their index."""

    consumer: int
    id: Id
    messages: dict[int, Message]
    batch_size: int | None
    redeliveries: int
    epoch: int | None

    def rest(self) -> Fields:
        """The id that acknowledges all of the entry but `messages`."""
        if not self.messages:
            return id_fields(self.id)
        return id_fields(self.id) | {5: sum(1 << index for index in self.messages), 6: self.batch_size}


def id_fields(place: Id) -> Fields:
    return {1: place[0], 2: place[1]}


def id_json(place: Id) -> dict[str, int]:
    return {"ledgerId": place[0], "entryId": place[1], "partitionIndex": -1}


def sized(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def split(data: bytes) -> tuple[Fields, bytes]:
    """The metadata at the start, and what follows it."""
    end = 4 + int.from_bytes(data[:4], "big")
    return decode(data[4:end]), data[end:]


def pack(messages: list[Message], is_batch: bool, is_compressed: bool, metadata: Fields) -> bytes:
    first, payload = messages[0], b""
    if is_batch:
        for number, key, value in messages:
            single = {1: {1: "n", 2: str(number)}, 2: key, 3: len(value or ""), 9: value is None or None}
            payload += sized(encode(single)) + (value or "").encode()
        metadata = metadata | {11: len(messages)}
    else:
        payload = (first.value or "").encode()
        metadata = metadata | {4: {1: "n", 2: str(first.number)}, 25: first.value is None or None}
    # As in the Java client, a batch has the key of its first message.
    metadata |= {6: first.key, 8: ZLIB if is_compressed else None, 9: len(payload)}
    return sized(encode(metadata)) + (zlib.compress(payload) if is_compressed else payload)


def message_of(properties: bytes | None, key: bytes | None, value: bytes | None) -> Message:
    number = int(decode(properties)[2]) if properties else -1
    return Message(number, None if key is None else key.decode(), None if value is None else value.decode())


def unpack(command: Fields, data: bytes) -> Delivery:
    metadata, payload = split(data[6:] if data.startswith(CHECKSUM_MAGIC) else data)
    if metadata.get(8) == LZ4:
        payload = lz4.block.decompress(payload, metadata[9])
    elif metadata.get(8) == ZLIB:
        # Pulsar does not finish the stream.
        payload = zlib.decompressobj().decompress(payload)
    elif metadata.get(8) == ZSTD:
        payload = zstandard.decompress(payload, metadata[9])
    messages = {}
    if 11 not in metadata:
        messages[0] = message_of(metadata.get(4), metadata.get(6), None if metadata.get(25) else payload)
    for index in range(metadata.get(11, 0)):
        single, payload = split(payload)
        value, payload = payload[: single[3]], payload[single[3] :]
        is_compacted_out, is_left = single.get(4), command.get(4, -1) >> index & 1
        if is_left and not is_compacted_out:
            messages[index] = message_of(single.get(1), single.get(2), None if single.get(9) else value)
    place = decode(command[2])
    return Delivery(command[1], (place[1], place[2]), messages, metadata.get(11), command.get(3, 0), command.get(5))


class Link(wire.Connection):
    """A connection. `in_use` has the producers and consumers that the broker has no reason to close."""

    def __init__(self, address: str):
        self.in_use: set[int] = set()
        super().__init__(address)

    def wait(self, is_wanted: Callable[[int], bool]) -> tuple[int, Fields, bytes]:
        closing = (wire.CLOSE_PRODUCER, wire.CLOSE_CONSUMER)
        while (frame := super().wait(lambda kind: kind in closing or is_wanted(kind)))[0] in closing:
            if frame[1][1] in self.in_use:
                raise Interrupted("the broker has closed a producer or a consumer")
        return frame

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()


class PulsarClient:
    """Has one connection for each topic or partition, so that its commands are served in order."""

    def __init__(self, node: Callable[[], Node]):
        self.node = node
        self.links: dict[str, Link] = {}

    def link(self, topic: str) -> Link:
        """For the empty name, a connection to the node that the client was given."""
        if topic not in self.links:
            self.links[topic] = Link(self.link("").owner(topic) if topic else self.node().pulsar)
        return self.links[topic]

    def disconnect(self) -> None:
        while self.links:
            self.links.popitem()[1].close()

    def ask(self, topic: str, kind: int, fields: Fields, message: bytes = b"") -> Fields:
        try:
            return self.link(topic).ask(kind, fields, message)
        except Refused as refused:
            if refused.args[0] in RETRYABLE:
                raise Interrupted(f"command {kind} got error {refused}") from refused
            raise

    def tell(self, topic: str, kind: int, fields: Fields) -> None:
        self.link(topic).tell(kind, fields)

    def retry(self, topic: str, act: Callable[[], T]) -> T:
        """Repeats a command that changes nothing if it fails, with a new lookup."""

        def attempt() -> T | None:
            try:
                return act()
            except Interrupted, ConnectionError:
                if topic in self.links and self.links[topic].in_use:
                    raise
                for name in self.links.keys() & {topic, ""}:
                    self.links.pop(name).close()
                return None

        return eventually(f"a broker serves {topic}", attempt)

    def open(self, topic: str, kind: int, fields: Fields, id_tags: tuple[int, int]) -> tuple[int, Fields]:
        """Opens a producer or a consumer. The tags are those of its id and of the request's."""
        number = next(numbers)
        fields = {1: wire.full(topic), id_tags[0]: number} | fields
        answer = self.retry(topic, lambda: self.ask(topic, kind, fields | {id_tags[1]: next(numbers)}))
        self.links[topic].in_use.add(number)
        return number, answer

    def close(self, topic: str, kind: int, number: int, more: Fields | None = None) -> None:
        """Sends a command that ends a producer or a consumer."""
        self.links[topic].in_use.discard(number)
        self.ask(topic, kind, {1: number, 2: next(numbers)} | (more or {}))

    def producer(self, topic: str, name: str) -> tuple[int, int]:
        """Its id, and the last sequence number that the broker knows of its name."""
        number, answer = self.open(topic, wire.PRODUCER, {4: name}, (2, 3))
        return number, answer.get(3, -1)

    def send(self, topic: str, command: Fields, message: bytes) -> Id:
        place = decode(self.ask(topic, wire.SEND, command, message)[3])
        return place[1], place[2]

    def subscribe(self, topic: str, name: str, kind: int, more: Fields) -> int:
        return self.open(topic, wire.SUBSCRIBE, {2: name, 3: kind} | more, (4, 5))[0]

    def permit(self, topic: str, consumer: int) -> None:
        self.tell(topic, wire.FLOW, {1: consumer, 2: PERMITS})

    def receive(self, topic: str) -> Delivery:
        return unpack(*self.link(topic).wait(wire.MESSAGE.__eq__)[1:])

    def has_received(self, topic: str) -> bool:
        """Whether `receive` would return at once."""
        link = self.link(topic)
        while not link.frames.empty():
            if not (frame := link.frames.get()):
                raise ConnectionError
            link.unread.append(frame)
        return any(kind == wire.MESSAGE for kind, _, _ in link.unread)

    def acknowledge(self, topic: str, consumer: int, ids: list[Fields], is_cumulative: bool = False) -> None:
        """Returns when the broker has responded, which makes the acknowledgement durable."""
        self.ask(topic, wire.ACK, {1: consumer, 2: is_cumulative, 3: ids, 8: next(numbers)})

    def last_id(self, topic: str, consumer: int) -> tuple[Id, int]:
        """The last entry, and the index of the last message in it."""
        last = decode(self.ask(topic, wire.LAST_ID, {1: consumer, 2: next(numbers)})[1])
        return (last[1], last[2]), max(last.get(4, 0), 0)

    def request(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """An admin request, which is repeated while no node serves the topic. A path without a slash begins with one."""
        answers = []

        def attempt() -> tuple[int, Any] | None:
            answers.append(wire.admin(self.node().http, method, path, body))
            if answers[-1][0] == 502:
                raise Interrupted(f"{method} {path} may have been done")
            return None if answers[-1][0] == 503 else answers[-1]

        answer = eventually(f"{method} {path} is served", attempt)
        if len(answers) > 1 and (answer[0] >= 300 or "/skip/" in path):
            raise Interrupted(f"{method} {path} may have been done twice")
        return answer

    def admin(self, method: str, path: str, body: object = None) -> Any:
        """The same for a request that has to succeed."""
        status, answer = self.request(method, path, body)
        if status >= 300:
            raise Difference(f"{method} {path} got status {status}")
        return answer

    def await_no_clients(self, topic: str) -> None:
        """A broker notices a closed connection in its own time."""

        def is_unused() -> bool:
            stats = self.admin("GET", f"{topic}/stats")
            return not stats["publishers"] and not any(it["consumers"] for it in stats["subscriptions"].values())

        eventually("the broker has dropped the producers and consumers of a closed connection", is_unused)
