"""Pulsar's WebSocket API and the rates in its statistics, one case in each function. Fails by an assertion.

    pulsar_websocket.py CASE ADDRESS HTTP_ADDRESS KAFKA_ADDRESS [MORE...]

A case prints `stop` or `kill ADDRESS` to have that done to a server, and reads a line when it may go on."""

import base64
import hmac
import json
import random
import struct
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

import confluent_kafka
import pulsar
import websocket

import pulsar_wire as wire
from direct_http import direct
from pulsar_wire import PATIENCE_S

case, address, http, kafka, *more = sys.argv[1:]
EARLIEST = {"subscriptionInitialPosition": "Earliest"}
SHARED = {"subscriptionType": "Shared", **EARLIEST}


def same(found, expected):
    assert found == expected, f"{found!r:.500} instead of {expected!r:.500}"


def eventually(holds):
    deadline = time.monotonic() + PATIENCE_S
    while not (result := holds()):
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.02)
    return result


def is_retryable(status):
    return case == "cluster" and status >= 500


def admin(method, path, body=None, token=None):
    """The response to a request that has to succeed, once the cluster can give one."""

    def ask():
        status, answer = wire.admin(http, method, path, body, token)
        # An earlier attempt may have created it.
        is_done = status < 300 or (method, status) == ("PUT", 409)
        assert is_done or is_retryable(status), f"{method} {path}: {status}"
        return is_done and [answer]

    return eventually(ask)[0]


def backlog(topic):
    return admin("GET", f"{topic}/stats")["subscriptions"]["s"]["msgBacklog"]


def real_client():
    return pulsar.Client(f"pulsar://{address}", logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))


def write_by_kafka(topic, values, **named):
    producer = confluent_kafka.Producer({"bootstrap.servers": kafka, "compression.type": "gzip", "linger.ms": 1000})
    for value in values:
        producer.produce(topic, value, **named)
    same(producer.flush(PATIENCE_S), 0)


def value_of(message):
    return base64.b64decode(message["payload"]).decode()


class Socket:
    """A producer, consumer or reader. A consumer's path is TOPIC/SUBSCRIPTION."""

    def __init__(self, role, path, domain="persistent", at=f"ws://{http}", options=None, **parameters):
        url = f"{at}/ws/v2/{role}/{domain}/public/default/{path}?{urllib.parse.urlencode(parameters)}"

        def connect():
            try:
                return websocket.create_connection(url, PATIENCE_S, http_no_proxy=["*"], **(options or {}))
            except websocket.WebSocketBadStatusException as error:
                if not is_retryable(error.status_code):
                    raise
                return None

        self.socket = eventually(connect)

    def tell(self, **request):
        self.socket.send(json.dumps(request))

    def receive(self):
        return json.loads(self.socket.recv())

    def post(self, value, **fields):
        self.tell(payload=base64.b64encode(value.encode()).decode(), **fields)

    def publish(self, values, **fields):
        """The ids of the messages."""
        for index, value in enumerate(values):
            self.post(value, context=index, **fields)
        receipts = sorted((self.receive() for _ in values), key=lambda it: int(it["context"]))
        same([it["result"] for it in receipts], ["ok"] * len(values))
        return [it["messageId"] for it in receipts]

    def take(self, count, acknowledges=True):
        messages = []
        for _ in range(count):
            messages.append(self.receive())
            if acknowledges:
                self.tell(messageId=messages[-1]["messageId"])
        return messages

    def values(self, count, acknowledges=True):
        return [value_of(it) for it in self.take(count, acknowledges)]

    def has_ended(self):
        """Fails if a message comes before the response."""
        self.tell(type="isEndOfTopic")
        return self.receive()["endOfTopic"]

    def close_code(self):
        """Of the frame with which the server closes."""
        while (frame := self.socket.recv_frame()).opcode != websocket.ABNF.OPCODE_CLOSE:
            pass
        return struct.unpack("!H", frame.data[:2])[0]

    def close(self):
        self.socket.close(timeout=PATIENCE_S)


def status_of(*arguments, **named):
    try:
        Socket(*arguments, **named).close()
    except websocket.WebSocketBadStatusException as error:
        return error.status_code
    return 101


def formats():
    client = real_client()
    for check in (fields, batches, large_messages, encrypted, routing):
        check(client)
    client.close()
    reader = Socket("consumer", "passing/s", "non-persistent")
    Socket("producer", "passing", "non-persistent").publish("ab")
    same(reader.values(2), list("ab"))


