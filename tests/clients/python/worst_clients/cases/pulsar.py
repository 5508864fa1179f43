"""Pulsar's protocol, its admin API and its WebSocket API."""

import base64
import contextlib
import json
import time

import pulsar_frames as wire
from node import KIB, MIB, Node, expect
from pulsar_frames import Client, WebSocket, admin, encode, flow, frame, pairs, producer, send, subscribe

LARGEST = 5 * MIB - KIB
TOPIC = "persistent/public/default/t"
NOT_DURABLE = encode((8, 0))
# For the node to do what it can for clients that do not read. It is a load, and no result depends on it.
UNREAD_SECONDS = 3


def writer(node: Node) -> Client:
    client = Client(node)
    client.accepted(producer("t"), wire.PRODUCER_SUCCESS)
    return client


def watch(pattern: str, number: int = 1) -> bytes:
    return frame(wire.WATCH_TOPICS, encode((1, number), (2, number), (3, "public/default"), (4, pattern)))


def ack(ids: bytes) -> bytes:
    """Of consumer 1, with a response."""
    return frame(wire.ACK, encode((1, 1), (2, 0), (8, 1)) + ids)


def case_frames_before_the_login(node: Node) -> None:
    for size in (64 * KIB, LARGEST):
        Client(node, logs_in=False).refused(frame(wire.CONNECT, encode((1, bytes(size)))))
    largest = frame(wire.ACK, b"\x1a\x00" * (32 * KIB - 10))
    clients = [Client(node, logs_in=False) for _ in range(1000)]
    for piece in (largest[:-1], largest[-1:]):
        for client in clients:
            client.socket.sendall(piece)
    for client in clients:
        expect(client.socket.recv(1), b"", "the response to a command without a login")


def case_frames_that_never_end(node: Node) -> None:
    clients = [Client(node) for _ in range(100)]
    for client in clients:
        client.socket.sendall(send(bytes(LARGEST))[: 100 * KIB])
    writer(node).accepted(send(bytes(LARGEST)), wire.SEND_RECEIPT)


