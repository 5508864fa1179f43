"""The text protocol."""

import struct
import time

from node import KIB, MIB, PASSWORD, USER, Node, expect, receive

LARGEST = 8 * MIB
# For the node to do what it can for clients that do not read. It is a load, and no result depends on it.
UNREAD_SECONDS = 3


def frame(body: bytes) -> bytes:
    return struct.pack("<I", len(body)) + body


class Client:
    """It has said HELLO."""

    def __init__(self, node: Node, *, logs_in: bool = True) -> None:
        self.socket = node.connect("text")
        self.accepted(b"HELLO")
        if logs_in:
            self.accepted(f"AUTH {USER} {PASSWORD}".encode())

    def call(self, body: bytes) -> bytes:
        self.socket.sendall(frame(body))
        return receive(self.socket, struct.unpack("<I", receive(self.socket, 4))[0])

    def accepted(self, body: bytes) -> None:
        reply = self.call(body)
        expect(reply[:2], b"OK", f"the beginning of {reply[:200]!r}")

    def refused(self, body: bytes, words: bytes) -> None:
        reply = self.call(body)
        expect(reply.startswith(b"ERR") and words in reply[:200], True, f"whether {reply[:200]!r} has {words!r}")
        expect(len(reply) < 20 * KIB, True, "whether the error is short")


def with_topic(node: Node) -> Client:
    client = Client(node)
    client.accepted(b"REGISTER t")
    return client


def case_requests_before_the_login(node: Node) -> None:
    clients = [Client(node, logs_in=False) for _ in range(1000)]
    for client in clients[:20]:
        client.refused(b"PUT t " + b"x" * (LARGEST - 6), b"limit")
        client.refused(b"PUT t " + b"x" * (64 * KIB - 6), b"unauthenticated")
    for client in clients:
        client.socket.sendall(frame(b"x" * 64 * KIB)[:-1])
    with_topic(node).accepted(b"PUT t " + b"x" * 500 * KIB)


def case_requests_that_never_end(node: Node) -> None:
    clients = [Client(node) for _ in range(50)]
    for client in clients:
        client.socket.sendall(frame(bytes(LARGEST))[: 100 * KIB])
    with_topic(node).accepted(b"PUT t " + b"x" * (LARGEST - KIB))


def case_probes(node: Node) -> None:
    unfinished = [node.connect("text") for _ in range(1000)]
    for connection in unfinished:
        connection.sendall(b"THPRB")
    probe = node.connect("text")
    probe.sendall(b"THPRB" + bytes(8))
    expect(receive(probe, 1), b"N", "the response to a probe for another node")
    with_topic(node).accepted(b"PUT t small")
    expect(unfinished[0].recv(1), b"", "what an unfinished probe gets")


def case_names_and_counts(node: Node) -> None:
    client = with_topic(node)
    for word in (b"PUT", b"READ", b"REGISTER", b"AUTH", b"CURSOR t", b"APPEND t", b"DROP"):
        client.refused(word + b" " + b"\x7f" * (LARGEST - 20), b"limit")
    client.refused(b"PUT " + b"n" * 2 * KIB + b" x", b"limit")
    client.refused(b"READ t " + b"\x7f" * 60 * KIB, b"invalid")
    client.accepted(b"CURSOR t " + b"c" * 249)
    client.refused(b"CURSOR t " + b"c" * 250, b"249")
    client.accepted(b"APPEND t" + b" 1" * 4096 + b"\n" + b"x" * 4096)
    client.refused(b"APPEND t" + b" 1" * 4097 + b"\n" + b"x" * 4097, b"4096")
    client.refused(b"READ t start records=10001", b"10000")
    client.refused(b"PUT t " + b"x" * LARGEST, b"invalid frame length")


def case_idle_after_a_large_request(node: Node) -> None:
    clients = [Client(node) for _ in range(150)]
    for client in clients:
        client.refused(b"PUT missing " + b"x" * (LARGEST - 20), b"unknown topic")
        client.accepted(b"HELLO")


def case_replies_that_are_not_read(node: Node) -> None:
    source = with_topic(node)
    source.accepted(b"PUT t " + b"x" * (LARGEST - KIB))
    clients = [Client(node) for _ in range(240)]
    requests = [b"FETCH t 1 0", b"READ t start", b"FOLLOW t start"]
    for number, client in enumerate(clients):
        client.socket.sendall(frame(requests[number % len(requests)]))
    time.sleep(UNREAD_SECONDS)
    source.accepted(b"PUT t small")
