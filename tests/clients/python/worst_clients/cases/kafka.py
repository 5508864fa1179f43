"""The limits of Kafka's protocol."""

import contextlib
import os
import struct
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import kafka_wire as wire
from kafka_wire import NULL, Client, array, batch, blob, code_at, frame, of_topic, record, string
from node import KIB, MIB, Node, expect, is_closed_after
from zstandard import compress

LOGIN_BYTES_MAX = 64 * KIB
LOGINS_MAX = 4096
REQUEST_BYTES_MAX = 100 * MIB
RESPONSES_BYTES_MAX = 256 * MIB
EXPANDED_BYTES_MAX = 64 * MIB
HEADERS_MAX = 1 << 16
ELEMENTS_MAX = 1 << 19
PARTITIONS_MAX = 10_000
LONGEST_NAME = "n" * 32_767
# Bytes of a request's header.
HEADER_BYTES = 15

MESSAGE_TOO_LARGE, COORDINATOR_LOAD_IN_PROGRESS, POLICY_VIOLATION, INVALID_RECORD = 10, 14, 44, 87
NOT_ENOUGH_REPLICAS = 19


def side_by_side(node: Node, count: int, act: Callable[[Client], object]) -> list[object]:
    clients = [Client(node.address("kafka")) for _ in range(count)]
    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(act, clients))


def client_with_topic(node: Node, partitions: int = 1) -> Client:
    client = Client(node.address("kafka"))
    client.create_topic("t", partitions)
    return client


def is_refused(node: Node, api: int, version: int, body: bytes) -> bool:
    return is_closed_after(Client(node.address("kafka")).socket, frame(api, version, body))


def commit_body(group: str, partitions: int, metadata: str = "") -> bytes:
    """Version 2."""
    offsets = [struct.pack(">iq", index, 0) + string(metadata) for index in range(partitions)]
    return string(group) + struct.pack(">i", -1) + string("") + struct.pack(">q", -1) + of_topic("t", offsets)


def until_refused(attempts_max: int, attempt: Callable[[int], int], refusal: int) -> None:
    """`attempt` returns an error code."""
    codes = (attempt(number) for number in range(attempts_max))
    expect(next((code for code in codes if code != 0), 0), refusal, "the first error")


def case_request_before_login(node: Node) -> None:
    largest = frame(wire.API_VERSIONS, 0, bytes(LOGIN_BYTES_MAX - HEADER_BYTES))
    expect(is_closed_after(node.connect("kafka"), largest), False, "closed at the limit")
    expect(is_closed_after(node.connect("kafka"), struct.pack(">i", LOGIN_BYTES_MAX + 1)), True, "closed past it")


def case_connections_before_login(node: Node) -> None:
    unfinished = frame(wire.API_VERSIONS, 0, bytes(LOGIN_BYTES_MAX - HEADER_BYTES))[:-1]
    connections = []
    for _ in range(LOGINS_MAX + 1):
        connections.append(node.connect("kafka"))
        connections[-1].sendall(unfinished)
    expect(is_closed_after(connections[0], b"") and "oldest" in node.log(), True, "whether the oldest made room")
    expect(client_with_topic(node).produce("t", batch(record(os.urandom(500 * KIB)), 1)), 0, "a user's error")


def case_wrong_passwords(node: Node) -> None:
    guess = frame(wire.SASL_HANDSHAKE, 1, string("PLAIN")) + frame(wire.SASL_AUTHENTICATE, 0, blob(b"\0admin\0guess"))
    connections = [node.connect("kafka") for _ in range(600)]
    for connection in connections:
        connection.sendall(guess)
    for connection in connections:
        expect(b"authentication failed" in connection.makefile("rb").read(), True, "whether it was refused")


def case_unfinished_requests(node: Node) -> None:
    drippers = [Client(node.address("kafka")) for _ in range(40)]
    for dripper in drippers:
        dripper.socket.sendall(struct.pack(">i", 4 * MIB - 8) + bytes(32 * KIB))
    expect(client_with_topic(node).produce("t", batch(record(os.urandom(500 * KIB)), 1)), 0, "a user's error")


def case_largest_requests(node: Node) -> None:
    largest = frame(wire.API_VERSIONS, 0, bytes(REQUEST_BYTES_MAX - HEADER_BYTES))
    # The connections stay open, and must not keep their buffers.
    clients = [Client(node.address("kafka")) for _ in range(12)]
    for client in clients:
        expect(is_closed_after(client.socket, largest), False, "closed at the limit")
    expect(is_refused(node, wire.API_VERSIONS, 0, bytes(REQUEST_BYTES_MAX)), True, "closed past it")


