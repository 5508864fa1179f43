"""Pulsar's binary protocol without a client library, for tests that choose each command themselves.

A protobuf message is a dict from field numbers to values; a list is a repeated field."""

import itertools
import json
import queue
import socket
import struct
import threading
import time
import urllib.error
import urllib.request

from direct_http import direct

PATIENCE_S = 60

CONNECT, CONNECTED, SUBSCRIBE, PRODUCER, SEND, RECEIPT, SEND_ERROR, MESSAGE, ACK, FLOW, UNSUBSCRIBE, SUCCESS, ERROR = (
    range(2, 15)
)
CLOSE_PRODUCER, CLOSE_CONSUMER, PRODUCER_SUCCESS, PING, PONG, REDELIVER, PARTITIONS = range(15, 22)
LOOKUP, REACHED_END, SEEK, LAST_ID, ACTIVE, CHALLENGE, RESPONSE, ACKED = 23, 27, 28, 29, 31, 36, 37, 38
BEGIN, ADD_PARTITION, ADD_SUBSCRIPTION, END, COORDINATOR, WATCH, WATCH_UPDATE = 50, 52, 54, 56, 62, 64, 66
EXCLUSIVE, SHARED, FAILOVER, KEY_SHARED = range(4)

# What a broker sends without being asked.
PUSHED = {MESSAGE, CLOSE_PRODUCER, CLOSE_CONSUMER, REACHED_END, ACTIVE, CHALLENGE, WATCH_UPDATE}
# The field of each answer that has its error.
ERROR_FIELDS = {ERROR: 2, SEND_ERROR: 3, PARTITIONS + 1: 4, LOOKUP + 1: 6, ACKED: 4, COORDINATOR + 1: 2}
ERROR_FIELDS |= {request + 1: 4 for request in (BEGIN, ADD_PARTITION, ADD_SUBSCRIPTION, END)}

numbers = itertools.count(1)


class Refused(Exception):
    """An answer with an error, whose number is the argument."""


def outcome(act, *arguments, **named):
    """What became of a request: ok, closed, or the number of the error."""
    try:
        act(*arguments, **named)
    except Refused as refused:
        return refused.args[0]
    except ConnectionError:
        return "closed"
    return "ok"


def varint(number):
    number %= 1 << 64
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode(fields):
    parts = []
    for tag, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                parts += [varint(tag << 3), varint(value)]
            elif value is not None:
                data = encode(value) if isinstance(value, dict) else value.encode() if isinstance(value, str) else value
                parts += [varint(tag << 3 | 2), varint(len(data)), data]
    return b"".join(parts)


def decode(data):
    """Numbers and bytes; of a repeated field, the last value."""
    rest, fields = iter(data), {}

    def number():
        value = 0
        for at, byte in enumerate(rest):
            value |= (byte & 127) << 7 * at
            if byte < 128:
                break
        return value - (value >> 63 << 64)

    while key := number():
        fields[key >> 3] = bytes(itertools.islice(rest, number())) if key & 7 else number()
    return fields


def full(topic):
    return topic if "://" in topic else f"persistent://public/default/{topic}"


def admin(address, method, path, body=None, token=None):
    """The status and the JSON or bytes of an answer. A path without a leading slash begins with a topic."""
    path = path if path.startswith("/") else f"/persistent/public/default/{path}"
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(
        f"http://{address}/admin/v2{path}", data, {"Content-Type": "application/json"}, method=method
    )
    if token:
        request.add_header("Authorization", f"Bearer {token}")
    try:
        with direct.open(request, timeout=PATIENCE_S) as answer:
            data, is_json = answer.read() or None, answer.headers.get_content_subtype() == "json"
            return answer.status, json.loads(data) if data and is_json else data
    except urllib.error.HTTPError as error:
        return error.code, None


