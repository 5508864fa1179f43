"""Keeps Kafka and Pulsar clients busy, with and without transactions,
while a cluster is upgraded. Fails by an assertion.

    upgrade.py KAFKA_ADDRESSES PULSAR_ADDRESSES HTTP_ADDRESSES

It prints `running` when all clients work. For the line `progress` it prints `progressed` once every client has got
further. For `check` it stops them, and compares what they were told with what readers saw meanwhile and see now."""

import faulthandler
import functools
import itertools
import json
import os
import queue
import socket
import sys
import threading
import time
import traceback

import pulsar
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import pulsar_wire as wire

WAIT_S = 150
PARTITIONS = range(3)
ABORT_EVERY = 3
# Between two steps of a writer, so that a small machine has time for the nodes.
PAUSE_S = 0.05
# What each client has to do for `progress`: at least one commit and one abort.
STEPS = ABORT_EVERY
TRANSACTION_NOT_FOUND = 24

bootstrap, pulsar_addresses, http_addresses = sys.argv[1], sys.argv[2].split(","), sys.argv[3].split(",")
writers_stop, readers_stop = threading.Event(), threading.Event()


def eventually(what, holds):
    deadline = time.monotonic() + WAIT_S
    while not holds():
        if time.monotonic() > deadline:
            # Shows the call in which each client waits.
            faulthandler.dump_traceback()
            raise TimeoutError(f"waited in vain until {what}")
        time.sleep(0.05)


def same(found, expected, what):
    differences = [pair for pair in itertools.zip_longest(found, expected) if pair[0] != pair[1]]
    assert not differences, (
        f"{what}: {len(found)} found, {len(expected)} expected; (found, expected): {differences[:5]}"
    )


def start(work):
    """Runs `work` in a thread whose failure ends the program."""

    def run():
        try:
            work()
        except BaseException:  # noqa: BLE001 - reported, and the program ends
            traceback.print_exc()
            os._exit(1)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def numbers():
    """The steps of a writer."""
    for number in itertools.count(1):
        if writers_stop.wait(PAUSE_S):
            return
        yield number


def insist(act, *arguments):
    """Repeats a call of a transactional producer as long as the client says that this may help."""
    while True:
        try:
            return act(*arguments)
        except KafkaException as failure:
            if not failure.args[0].retriable():
                raise


class KafkaLoad:
    """A topic with a consumer that reads what is committed. `committed` has the numbers that each partition must show."""

    def __init__(self, topic):
        self.topic = topic
        self.settings = {"bootstrap.servers": bootstrap, "log_level": 3, "reconnect.backoff.max.ms": 1000}
        admin = AdminClient(self.settings)
        admin.create_topics([NewTopic(topic, len(PARTITIONS))])[topic].result(WAIT_S)
        self.committed = []
        self.seen = [[] for _ in PARTITIONS]

    def progress(self):
        return min(map(len, self.seen))

    def consumer(self):
        return Consumer(
            self.settings | {"group.id": "mover", "isolation.level": "read_committed", "enable.auto.commit": False}
        )

    def read_until(self, seen, is_done):
        consumer = self.consumer()
        consumer.assign([TopicPartition(self.topic, partition, 0) for partition in PARTITIONS])
        while not is_done():
            if (message := consumer.poll(0.2)) and not message.error():
                seen[message.partition()].append(int(message.value()))
        consumer.close()

    def read(self):
        self.read_until(self.seen, readers_stop.is_set)

    def check(self):
        def has_last(seen):
            return all(partition and partition[-1] >= self.committed[-1] for partition in seen)

        eventually(f"the consumer of {self.topic} has the last record", lambda: has_last(self.seen))
        again = [[] for _ in PARTITIONS]
        self.read_until(again, lambda: has_last(again))
        for partition in PARTITIONS:
            same(self.seen[partition], self.committed, f"{self.topic}/{partition} during the upgrade")
            same(again[partition], self.committed, f"{self.topic}/{partition} after the upgrade")
        return {"records": len(PARTITIONS) * len(self.committed)}