def case_requests_behind_a_waiting_fetch(node: Node) -> None:
    client = client_with_topic(node)
    client.socket.sendall(frame(wire.FETCH, 4, wire.fetch_body("t", 0, wait_ms=300_000)))
    client.socket.settimeout(2)
    large = frame(wire.PRODUCE, 7, wire.produce_body("t", [bytes(60 * MIB)]))
    with contextlib.suppress(TimeoutError):
        for _ in range(20):
            client.socket.sendall(large)


def case_responses_that_are_not_read(node: Node) -> None:
    client_with_topic(node, PARTITIONS_MAX)
    clients = [Client(node.address("kafka")) for _ in range(100)]
    for client in clients:
        client.socket.sendall(frame(wire.METADATA, 1, array([string("t")] * 9)) * 8)
    # The load lasts while the node makes them; nothing tells when it has.
    time.sleep(3)


def case_batches_that_expand(node: Node) -> None:
    client = client_with_topic(node)
    largest = batch(compress(record(bytes(EXPANDED_BYTES_MAX - 32))), 1, wire.ZSTD)
    expect(side_by_side(node, 20, lambda it: it.produce("t", largest)), [0] * 20, "the errors at the limit")
    past = batch(compress(record(bytes(EXPANDED_BYTES_MAX))), 1, wire.ZSTD)
    expect(client.produce("t", past), MESSAGE_TOO_LARGE, "the error past it")
    by_time = struct.pack(">i", -1) + of_topic("t", [struct.pack(">iq", 0, 1)])
    found = side_by_side(node, 20, lambda it: it.call(wire.LIST_OFFSETS, 1, by_time)[-8:])
    expect(found, [bytes(8)] * 20, "the offsets found by time")
    usual = batch(compress(record(bytes(4 * MIB - 32))), 1, wire.ZSTD)
    expect(side_by_side(node, 4, lambda it: it.produce("t", *[usual] * 100)), [0] * 4, "the errors of many batches")


def case_headers_and_records_without_keys(node: Node) -> None:
    client = client_with_topic(node)
    expect(client.produce("t", batch(record(b"", 0, HEADERS_MAX), 1)), 0, "the error at the limit")
    expect(client.produce("t", batch(record(b"", 0, HEADERS_MAX + 1), 1)), INVALID_RECORD, "the error past it")
    client.create_topic("compacted", configs={"cleanup.policy": "compact"})
    keyless = batch(compress(record(b"") * 100_000), 100_000, wire.ZSTD)
    response = client.call(wire.PRODUCE, 8, wire.produce_body("compacted", [keyless] * 10))
    expect(len(response) < MIB, True, f"whether a refusal of {len(response)} bytes is small")


def case_most_elements(node: Node) -> None:
    client_with_topic(node)
    # Each element is charged for the longest name, too.
    count = ELEMENTS_MAX * 85 // 100
    names = array([string(f"{number:x}") for number in range(count)])
    for api, version, body in [
        (wire.METADATA, 4, names + b"\0"),
        (wire.DESCRIBE_GROUPS, 0, names),
        (wire.FETCH, 4, wire.fetch_body("t", 0, count)),
        (wire.OFFSET_COMMIT, 2, commit_body("g", count)),
        (wire.PRODUCE, 7, wire.produce_body("t", [b""] * count)),
    ]:
        side_by_side(node, 3, lambda it, request=(api, version, body): len(it.call(*request)))
    expect(is_refused(node, wire.METADATA, 4, array([string("")] * (ELEMENTS_MAX + 1)) + b"\0"), True, "closed past it")
    expect(is_refused(node, wire.OFFSET_COMMIT, 2, commit_body(LONGEST_NAME, 3_000)), True, "closed for a long name")