def case_names_and_properties(node: Node) -> None:
    client = writer(node)
    client.accepted(subscribe("t", "s" * KIB, more=encode((6, "c" * KIB)) + pairs(10, 1000) + pairs(18, 1000)))
    for name in ("n" * (KIB + 1), "/" * LARGEST):
        client.refused(subscribe("t", name, 2))
        client.refused(subscribe("t", "s", 2, more=encode((6, name))))
        client.refused(producer("t", 2, encode((4, name))))
        client.refused(producer("t", 2, encode((13, name))))
        client.refused(frame(wire.LOOKUP, encode((1, name), (2, 1))))
        client.refused(send(b"", encode((1, name))))
    for tag in (10, 18):
        client.refused(subscribe("t", "s", 2, more=pairs(tag, 1001)))
        client.refused(subscribe("t", "s", 2, more=pairs(tag, 1, "v" * 64 * KIB)))
    client.refused(producer("t", 2, encode((7, encode((1, "s"), (3, bytes(MIB)), (4, 4))))))
    client.accepted(send(b"", pairs(4, 10_000)), wire.SEND_RECEIPT)
    client.refused(send(b"", b"\x22\x00" * (LARGEST // 2)))


def case_lists_in_commands(node: Node) -> None:
    receipt = writer(node).accepted(send(b"m"), wire.SEND_RECEIPT)
    clients = [Client(node) for _ in range(5)]
    for client in clients:
        client.accepted(subscribe("t", "s"))
    ack_set = encode((3, receipt[3] + encode((5, b"\x01" * LARGEST))))
    for request in (ack(encode((3, receipt[3])) * 99_000), ack(ack_set)):
        for client in clients:
            client.socket.sendall(request)
        for client in clients:
            expect(client.response()[0], wire.ACK_RESPONSE, "the response to an acknowledgement")
    clients[0].socket.sendall(frame(wire.REDELIVER, encode((1, 1)) + encode((2, receipt[3])) * 99_000))
    ranges = b"".join(encode((3, encode((1, key), (2, key)))) for key in range(1 << 16))
    clients[0].accepted(subscribe("t", "keys", 2, wire.KEY_SHARED, encode((17, encode((1, 1)) + ranges))))
    clients[0].refused(subscribe("t", "more", 3, wire.KEY_SHARED, encode((17, ranges + encode((3, b""))))))
    transaction = clients[0].accepted(frame(wire.NEW_TRANSACTION, encode((1, 1))), wire.NEW_TRANSACTION + 1)[2]
    clients[0].refused(frame(wire.ADD_PARTITIONS, encode((1, 1), (2, transaction)) + encode((4, "t")) * 10_001))
    for client in clients:
        client.refused(ack(b"\x1a\x00" * (LARGEST // 2)))


def case_acknowledged_ranges(node: Node) -> None:
    """Batches that claim many messages, of which every other one is acknowledged."""
    count = 1 << 19
    batch = encode((11, count), (13, b"key"))
    source = writer(node)
    ids = [source.accepted(send(bytes(6 * count), batch), wire.SEND_RECEIPT)[3] for _ in range(5)]
    bits = encode((6, count), (5, wire.varint(0x5555_5555_5555_5555) * (count // 64)))
    client = Client(node)
    client.accepted(subscribe("t", "s"))
    client.refused(ack(encode((3, ids[0] + bits)) * 2))
    expect(client.until_refused([ack(encode((3, it + bits))) for it in ids]), 4, "accepted acknowledgements")


def case_patterns(node: Node) -> None:
    client = Client(node)
    names = [f"{number * 0x9E3779B97F4A7C15 % (1 << 64):064b}" for number in range(1, 201)]
    client.until_refused([producer(name, number) for number, name in enumerate(names)])
    client.accepted(watch("|".join(f"public/default/{name}" for name in names * 4)), wire.WATCH_TOPICS_SUCCESS)
    client.accepted(watch("(?i)" + r"\p{Any}" * 8), wire.WATCH_TOPICS_SUCCESS)
    costly = ["a" * (64 * KIB + 1), "(?i)" + r"\p{Any}" * 9, "(a{999}){999}", "(.?){5000}1.{30}"]
    others = [Client(node) for _ in range(4)]
    for pattern in costly:
        for other in others:
            other.socket.sendall(watch(pattern))
        expect([wire.names_limit(other.response()) for other in others], [True] * 4, "whether it is refused")
    expect(client.until_refused([watch(".*", number) for number in range(101)]), 100, "watchers")


def case_producers_and_consumers(node: Node) -> None:
    client = writer(node)
    metadata = pairs(10, 10, "v" * 6 * KIB)
    consumers = [subscribe("t", "s", number, wire.KEY_SHARED, metadata) for number in range(10_000)]
    expect(client.until_refused(consumers) < len(consumers), True, "whether consumers are limited")
    client.refused(producer("t", 2, pairs(6, 1000, "v" * 60)))


def case_storm_of_producers_with_long_names(node: Node) -> None:
    admin(node, "POST", "namespaces/public/default/deduplication", True)
    client = writer(node)
    client.accepted(send(b"sound"), wire.SEND_RECEIPT)
    names = (str(number).ljust(KIB, "\x01") for number in range(3000))
    # The server may close the connection, so that a client retries.
    with contextlib.suppress(ConnectionError, EOFError):
        all(client.call(send(b"", encode((1, name))))[0] == wire.SEND_RECEIPT for name in names)
    expect(0 < len(list(names)) < 1000, True, "whether 12 MiB of escaped names are the limit")
    success = Client(node).accepted(producer("t", 1, encode((4, "worst"))), wire.PRODUCER_SUCCESS)
    expect(success[3], 0, "the last sequence number of the first producer")


def case_subscriptions(node: Node) -> None:
    client = writer(node)
    readers = [subscribe("t", str(number), number, more=NOT_DURABLE) for number in range(10_001)]
    expect(client.until_refused(readers), 10_000, "subscriptions of a partition")
    properties = pairs(18, 1000, "v" * 60)
    for number in range(1000):
        response = client.call(subscribe("u", str(number), 20_000, more=properties))
        if wire.names_limit(response):
            return
    raise AssertionError("subscriptions with large properties are not limited")


def case_readers_that_lose_their_connections(node: Node) -> None:
    """The start of each is saved, and that of the first 10 000 waits for them."""

    def at_latest(topic: str, number: int) -> bytes:
        return subscribe(topic, str(number).ljust(250, "r"), number, more=NOT_DURABLE + encode((13, 0)))

    first = Client(node)
    first.accepted(at_latest("t", 1))
    writer(node).accepted(send(b"missed"), wire.SEND_RECEIPT)
    first.socket.close()
    for topic in range(12):
        client = Client(node)
        expect(client.until_refused([at_latest(f"u{topic}", it) for it in range(1000)]), 1000, "readers")
        client.socket.close()
    again = Client(node)
    again.accepted(at_latest("t", 1))
    again.accepted(flow(1, 1), wire.MESSAGE)


def case_most_subscriptions(node: Node) -> None:
    """Durable ones, which stay when their consumers leave."""
    for topic in range(100):
        client = Client(node)
        requests = [subscribe(f"t{topic}", str(number), number) for number in range(5000)]
        if client.until_refused(requests) < len(requests):
            return
        client.socket.close()
    raise AssertionError("subscriptions are not limited")


def case_responses_that_are_not_read(node: Node) -> None:
    expect(admin(node, "PUT", f"{TOPIC}{'t' * 200}/partitions", 2000)[0], 204, "the status of a new topic")
    lists = frame(wire.GET_TOPICS, encode((1, 1), (2, "public/default"))) * 100
    clients = [Client(node) for _ in range(200)]
    for client in clients:
        client.socket.sendall(lists)
    clients[0].socket.settimeout(UNREAD_SECONDS)
    with contextlib.suppress(TimeoutError):
        for _ in range(100):
            clients[0].socket.sendall(frame(wire.PING) * 200_000)
        raise AssertionError("the node reads requests without end")


def case_messages_that_are_not_read(node: Node) -> None:
    source = writer(node)
    for size in [KIB] * 300 + [LARGEST] * 3:
        source.accepted(send(bytes(size)), wire.SEND_RECEIPT)
    source.until_refused([subscribe("t", f"r{number}", number, more=NOT_DURABLE) for number in range(5000)])
    source.socket.sendall(b"".join(flow(number, 1) for number in range(5000)))
    clients = [Client(node) for _ in range(300)]
    for number, client in enumerate(clients):
        client.accepted(subscribe("t", str(number)))
    for client in clients:
        client.socket.sendall(flow(1, (1 << 32) - 1))
    time.sleep(UNREAD_SECONDS)
    writer(node).accepted(send(b"small"), wire.SEND_RECEIPT)


def case_admin_requests(node: Node) -> None:
    def refused(method: str, path: str, body: object = None) -> None:
        status, text = admin(node, method, path, body)
        expect(400 <= status < 500, True, f"whether {path[:80]} is refused ({status} {text[:200]!r})")

    writer(node).accepted(send(b"m"), wire.SEND_RECEIPT)
    refused("PUT", "tenants/many", {"allowedClusters": [{"a": 0}] * 100_000})
    refused("PUT", "tenants/large", {"a": "v" * 256 * KIB})
    refused("PUT", f"tenants/{'n' * 250}")
    refused("PUT", f"namespaces/public/{'n' * 250}")
    refused("PUT", f"{TOPIC}-more/partitions", 2**31)
    refused("PUT", f"{TOPIC}/subscription/{'s' * (KIB + 1)}")
    expect(admin(node, "PUT", "namespaces/public/default/properties", {"a": "v" * 250 * KIB})[0], 204, "properties")
    refused("PUT", "namespaces/public/default/properties", {"b": "v" * 10 * KIB})
    expect(admin(node, "PUT", f"{TOPIC}/subscription/s", "earliest")[0], 204, "the status of a new subscription")
    refused("GET", f"{TOPIC}/subscription/s/position/100001")
    refused("GET", f"{TOPIC}/examinemessage?messagePosition=100000")
    for act in ("skip", "expireMessages", "resetcursor"):
        expect(admin(node, "POST", f"{TOPIC}/subscription/s/{act}/{2**64 - 1}")[0], 204, f"the status of {act}")


def case_websocket_messages(node: Node) -> None:
    def publish(payload: bytes, properties: int) -> bytes:
        fields = {"payload": base64.b64encode(payload).decode(), "properties": dict.fromkeys(range(properties), 0)}
        return json.dumps(fields, separators=(",", ":")).encode()

    largest, most = publish(bytes(LARGEST), 0), publish(b"", 600_000)
    sockets = [WebSocket(node, f"producer/{TOPIC}") for _ in range(20)]
    for socket in sockets:
        expect(json.loads(socket.call(largest))["result"], "ok", "the result of the largest message")
        expect(b"limit" in socket.call(most), True, "whether too many properties are refused")
    expect(json.loads(sockets[0].call(publish(b"", 10_000)))["result"], "ok", "the result of the most properties")
    closing = WebSocket(node, f"consumer/{TOPIC}/s").call(json.dumps({"messageId": "A" * 4 * MIB}).encode())
    expect(b"limit" in closing, True, f"whether {closing!r} names a limit")