def fields(client):
    sent = {"key": "k", "properties": {"a": "1"}, "eventTime": "2021-10-29T16:01:38.967Z"}
    [message_id] = Socket("producer", "fields").publish(["one"], **sent)
    [message] = Socket("reader", "fields", messageId="earliest").take(1)
    assert message.pop("publishTime").endswith("Z")
    same(message, {"messageId": message_id, "payload": "b25l", "redeliveryCount": 0, **sent})
    real = client.create_reader("fields", pulsar.MessageId.earliest).read_next(PATIENCE_S * 1_000)
    same((real.data(), real.partition_key(), real.properties()), (b"one", "k", {"a": "1"}))
    same(real.event_timestamp(), 1_635_523_298_967)
    same(pulsar.MessageId.deserialize(base64.b64decode(message_id)).ledger_id(), real.message_id().ledger_id())

    write_by_kafka("fields", ["two", "three"], key="j", headers={"h": "2"})
    later = Socket("reader", "fields", messageId=message_id).take(2)
    same(
        [(value_of(it), it["key"], it["properties"]) for it in later],
        [(it, "j", {"h": "2"}) for it in ("two", "three")],
    )
    same(Socket("reader", "fields", messageId=later[0]["messageId"]).values(1), ["three"])
    latest = Socket("reader", "fields")
    # It is opened again, and must not move to the new end.
    admin("PUT", "fields/unload")
    Socket("producer", "fields").publish(["four"])
    same(latest.values(1), ["four"])


def batches(client):
    values, ids = [str(n) for n in range(70)], []
    batching = {"batchingEnabled": "true", "batchingMaxMessages": 70, "batchingMaxPublishDelay": 600_000}
    codecs = ["NONE", "LZ4", "ZLIB", "ZSTD", "SNAPPY"]
    for codec in codecs:
        ids += Socket("producer", "batches", compressionType=codec, **batching).publish(values)
    real = client.create_reader("batches", pulsar.MessageId.earliest)
    read = [real.read_next(PATIENCE_S * 1_000) for _ in ids]
    same([(it.data().decode(), it.message_id().batch_index()) for it in read], [(it, int(it)) for it in values] * 5)

    consumer = Socket("consumer", "batches/s", **SHARED)
    same([it["messageId"] for it in consumer.take(len(ids), acknowledges=False)], ids)
    left = ids[1::66]
    for message_id in set(ids) - set(left):
        consumer.tell(messageId=message_id)
    consumer.close()
    same(backlog("batches"), len(left))
    same([it["messageId"] for it in Socket("consumer", "batches/s").take(len(left))], left)
    eventually(lambda: backlog("batches") == 0)


def large_messages(client):
    """The server takes 256 KiB in one."""
    large = random.randbytes(400_000).hex()
    writer = client.create_producer("large", chunking_enabled=True, compression_type=pulsar.CompressionType.LZ4)
    writer.send(large.encode())
    Socket("producer", "large").publish([large[:250_000]] * 12)
    same(Socket("consumer", "large/s", **SHARED).values(13), [large] + [large[:250_000]] * 12)
    eventually(lambda: backlog("large") == 0)


def encrypted(_):
    writer = wire.Producer(address, "secret")
    writer.send("cipher", more={13: {1: "reader.pem", 2: "key"}, 15: "iv"})
    writer.send("plain")
    for action, left in [("FAIL", 1), ("DISCARD", 0)]:
        consumer = Socket("consumer", "secret/s", cryptoFailureAction=action, **EARLIEST)
        if action == "DISCARD":
            writer.send("plain")
        same(consumer.values(1), ["plain"])
        consumer.close()
        same(backlog("secret"), left)
    [message] = Socket("reader", "secret", messageId="earliest", cryptoFailureAction="CONSUME").take(1)
    context = message["encryptionContext"]
    same((value_of(message), context["keys"]["reader.pem"]["keyValue"], context["param"]), ("cipher", "a2V5", "aXY="))


