"""Fills a cluster with what the protocols keep besides plain records, and checks it after a way back:
ways_back.py KAFKA SASL PULSAR NODES, with the addresses of a node that survives and the number of nodes.

Reads the name of a step from each line of its input, and prints `done` after each."""

import sys
from types import SimpleNamespace

import pulsar
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import pulsar_wire as wire
from released import expect
from released_common import WAIT_S, eventually
from released_protocols import check_access, group_member, kafka_settings, read, results, send, write_access
from released_pulsar import connected, pulsar_client

NODE = SimpleNamespace(kafka=sys.argv[1], sasl=sys.argv[2], pulsar=sys.argv[3])
NODE_COUNT = int(sys.argv[4])
# One in each shard of five nodes.
PARTITIONS = range(5)
KEYS = ["a", "b", "c"]
# Only a step ends a transaction.
TRANSACTION_TIMEOUT_MS = 900_000
admin = AdminClient(kafka_settings(NODE))
kept = SimpleNamespace(is_behind=False)


def leaders(topic):
    def ask():
        metadata = admin.list_topics(topic, WAIT_S)
        found = [partition.leader for _, partition in sorted(metadata.topics[topic].partitions.items())]
        return set(found) == set(range(1, NODE_COUNT + 1)) and found

    return eventually(f"each node leads its own part of {topic}", ask)


def coordinated_by(node, topic, prefix):
    """The name of a group or of a transactional producer whose coordinator is that node."""
    nodes = leaders(topic)
    for number in range(1000):
        name, code = f"{prefix}-{number}", 0
        for character in name:
            code = (31 * code + ord(character)) % 2**31
        if nodes[code % len(nodes)] == node:
            return name
    sys.exit(f"node {node} leads no partition of {topic}: {nodes}")


def transactional(name):
    more = {"transactional.id": name, "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS}
    producer = Producer(kafka_settings(NODE, **more))
    producer.init_transactions(WAIT_S)
    return producer


def begin(producer, value, partitions=PARTITIONS):
    producer.begin_transaction()
    send(producer, "orders", [(partition, None, value) for partition in partitions])
    return producer


def commit(group, offset):
    member = group_member(NODE, group)

    def attempt():
        try:
            return not member.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)[0].error
        except KafkaException:
            return False

    eventually("the offset is committed", attempt)
    member.close()


def committed(group):
    member = group_member(NODE, group)
    (found,) = member.committed([TopicPartition("orders", 0)], WAIT_S)
    member.close()
    return found.offset


def latest():
    return [{(key, value) for _, key, value in records} for records in read(NODE, "latest", PARTITIONS)]


def update(value):
    """Gives all keys of the compacted topic this value, and waits until nothing else is left."""
    producer = Producer(kafka_settings(NODE, **{"enable.idempotence": True}))

    def write(value):
        send(producer, "latest", [(partition, key, value) for partition in PARTITIONS for key in KEYS])

    def is_compacted():
        # Each time: if a shard moves during a round, the next round waits for new records.
        write(value)
        return latest() == [{(key, value) for key in KEYS}] * len(PARTITIONS)

    write("replaced")
    eventually("the topic is compacted", is_compacted)


def subscribe(partition):
    return connected(wire.Consumer, NODE, f"events-partition-{partition}")


def publish(partition, *values):
    producer = connected(wire.Producer, NODE, f"events-partition-{partition}")
    for value in values:
        producer.send(value)


def acknowledge(partition, count):
    subscriber = subscribe(partition)
    for _ in range(count):
        subscriber.acknowledge(subscriber.receive()[0])
    subscriber.request(wire.CLOSE_CONSUMER)


def delivered_until(value, partition):
    """Publishes `value`, and reads the subscription up to it. The partition may be moving, which only a real client follows."""
    client, topic = pulsar_client(NODE), f"events-partition-{partition}"
    client.create_producer(topic).send(value.encode())
    subscriber, values = client.subscribe(topic, "s", initial_position=pulsar.InitialPosition.Earliest), {}
    while value not in values.values():
        message = subscriber.receive(WAIT_S * 1000)
        # After a move, it gets again what it has not acknowledged, under the same id.
        values[str(message.message_id())] = message.data().decode()
    client.close()
    return list(values.values())


def replicate():
    """All replicas have what was written before: each shard has one journal."""
    results(admin.create_topics([NewTopic("everywhere", len(PARTITIONS), config={"min.insync.replicas": "3"})]))
    send(Producer(kafka_settings(NODE)), "everywhere", [(partition, None, "last") for partition in PARTITIONS])


def fill():
    compact = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}
    topics = {"orders": {}, "events": {}, "latest": compact}
    results(admin.create_topics([NewTopic(name, len(PARTITIONS), config=it) for name, it in topics.items()]))
    kept.acls = write_access(NODE)
    update("first")
    for partition in PARTITIONS:
        publish(partition, "acknowledged", "waiting")
        acknowledge(partition, 1)

    # These make the internal topics.
    commit("first", 0)
    transactional("first")
    # With five nodes, the coordinator of the transactions loses nothing, and that of the groups does.
    kept.returns = coordinated_by(NODE_COUNT, "__transaction_state", "returns")
    kept.vanishes = coordinated_by(NODE_COUNT, "__transaction_state", "vanishes")
    kept.group = coordinated_by(1, "__consumer_offsets", "billing")
    commit(kept.group, 1)
    returns, vanishes = transactional(kept.returns), transactional(kept.vanishes)
    begin(returns, "committed").commit_transaction(WAIT_S)
    begin(returns, "aborted").abort_transaction(WAIT_S)
    kept.open = [begin(returns, "open"), begin(vanishes, "open", [leaders("orders").index(1)])]
    member = group_member(NODE, kept.group)
    vanishes.send_offsets_to_transaction([TopicPartition("orders", 0, 9)], member.consumer_group_metadata(), WAIT_S)
    member.close()
    replicate()


def leave_behind():
    """What the survivor misses in the shards of which it has a replica."""
    kept.is_behind = True
    for producer in kept.open:
        producer.abort_transaction(WAIT_S)
    # These return only when the markers are written.
    transactional(kept.returns)
    transactional(kept.vanishes)
    commit(kept.group, 2)
    update("missed")
    for partition in PARTITIONS:
        publish(partition, "missed")
        acknowledge(partition, 2)


def restart_producers():
    kept.open.clear()
    begin(transactional(kept.returns), "later").commit_transaction(WAIT_S)
    if not kept.is_behind:
        transactional(kept.vanishes)


def check():
    def visible():
        found = [[value for *_, value in records] for records in read(NODE, "orders", PARTITIONS)]
        return all("later" in values for values in found) and found

    expect(eventually("no transaction is open", visible), [["committed", "later"]] * len(PARTITIONS), "committed")
    expect(committed(kept.group), 1, "the group's offset")
    commit(kept.group, 3)
    expect(committed(kept.group), 3, "the group's next offset")

    survived = ["first", "missed"] if kept.is_behind else ["first"]
    for records in latest():
        expect(records in [{(key, it) for key in KEYS} for it in survived], True, f"compacted to {records}")
    update("later")

    for partition in PARTITIONS:
        values = delivered_until("later", partition)
        # Its acknowledgement of `waiting` is in the same shard as `missed`.
        possible = [["waiting", "later"]] + [["later"]] * kept.is_behind
        expect(values in possible, True, f"the subscription delivers {values}")
    check_access(NODE, kept.acls)


STEPS = {step.__name__: step for step in [fill, leave_behind, restart_producers, check]}
for line in sys.stdin:
    STEPS[line.strip()]()
    print("done", flush=True)
