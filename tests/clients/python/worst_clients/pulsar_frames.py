"""Pulsar's commands as bytes, and its HTTP listener: a library would refuse or be slow to make the worst."""

import base64
import http.client
import json
import socket
import struct
import time

from node import PASSWORD, USER, WAIT_SECONDS, Node, expect, receive, transmit

CONNECT, CONNECTED, SUBSCRIBE, PRODUCER, SEND, SEND_RECEIPT, SEND_ERROR, MESSAGE, ACK, FLOW = range(2, 12)
SUCCESS, ERROR, CLOSE_PRODUCER, CLOSE_CONSUMER, PRODUCER_SUCCESS, PING, PONG, REDELIVER = range(13, 21)
LOOKUP, ACTIVE_CONSUMER_CHANGE, GET_TOPICS, ACK_RESPONSE = 23, 31, 32, 38
NEW_TRANSACTION, ADD_PARTITIONS, WATCH_TOPICS, WATCH_TOPICS_SUCCESS = 50, 52, 64, 65
EXCLUSIVE, SHARED, FAILOVER, KEY_SHARED = range(4)
AUTHORIZATION = "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()

Field = tuple[int, int | str | bytes]
# The type of a command, and the last value of each of its fields.
Response = tuple[int, dict]


def varint(number: int) -> bytes:
    data = bytearray()
    while number > 127:
        data.append(number & 127 | 128)
        number >>= 7
    return bytes([*data, number])


def encode(*fields: Field) -> bytes:
    parts = []
    for tag, value in fields:
        if isinstance(value, int):
            parts += [varint(tag << 3), varint(value)]
        else:
            data = value.encode() if isinstance(value, str) else value
            parts += [varint(tag << 3 | 2), varint(len(data)), data]
    return b"".join(parts)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    number = shift = 0
    while True:
        number |= (data[at] & 127) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 128:
            return number, at


def decode(data: bytes) -> dict:
    fields, at = {}, 0
    while at < len(data):
        key, at = read_varint(data, at)
        value, at = read_varint(data, at)
        if key & 7 == 2:
            value, at = data[at : at + value], at + value
        fields[key >> 3] = value
    return fields


def frame(kind: int, body: bytes = b"", message: bytes = b"") -> bytes:
    command = encode((1, kind), (kind, body))
    return struct.pack(">II", 4 + len(command) + len(message), len(command)) + command + message


def pairs(tag: int, count: int, value: str = "") -> bytes:
    """Properties with different keys."""
    return b"".join(encode((tag, encode((1, str(key)), (2, value)))) for key in range(count))


def producer(topic: str, number: int = 1, more: bytes = b"") -> bytes:
    return frame(PRODUCER, encode((1, topic), (2, number), (3, number)) + more)


def subscribe(topic: str, name: str, number: int = 1, kind: int = SHARED, more: bytes = b"") -> bytes:
    """It begins at the first message."""
    return frame(SUBSCRIBE, encode((1, topic), (2, name), (3, kind), (4, number), (5, number), (13, 1)) + more)


def flow(number: int, permits: int) -> bytes:
    return frame(FLOW, encode((1, number), (2, permits)))


def send(payload: bytes, more: bytes = b"") -> bytes:
    """A message of producer 1, without a checksum."""
    metadata = encode((1, "worst"), (2, 0), (3, time.time_ns() // 1_000_000)) + more
    return frame(SEND, encode((1, 1), (2, 0)), struct.pack(">I", len(metadata)) + metadata + payload)


class Client:
    def __init__(self, node: Node, *, logs_in: bool = True) -> None:
        self.socket = node.connect("pulsar")
        if logs_in:
            login = encode((1, "worst"), (4, 21), (5, "basic"), (3, f"{USER}:{PASSWORD}"))
            self.accepted(frame(CONNECT, login), CONNECTED)

    def response(self) -> Response:
        while True:
            data = receive(self.socket, struct.unpack(">I", receive(self.socket, 4))[0])
            command = decode(data[4 : 4 + struct.unpack_from(">I", data)[0]])
            if command[1] == PING:
                self.socket.sendall(frame(PONG))
            elif command[1] != ACTIVE_CONSUMER_CHANGE:
                return command[1], decode(command.get(command[1], b""))

    def call(self, request: bytes) -> Response:
        transmit(self.socket, request)
        return self.response()

    def accepted(self, request: bytes, kind: int = SUCCESS) -> dict:
        found, fields = self.call(request)
        expect(found, kind, f"the type of the response {str(fields)[:300]}")
        return fields

    def refused(self, request: bytes) -> None:
        """Expects a refusal that names a limit."""
        response = self.call(request)
        expect(names_limit(response), True, f"whether {str(response)[:300]} names a limit")

    def until_refused(self, requests: list[bytes]) -> int:
        """Sends them in groups until one is refused for a limit. Returns how many were accepted."""
        accepted = 0
        for first in range(0, len(requests), 200):
            group = requests[first : first + 200]
            self.socket.sendall(b"".join(group))
            accepted += sum(not names_limit(self.response()) for _ in group)
            if accepted < first + len(group):
                break
        return accepted


def names_limit(response: Response) -> bool:
    return any(isinstance(value, bytes) and b" limit" in value for value in response[1].values())


def admin(node: Node, method: str, path: str, body: object = None) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(*node.address("pulsar-http"), timeout=WAIT_SECONDS)
    text = None if body is None else json.dumps(body, separators=(",", ":"))
    connection.request(
        method, f"/admin/v2/{path}", text, {"Authorization": AUTHORIZATION, "Content-Type": "application/json"}
    )
    response = connection.getresponse()
    answer = response.status, response.read()
    connection.close()
    return answer


class WebSocket:
    def __init__(self, node: Node, path: str) -> None:
        self.socket: socket.socket = node.connect("pulsar-http")
        lines = [f"GET /ws/v2/{path} HTTP/1.1", "Host: 127.0.0.1", f"Authorization: {AUTHORIZATION}"]
        lines += ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13"]
        lines += [f"Sec-WebSocket-Key: {'A' * 22}==", "", ""]
        self.socket.sendall("\r\n".join(lines).encode())
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += receive(self.socket, 1)
        expect(head.split()[1], b"101", "the status of the handshake")

    def call(self, request: bytes) -> bytes:
        """Sends a text with a mask of zeros, and returns the next frame's content."""
        self.socket.sendall(struct.pack(">BBQI", 0x81, 0xFF, len(request), 0) + request)
        length = receive(self.socket, 2)[1]
        if length > 125:
            length = int.from_bytes(receive(self.socket, 2 if length == 126 else 8), "big")
        return receive(self.socket, length)