def routing(client):
    def partitions(ids):
        return [pulsar.MessageId.deserialize(base64.b64decode(it)).partition() for it in ids]

    admin("PUT", "spread/partitions", 3)
    consumer = Socket("consumer", "spread/s")
    # Java's hashes of these are 97, 98 and 99.
    by_java = Socket("producer", "spread")
    same([partitions(by_java.publish("x", key=key)) for key in "abc"], [[1], [2], [0]])
    same(len(set(partitions(by_java.publish("xxx")))), 1)
    in_turn = Socket("producer", "spread", messageRoutingMode="RoundRobinPartition", hashingScheme="Murmur3_32Hash")
    same(sorted(partitions(in_turn.publish("xxx"))), [0, 1, 2])
    # 613 153 351 modulo 3.
    same(partitions(in_turn.publish("x", key="hello")), [1])
    same(consumer.values(10), ["x"] * 10)

    admin("POST", "spread/partitions", 4)
    client.create_producer("spread-partition-3").send(b"new")
    same(consumer.values(1), ["new"])
    eventually(lambda: 3 in partitions(in_turn.publish("xxxx")))


def consumers():
    for check in (windows, redelivery, dead_letters, ends):
        check()


def windows():
    ids = Socket("producer", "flow").publish("abcdef")

    def has_more_waiting(name, count):
        eventually(lambda: admin("GET", "flow/stats")["subscriptions"][name]["msgOutCounter"] > count)

    pushed = Socket("consumer", "flow/pushed", receiverQueueSize=2, **EARLIEST)
    same(pushed.values(2, acknowledges=False), list("ab"))
    has_more_waiting("pushed", 2)
    same(pushed.has_ended(), False)
    pushed.tell(messageId=ids[1])
    same(pushed.values(1, acknowledges=False), ["c"])

    pulled = Socket("consumer", "flow/s", pullMode="true", **SHARED)
    has_more_waiting("s", 0)
    for count, expected in [(1, "a"), (3, "bcd")]:
        same(pulled.has_ended(), False)
        pulled.tell(type="permit", permitMessages=count)
        same(pulled.values(count, acknowledges=False), list(expected))
    other = Socket("consumer", "flow/s", pullMode="true", **SHARED)
    other.tell(messageId=ids[2])
    other.close()
    same(backlog("flow"), 5)


def redelivery():
    writer = Socket("producer", "again")
    ids = writer.publish("abc")
    # A shared subscription repeats one message, an exclusive one all that are left.
    for name, parameters, expected in [("shared", SHARED, [("b", 1)]), ("ordered", EARLIEST, [("b", 0), ("c", 0)])]:
        consumer = Socket("consumer", f"again/{name}", negativeAckRedeliveryDelay=1, **parameters)
        consumer.take(3, acknowledges=False)
        consumer.tell(messageId=ids[0])
        consumer.tell(type="negativeAcknowledge", messageId=ids[1])
        same([(value_of(it), it["redeliveryCount"]) for it in consumer.take(len(expected))], expected)
    silent = Socket("consumer", "again/silent", ackTimeoutMillis=50, **SHARED)
    eventually(lambda: silent.receive()["redeliveryCount"] == 1)

    delayed = Socket("consumer", "again/delayed", subscriptionType="Shared")
    writer.publish(["never"], deliverAfterMs=3_600_000)
    writer.publish(["soon"], deliverAt=int(time.time() * 1_000) + 50)
    same(delayed.values(1), ["soon"])


def dead_letters():
    Socket("producer", "work").publish(["poison"], key="k", properties={"a": "1"})
    consumer = Socket("consumer", "work/s", maxRedeliverCount=2, negativeAckRedeliveryDelay=1, **SHARED)
    for count in range(3):
        message = consumer.receive()
        same(message["redeliveryCount"], count)
        consumer.tell(type="negativeAcknowledge", messageId=message["messageId"])
    [letter] = Socket("reader", "work-s-DLQ", messageId="earliest").take(1)
    same((value_of(letter), letter["key"], letter["properties"]["a"]), ("poison", "k", "1"))
    same(letter["properties"]["REAL_TOPIC"], "persistent://public/default/work")
    eventually(lambda: backlog("work") == 0)
    same(consumer.has_ended(), False)


def ends():
    hasty = Socket("producer", "hasty", batchingEnabled="true", batchingMaxPublishDelay=600_000)
    hasty.post("a")
    hasty.close()
    same(admin("GET", "hasty/stats")["msgInCounter"], 1)

    writer = Socket("producer", "ends")
    writer.publish("a")
    both = [Socket("consumer", "ends/s", **EARLIEST), Socket("reader", "ends", messageId="earliest")]
    same([(it.values(1), it.has_ended()) for it in both], [(["a"], False)] * 2)
    admin("POST", "ends/terminate")
    eventually(lambda: all(it.has_ended() for it in both))
    same(writer.close_code(), 4008)
    same(status_of("producer", "ends"), 503)
    both[0].tell(type="unsubscribe")
    same(both[0].close_code(), 1000)
    assert "s" not in admin("GET", "ends/subscriptions")


