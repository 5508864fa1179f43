"""Kafka and Pulsar clients that use a deployed cluster."""

import json
import threading
import time

import pulsar
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from sandbox import HOME, WAIT_SECONDS, http, until

TOPIC = "numbers"
PULSAR_TOPIC = "messages"
GROUP = "billing"
PARTITIONS = 6
RECORD_BYTES = 500
RECONNECTS = {"reconnect.backoff.max.ms": 500, "log_level": 0}


class Load:
    """Writes numbered records to all partitions in the background."""

    def __init__(self, config: dict[str, str]) -> None:
        self.config = config | RECONNECTS
        self.admin = AdminClient(self.config)
        self.admin.create_topics([NewTopic(TOPIC, PARTITIONS)])[TOPIC].result(WAIT_SECONDS)
        self.producer = Producer(self.config | {"enable.idempotence": True, "message.timeout.ms": 0})
        self.rounds = self.acknowledged = 0
        self.ends = [0] * PARTITIONS
        self.longest_wait = 0.0
        self.committed: int | None = None
        self.errors: list[KafkaError] = []
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self) -> None:
        while not self.is_over.wait(0.05):
            value = str(self.rounds).ljust(RECORD_BYTES)
            for partition in range(PARTITIONS):
                self.producer.produce(TOPIC, value, partition=partition, on_delivery=self.delivered)
            self.rounds += 1
            self.producer.poll(0)

    def delivered(self, error: KafkaError | None, message: Message) -> None:
        if error:
            self.errors.append(error)
        else:
            self.acknowledged += 1
            self.ends[message.partition()] += 1
            self.longest_wait = max(self.longest_wait, message.latency())

    def await_progress(self) -> None:
        sent = self.rounds + 1
        until("each partition takes new records", lambda: self.errors or min(self.ends) > sent)
        assert not self.errors, self.errors[:5]
        print(f"a record waited up to {self.longest_wait:.1f} s")
        self.longest_wait = 0.0

    def leaders(self) -> list[int]:
        partitions = self.producer.list_topics(TOPIC, WAIT_SECONDS).topics[TOPIC].partitions
        return [partition.leader for partition in partitions.values()]

    def commit(self) -> bool:
        self.committed = self.ends[0]
        offsets = ConsumerGroupTopicPartitions(GROUP, [TopicPartition(TOPIC, 0, self.committed)])
        outcome = self.admin.alter_consumer_group_offsets([offsets])[GROUP]
        return not outcome.exception() and not outcome.result().topic_partitions[0].error

    def finish(self) -> None:
        self.is_over.set()
        self.thread.join()
        self.producer.flush(WAIT_SECONDS)
        assert self.acknowledged == self.rounds * PARTITIONS > 0, (self.acknowledged, self.rounds, self.errors[:5])

    def check(self, bootstrap: str) -> None:
        """Each acknowledged record is there once, in its order."""
        reading = {"bootstrap.servers": bootstrap, "group.id": GROUP, "enable.auto.commit": False}
        consumer = Consumer(self.config | reading | {"enable.partition.eof": True, "auto.offset.reset": "earliest"})
        consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
        found: list[list[int]] = [[] for _ in range(PARTITIONS)]
        ended = set()
        while len(ended) < PARTITIONS:
            message = consumer.poll(WAIT_SECONDS)
            assert message is not None, f"only the partitions {ended} were read"
            if not message.error():
                found[message.partition()].append(int(message.value()))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())
        if self.committed is not None:
            assert consumer.committed([TopicPartition(TOPIC, 0)], WAIT_SECONDS)[0].offset == self.committed
        consumer.close()
        assert found == [list(range(self.rounds))] * PARTITIONS, (self.rounds, [len(numbers) for numbers in found])
        print(f"all {self.acknowledged} records are there")


class PulsarLoad:
    """Sends numbered messages in the background, one at a time, for a subscription that reads them at the end."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.client = pulsar_client(url)
        self.client.subscribe(PULSAR_TOPIC, GROUP).close()
        self.producer = self.client.create_producer(PULSAR_TOPIC, send_timeout_millis=0)
        self.acknowledged = 0
        threading.Thread(target=self.write, daemon=True).start()

    def write(self) -> None:
        while True:
            self.producer.send(str(self.acknowledged).encode())
            self.acknowledged += 1
            time.sleep(0.05)

    def await_progress(self) -> None:
        sent = self.acknowledged + 1
        until("Pulsar's producer goes on", lambda: self.acknowledged > sent)

    def check(self) -> None:
        """Without deduplication, a message that was sent again may be there twice."""
        client = pulsar_client(self.url)
        consumer = client.subscribe(PULSAR_TOPIC, GROUP)
        last, count = -1, self.acknowledged
        while last + 1 < count:
            number = int(consumer.receive(WAIT_SECONDS * 1000).data())
            assert number in (last, last + 1), f"{number} follows {last}"
            last = number
        print(f"all {count} messages are there")


def is_whole(admins: list[str]) -> bool:
    """Whether these are all nodes, all are healthy, and each sees every shard in sync on three of them."""
    for admin in admins:
        (code, cluster), (health_code, health) = http(f"http://{admin}/cluster"), http(f"http://{admin}/health")
        (HOME / "state.log").write_text(f"{cluster}\n{health}")
        if (code, health_code) != (200, 200) or json.loads(health)["status"] != "ok":
            return False
        state = json.loads(cluster)
        copies = [shard["copies"] for shard in state["shards"]]
        in_sync = {len({it["node"] for it in each if it["state"] in ("serves", "follows")}) for each in copies}
        if len(state["nodes"]) != len(admins) or in_sync != {3}:
            return False
    return True


def pulsar_client(url: str, **options: object) -> pulsar.Client:
    logger = pulsar.FileLogger(pulsar.LoggerLevel.Warn, str(HOME / "pulsar-client.log"))
    return pulsar.Client(url, operation_timeout_seconds=WAIT_SECONDS, logger=logger, **options)


def subscribe(url: str, **options: object) -> None:
    """Receives a record of the load through Pulsar's protocol, and leaves a subscription with a backlog."""
    client = pulsar_client(url, **options)
    consumer = client.subscribe(TOPIC, "audit", initial_position=pulsar.InitialPosition.Earliest)
    assert int(consumer.receive(WAIT_SECONDS * 1000).data()) == 0
    client.shutdown()
