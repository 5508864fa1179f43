"""Pulsar's admin API, one case in each function. Fails by an assertion.

    pulsar_admin.py ADDRESS HTTP_ADDRESS KAFKA_ADDRESS CASE...

The server enforces ACLs, and clients without a token are super-users. Its maintenance does not run. In a cluster, one node
gets all requests. A case prints `kill` to have a node killed, and reads a line when it may go on."""

import base64
import hmac
import json
import sys
import time

import confluent_kafka.admin

import pulsar_wire as wire
from pulsar_wire import PATIENCE_S, SHARED

METADATA, AUTHORIZATION, CONSUMER_BUSY, NOT_READY, PRODUCER_BUSY, BAD_SCHEMA, NOT_ALLOWED = 1, 4, 5, 6, 16, 18, 22
ENCRYPTED, ENCRYPTION_KEYS, DELIVER_AT, PROPERTIES = 5, 13, 19, 18
STORAGE_CLASS = "managedLedgerStorageClassName"

address, http, kafka, *cases = sys.argv[1:]


def same(found, expected):
    assert found == expected, f"{found!r:.500} instead of {expected!r:.500}"


def eventually(holds):
    deadline = time.monotonic() + PATIENCE_S
    while not (found := holds()):
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.05)
    return found


def admin(method, path, body=None, **named):
    """Asks again while a partition changes its leader."""

    def ask():
        answer = wire.admin(http, method, path, body, **named)
        return answer if answer[0] not in (502, 503) else None

    return eventually(ask)


def done(method, path, body=None, **named):
    status, answer = admin(method, path, body, **named)
    assert status < 300, f"{method} {path}: {status}"
    return answer


def connect(kind, *arguments, **named):
    """The client, or the number of its error. Connects again while a partition changes its leader."""

    def attempt():
        try:
            return kind(address, *arguments, **named)
        except wire.Refused as refused:
            return refused.args[0] != NOT_READY and refused.args[0]
        except ConnectionError:
            return None

    return eventually(attempt)


def producer(*arguments, **named):
    return connect(wire.Producer, *arguments, **named)


def consumer(*arguments, **named):
    return connect(wire.Consumer, *arguments, **named)


def accepted(client):
    assert isinstance(client, wire.Connection), f"refused with {client}"
    return client


def subscription(topic):
    return done("GET", f"{topic}/stats")["subscriptions"]["s"]


def partitions(topic):
    """Creates a topic with a partition for each node of a cluster."""
    done("PUT", f"{topic}/partitions", 3)
    return [f"{topic}-partition-{n}" for n in range(3)]


def now_ms():
    return int(time.time() * 1_000)


def times():
    began, readers = now_ms(), []
    for topic, count in zip(partitions("times"), (1, 2, 2), strict=True):
        reader, writer = consumer(topic, SHARED), producer(topic)
        sent = [writer.send("x") for _ in range(count)]
        reader.receive()
        reader.acknowledge(sent[0])
        readers += [reader, writer]
        eventually(lambda topic=topic, count=count: subscription(topic)["msgBacklog"] == count - 1)
    whole = done("GET", "times/partitioned-stats?getEarliestTimeInBacklog=true")
    sums, each = whole["subscriptions"]["s"], [it["subscriptions"]["s"] for it in whole["partitions"].values()]
    for name in ("Acked", "Consumed", "ConsumedFlow", "MarkDeleteAdvanced"):
        found = [it[f"last{name}Timestamp"] for it in each]
        assert began <= min(found) <= max(found) == sums[f"last{name}Timestamp"] <= now_ms(), (name, found)
    none, first, _ = sorted(it["earliestMsgPublishTimeInBacklog"] for it in each)
    same([none, sums["earliestMsgPublishTimeInBacklog"], whole["earliestMsgPublishTimeInBacklogs"]], [-1, first, first])
    assert first > 0 and 0 <= whole["oldestBacklogMessageAgeSeconds"] <= (now_ms() - first) / 1_000, whole
    same(whole["oldestBacklogMessageSubscriptionName"], "s")
    assert all(it["connectedSince"].endswith("Z") for it in whole["publishers"] + sums["consumers"])
    assert all(it["lastAckedTimestamp"] >= it["firstMessagesSentTimestamp"] >= began for it in sums["consumers"])
    same(sums["lastExpireTimestamp"], 0)
    done("POST", "times/subscription/s/expireMessages/0")
    assert subscription("times-partition-1")["lastExpireTimestamp"] >= began