def refusals():
    """The server takes 64 KiB in one message."""
    admin("PUT", "many/partitions", 2)
    for role, path, parameters in [
        ("producer", "t", {"compressionType": "GZIP"}),
        ("producer", "t", {"encryptionKeys": "a"}),
        ("producer", "t", {"batchingMaxMessages": 5}),
        ("producer", "t", {"sendTimeoutMillis": -1}),
        ("producer", "t", {"pullMode": "true"}),
        ("consumer", "t/s", {"maxRedeliverCount": 1}),
        ("consumer", "t/s", {"deadLetterTopic": "d", **SHARED}),
        ("consumer", "t/s", {"maxRedeliverCount": 1, "deadLetterTopic": "t", **SHARED}),
        ("reader", "t", {"messageId": "first"}),
        ("reader", "many", {"messageId": "CAAQAw=="}),
    ]:
        same((parameters, status_of(role, path, **parameters)), (parameters, 400))
    same([status_of("consumer", "t"), status_of("writer", "t"), status_of("reader", "t", "lasting")], [404, 404, 400])
    same(wire.admin(http, "GET", "t/stats")[0], 404)

    writer, consumer = Socket("producer", "t", producerName="p"), Socket("consumer", "t/s")
    same([status_of("producer", "t", producerName="p"), status_of("consumer", "t/s")], [409, 409])
    large = base64.b64encode(bytes(70_000)).decode()
    writer.socket.send("{")
    same(writer.receive()["result"], "send-error:3")
    for request, code in [
        ({}, 7),
        ({"payload": "?"}, 7),
        ({"payload": "", "eventTime": "1"}, 7),
        ({"payload": large}, 8),
    ]:
        writer.tell(context="c", **request)
        receipt = writer.receive()
        same((receipt["result"], receipt["context"]), (f"send-error:{code}", "c"))
    writer.publish("a")
    same(consumer.values(1), ["a"])
    consumer.tell(messageId="?")
    same(consumer.close_code(), 4003)
    writer.socket.send_binary(b"{}")
    same(writer.close_code(), 1003)
    writer = Socket("producer", "t", producerName="p")
    writer.socket.send("x" * 200_000)
    same(writer.close_code(), 1009)

    admin("POST", "t/publishRate", {"publishThrottlingRateInByte": 1})
    writer = Socket("producer", "t", sendTimeoutMillis=100)
    writer.post("x" * 10_000)
    writer.post("late", context="late")
    receipt = eventually(lambda: (it := writer.receive()).get("context") and it)
    assert "sendTimeoutMillis" in receipt["errorMsg"], receipt

    reader = Socket("reader", "many")
    admin("DELETE", "many/partitions?force=true")
    same(reader.close_code(), 4008)


def rates():
    def are_positive(stats, names):
        same([name for name in names.split() if not stats[name] > 0], [])

    admin("PUT", "rates/partitions", 2)
    consumer = Socket("consumer", "rates/s", negativeAckRedeliveryDelay=1, **SHARED)
    writer = Socket("producer", "rates-partition-0")
    writer.publish(["x" * 1_000] * 10)
    consumer.tell(type="negativeAcknowledge", messageId=consumer.receive()["messageId"])
    consumer.take(10)
    write_by_kafka("rates", ["y"] * 5, partition=1)
    consumer.take(5)
    eventually(lambda: admin("GET", "rates/partitioned-stats")["subscriptions"]["s"]["msgBacklog"] == 0)

    sums = admin("GET", "rates/partitioned-stats")
    first, second = sums["partitions"].values()
    incoming, outgoing = "msgRateIn msgThroughputIn averageMsgSize", "msgRateOut msgThroughputOut bytesOutCounter"
    for stats in (first, second, sums):
        are_positive(stats, f"{incoming} {outgoing} bytesInCounter")
    counters = [(it["msgInCounter"], it["msgOutCounter"]) for it in (first, second, sums)]
    same(counters, [(10, 11), (5, 5), (15, 16)])
    assert abs(sums["msgRateIn"] - first["msgRateIn"] - second["msgRateIn"]) < 1e-6
    assert second["averageMsgSize"] < sums["averageMsgSize"] < first["averageMsgSize"] < 1_100
    are_positive(first["publishers"][0], incoming)
    subscription = first["subscriptions"]["s"]
    for stats in (subscription, subscription["consumers"][0], sums["subscriptions"]["s"]):
        are_positive(stats, f"{outgoing} msgOutCounter messageAckRate msgRateRedeliver")

    # One message a day, for this subscription alone.
    limit = {"dispatchThrottlingRateInMsg": 1, "ratePeriodInSecond": 86_400}
    admin("POST", "rates/slow/dispatchRate", limit)
    same(admin("GET", "rates/slow/dispatchRate"), limit)
    slow, fast = (Socket("consumer", f"rates-partition-0/{name}", **EARLIEST) for name in ("slow", "fast"))
    slow.take(1)
    fast.take(10)
    same(admin("GET", "rates-partition-0/stats")["subscriptions"]["slow"]["msgOutCounter"], 1)
    admin("DELETE", "rates/slow/dispatchRate")
    slow.take(9)


