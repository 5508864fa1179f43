"""Links to a source that responds with the worst, and settings at their limits."""

import contextlib
import json
import socketserver
import struct
import threading
from collections.abc import Iterator

from kafka_wire import Client, array, code_at, string
from node import MIB, Node, expect
from web import at_once, call

FRAME_BYTES_MAX = 100 * MIB
CLIENTS = 12
NAMES_MAX = 1_000
POLICY_VIOLATION, INVALID_REQUEST = 44, 42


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


def case_settings(node: Node) -> None:
    with source(b"\xff" * 4) as address:
        expect(create(node, address, topics=["*a" * 124] * NAMES_MAX), 409, "the status with the most names")
        for beyond in [
            {"topics": ["a"] * (NAMES_MAX + 1)},
            {"exclude": ["a" * 250]},
            {"name": "a" * 65},
            {"bytes_per_second": 999},
            {"tls_authorities": "a" * 400_001},
        ]:
            expect(create(node, address, **beyond) in (400, 422), True, f"whether {next(iter(beyond))} is refused")
