"""What Thetis promises to Pulsar's clients, one case in each function. Fails by an assertion.

    pulsar_cases.py CASE ADDRESS HTTP_ADDRESS KAFKA_ADDRESS

A case prints `kill` to have the server killed, and reads a line when it may go on."""

import base64
import hmac
import itertools
import json
import queue
import sys
import threading
import time
from functools import partial

import confluent_kafka
import pulsar

import pulsar_wire as wire
from pulsar_wire import KEY_SHARED, PATIENCE_S, SHARED, outcome

AUTHENTICATION, QUOTA_EXCEEDED, INVALID_STATUS, NOT_ALLOWED, CONFLICT, NOT_FOUND = 3, 8, 21, 22, 23, 24

case, address, http, kafka = sys.argv[1:]
producer, consumer, admin = partial(wire.Producer, address), partial(wire.Consumer, address), partial(wire.admin, http)


def kill():
    print("kill", flush=True)
    input()


def same(found, expected):
    assert found == expected, f"{found!r:.500} instead of {expected!r:.500}"


def eventually(holds):
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.05)


def backlog(topic):
    return admin("GET", f"{topic}/stats")[1]["subscriptions"]["s"]["msgBacklog"]


def real_client():
    return pulsar.Client(f"pulsar://{address}", logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))


def transactions():
    """Four transactions each move a message in every partition. Two end before the kill and two after it."""
    same(admin("PUT", "moves/partitions", 3)[0], 204)
    topics = [f"moves-partition-{n}" for n in range(3)]

    def await_owners():
        eventually(lambda: all(outcome(producer, topic) == "ok" for topic in topics))

    await_owners()
    coordinator, ids = wire.Connection(address), {}
    open_ = {value: coordinator.begin() for value in "abcd"}
    for topic in topics:
        reader, writer = consumer(topic), producer(topic)
        ids[topic] = {value: writer.send(value) for value in open_}
        for value, transaction in open_.items():
            reader.acknowledge(ids[topic][value], transaction)
            writer.send(value.upper(), transaction)
        writer.send("end")
        reader.request(wire.CLOSE_CONSUMER)
    coordinator.end(open_["a"])
    coordinator.end(open_["b"], aborts=True)
    kill()
    await_owners()
    coordinator, readers = wire.Connection(address), {topic: consumer(topic) for topic in topics}
    for topic, reader in readers.items():
        same(outcome(reader.acknowledge, ids[topic]["c"], coordinator.begin()), CONFLICT)
    same(outcome(coordinator.end, open_["b"]), INVALID_STATUS)
    coordinator.end(open_["c"])
    coordinator.end(open_["d"], aborts=True)
    for reader in readers.values():
        same(reader.values(5), ["b", "d", "A", "C", "end"])


def transactions_for_kafka():
    """A Kafka consumer reads up to two open transactions before they end."""
    writer = producer("mixed")
    aborted, committed = writer.begin(), writer.begin()
    writer.send("before")
    writer.send("aborted", aborted)
    writer.send("committed", committed)
    writer.send("after")
    reader = confluent_kafka.Consumer({"bootstrap.servers": kafka, "group.id": "g", "isolation.level": "read_committed"})
    reader.assign([confluent_kafka.TopicPartition("mixed", 0, 0)])
    same(reader.poll(PATIENCE_S).value(), b"before")
    writer.end(aborted, aborts=True)
    writer.end(committed)
    same([(it.offset(), it.value()) for it in reader.consume(2, PATIENCE_S)], [(2, b"committed"), (3, b"after")])
    reader.close()


def kills():
    """Pulsar's own producer writes without pause, and three consumers share the keys, while the server is killed."""
    keys, rounds, each_round = 16, 3, 400
    admin("POST", "/namespaces/public/default/deduplication", True)
    client, is_over, results, sent = real_client(), threading.Event(), [], []
    writer = client.create_producer("load", "p", send_timeout_millis=0, block_if_queue_full=True, max_pending_messages=50)
    lock, offsets, acknowledged, newest, faults = threading.Lock(), {}, set(), {}, queue.SimpleQueue()
    threading.excepthook = faults.put

    def write():
        for n in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            writer.send_async(str(n).encode(), lambda result, _: results.append(result), partition_key=str(n % keys))
            sent.append(n)
            while len(sent) - len(offsets) > 200 and not is_over.wait(0.005):
                pass

    def read(reader):
        while True:
            place, value = reader.receive()
            n = int(value)
            with lock:
                assert n not in acknowledged, f"{n} came again"
                assert offsets.setdefault(n, place) == place, f"{n} was stored twice"
                assert n < keys or n - keys in offsets, f"{n} overtook the one before it"
                assert newest.get(n % keys, n - keys) == n - keys, f"{n} is out of order"
                newest[n % keys] = n
            reader.acknowledge(place)
            acknowledged.add(n)

    def start(act, *arguments):
        thread = threading.Thread(target=act, args=arguments, daemon=True)
        thread.start()
        return thread

    def await_received(count):
        eventually(lambda: len(offsets) >= count or not faults.empty())
        assert faults.empty(), faults.get()

    writing = start(write)
    for round_ in range(rounds + 1):
        newest.clear()
        readers = [start(outcome, read, consumer("load", KEY_SHARED)) for _ in range(3)]
        await_received(len(offsets) + each_round)
        if round_ < rounds:
            kill()
            for reader in readers:
                reader.join()
    is_over.set()
    writing.join()
    eventually(lambda: len(results) == len(sent))
    same(set(results), {pulsar.Result.Ok})
    await_received(len(sent))
    eventually(lambda: backlog("load") == 0)
    same(sorted(offsets), sent)
    client.close()