def case_repeated_names(node: Node) -> None:
    client = client_with_topic(node, PARTITIONS_MAX)
    expect(code_at(client.call(wire.OFFSET_COMMIT, 2, commit_body("g", 1, "m" * 4096)), -2), 0, "a commit's error")
    configs = b"\2" + string("t") + struct.pack(">i", -1)
    for api, version, body in [
        (wire.METADATA, 1, array([string("t")] * 400_000)),
        (wire.OFFSET_FETCH, 1, string("g") + of_topic("t", [bytes(4)] * 400_000)),
        (wire.DESCRIBE_CONFIGS, 1, array([configs] * 400_000) + b"\1"),
    ]:
        size = len(client.call(api, version, body))
        expect(size < 4 * MIB, True, f"whether the response of {size} bytes to API {api} is small")


def case_groups_and_transactional_ids(node: Node) -> None:
    client = client_with_topic(node, 1_000)

    def begin(number: int) -> int:
        body = string(f"{number}{LONGEST_NAME}"[:32_767]) + struct.pack(">i", 60_000)
        return code_at(client.call(wire.INIT_PRODUCER_ID, 0, body), 4)

    def commit(number: int) -> int:
        return code_at(client.call(wire.OFFSET_COMMIT, 2, commit_body(str(number), 1_000, "m" * 4096)), -2)

    until_refused(10_000, begin, COORDINATOR_LOAD_IN_PROGRESS)
    until_refused(200, commit, COORDINATOR_LOAD_IN_PROGRESS)
    expect(commit(0), 0, "the error of a group that exists")


def case_members_with_large_metadata(node: Node) -> None:
    """Each response repeats the metadata. If the groups complete together, not all responses have room."""
    protocols = array([string("range") + blob(bytes(16 * MIB))])

    def join(client: Client) -> int | None:
        body = string(str(id(client))) + struct.pack(">i", 600_000) + string("") + string("worst") + protocols
        try:
            return code_at(client.call(wire.JOIN_GROUP, 0, body), 0)
        except ConnectionError:
            return None

    codes = side_by_side(node, 70, join)
    expect(set(codes) - {None}, {0, COORDINATOR_LOAD_IN_PROGRESS}, "the errors")
    if None in codes:
        expect("no memory for a response" in node.log(), True, "whether responses lacked memory")
        expect("arrives too slowly" in node.log(), False, "whether a sender was too slow")
        expect(codes.count(0) >= RESPONSES_BYTES_MAX // len(protocols), True, "whether all that had room were sent")


def case_most_partitions(node: Node) -> None:
    client = Client(node.address("kafka"))
    until_refused(21, lambda number: client.try_create_topic(f"t{number}", PARTITIONS_MAX), POLICY_VIOLATION)
    side_by_side(node, 20, lambda it: len(it.call(wire.METADATA, 1, NULL + NULL)))


def case_storm_of_producers(node: Node) -> None:
    client = client_with_topic(node)
    sound = wire.produce_body("t", [batch(record(b"sound"), 1, producer=0)])
    first_response = client.call(wire.PRODUCE, 7, sound)

    def storm(number: int) -> int:
        return client.produce("t", *(batch(record(b""), 1, producer=1 + 500 * number + it) for it in range(500)))

    until_refused(201, storm, NOT_ENOUGH_REPLICAS)
    # The error and the offset.
    expect(client.call(wire.PRODUCE, 7, sound)[-30:-20], first_response[-30:-20], "the response to a retry")


def case_requests_in_flight(node: Node) -> None:
    """Connections fill their windows, and read no response."""
    client = client_with_topic(node)
    small = batch(record(b"x"), 1)
    requests = frame(wire.PRODUCE, 7, wire.produce_body("t", [small])) * 200_000

    def flood(other: Client) -> Client:
        other.socket.settimeout(10)
        with contextlib.suppress(OSError):
            other.socket.sendall(requests)
        return other

    flooding = side_by_side(node, 20, flood)
    expect(client.produce("t", small), 0, f"the error beside {len(flooding)} full connections")


def case_cluster_defaults(node: Node) -> None:
    """Each change of a default reaches every topic."""
    incremental_alter_configs, broker, invalid_config = 44, b"\4", 40
    client = Client(node.address("kafka"))
    for number in range(1_000):
        client.create_topic(f"t{number}")

    def set_retention(value: str) -> int:
        resource = broker + string("") + array([string("log.retention.ms") + b"\0" + string(value)])
        return code_at(client.call(incremental_alter_configs, 0, array([resource]) + b"\0"), 8)

    expect({set_retention(str(86_400_000 + it).zfill(100)) for it in range(500)}, {0}, "the errors")
    expect(set_retention("86400000".zfill(101)), invalid_config, "the error of a value past the limit")
