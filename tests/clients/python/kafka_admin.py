"""What Kafka's admin API says of the cluster. tests/e2e/kafka_admin.rs runs the nodes, and stops them on request."""

import json
import sys
from contextlib import closing
from http.client import HTTPConnection

from kafka_histories.wire import Connection
from programs.kafka import Kafka
from programs.waiting import eventually, same

KAFKA, ADMIN, PULSAR = range(3)
# Types of resources, and sources of values.
TOPIC, BROKER, LOGGER = 2, 4, 8
OF_TOPIC, OF_BROKER, OF_CLUSTER, BUILT_IN = 1, 2, 3, 5
REPLICA_NOT_AVAILABLE, CLUSTER_DENIED, INVALID_CONFIG, INVALID_REQUEST = 9, 31, 40, 42
RATE = "leader.replication.throttled.rate"

NODES = {number: it.split(",") for number, it in enumerate(sys.argv[2].split(), 1)}
kafka = Kafka(NODES[1][KAFKA])


def act(what, node, words=""):
    print(what, node, words, flush=True)
    input()


def ask(node, api, version, client_id="test", **fields):
    with closing(Connection(NODES[node][KAFKA])) as connection:
        connection.send(api, version, fields, client_id)
        return connection.receive(api, version)


def web(address, method, path):
    with closing(HTTPConnection(address)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        assert response.status < 300, response.read()
        return json.loads(response.read() or "null")


def alter(node, kind, name, values, **more):
    """None removes a setting. Returns the error code."""
    configs = [{"name": key, "config_operation": int(value is None), "value": value} for key, value in values.items()]
    resource = {"resource_type": kind, "resource_name": name, "configs": configs}
    return ask(node, "IncrementalAlterConfigs", 1, resources=[resource], **more).responses[0].error_code


def settings(node, kind, name, source=None):
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": None}
    configs = ask(node, "DescribeConfigs", 4, resources=[resource]).results[0].configs
    return {it.name: it.value for it in configs if source in (None, it.config_source)}


def partitions(node, topic):
    return ask(node, "Metadata", 12, topics=[{"name": topic}]).topics[0].partitions


def sizes(node, topic):
    topics = ask(node, "DescribeLogDirs", 4, topics=None).results[0].topics
    return {it.partition_index: it.partition_size for found in topics if found.name == topic for it in found.partitions}


def quorum(node):
    topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
    return ask(node, "DescribeQuorum", 2, topics=topics).topics[0].partitions[0]


def await_lag(asked, behind=None):
    def lagging():
        try:
            state = quorum(asked)
        except ConnectionError:
            # A node that was paused closes connections until it has rejoined.
            return None
        return {it.replica_id: it.log_end_offset < state.high_watermark for it in state.current_voters}

    eventually(f"node {asked} knows which voters lag", lagging, {it: it == behind for it in NODES})


def replicas():
    kafka.create("pairs", 3, replicas=2)
    for index in range(3):
        kafka.send("pairs", [("key", "x" * 1000 * (index + 1))], index)
    for node in NODES:
        own = [it.partition_index for it in partitions(node, "pairs") if node in it.replica_nodes]
        eventually(
            "each replica has its size",
            lambda node=node: {index: size // 1000 for index, size in sizes(node, "pairs").items()},
            {it: it + 1 for it in own},
        )
        found = ask(node, "DescribeProducers", 0, topics=[{"name": "pairs", "partition_indexes": [0, 1, 2]}])
        same([it.partition_index for it in found.topics[0].partitions if it.active_producers], own)
        directory = {
            "path": settings(node, BROKER, str(node))["log.dirs"],
            "topics": [{"name": "pairs", "partitions": [0, 1, 2]}],
        }
        moved = ask(node, "AlterReplicaLogDirs", 2, dirs=[directory]).results[0].partitions
        same([it.error_code for it in moved], [0 if it in own else REPLICA_NOT_AVAILABLE for it in range(3)])


def lost_voters():
    kafka.create("wide", 1000)
    for node in NODES:
        eventually(f"node {node} knows the topic", lambda node=node: len(sizes(node, "wide")), 1000)
        await_lag(node)
    before = quorum(1)
    paused, other = sorted(set(NODES) - {before.leader_id})
    act("signal", paused, "STOP")
    same(len(sizes(other, "wide")), 1000)
    await_lag(other, behind=paused)

    def times(node):
        voter = next(it for it in quorum(other).current_voters if it.replica_id == node)
        return voter.last_fetch_timestamp, voter.last_caught_up_timestamp

    frozen, running = times(paused), times(other)
    eventually("a running voter's times advance", lambda: min(times(other)) > max(running))
    same(times(paused), frozen)
    act("signal", paused, "CONT")
    await_lag(paused)
    act("kill", before.leader_id)
    await_lag(other, behind=before.leader_id)
    assert quorum(other).leader_epoch > before.leader_epoch
    same(len(sizes(other, "wide")), 1000)
    return before.leader_id, other


def cluster():
    replicas()
    dead, other = lost_voters()
    defaults = {"log.retention.ms": "1000", RATE: "5000", "thetis.undo.ms": "0"}
    same(alter(other, BROKER, "", defaults), 0)
    act("start", dead)
    for node in NODES:
        same(settings(node, BROKER, ""), defaults)
        # An admin client on a producer's handle may name an alias of the node.
        same(settings(node, BROKER, str(2_000_000 + node))["node.id"], str(node))
        same(settings(node, TOPIC, "pairs", OF_CLUSTER), {"retention.ms": "1000", "thetis.undo.ms": "0"})
    eventually("the default retention applies", lambda: kafka.read("pairs"), [])


def own_settings():
    # Also values that equal their defaults.
    declared = {"retention.ms": "604800000", "thetis.table": "off", "thetis.durability": "memory"}
    kafka.create("orders", 1, replicas=1, settings=declared)
    same(settings(1, TOPIC, "orders", OF_TOPIC), declared)
    ask(1, "AlterConfigs", 2, resources=[{"resource_type": TOPIC, "resource_name": "orders", "configs": []}])
    same(settings(1, TOPIC, "orders", OF_TOPIC), {})


def defaults():
    wanted = {"log.retention.ms": "7200000", RATE: "5000"}
    for wrong in [{"log.retention.hours": "1"}, {"log.roll.ms": "soon"}, {"num.io.threads": "0"}]:
        assert alter(1, BROKER, "", wanted | wrong) in (INVALID_CONFIG, INVALID_REQUEST)
    same(alter(1, BROKER, "", wanted, validate_only=True), 0)
    same(settings(1, BROKER, ""), {})
    same(alter(1, BROKER, "", wanted), 0)
    same(settings(1, BROKER, "1", OF_CLUSTER), wanted)
    same(alter(1, BROKER, "1", {RATE: "7"}), 0)
    same(settings(1, BROKER, "1", OF_BROKER), {RATE: "7"})
    shown = web(NODES[1][ADMIN], "GET", "/api/v1/topics/orders")["settings"]
    same([it["key"] for it in shown if it["origin"] == "cluster"], ["retention.ms"])


def listings(client_id):
    """Whether each kind of list has the name that Apache Kafka would refuse."""
    page = ask(1, "DescribeTopicPartitions", 0, client_id, topics=[], response_partition_limit=100, cursor=None)
    lists = [
        [it.name for it in ask(1, "Metadata", 12, client_id, topics=None).topics],
        [it.name for it in page.topics],
        [it.name for it in ask(1, "DescribeLogDirs", 4, client_id, topics=None).results[0].topics],
        [
            it.resource_name
            for it in ask(1, "ListConfigResources", 1, client_id, resource_types=[TOPIC]).config_resources
        ],
    ]
    assert all("orders" in it for it in lists)
    same(ask(1, "Metadata", 12, client_id, topics=[{"name": "public/shop/carts"}]).topics[0].error_code, 0)
    return {"public/shop/carts" in it for it in lists}


def names():
    for path in ["namespaces/public/shop", "persistent/public/shop/carts"]:
        web(NODES[1][PULSAR], "PUT", f"/admin/v2/{path}")
    same(listings("kafka-configs") | listings("a->b|MirrorSourceConnector|replication-source-admin"), {False})
    same(listings("consumer-readers-1") | listings("adminclient-1"), {True})
    act("kill", 1)
    act("start", 1, "--kafka-legal-names-for=*")
    same(listings("consumer-readers-1"), {False})
    same(listings("thetis-cli"), {True})


def link():
    act("command", 2, f"link create first --source {NODES[1][KAFKA]}")
    for topic in ["orders", "public/shop/carts"]:
        eventually(
            "a copy has the default of its source",
            lambda topic=topic: settings(2, TOPIC, topic).get("retention.ms"),
            "7200000",
        )
    same(alter(1, BROKER, "", {"log.retention.ms": None}), 0)
    same(settings(1, TOPIC, "orders", BUILT_IN)["retention.ms"], "604800000")


def log_levels():
    for wrong in [{"audit": "OFF"}, {"thetis_net": "LOUD"}]:
        same(alter(1, LOGGER, "1", {"root": "OFF"} | wrong), INVALID_CONFIG)
    same(alter(1, LOGGER, "1", {"root": None}), INVALID_REQUEST)
    same(set(settings(1, LOGGER, "1").values()), {"INFO"})
    same(alter(1, LOGGER, "1", {"root": "OFF", "thetis_net": "DEBUG"}), 0)
    alter(1, TOPIC, "orders", {"retention.ms": "123456789"})
    act("logs", 1, "123456789")
    act("logs", 1, "connection ended")
    act("signal", 1, "HUP")
    eventually("a reload resets the levels", lambda: set(settings(1, LOGGER, "1").values()), {"INFO"})


def without_rights():
    """An ACL for one user takes a resource from all others."""
    rule = {"resource_pattern_type": 3, "principal": "User:other", "host": "*", "operation": 2, "permission_type": 3}
    resources = [(TOPIC, "orders"), (BROKER, "kafka-cluster")]
    ask(
        1,
        "CreateAcls",
        3,
        creations=[rule | {"resource_type": kind, "resource_name": name} for kind, name in resources],
    )
    same(alter(1, BROKER, "", {"log.retention.ms": "1"}), CLUSTER_DENIED)
    same(alter(1, LOGGER, "1", {"root": "OFF"}), CLUSTER_DENIED)
    page = ask(1, "DescribeTopicPartitions", 0, "thetis-cli", topics=[], response_partition_limit=1000, cursor=None)
    same([it.name for it in page.topics if not it.is_internal], ["public/shop/carts"])


def alone():
    same([(it.replica_id, it.log_end_offset) for it in quorum(1).current_voters], [(1, 0)])
    for part in [own_settings, defaults, names, link, log_levels, without_rights]:
        part()


def external():
    kafka.create("orders", 1)
    eventually("all nodes have replicas", lambda: len(partitions(1, "orders")[0].isr_nodes), 3)
    await_lag(1)
    act("kill", 3)
    await_lag(2, behind=3)


{"cluster": cluster, "alone": alone, "external": external}[sys.argv[1]]()