def holes():
    """Every second one of 80 000 messages is acknowledged."""
    batch, batches, odd = 50, 1_600, int("10" * 25, 2)
    reader, writer = consumer("holes", SHARED), producer("holes")
    ids = [writer.send(["x"] * batch) for _ in range(batches)]
    reader.values(batches)
    for place, index in itertools.product(ids, range(1, batch, 2)):
        reader.tell(wire.ACK, {1: 1, 2: 0, 3: place | {5: (1 << batch) - 1 - (1 << index)}})
    reader.request(wire.CLOSE_CONSUMER)
    kill()
    same(admin("GET", "holes/stats")[1]["subscriptions"]["s"]["nonContiguousDeletedMessagesRanges"], 40_000)
    reader = consumer("holes", SHARED)
    same([(reader.receive()[0], reader.last[4]) for _ in ids], [(place, odd >> 1) for place in ids])


def limits():
    """Time to live, backlog quotas, retention, and the limit on unacknowledged messages."""
    def filled(topic, policy, value):
        admin("PUT", f"{topic}/subscription/s")
        writer = producer(topic)
        ids = [writer.send(it * 1_000) for it in "abc"]
        same(admin("POST", f"{topic}/{policy}", value)[0], 204)
        return writer, ids

    _, retained = filled("retained", "retention", {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0})
    filled("young", "messageTTL?messageTTL=3600", None)
    filled("old", "messageTTL?messageTTL=1", None)
    filled("evicted", "backlogQuota", {"limitSize": 1_500, "policy": "consumer_backlog_eviction"})
    filled("aged", "backlogQuota?backlogQuotaType=message_age", {"limitTime": 1, "policy": "consumer_backlog_eviction"})
    eventually(lambda: [backlog(it) for it in ("young", "old", "evicted", "aged")] == [3, 0, 1, 0])

    writer, ids = filled("full", "backlogQuota", {"limitSize": 1_500, "policy": "producer_exception"})
    writer.pushed(wire.CLOSE_PRODUCER)
    same(outcome(producer, "full"), QUOTA_EXCEEDED)
    consumer("full").acknowledge(ids[:2])
    same(outcome(producer, "full"), "ok")

    consumer("retained").acknowledge(retained[0])
    eventually(lambda: admin("GET", "retained/internalStats")[1]["numberOfEntries"] == 2)

    _, ids = filled("slow", "maxUnackedMessagesOnConsumer", 1)
    first = consumer("slow", SHARED)
    same(first.receive()[0], ids[0])
    second = consumer("slow", SHARED)
    same(second.receive()[0], ids[1])
    first.acknowledge(ids[0])
    same(first.receive()[0], ids[2])


def tokens():
    """The server's secret is 32 times the letter s."""
    def token(secret=b"s" * 32, alg="HS256", **claims):
        def part(data):
            return base64.urlsafe_b64encode(data).rstrip(b"=")

        said = b".".join(part(json.dumps(it).encode()) for it in ({"alg": alg}, claims))
        return (said + b"." + part(hmac.digest(secret, said, "sha256"))).decode()

    for bad in [None, "a.b.c", token(b"t" * 32, sub="a"), token(alg="none", sub="a"), token(), token(sub="a", exp=1)]:
        same(outcome(wire.Connection, address, bad), AUTHENTICATION)
    same(admin("GET", "/tenants")[0], 401)
    alice, bob = (wire.Connection(address, token(sub=it)) for it in ("alice", "bob"))
    same(outcome(bob.end, alice.begin()), NOT_FOUND)
    # Clocks may differ by a minute, so the first token is accepted, and the next one is asked for at once.
    for user, expected in [("alice", "ok"), ("bob", "closed")]:
        client = wire.Connection(address, token(sub="alice", exp=int(time.time()) - 2))
        client.tell(wire.PONG, {})
        client.pushed(wire.CHALLENGE)
        client.tell(wire.RESPONSE, {2: {1: "token", 2: token(sub=user)}})
        same(outcome(client.owner, "t"), expected)


def plain():
    """The text protocol has written a, then b and c, to the topic `plain`."""
    client = real_client()
    writer = client.create_producer("plain", compression_type=pulsar.CompressionType.LZ4, batching_enabled=True)
    writer.send_async(b"d", None)
    writer.send(b"e")
    raw = producer("plain")
    same(outcome(raw.send, "x", raw.begin()), NOT_ALLOWED)
    expected = list(enumerate([b"a", b"b", b"c", b"d", b"e"]))
    reader = client.create_reader("plain", pulsar.MessageId.earliest)
    messages = [reader.read_next(PATIENCE_S * 1_000) for _ in expected]
    same([(it.message_id().entry_id() + it.message_id().batch_index(), it.data()) for it in messages], expected)
    client.close()
    other = confluent_kafka.Consumer({"bootstrap.servers": kafka, "group.id": "g", "enable.auto.commit": False})
    other.assign([confluent_kafka.TopicPartition("plain", 0, 0)])
    same([(it.offset(), it.value()) for it in other.consume(len(expected), PATIENCE_S)], expected)
    other.close()


globals()[case]()