class KafkaRecords(KafkaLoad):
    """An idempotent producer writes each number to every partition, without waiting for responses."""

    def write(self):
        def delivered(error, _):
            assert error is None, error

        producer = Producer(self.settings | {"enable.idempotence": True})
        for number in numbers():
            for partition in PARTITIONS:
                producer.produce(self.topic, str(number), partition=partition, on_delivery=delivered)
            self.committed.append(number)
            producer.poll(0)
        assert producer.flush(WAIT_S) == 0, "records are not acknowledged"


class KafkaTransactions(KafkaLoad):
    """Each transaction writes its number to every partition, and commits it as the offset of a group."""

    def write(self):
        # If the group's coordinator leaves Metadata, send_offsets_to_transaction of librdkafka waits until some connection
        # changes its state and the coordinator has aged out of a cache (confluentinc/librdkafka#5511). These bring both about.
        wake_up = {
            "connections.max.idle.ms": 1000,
            "topic.metadata.refresh.interval.ms": 3000,
            "metadata.max.age.ms": 6000,
        }
        producer = Producer(
            self.settings | wake_up | {"transactional.id": "decides", "transaction.timeout.ms": 600_000}
        )
        member = self.consumer()
        self.aborted = 0
        insist(producer.init_transactions, WAIT_S)
        for number in numbers():
            producer.begin_transaction()
            try:
                for partition in PARTITIONS:
                    producer.produce(self.topic, str(number), partition=partition)
                offsets = [TopicPartition(self.topic, 0, number)]
                insist(producer.send_offsets_to_transaction, offsets, member.consumer_group_metadata(), WAIT_S)
                # An abort would drop records that are not sent yet.
                producer.flush(WAIT_S)
                if number % ABORT_EVERY:
                    insist(producer.commit_transaction, WAIT_S)
                    self.committed.append(number)
                    continue
            except KafkaException as failure:
                if not failure.args[0].txn_requires_abort():
                    raise
            insist(producer.abort_transaction, WAIT_S)
            self.aborted += 1
        member.close()

    def check(self):
        member = self.consumer()
        same(
            [member.committed([TopicPartition(self.topic, 0)], WAIT_S)[0].offset],
            self.committed[-1:],
            "the group's offset",
        )
        member.close()
        return super().check() | {"commits": len(self.committed), "aborts": self.aborted}


def pulsar_client():
    return pulsar.Client(
        f"pulsar://{','.join(pulsar_addresses)}",
        operation_timeout_seconds=WAIT_S,
        logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error),
    )


def administer(method, path, body=None):
    status, _ = wire.admin(http_addresses[0], method, path, body)
    assert status < 300, f"{method} {path}: {status}"


def fact(message_id, value):
    return (message_id.ledger_id(), message_id.entry_id(), int(value))


class PulsarLoad:
    """A partitioned topic with a subscription that acknowledges all it gets. `sent` has what must be visible."""

    def __init__(self, topic):
        administer("PUT", f"{topic}/partitions", len(PARTITIONS))
        administer("POST", f"{topic}/deduplicationEnabled", True)
        self.topics = [f"{topic}-partition-{partition}" for partition in PARTITIONS]
        self.sent = [[] for _ in PARTITIONS]
        self.seen = [set() for _ in PARTITIONS]
        self.client = pulsar_client()

    def progress(self):
        return min(map(len, self.seen))

    def read(self):
        def receiver(seen):
            def received(consumer, message):
                seen.add(fact(message.message_id(), message.data()))
                consumer.acknowledge(message)

            return received

        consumers = [
            self.client.subscribe(
                topic, "s", initial_position=pulsar.InitialPosition.Earliest, message_listener=receiver(seen)
            )
            for topic, seen in zip(self.topics, self.seen)
        ]
        readers_stop.wait()
        for consumer in consumers:
            consumer.close()

    def check(self):
        for topic, sent, seen in zip(self.topics, self.sent, self.seen):
            reader, found = self.client.create_reader(topic, pulsar.MessageId.earliest), []
            while not found or found[-1][2] < sent[-1][2] or reader.has_message_available():
                message = reader.read_next(WAIT_S * 1000)
                found.append(fact(message.message_id(), message.data()))
            reader.close()
            same([it[2] for it in found], [it[2] for it in sent], f"messages of {topic}")
            # The receipt of a message that was sent twice has no id.
            same(
                [it for it, told in zip(found, sent) if told[1] >= 0],
                [it for it in sent if it[1] >= 0],
                f"ids of {topic}",
            )
            # A subscription may get a message again, but never another one.
            eventually(
                f"the subscription of {topic} has the last message", lambda seen=seen, found=found: found[-1] in seen
            )
            same(sorted(seen), found, f"the subscription of {topic}")
        return {"messages": sum(map(len, self.sent))}