def cluster_name():
    same(done("GET", "/clusters"), ["prod"])
    same(admin("GET", "/brokers/other")[0], 404)
    rate = {"ratePeriodInSecond": 2}
    for name in ("prod", "standalone"):
        done("GET", f"/clusters/{name}")
        same(done("GET", f"/brokers/{name}"), done("GET", "/brokers"))
        done("PUT", f"/tenants/{name}", {"allowedClusters": [name]})
        same(done("GET", f"/tenants/{name}")["allowedClusters"], ["prod"])
        done("PUT", f"/namespaces/{name}/a", {"replication_clusters": [name], "topicDispatchRate": {name: rate}})
        found = done("GET", f"/namespaces/{name}/a")
        same([found["replication_clusters"], found["topicDispatchRate"]], [["prod"], {"prod": rate}])
        same(done("GET", f"/namespaces/{name}/a/replication"), ["prod"])


def backlogs():
    for topic in partitions("backlogs"):
        reader, writer = consumer(topic, SHARED), producer(topic)
        first = writer.send("acknowledged")
        batch = writer.send(["a", "b", "c"])
        aborted = writer.begin()
        writer.send("aborted", aborted)
        writer.end(aborted, aborts=True)
        last = writer.send("later", more={DELIVER_AT: now_ms() + 3_600_000})
        reader.acknowledge(first)

        def analyzed(position=None, topic=topic):
            found = done("POST", f"{topic}/subscription/s/analyzeBacklog", position)
            return [found[it] for it in ("entries", "messages", "aborted", "firstMessageId", "lastMessageId")]

        ids = [f"{it[1]}:{it[2]}" for it in (batch, last)]
        same(analyzed(), [2, 4, False, *ids])
        same(analyzed({"ledgerId": last[1], "entryId": last[2]}), [1, 1, False, ids[1], ids[1]])
        same(admin("POST", f"{topic}/subscription/none/analyzeBacklog")[0], 404)
        eventually(lambda topic=topic: subscription(topic)["msgDelayed"] == 1)
        same([subscription(topic)[it] for it in ("msgBacklog", "msgBacklogNoDelayed")], [4, 3])
        same(done("GET", f"{topic}/backlog")["cursorDetails"]["s"]["cursorBacklog"], 4)
    same(done("GET", "backlogs/partitioned-stats")["subscriptions"]["s"]["msgDelayed"], 3)
    same(admin("POST", "backlogs/subscription/s/analyzeBacklog")[0], 400)

    done("POST", "backlogs/retention", {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0})
    done("POST", "backlogs/trim")
    stats = done("GET", "backlogs/partitioned-internalStats")["partitions"].values()
    same([it["entriesAddedCounter"] - it["numberOfEntries"] for it in stats], [1, 1, 1])


