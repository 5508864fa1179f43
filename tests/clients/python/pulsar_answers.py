"""Sends the same commands to any Pulsar broker that is empty, and prints a line for each answer. Judges nothing.

    pulsar_answers.py ADDRESS HTTP_ADDRESS

Errors are printed as their numbers. Ids of messages and texts of errors are left out: each broker has its own."""

import json
import sys
from functools import partial

import pulsar_wire as wire
from pulsar_wire import EXCLUSIVE, FAILOVER, KEY_SHARED, SHARED, decode, full, numbers, outcome

address, http = sys.argv[1:]
producer, consumer, admin = partial(wire.Producer, address), partial(wire.Consumer, address), partial(wire.admin, http)


def lookups(topic):
    client = wire.Connection(address)

    def partitions(name, creates=True):
        return client.ask(wire.PARTITIONS, {1: full(name), 2: next(numbers), 6: creates})[1]

    yield "partitions of a new topic", partitions(topic)
    yield "the same, without creation", outcome(partitions, topic + "-none", False)
    yield "unknown namespace", outcome(client.owner, "persistent://public/none/t")
    yield "bad name", outcome(client.owner, "other://a/b/c")
    yield "subscribe without creation", outcome(consumer, topic + "-none", more={15: False})
    admin("PUT", f"{topic}-3/partitions", 3)
    yield "partitions", partitions(f"{topic}-3")
    yield "partitions of a partition", partitions(f"{topic}-3-partition-1")
    yield "producer of a partition beyond the last", outcome(producer, f"{topic}-3-partition-3")
    yield "watched", client.ask(wire.WATCH, {1: next(numbers), 2: 1, 3: "public/default", 4: full("watched-.*")}).get(3)
    admin("PUT", "unwatched")
    admin("PUT", "watched-1")
    yield "created", client.pushed(wire.WATCH_UPDATE)[2].decode()
    admin("DELETE", "watched-1")
    yield "deleted", client.pushed(wire.WATCH_UPDATE)[3].decode()


def producers(topic):
    first = producer(topic, {4: "p"})
    yield "last sequence number", first.success[3]
    yield "taken name", outcome(producer, topic, {4: "p"})
    yield "the same again", outcome(first.ask, wire.PRODUCER, {1: full(topic), 2: 1, 3: next(numbers), 4: "p"})
    yield "exclusive beside another", outcome(producer, topic, {10: 1})
    yield (
        "wrong checksum",
        outcome(
            first.ask, wire.SEND, {1: 1, 2: 1}, b"\x0e\x01" + bytes(4) + b"\0\0\0\7" + wire.encode({1: "p", 2: 1, 3: 1})
        ),
    )
    yield "close an unknown one", outcome(first.ask, wire.CLOSE_PRODUCER, {1: 7, 2: next(numbers)})
    yield "send for an unknown one", outcome(first.ask, wire.SEND, {1: 9, 2: 1}, bytes(4))
    holder = producer(topic + "-own", {10: 1})
    yield "shared beside an exclusive one", outcome(producer, topic + "-own")
    fencer = producer(topic + "-own", {10: 3})
    yield "epochs", [holder.success[5], fencer.success[5]]
    yield "a waiting one is ready", producer(topic + "-own", {10: 2}).success[6]
    yield "the fenced one comes back", outcome(producer, topic + "-own", {10: 3, 11: holder.success[5]})


def duplicates(topic):
    admin("PUT", "/namespaces/public/once", {})
    admin("POST", "/namespaces/public/once/deduplication", True)
    topic = f"persistent://public/once/{topic}"
    reader, writer = consumer(topic), producer(topic, {4: "p"})
    writer.send("a", sequence=5)
    yield "id of a repeat", writer.send("a", sequence=5)
    writer.send("b", sequence=6)
    yield "received", reader.values(2)
    writer.ask(wire.CLOSE_PRODUCER, {1: 1, 2: next(numbers)})
    yield "last sequence number", producer(topic, {4: "p"}).success[3]


def consumers(topic):
    first, writer = consumer(topic, SHARED), producer(topic)
    ids = [writer.send(it) for it in "abc"]
    yield "received", first.values(3)
    yield "another type", outcome(consumer, topic, FAILOVER)
    for _ in range(2):
        first.tell(wire.REDELIVER, {1: 1, 2: ids[1]})
        yield "redelivered", [first.receive()[1], first.last.get(3, 0)]
    yield "acknowledge an unknown id", outcome(first.acknowledge, ids[0] | {2: 999})
    yield "cumulative in a shared subscription", outcome(first.acknowledge, ids[2], cumulative=True)
    second = consumer(topic, SHARED)
    yield "unsubscribe beside another", outcome(first.request, wire.UNSUBSCRIBE)
    first.request(wire.CLOSE_CONSUMER)
    yield "taken over", [[second.receive()[1], second.last.get(3, 0)] for _ in ids]
    second.request(wire.CLOSE_CONSUMER)
    third = consumer(topic, SHARED)
    yield "after all have left", [[third.receive()[1], third.last.get(3, 0)] for _ in ids]
    yield "unsubscribe by force", outcome(consumer(topic, SHARED).request, wire.UNSUBSCRIBE, {3: True})
    yield "compacted view, shared", outcome(consumer, topic, SHARED, {11: True}, "c")
    sticky = consumer(topic, KEY_SHARED, {17: {1: 1, 3: {1: 0, 2: 99}}}, "k")
    yield "keys of another", outcome(consumer, topic, KEY_SHARED, {17: {1: 1, 3: {1: 50, 2: 200}}}, "k")
    for name, kind in [("seek", wire.SEEK), ("last id", wire.LAST_ID), ("unsubscribe", wire.UNSUBSCRIBE)]:
        yield f"{name} for an unknown one", outcome(sticky.request, kind, {1: 9})


