"""Readers and transactions in the states that an operator has to tell apart.

Usage: stuck_readers.py KAFKA PULSAR PULSAR_HTTP. Each line of stdin is a function of this file and its arguments; the
response is "done" and the result. Clients stay connected, and do nothing between the steps."""

import sys
import time
from collections.abc import Callable
from typing import Any

import pulsar
from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaException,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

import pulsar_wire as wire
from pulsar_wire import PATIENCE_S

# Only a step ends a session, a rebalance or a transaction.
LONG_MS = 900_000
FIRST_TIME_MS = 1_700_000_000_000

KAFKA, PULSAR, PULSAR_HTTP = sys.argv[1:]
SERVER = {"bootstrap.servers": KAFKA}
client = pulsar.Client(f"pulsar://{PULSAR}", logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
kept: dict[str, Any] = {}


def until(attempt: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE_S
    while not (result := attempt()):
        assert time.monotonic() < deadline, "waited in vain"
    return result


def produce(topic: str, partitions: str, count: str) -> None:
    """Writes to each partition the values 0, 1, ..., whose times are a second apart."""
    producer = Producer(SERVER | {"enable.idempotence": True})
    for partition in range(int(partitions)):
        for at in range(int(count)):
            producer.produce(topic, str(at), partition=partition, timestamp=FIRST_TIME_MS + 1000 * at)
    assert producer.flush(PATIENCE_S) == 0


def commit_groups(topic: str, partitions: str, count: str, behind_every: str) -> None:
    """Groups g0, g1, ... commit offset 1 in each partition. Every so many commit 0 in the last one."""
    admin, last = AdminClient(SERVER), int(partitions) - 1
    commits = []
    for group in range(int(count)):
        offsets = [TopicPartition(topic, partition, 1) for partition in range(last)]
        offsets.append(TopicPartition(topic, last, 1 if group % int(behind_every) else 0))
        commits += admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(f"g{group}", offsets)]).values()
    assert not any(it.error for commit in commits for it in commit.result(PATIENCE_S).topic_partitions)


def join(name: str, group: str, topic: str, protocol: str) -> None:
    settings = {"client.id": name, "group.id": group, "group.protocol": protocol, "max.poll.interval.ms": LONG_MS}
    settings |= {"enable.auto.commit": False, "auto.offset.reset": "earliest"}
    if protocol == "classic":
        settings |= {"session.timeout.ms": LONG_MS, "heartbeat.interval.ms": 200}
    kept[name] = Consumer(SERVER | settings)
    kept[name].subscribe([topic])


def read(name: str, count: str) -> str:
    """Reads and commits; returns the values in order."""
    values = []
    while len(values) < int(count):
        [message] = until(lambda: kept[name].consume(1, 0.1))
        if not message.error():
            kept[name].commit(message, asynchronous=False)
            values.append(message.value().decode())
    return " ".join(sorted(values))


def crash(group: str, topic: str) -> None:
    """Joins, gets a record, and goes without a commit."""
    join("crashing", group, topic, "classic")
    until(lambda: [it for it in kept["crashing"].consume(1, 0.1) if not it.error()])
    close("crashing")


def share(group: str, topic: str, count: str) -> str:
    """Accepts so many records as the only member of a share group."""
    entries = [ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)]
    admin, resource = AdminClient(SERVER), ConfigResource(ConfigResource.Type.GROUP, group, incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result(PATIENCE_S)
    member, values = ShareConsumer(SERVER | {"group.id": group}), []
    member.subscribe([topic])
    while len(values) < int(count):
        values += until(lambda: [it.value().decode() for it in member.poll(0.1)])
    member.commit_sync(PATIENCE_S)
    member.close()
    return " ".join(sorted(values))


def subscribe(name: str, subscription: str, topic: str, queue: str) -> None:
    kept[name] = client.subscribe(
        topic,
        subscription,
        pulsar.ConsumerType.Shared,
        consumer_name=name,
        batch_index_ack_enabled=True,
        receiver_queue_size=int(queue),
        initial_position=pulsar.InitialPosition.Earliest,
    )


def receive(name: str, count: str, unacknowledged: str = "") -> str:
    """Receives, and acknowledges all values but one; returns them in order."""
    messages = [kept[name].receive(1000 * PATIENCE_S) for _ in range(int(count))]
    for message in messages:
        if message.data().decode() != unacknowledged:
            kept[name].acknowledge(message)
    return " ".join(sorted(it.data().decode() for it in messages))


def publish(name: str, topic: str, count: str) -> None:
    kept[name] = client.create_producer(topic, producer_name=name)
    for at in range(int(count)):
        kept[name].send(str(at).encode())


def limit_unacked(topic: str, count: str) -> None:
    assert wire.admin(PULSAR_HTTP, "POST", f"{topic}/maxUnackedMessagesOnConsumer", int(count))[0] < 300


def limit_age(topic: str, seconds: str) -> None:
    assert wire.admin(PULSAR_HTTP, "POST", f"{topic}/messageTTL?messageTTL={seconds}")[0] < 300


def reserve(subscription: str, user: str) -> None:
    path = f"/namespaces/public/default/permissions/subscription/{subscription}"
    assert wire.admin(PULSAR_HTTP, "POST", path, [user])[0] < 300


def close(name: str) -> None:
    kept.pop(name).close()


def begin_kafka(name: str, topic: str) -> None:
    producer = kept[name] = Producer(SERVER | {"transactional.id": name, "transaction.timeout.ms": LONG_MS})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    producer.produce(topic, name, name, partition=0)
    assert producer.flush(PATIENCE_S) == 0


def commit_kafka(name: str) -> str:
    try:
        kept[name].commit_transaction(PATIENCE_S)
    except KafkaException as failure:
        return failure.args[0].name()
    return "ok"


def begin_pulsar(topic: str) -> int:
    """Pulsar's client for Python has no transactions."""
    producer = wire.Producer(PULSAR, topic)
    transaction = producer.begin(LONG_MS)
    producer.send("undecided", transaction)
    return transaction


def commit_pulsar(transaction: str) -> str | int:
    return wire.outcome(wire.Connection(PULSAR).end, int(transaction))


for line in sys.stdin:
    step, *arguments = line.split()
    print("done", globals()[step](*arguments))