def stop():
    writer, consumer = Socket("producer", "t"), Socket("consumer", "t/s")
    writer.publish("abc")
    consumer.take(2)
    consumer.receive()
    # The server has read the acknowledgements when it responds.
    same(consumer.has_ended(), False)
    print("stop", flush=True)
    input()
    same([writer.close_code(), consumer.close_code()], [1001, 1001])
    same(Socket("consumer", "t/s").values(1), ["c"])


def token(user, **claims):
    """The server's secret is 32 times the letter s."""

    def part(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    said = b".".join(part(json.dumps(it).encode()) for it in ({"alg": "HS256"}, {"sub": user, **claims}))
    return (said + b"." + part(hmac.digest(b"s" * 32, said, "sha256"))).decode()


def cluster():
    """All sockets go to the first of three nodes. Its clients have to authenticate, and root is a super-user."""
    root = token("root")

    def leader_of(index):
        url = f"http://{http}/lookup/v2/topic/persistent/public/default/t-partition-{index}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {root}"})
        try:
            with direct.open(request, timeout=PATIENCE_S) as it:
                return json.load(it)["brokerUrl"].removeprefix("pulsar://")
        except urllib.error.HTTPError as error:
            assert is_retryable(error.code), error
            return None

    admin("PUT", "t/partitions", 6, root)
    admin("POST", "t/deduplicationEnabled", True, root)
    remote, leader = eventually(lambda: [(n, it) for n in range(6) if (it := leader_of(n)) not in (None, address)])[0]
    rights(f"t-partition-{remote}", root)
    failover(leader, root)


def rights(partition, root):
    """Another node leads the partition."""
    https, certificate = more
    alice = token("alice")
    same([status_of("producer", partition, **it) for it in ({}, {"token": "a.b.c"}, {"token": alice})], [401, 401, 403])
    admin("POST", "t/permissions/alice", ["produce"], root)
    options = {"header": [f"Authorization: Bearer {alice}"], "sslopt": {"ca_certs": certificate}}
    eventually(lambda: status_of("producer", partition, token=alice) == 101)
    writer = Socket("producer", partition, at=f"wss://{https}", options=options)
    writer.publish(["first"])
    same([status_of(*it, token=alice) for it in [("reader", partition), ("consumer", f"{partition}/s")]], [403, 403])
    admin("DELETE", "t/permissions/alice", None, root)
    same(writer.close_code(), 4006)
    # Clocks may differ by a minute, so this token is accepted at first.
    same(Socket("reader", partition, token=token("root", exp=int(time.time()) - 2)).close_code(), 4005)


def failover(victim, root):
    reader, consumer = Socket("reader", "t", token=root), Socket("consumer", "t/s", token=root)
    writer = Socket("producer", "t", token=root, sendTimeoutMillis=0)
    values = [f"{n % 12} {n:03}" for n in range(360)]
    for index, value in enumerate(values):
        if index == 120:
            print("kill", victim, flush=True)
        if index == 240:
            input()
        writer.post(value, key=value.split()[0])
    same({writer.receive()["result"] for _ in values}, {"ok"})
    # Each once, and those of a key in order.
    same(sorted(reader.values(len(values)), key=lambda it: it.split()[0]), sorted(values))
    missing = set(values)
    while missing:
        missing -= set(consumer.values(1))
    writer.publish(["last"])
    same(reader.values(1), ["last"])


globals()[case]()