def keys(topic):
    twins, writer = [consumer(topic, KEY_SHARED, {6: "twin"}) for _ in range(2)], producer(topic)
    for key in range(30):
        writer.send("x", key=str(key))
    yield "consumers with the same name", [it.values(1) for it in twins]


def positions(topic):
    first, writer = consumer(topic), producer(topic)
    yield "last entry of an empty topic", decode(first.request(wire.LAST_ID)[1])[2]
    ids = [writer.send(it) for it in ["a", "b", ["c", "d", "e"]]]
    yield "last index of a batch", decode(first.request(wire.LAST_ID)[1])[4]
    ids.append(writer.send("f"))
    yield "entry ids", [it[2] for it in ids]
    yield "reader from an id", consumer(topic, EXCLUSIVE, {8: False, 9: ids[1]}, "r").values(1)
    first.request(wire.SEEK, {3: ids[1]})
    first.pushed(wire.CLOSE_CONSUMER)
    second = consumer(topic, SHARED)
    yield "after a seek", second.values(3)[0]
    second.acknowledge([ids[1], ids[2] | {5: 0b101, 6: 3}])
    second.request(wire.CLOSE_CONSUMER)
    third = consumer(topic)
    yield "left of a batch", [third.receive()[0] == ids[2], third.last.get(4)]
    yield "terminate", admin("POST", f"{topic}/terminate")[0]
    yield "producer after that", outcome(producer, topic)
    third.acknowledge(ids[3], cumulative=True)
    yield "end", third.pushed(wire.REACHED_END)


def schemas(topic):
    text, number = {1: "", 3: "", 4: 1}, {1: "", 3: "", 4: 8}
    writer = producer(topic, {7: text})
    yield "version", writer.success[4].hex()
    yield "producer of another type", outcome(producer, topic, {7: number})
    yield "consumer of another type", outcome(consumer, topic, more={12: number})
    yield "consumer of any type", outcome(consumer, topic, more={12: text | {4: 21}}, name="any")
    yield "consumer without one", outcome(consumer, topic)


def transactions(topic):
    reader, writer = consumer(topic, SHARED), producer(topic)
    aborted, committed = writer.begin(), writer.begin()
    ids = [writer.send("aborted", aborted), writer.send("committed", committed), writer.send("outside")]
    writer.end(committed)
    writer.end(aborted, aborts=True)
    yield "received", reader.values(2)
    yield "commit an unknown one", outcome(writer.end, 999_999)
    first, second = writer.begin(), writer.begin()
    reader.acknowledge(ids[1], first)
    yield "acknowledge in two", outcome(reader.acknowledge, ids[1], second)
    writer.end(first, aborts=True)
    yield "after the abort", reader.values(1)
    reader.acknowledge(ids[1])
    yield "acknowledge what is acknowledged", outcome(reader.acknowledge, ids[1], second)
    writer.send("timed out", writer.begin(5_000))
    writer.send("behind it")
    yield "after a time-out", reader.values(1)


def administration(topic):
    for method, path, body in [
        ("GET", f"{topic}/stats", None),
        ("PUT", topic, None),
        ("PUT", topic, None),
        ("PUT", f"{topic}/partitions", 2),
        ("PUT", f"{topic}/subscription/s", None),
        ("PUT", f"{topic}/subscription/s", None),
        ("GET", f"{topic}/subscriptions", None),
        ("POST", f"{topic}/subscription/none/skip_all", None),
        ("DELETE", f"{topic}/subscription/s", None),
        ("DELETE", topic, None),
        ("DELETE", topic, None),
        ("PUT", "/namespaces/none/n", {}),
        ("PUT", "/tenants/t", {"allowedClusters": ["standalone"]}),
        ("PUT", "/namespaces/t/n", {}),
        ("PUT", "/namespaces/t/n", {}),
        ("GET", "/namespaces/t", None),
        ("POST", "/namespaces/t/n/messageTTL", 60),
        ("GET", "/namespaces/t/n/messageTTL", None),
        ("DELETE", "/tenants/t", None),
        ("DELETE", "/namespaces/t/n", None),
        ("DELETE", "/tenants/t", None),
    ]:
        yield f"{method} {path}", admin(method, path, body)


for case in [lookups, producers, duplicates, consumers, keys, positions, schemas, transactions, administration]:
    for question, answer in case(case.__name__):
        print(f"{case.__name__}, {question}: {json.dumps(answer)}", flush=True)
