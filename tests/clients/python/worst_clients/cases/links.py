"""Links to a source that responds with the worst, and settings at their limits."""

import contextlib
import gzip
import json
import socketserver
import struct
import threading
import zlib
from collections.abc import Iterator

from kafka_wire import Client, array, code_at, string
from node import MIB, Node, expect
from web import at_once, call

from links.stand_ins import Broker
from programs.waiting import eventually

FRAME_BYTES_MAX = 100 * MIB
CLIENTS = 12
NAMES_MAX = 1_000
POLICY_VIOLATION, INVALID_REQUEST = 44, 42
EXPANDED_BYTES_MAX = 64 * MIB


@contextlib.contextmanager
def source(response: bytes) -> Iterator[str]:
    """A server that sends these bytes to each client, and then nothing."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError):
                self.request.sendall(response)
                while self.request.recv(MIB):
                    pass

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_address[1]}"
        server.shutdown()


def create(node: Node, address: str, **settings: object) -> int:
    return call(node, "admin", "POST", "/api/v1/links", {"name": "a", "source": [address], **settings})[0]


def expect_refusals(node: Node, response: bytes) -> None:
    with source(response) as address:
        statuses = at_once(lambda _: create(node, address), range(CLIENTS))
    expect(set(statuses) - {503}, {409}, "the statuses")
    expect(json.loads(call(node, "admin", "GET", "/api/v1/links")[1])["items"], [], "the links")


def case_largest_responses(node: Node) -> None:
    for length in [FRAME_BYTES_MAX, FRAME_BYTES_MAX + 1]:
        expect_refusals(node, length.to_bytes(4, "big") + b"\x7f" * length)


def case_silent_source(node: Node) -> None:
    expect_refusals(node, b"")


def case_holds(node: Node) -> None:
    client = Client(node.address("kafka"))
    client.create_topic("held", 1_000)

    def hold(holder: str, topics: list[str], partitions: int) -> int:
        offsets = array([struct.pack(">iiqqi", it, -1, 2**63 - 1, -1, 0) for it in range(partitions)])
        head = struct.pack(">iiiibii", -1, 0, 0, 1, 2, 0, -1)
        body = head + array([string(it) + offsets for it in topics]) + array([]) + string(holder)
        return code_at(client.call(1, 11, body), 4)

    expect(hold("a" * 129, ["held"], 1), POLICY_VIOLATION, "the code for a long name")
    expect(hold("a", list(map(str, range(101))), 1), INVALID_REQUEST, "the code for many topics")
    codes = [hold(str(it) * 128, ["held"], 10_000) for it in range(9)]
    expect(codes, [0] * 8 + [POLICY_VIOLATION], "the codes of nine links")


def oauth(endpoint: str, **more: object) -> dict[str, object]:
    return {
        "mechanism": "oauthbearer",
        "user": "a",
        "password": "b",
        "oauth": {"token_url": f"http://{endpoint}", **more},
    }


def case_token_endpoint(node: Node) -> None:
    for response in [b"HTTP/1.1 200 OK\r\n\r\n" + b"[" * FRAME_BYTES_MAX, b""]:
        with source(response) as endpoint:
            expect(create(node, Broker().address, **oauth(endpoint)), 409, "the status")


def case_old_messages_that_expand(node: Node) -> None:
    def message(offset: int, codec: int, value: bytes) -> bytes:
        body = struct.pack(">bbii", 0, codec, -1, len(value)) + value
        return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body

    broker = Broker(fetch_bytes=8 * MIB)
    most = EXPANDED_BYTES_MAX - len(message(0, 0, b""))
    for offset, size in enumerate([most, most, most + 1]):
        broker.log.append((offset, message(offset, 1, gzip.compress(message(offset, 0, bytes(size))))))
    expect(create(node, broker.address, copies_acls=False) < 300, True, "whether the link is created")

    def states() -> list[tuple[int, str]]:
        topics = json.loads(call(node, "admin", "GET", "/api/v1/links/a")[1])["topics"]
        return [(it["end"], it["stopped"]) for topic in topics for it in topic["partitions"]]

    eventually("the partition stops", states, [(2, "unsupported")])


def case_settings(node: Node) -> None:
    with source(b"\xff" * 4) as address:
        expect(create(node, address, topics=["*a" * 124] * NAMES_MAX), 409, "the status with the most names")
        for beyond in [
            {"topics": ["a"] * (NAMES_MAX + 1)},
            {"exclude": ["a" * 250]},
            {"name": "a" * 65},
            {"bytes_per_second": 999},
            {"tls_authorities": "a" * 400_001},
            oauth(address, scope="a" * 2_049),
            oauth(address, extensions=["a=b"] * 17),
            oauth(address, extensions=["a=b\x01auth=c"]),
        ]:
            expect(create(node, address, **beyond) in (400, 422), True, f"whether {next(iter(beyond))} is refused")
