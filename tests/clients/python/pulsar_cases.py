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
from direct_http import direct
from pulsar_wire import KEY_SHARED, PATIENCE_S, SHARED, outcome

AUTHENTICATION, QUOTA_EXCEEDED, INVALID_STATUS, NOT_ALLOWED, CONFLICT, NOT_FOUND = 3, 8, 21, 22, 23, 24
AUTHORIZATION, NO_TOPIC, NO_SUBSCRIPTION, BAD_SCHEMA = 4, 11, 12, 18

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


def done(method, path, body=None, **named):
    status, answer = admin(method, path, body, **named)
    assert status < 300, f"{method} {path}: {status}"
    return answer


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
    reader = confluent_kafka.Consumer(
        {"bootstrap.servers": kafka, "group.id": "g", "isolation.level": "read_committed"}
    )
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
    writer = client.create_producer(
        "load", "p", send_timeout_millis=0, block_if_queue_full=True, max_pending_messages=50
    )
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


def token(secret=b"s" * 32, alg="HS256", **claims):
    """The server's secret is 32 times the letter s."""

    def part(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    said = b".".join(part(json.dumps(it).encode()) for it in ({"alg": alg}, claims))
    return (said + b"." + part(hmac.digest(secret, said, "sha256"))).decode()


def tokens():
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
    offsets = [it.message_id().entry_id() + max(it.message_id().batch_index(), 0) for it in messages]
    same([(at, it.data()) for at, it in zip(offsets, messages, strict=True)], expected)
    client.close()
    other = confluent_kafka.Consumer({"bootstrap.servers": kafka, "group.id": "g", "enable.auto.commit": False})
    other.assign([confluent_kafka.TopicPartition("plain", 0, 0)])
    same([(it.offset(), it.value()) for it in other.consume(len(expected), PATIENCE_S)], expected)
    other.close()


def permissions():
    """The server obeys rules, and root is its super-user."""
    root, boss, alice = ({"token": token(sub=it)} for it in ("root", "boss", "alice"))
    space, path, topic = "/namespaces/shop/eu", "/persistent/shop/eu/a", "persistent://shop/eu/a"

    def rights(topic, **who):
        found = [outcome(producer, topic, **who), outcome(consumer, topic, SHARED, name="probe", **who)]
        return "".join({"ok": letter, AUTHORIZATION: "-"}[it] for letter, it in zip("wr", found, strict=True))

    same(admin("PUT", "/tenants/shop", {"adminRoles": ["boss"]}, **boss)[0], 403)
    done("PUT", "/tenants/shop", {"adminRoles": ["boss"]}, **root)
    done("PUT", space, {"auth_policies": {"namespace_auth": {"alice": ["produce"]}}}, **boss)
    done("PUT", f"{space}2", **boss)
    same(admin("PUT", "/namespaces/public/other", **boss)[0], 403)
    same(
        admin("PUT", f"{space}3", {"auth_policies": {"destination_auth": {"orders": {"boss": ["consume"]}}}}, **boss)[
            0
        ],
        400,
    )
    same(admin("POST", f"{space}/permissions/alice", ["fly"], **boss)[0], 400)
    same([admin("POST", f"{it}/permissions/alice", ["consume"], **alice)[0] for it in (space, path)], [403, 403])
    kill()
    same([rights(topic, **it) for it in (boss, alice, {})], ["wr", "w-", "--"])
    same([rights(it, **alice) for it in (f"non-{topic}", "persistent://shop/eu2/a", "orders")], ["w-", "--", "--"])
    same(outcome(producer, "persistent://none/eu/a"), NO_TOPIC)

    writer = producer(topic, **alice)
    place = writer.send("secret")
    peeks = [f"{path}/{it}" for it in ("subscription/s/position/1", f"ledger/{place[1]}/entry/0", "examinemessage")]
    same([admin("GET", it, **alice)[0] for it in [f"{path}/stats", *peeks]], [200, 403, 403, 403])
    done("POST", f"{path}/permissions/alice", ["consume"], **boss)
    same([done("GET", it, **alice) for it in peeks], [b"secret"] * 3)
    same(done("GET", f"{path}/permissions", **boss), {"alice": ["produce", "consume"]})
    same(rights(f"{topic}b", **alice), "w-")
    done("POST", f"{space}/permissions/subscription/reserved", ["bob"], **boss)
    same(outcome(consumer, topic, name="reserved", **alice), AUTHORIZATION)

    # Clients that are connected lose their rights, too.
    reader = consumer(topic, **alice)
    same(reader.values(1), ["secret"])
    done("DELETE", f"{path}/permissions/alice", **boss)
    writer.send("unseen")
    done("DELETE", f"{space}/permissions/alice", **boss)
    for client, close in [(reader, wire.CLOSE_CONSUMER), (writer, wire.CLOSE_PRODUCER)]:
        client.tell(wire.PONG, {})
        client.pushed(close)
        same(client.unread, [])
    same(rights(topic, **alice), "--")
    done("POST", "/tenants/shop", {"adminRoles": []}, **root)
    same((rights(topic, **boss), admin("GET", space, **boss)[0]), ("--", 403))
    for it in (path, f"{space}2"):
        done("POST", f"{it}/permissions/alice", ["consume"], **root)
        done("DELETE", f"{it}?force=true", **root)
        done("PUT", it, **root)
        same(done("GET", f"{it}/permissions", **root), {})

    # The default namespace has Kafka's topics and no others.
    done("PUT", "orders", **root)
    other = confluent_kafka.Producer({"bootstrap.servers": kafka})
    same(list(other.list_topics(timeout=PATIENCE_S).topics), [])
    done("POST", "/namespaces/public/default/permissions/anonymous", ["produce", "consume"], **root)
    same(list(other.list_topics(timeout=PATIENCE_S).topics), ["orders"])
    same([rights(it) for it in ("orders", topic, "__consumer_offsets")], ["wr", "--", "--"])
    same(admin("POST", "*/permissions/alice", ["consume"], **root)[0], 400)


def configuration():
    settings = "/brokers/configuration"

    def change(**values):
        for name, value in values.items():
            same(admin("POST", f"{settings}/{name}/{value}")[0], 200)

    same([admin("POST", f"{settings}/{it}/1")[0] for it in ("unknown", "superUserRoles")], [412, 412])
    same(admin("POST", f"{settings}/maxTenants/many")[0], 412)
    values = {"allowAutoTopicCreation": "false", "allowAutoSubscriptionCreation": "false"}
    change(**values)
    kill()
    same(done("GET", f"{settings}/values"), values)
    same(done("GET", f"{settings}/runtime")["maxTenants"], "0")
    same(outcome(producer, "a"), NO_TOPIC)
    done("PUT", "a")
    same([outcome(consumer, "a"), outcome(consumer, "a", more={8: False}, name="reader")], [NO_SUBSCRIPTION, "ok"])
    done("PUT", "a/subscription/s")
    change(
        subscriptionTypesEnabled="Shared,Key_Shared",
        subscriptionKeySharedEnable="false",
        isAllowAutoUpdateSchemaEnabled="false",
    )
    same([outcome(consumer, "a", it) for it in (wire.EXCLUSIVE, KEY_SHARED, SHARED)], [NOT_ALLOWED, NOT_ALLOWED, "ok"])
    same(outcome(producer, "a", {7: {1: "", 3: "", 4: 1}}), BAD_SCHEMA)

    done("DELETE", f"{settings}/allowAutoTopicCreation")
    change(allowAutoTopicCreationType="partitioned", defaultNumPartitions=3)
    same(done("GET", "b/partitions?checkAllowAutoCreation=true")["partitions"], 3)
    done("POST", "/namespaces/public/default/autoTopicCreation", {"allowAutoTopicCreation": False})
    same(outcome(producer, "c"), NO_TOPIC)

    change(maxTenants=2, maxNamespacesPerTenant=1, maxNumPartitionsPerPartitionedTopic=3)
    same(admin("POST", "b/partitions", 4)[0], 400)
    change(maxTopicsPerNamespace=1)
    for path, refusal in [("/tenants/t", 412), ("/namespaces/t/n", 412), ("/persistent/t/n/a", 400)]:
        same([admin("PUT", it)[0] for it in (path, f"{path}2")], [204, refusal])
    same(admin("DELETE", "/tenants/t?force=true")[0], 405)
    change(forceDeleteTenantAllowed="true", forceDeleteNamespaceAllowed="true")
    done("DELETE", "/tenants/t?force=true")
    same(done("GET", "/tenants"), ["public"])


def any_node():
    """One node of three gets all admin requests."""
    done("PUT", "wide/partitions", 3)
    done("PUT", "wide/subscription/s")
    done("POST", "wide/partitions", 6)
    topics = [f"wide-partition-{n}" for n in range(6)]
    same({wire.owner(address, it) for it in topics}, set(done("GET", "/brokers")))
    writers = [producer(it) for it in topics]
    for writer, value in itertools.product(writers, "abc"):
        writer.send(value, key="Zoë")
    done("POST", "wide/subscription/s/skip/1")
    for topic in topics:
        peek = f"http://{http}/admin/v2/persistent/public/default/{topic}/subscription/s/position/1"
        with direct.open(peek, timeout=PATIENCE_S) as response:
            same(response.headers["X-Pulsar-partition-key"], "Zoë")
    same([done("GET", f"{it}/subscription/s/position/1") for it in topics], [b"b"] * 6)
    same(done("GET", "wide/partitioned-stats")["subscriptions"]["s"]["msgBacklog"], 12)
    same([admin("POST", f"{it}/subscription/none/skip_all")[0] for it in topics], [404] * 6)
    done("POST", "/namespaces/public/default/clearBacklog")
    same([backlog(it) for it in topics], [0] * 6)
    done("POST", "/brokers/configuration/allowAutoSubscriptionCreation/false")
    same([outcome(consumer, it, name="new") for it in topics], [NO_SUBSCRIPTION] * 6)
    done("DELETE", "/brokers/configuration/allowAutoSubscriptionCreation")
    done("PUT", "wide/unload")
    for writer in writers:
        writer.pushed(wire.CLOSE_PRODUCER)
    reader = consumer(next(it for it in topics if wire.owner(address, it) != address))
    same(admin("DELETE", "wide/partitions")[0], 412)
    done("DELETE", "wide/partitions?force=true")
    reader.pushed(wire.CLOSE_CONSUMER)


def skipping():
    """Skipping and expiring keep the acknowledgements of later messages."""
    reader, writer = consumer("skip", SHARED), producer("skip")
    reader.acknowledge([writer.send(it) for it in "abcd"][2])
    reader.request(wire.CLOSE_CONSUMER)
    done("POST", "skip/subscription/s/skip/1")
    done("POST", "skip/subscription/s/expireMessages/3600")
    same(consumer("skip").values(2), ["b", "d"])
    same(admin("PUT", "skip/offload", {})[0], 404)


def damage():
    """Each kill damages or restores the second message."""
    reader, writer = consumer("damage"), producer("damage")
    for value in ("a", "fragile", "c"):
        writer.send(value)
    kill()
    reader = consumer("damage")
    same(reader.values(1), ["a"])
    kill()
    same(consumer("damage").values(3), ["a", "fragile", "c"])
    kill()
    done("POST", "/brokers/configuration/autoSkipNonRecoverableData/true")
    same(consumer("damage").values(2), ["a", "c"])
    eventually(lambda: backlog("damage") == 2)


def send_all(client, topic, values, batches, **named):
    writer = client.create_producer(topic, batching_enabled=batches, batching_max_publish_delay_ms=60_000)
    for value in values:
        writer.send_async(value, None, **named)
    writer.flush()


def read_all(reader):
    return [reader.read_next(PATIENCE_S * 1_000).data() for _ in iter(reader.has_message_available, False)]


DIGITS = [b"%d" % n for n in range(10)]


def positions_after_reload():
    """apache/pulsar 14982: acknowledgements within a batch. 11547: a subscription that has acknowledged nothing."""

    def receive(name, count, acknowledged=()):
        client = real_client()
        reader = client.subscribe(
            "reload",
            name,
            pulsar.ConsumerType.Shared,
            batch_index_ack_enabled=True,
            initial_position=pulsar.InitialPosition.Earliest if is_new else pulsar.InitialPosition.Latest,
        )
        messages = [reader.receive(PATIENCE_S * 1_000) for _ in range(count)]
        for n in acknowledged:
            reader.acknowledge(messages[n])
        reader.close()
        client.close()
        return b"".join(it.data() for it in messages)

    producer("reload").send(list("0123456789"))
    is_new = True
    receive("some", 10, [0, 2, 4])
    receive("none", 10)
    is_new = False
    for reload in (lambda: done("PUT", "reload/unload"), kill, kill):
        reload()
        same([receive("some", 7), receive("none", 10)], [b"1356789", b"0123456789"])


def last_message():
    """apache/pulsar 9330: a reader from the latest message, inclusive. 25817: an empty or null value deletes a key."""
    client = real_client()
    for batches in (False, True):
        topic = f"last-{batches}"
        send_all(client, topic, DIGITS, batches, partition_key="stays")
        same(read_all(client.create_reader(topic, pulsar.MessageId.latest, start_message_id_inclusive=True)), [b"9"])
        send_all(client, topic, [b"v", b""], batches, partition_key="goes")
        producer(topic).send("v", key="null")
        if batches:
            other = confluent_kafka.Producer({"bootstrap.servers": kafka})
            other.produce(topic, None, "null")
            same(other.flush(PATIENCE_S), 0)
        else:
            producer(topic).send("", key="null", more={25: True})
        done("PUT", f"{topic}/compaction")
        same(read_all(client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True)), [b"9"])
    client.close()