class Connection:
    def __init__(self, address, token=None):
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), PATIENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.socket.settimeout(None)
        self.unread, self.frames, self.sending = [], queue.SimpleQueue(), threading.Lock()
        threading.Thread(target=self.listen, daemon=True).start()
        self.ask(CONNECT, {1: "test", 3: token, 4: 21, 5: token and "token", 10: {1: True}})

    def tell(self, kind, fields, message=b""):
        command = encode({1: kind, kind: fields})
        with self.sending:
            self.socket.sendall(struct.pack(">II", 4 + len(command) + len(message), len(command)) + command + message)

    def bytes(self, count):
        if len(data := self.input.read(count)) < count:
            raise ConnectionError
        return data

    def listen(self):
        """Answers pings at any time: Pulsar drops a silent client when another one wants its place."""
        try:
            while True:
                total, length = struct.unpack(">II", self.bytes(8))
                command, message = decode(self.bytes(length)), self.bytes(total - 4 - length)
                if command[1] == PING:
                    self.tell(PONG, {})
                else:
                    self.frames.put((command[1], decode(command[command[1]]), message))
        except OSError:
            self.frames.put(None)

    def wait(self, is_wanted):
        """The first frame whose type is wanted: the type, the fields and the message."""
        while not (found := next((it for it in self.unread if is_wanted(it[0])), None)):
            if not (frame := self.frames.get(timeout=PATIENCE_S)):
                raise ConnectionError
            self.unread.append(frame)
        self.unread.remove(found)
        return found

    def pushed(self, kind):
        return self.wait(kind.__eq__)[1]

    def ask(self, kind, fields, message=b""):
        self.tell(kind, fields, message)
        kind, answer, _ = self.wait(lambda it: it not in PUSHED)
        if ERROR_FIELDS.get(kind) in answer:
            raise Refused(answer[ERROR_FIELDS[kind]])
        return answer

    def owner(self, topic):
        return self.ask(LOOKUP, {1: full(topic), 2: next(numbers)})[1].decode().removeprefix("pulsar://")

    def begin(self, timeout_ms=600_000):
        self.owner("persistent://pulsar/system/transaction_coordinator_assign-partition-0")
        self.ask(COORDINATOR, {1: next(numbers), 2: 0})
        return self.ask(BEGIN, {1: next(numbers), 2: timeout_ms, 3: 0})[2]

    def end(self, transaction, aborts=False):
        self.ask(END, {1: next(numbers), 2: transaction, 3: 0, 4: aborts})


def owner(address, topic, token=None):
    connection = Connection(address, token)
    try:
        return connection.owner(topic)
    finally:
        connection.socket.shutdown(socket.SHUT_RDWR)


class Producer(Connection):
    """A producer on a connection of its own. `more` are further fields of its command."""

    def __init__(self, address, topic, more=None, token=None):
        super().__init__(owner(address, topic, token), token)
        self.topic = full(topic)
        self.success = self.ask(PRODUCER, {1: self.topic, 2: 1, 3: next(numbers)} | (more or {}))

    def send(self, value, transaction=None, sequence=None, key=None, more=None):
        """Sends a text, or a list of them as a batch. `more` are further fields of its metadata. Returns the id."""
        sequence, count, high = sequence or next(numbers), None, None
        if isinstance(value, list):
            singles = [(encode({3: len(it)}), it.encode()) for it in value]
            count, payload = len(value), b"".join(struct.pack(">I", len(head)) + head + body for head, body in singles)
        else:
            payload = value.encode()
        if transaction is not None:
            high = 0
            self.ask(ADD_PARTITION, {1: next(numbers), 2: transaction, 3: high, 4: self.topic})
        name, now = self.success[2].decode(), int(time.time() * 1000)
        metadata = encode(
            {1: name, 2: sequence, 3: now, 6: key, 9: len(payload), 11: count, 22: transaction, 23: high} | (more or {})
        )
        message = struct.pack(">I", len(metadata)) + metadata + payload
        place = decode(self.ask(SEND, {1: 1, 2: sequence, 3: count, 4: transaction, 5: high}, message)[3])
        return {1: place[1], 2: place[2]}


class Consumer(Connection):
    """A consumer on a connection of its own. A new subscription begins at the first message."""

    def __init__(self, address, topic, kind=EXCLUSIVE, more=None, name="s", token=None):
        super().__init__(owner(address, topic, token), token)
        self.topic, self.name, self.last = full(topic), name, None
        self.ask(SUBSCRIBE, {1: self.topic, 2: name, 3: kind, 4: 1, 5: next(numbers), 13: 1} | (more or {}))
        self.tell(FLOW, {1: 1, 2: 1_000_000})

    def receive(self):
        """The id and the payload of the next entry. `last` has its command."""
        _, self.last, message = self.wait(MESSAGE.__eq__)
        message = message[6:] if message.startswith(b"\x0e\x01") else message
        place = decode(self.last[2])
        return {1: place[1], 2: place[2]}, message[4 + int.from_bytes(message[:4], "big") :].decode("latin-1")

    def values(self, count):
        return [self.receive()[1] for _ in range(count)]

    def acknowledge(self, ids, transaction=None, cumulative=False):
        high = None if transaction is None else 0
        if transaction is not None:
            self.ask(ADD_SUBSCRIPTION, {1: next(numbers), 2: transaction, 3: high, 4: {1: self.topic, 2: self.name}})
        self.ask(ACK, {1: 1, 2: cumulative, 3: ids, 6: transaction, 7: high, 8: next(numbers)})

    def request(self, kind, more=None):
        return self.ask(kind, {1: 1, 2: next(numbers)} | (more or {}))