def spark_goals(topic, limit):
    """The entries up to which Spark's connector reads in its triggers, with so many bytes for each."""
    stats, goals = done("GET", f"{topic}/internalStats"), []
    entries, size = stats["currentLedgerEntries"], stats["currentLedgerSize"]
    average = size // entries
    while not goals or goals[-1] < entries - 1:
        at = goals[-1] if goals else -1
        left = average * (entries - at - 1) if goals else size
        goals.append(entries - 1 if limit > left else min(entries - 1, at + max(1, limit // average)))
    return goals


def spark():
    """Spark reads until it meets exactly the id that it has computed."""
    singles, batches, trimmed = partitions("spark")
    for topic, value in [(singles, "x" * 1_000), (batches, ["x" * 100] * 10), (trimmed, "x" * 1_000)]:
        writer = producer(topic)
        for n in range(9):
            if topic == trimmed and n == 5:
                done("DELETE", f"{topic}/truncate")
            writer.send(value)
    same([spark_goals(it, 3_500) for it in (singles, batches, trimmed)], [[2, 5, 8], [80], [8]])


def properties():
    """Kills a node, so it comes last."""
    red, blue = {"team": "red"}, {"team": "blue", "tier": "1"}

    def of(topic, name="s"):
        return done("GET", f"{topic}/subscription/{name}/properties")

    topics = partitions("owned")
    for topic in topics:
        for team in ("red", "too late"):
            consumer(topic, more={PROPERTIES: {1: "team", 2: team}}).request(wire.CLOSE_CONSUMER)
    done("PUT", "owned/subscription/made", {"ledgerId": -1, "entryId": -1, "properties": red})
    same([of("owned"), of("owned", "made"), subscription(topics[1])["subscriptionProperties"]], [red] * 3)
    done("PUT", "owned/subscription/made/properties", blue)
    done("POST", "owned/subscription/made/resetcursor/0")
    for other_unit in (now_ms() // 1_000, now_ms() * 1_000, now_ms() * 1_000_000):
        same(admin("POST", f"owned/subscription/made/resetcursor/{other_unit}")[0], 412)
    for path, body, status in [("none", red, 404), ("s", {"a": 1}, 400), ("s", {"a": "x" * 70_000}, 400)]:
        same(admin("PUT", f"owned/subscription/{path}/properties", body)[0], status)
    done("POST", "owned/partitions", 6)
    print("kill", flush=True)
    input()
    for topic in (f"owned-partition-{n}" for n in range(6)):
        same([of(topic), of(topic, "made")], [red, blue])
    done("DELETE", "owned/subscription/made")
    same(admin("GET", "owned/subscription/made/properties")[0], 404)
    done("PUT", "owned/subscription/made")
    same(of("owned", "made"), {})


def recreated():
    """A topic of the same name has other ids, and nothing of its predecessor."""
    ledgers = []
    for _ in range(2):
        done("PUT", "again")
        same(done("GET", "again/maxProducers"), None)
        done("PUT", "again/subscription/s")
        same(done("GET", "again/subscription/s/properties"), {})
        done("PUT", "again/subscription/s/properties", {"a": "b"})
        done("POST", "again/maxProducers", 5)
        place = producer("again").send("x")
        done("PUT", "again/unload")
        same(consumer("again").receive(), (place, "x"))
        ledgers.append(place[1])
        done("DELETE", "again?force=true")
    same(len(set(ledgers)), 2)


def counts():
    """Limits of a namespace on clients and subscriptions, and a topic that overrides them."""
    limits = {"max_producers_per_topic": 1, "max_consumers_per_topic": 3, "max_consumers_per_subscription": 2}
    done("PUT", "/namespaces/public/few", limits | {"max_subscriptions_per_topic": 2})
    path = "/persistent/public/few/a"
    done("PUT", f"{path}/partitions", 3)
    topics = [f"persistent://public/few/a-partition-{n}" for n in range(3)]
    for topic in topics:
        accepted(producer(topic))
        same(producer(topic), PRODUCER_BUSY)
        first, _ = (accepted(consumer(topic, SHARED)) for _ in range(2))
        same(consumer(topic, SHARED), CONSUMER_BUSY)
        accepted(consumer(topic, SHARED, name="other"))
        same(consumer(topic, SHARED, name="other"), CONSUMER_BUSY)
        first.request(wire.CLOSE_CONSUMER)
        same(consumer(topic, name="third"), NOT_ALLOWED)
        accepted(consumer(topic, SHARED, name="other"))
    same(admin("PUT", f"{path}/subscription/third")[0], 412)
    done("POST", f"{path}/maxProducers", 0)
    accepted(producer(topics[0]))
    same([done("GET", f"{path}/{it}?applied=true") for it in ("maxProducers", "maxConsumers")], [0, 3])


def unacknowledged():
    topics = partitions("slow")
    done("POST", "slow/maxUnackedMessagesOnSubscription", 2)
    readers = [consumer(it, SHARED) for it in topics]
    for topic, reader in zip(topics, readers, strict=True):
        writer = producer(topic)
        ids = [writer.send(it) for it in "abcd"]
        same(reader.values(2), ["a", "b"])
        reader.acknowledge(ids[0])
        same(reader.values(1), ["c"])
        same([subscription(topic)[it] for it in ("unackedMessages", "blockedSubscriptionOnUnackedMsgs")], [2, True])
    done("DELETE", "slow/maxUnackedMessagesOnSubscription")
    same([it.values(1) for it in readers], [["d"]] * 3)


def messages():
    """Policies reach producers that are connected."""
    topics = partitions("strict")
    writers, in_an_hour = [producer(it) for it in topics], {DELIVER_AT: now_ms() + 3_600_000}

    def await_outcome(expected, **named):
        for writer in writers:
            eventually(lambda writer=writer: wire.outcome(writer.send, "x", **named) == expected)

    done("POST", "strict/delayedDelivery", {"active": True, "tickTime": 1_000, "maxDeliveryDelayInMillis": 60_000})
    await_outcome(NOT_ALLOWED, more=in_an_hour)
    writers[0].send("soon", more={DELIVER_AT: now_ms() + 1_000})
    done("POST", "strict/delayedDelivery", {"active": False})
    await_outcome("ok", more=in_an_hour)
    reader = consumer(topics[1], SHARED, more={13: 0})
    writers[1].send("at once", more=in_an_hour)
    same(reader.values(1), ["at once"])

    done("POST", "strict/encryptionRequired", "true")
    await_outcome(NOT_ALLOWED)
    same(producer(topics[0]), METADATA)
    producer(topics[0], {ENCRYPTED: True}).send("x", more={ENCRYPTION_KEYS: {1: "key", 2: "secret"}})
    done("DELETE", "strict/encryptionRequired")

    done("POST", "strict/schemaValidationEnforced", True)
    accepted(producer(topics[0]))
    accepted(producer(topics[0], {7: {1: "", 3: "", 4: 1}}))
    same(producer(topics[2]), BAD_SCHEMA)


def refusals():
    space = "/namespaces/public/picky"
    for document in [
        {"replication_clusters": ["standalone", "west"]},
        {"offload_policies": {"managedLedgerOffloadDriver": "aws-s3"}},
        {"entryFilters": {"entryFilterNames": "jms"}},
        {"resource_group_name": "gold"},
        {"message_ttl_in_seconds": "long"},
        {"persistence": {STORAGE_CLASS: "tape"}},
    ]:
        same((document, admin("PUT", space, document)[0], admin("GET", space)[0]), (document, 412, 404))
    unset = {"bundles": {"numBundles": 4}, "deleted": False, "offload_policies": None, "topicDispatchRate": {}}
    # Pulsar 5's admin client always sends it.
    unset["is_allow_auto_update_schema_with_replicator"] = True
    done("PUT", space, unset | {"replication_clusters": ["standalone"], "offload_threshold": -1})
    # Java's admin client cannot take an empty response for these.
    plain = {"isAllowAutoUpdateSchema": True, "schemaValidationEnforced": False, "maxTopicsPerNamespace": 0}
    same({it: done("GET", f"{space}/{it}") for it in plain}, plain)
    done("PUT", "picky")
    for policy, value in [
        ("replication", ["west"]),
        ("offloadPolicies", {"managedLedgerOffloadDriver": "aws-s3"}),
        ("entryFilters", {"entryFilterNames": "jms"}),
        ("messageTTL", "long"),
        ("messageTTL", None),
        ("maxConsumersPerSubscription", -1),
        ("subscriptionExpirationTime", -1),
        ("retention", {"retentionTimeInHours": 1}),
        ("backlogQuota", {"limitSize": 1, "policy": "drop"}),
        ("backlogQuota?backlogQuotaType=weight", {"limitSize": 1}),
        ("subscriptionTypesEnabled", ["Fanout"]),
        ("schemaCompatibilityStrategy", "SIDEWAYS"),
        ("properties", {"a": 1}),
        ("persistence", {STORAGE_CLASS: "BOOKKEEPER_WAL_ONLY"}),
        ("maxMessageSize", 1 << 30),
    ]:
        same((policy, [admin("POST", f"{it}/{policy}", value)[0] for it in (space, "picky")]), (policy, [412, 412]))
    same([admin("POST", f"{space}/{it}", 1)[0] for it in ("unknown", "messageTTL/more", "topicEpoch")], [404] * 3)
    same(admin("POST", "picky/maxTopicsPerNamespace", 1)[0], 412)
    settings = "/brokers/configuration"
    for setting in [
        "maxTenants/many",
        "allowAutoTopicCreationType/round",
        "entryFilterNames/jms",
        "clientLibraryVersionCheckEnabled/true",
        "loadBalancerSheddingEnabled/7",
    ]:
        same((setting, admin("POST", f"{settings}/{setting}")[0]), (setting, 412))
    values = {"loadBalancerSheddingEnabled": "true", "brokerDeleteInactiveTopicsEnabled": "true"}
    for name, value in values.items():
        done("POST", f"{settings}/{name}/{value}")
    same(done("GET", f"{settings}/values"), values)
    same(done("GET", f"{settings}/runtime")["brokerDeleteInactiveTopicsEnabled"], "true")
    done("DELETE", f"{settings}/brokerDeleteInactiveTopicsEnabled")


def token(user):
    """The server's secret is 32 times the letter s."""

    def part(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    said = b".".join(part(json.dumps(it).encode()) for it in ({"alg": "HS256"}, {"sub": user}))
    return (said + b"." + part(hmac.digest(b"s" * 32, said, "sha256"))).decode()


def rights():
    space, path, topic = "/namespaces/public/guarded", "/persistent/public/guarded/a", "persistent://public/guarded/a"
    done("PUT", space, {"auth_policies": {"namespace_auth": {"writer": ["produce"], "reader": ["consume"]}}})
    done("PUT", path)
    done("PUT", f"{path}/subscription/s")

    def allowed(method, path, body=None):
        users = ("stranger", "writer", "reader")
        statuses = {it: admin(method, path, body, token=token(it))[0] for it in users}
        assert all(it < 300 or it == 403 for it in statuses.values()), statuses
        return [user for user, status in statuses.items() if status < 300]

    same(allowed("GET", f"{path}/backlog"), ["writer", "reader"])
    same(allowed("POST", f"{path}/subscription/s/analyzeBacklog"), ["reader"])
    same(allowed("GET", f"{path}/subscription/s/properties"), ["reader"])
    same(allowed("PUT", f"{path}/subscription/s/properties", {"a": "b"}), ["reader"])
    same(allowed("POST", f"{path}/trim"), [])
    same([allowed("POST", f"{it}/subscriptionExpirationTime", 1) for it in (space, path)], [[], []])

    done("POST", f"{space}/subscriptionAuthMode", "Prefix")
    same(allowed("GET", f"{path}/subscription/s/properties"), [])
    same(consumer(topic, token=token("reader")), AUTHORIZATION)
    eventually(lambda: isinstance(consumer(topic, name="reader-1", token=token("reader")), wire.Connection))


def settings():
    """Policies that are settings of the topic. The server has an object store."""
    other = confluent_kafka.admin.AdminClient({"bootstrap.servers": kafka})

    def setting(topic, key="thetis.profile"):
        [described] = other.describe_configs([confluent_kafka.admin.ConfigResource("topic", topic)]).values()
        return described.result(PATIENCE_S)[key].value

    space = "/namespaces/public/default/persistence"
    done("PUT", "before")
    done("POST", space, {"bookkeeperEnsemble": 1, STORAGE_CLASS: "WAL_SYNC_OBJECT"})
    place = producer("after").send("x")
    new = confluent_kafka.admin.NewTopic
    for made in other.create_topics([new("kafka", 1), new("own", 1, config={"thetis.profile": "WAL_ONLY"})]).values():
        made.result(PATIENCE_S)
    same([setting(it) for it in ("before", "own", "after", "kafka")], ["WAL_ONLY"] * 2 + ["WAL_SYNC_OBJECT"] * 2)
    done("POST", "after/persistence", {STORAGE_CLASS: "OBJECT_WAL_SYNC_OBJECT"})
    same([setting("after"), done("GET", "after/persistence")[STORAGE_CLASS]], ["OBJECT_WAL_SYNC_OBJECT"] * 2)
    done("DELETE", "after/persistence")
    same((setting("after"), consumer("after").receive()), ("WAL_SYNC_OBJECT", (place, "x")))
    done("POST", space, {STORAGE_CLASS: "bookkeeper"})
    done("PUT", "last")
    same(setting("last"), "WAL_ONLY")

    done("POST", "last/maxMessageSize", 1_000)
    same([setting("last", "max.message.bytes"), done("GET", "last/maxMessageSize")], ["1000", 1_000])
    done("DELETE", "last/maxMessageSize")
    same([setting("last", "max.message.bytes"), done("GET", "last/maxMessageSize")], ["1048588", None])


for case in cases:
    globals()[case]()