def unordered_times():
    """apache/pulsar 23910: a seek goes to the first message of that time or a later one."""
    now, writer, reader = int(time.time() * 1_000) - 100, producer("times"), consumer("times")
    ids = [writer.send(it, more={3: now + int(it)}) for it in "213546798"]
    for at, left in [(4, "546798"), (10, ""), (0, "213546798")]:
        reader.acknowledge([ids[1], ids[-1]])
        reader.request(wire.SEEK, {4: now + at})
        reader = consumer("times")
        same((backlog("times"), reader.values(len(left))), (len(left), list(left)))


def refused_chunks():
    """apache/pulsar 25220: a message of three chunks is refused. The server takes 64 KiB in one."""
    client, large = real_client(), b"x" * 150_000
    reader = client.subscribe("chunks", "s", pulsar.ConsumerType.Shared, negative_ack_redelivery_delay_ms=100)
    writer = client.create_producer("chunks", chunking_enabled=True)
    writer.send(large)
    reader.negative_acknowledge(reader.receive(PATIENCE_S * 1_000))
    again = reader.receive(PATIENCE_S * 1_000)
    writer.send(b"next")
    for message, value in [(again, large), (reader.receive(PATIENCE_S * 1_000), b"next")]:
        same(message.data(), value)
        reader.acknowledge(message)
    eventually(lambda: backlog("chunks") == 0)
    client.close()


globals()[case]()