class PulsarMessages(PulsarLoad):
    """Pulsar's client sends until a message is acknowledged, and the topic drops duplicates."""

    def write(self):
        producers = [
            self.client.create_producer(topic, producer_name="writer", send_timeout_millis=0) for topic in self.topics
        ]
        for number in numbers():
            for producer, sent in zip(producers, self.sent):
                sent.append(fact(producer.send(str(number).encode()), number))


class PulsarTransactions(PulsarLoad):
    """Each transaction sends its number to every partition. Pulsar's client for Python has no transactions."""

    FAILURES = (wire.Refused, OSError, queue.Empty)

    def write(self):
        self.addresses, self.connections = itertools.cycle(pulsar_addresses), []
        self.reconnect()
        for number in numbers():
            transaction = self.repeat(lambda: self.connections[0].begin())
            try:
                ids = [producer.send(str(number), transaction) for producer in self.connections[1:]]
                commits = number % ABORT_EVERY != 0
            except self.FAILURES:
                commits = False
                self.reconnect()
            self.repeat(functools.partial(self.end, transaction, commits))
            if commits:
                for sent, message_id in zip(self.sent, ids):
                    sent.append((message_id[1], message_id[2], number))

    def end(self, transaction, commits):
        try:
            self.connections[0].end(transaction, aborts=not commits)
        except wire.Refused as refused:
            # An earlier try has ended it, and the node stopped before it responded. The readers check the result.
            if refused.args[0] != TRANSACTION_NOT_FOUND:
                raise

    def reconnect(self):
        """A connection to a coordinator, then a producer for each partition."""

        def is_connected():
            while self.connections:
                try:
                    self.connections.pop().socket.shutdown(socket.SHUT_RDWR)
                except OSError:
                    pass  # The node has closed it.
            try:
                address = next(self.addresses)
                self.connections.append(wire.Connection(address))
                self.connections.extend(wire.Producer(address, topic) for topic in self.topics)
            except self.FAILURES:
                return False
            return True

        eventually("Pulsar's producers are connected", is_connected)

    def repeat(self, act):
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                return act()
            except self.FAILURES:
                if time.monotonic() > deadline:
                    raise
                self.reconnect()


def await_progress(loads):
    goals = {name: load.progress() + STEPS for name, load in loads.items()}
    for name, load in loads.items():
        eventually(f"{name} get further", lambda name=name, load=load: load.progress() >= goals[name])
    # Each node has to ask the two others for this.
    for address in http_addresses:
        eventually(
            f"{address} has the statistics of all partitions",
            lambda address=address: wire.admin(address, "GET", "orders/partitioned-stats")[0] == 200,
        )


def main():
    loads = {
        "Kafka's records": KafkaRecords("plain"),
        "Kafka's transactions": KafkaTransactions("decided"),
        "Pulsar's messages": PulsarMessages("orders"),
        "Pulsar's transactions": PulsarTransactions("moves"),
    }
    writers = [start(load.write) for load in loads.values()]
    readers = [start(load.read) for load in loads.values()]
    await_progress(loads)
    print("running", flush=True)
    while input() == "progress":
        await_progress(loads)
        print("progressed", flush=True)
    writers_stop.set()
    for writer in writers:
        writer.join()
    counts = {name: load.check() for name, load in loads.items()}
    readers_stop.set()
    for reader in readers:
        reader.join()
    for load in loads.values():
        if isinstance(load, PulsarLoad):
            load.client.close()
    print("checked", json.dumps(counts), flush=True)


main()
