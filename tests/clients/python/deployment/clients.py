"""Kafka and Pulsar clients that use a deployed cluster."""

import threading

import pulsar
from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from sandbox import WAIT_SECONDS

TOPIC = "orders"
PARTITIONS = 6
RECORD_BYTES = 500
RECONNECTS = {"reconnect.backoff.max.ms": 500, "log_level": 0}


class Load:
    """Writes numbered records to all partitions in the background."""

    def __init__(self, config: dict[str, str]) -> None:
        self.config = config | RECONNECTS
        admin = AdminClient(self.config)
        admin.create_topics([NewTopic(TOPIC, PARTITIONS)])[TOPIC].result(WAIT_SECONDS)
        self.producer = Producer(self.config | {"enable.idempotence": True})
        self.rounds = self.acknowledged = 0
        self.errors: list[KafkaError] = []
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self) -> None:
        while not self.is_over.wait(0.02):
            value = str(self.rounds).ljust(RECORD_BYTES)
            for partition in range(PARTITIONS):
                self.producer.produce(TOPIC, value, partition=partition, on_delivery=self.delivered)
            self.rounds += 1
            self.producer.poll(0)

    def delivered(self, error: KafkaError | None, _message: Message) -> None:
        if error:
            self.errors.append(error)
        else:
            self.acknowledged += 1

    def finish(self) -> None:
        self.is_over.set()
        self.thread.join()
        self.producer.flush(WAIT_SECONDS)
        assert self.acknowledged == self.rounds * PARTITIONS > 0, (self.acknowledged, self.rounds, self.errors[:5])

    def check(self, bootstrap: str) -> None:
        """Each acknowledged record is there once, in its order."""
        reading = {"bootstrap.servers": bootstrap, "group.id": "check", "enable.auto.commit": False}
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
        consumer.close()
        assert found == [list(range(self.rounds))] * PARTITIONS, (self.rounds, [len(numbers) for numbers in found])
        print(f"all {self.acknowledged} records are there")


def subscribe(url: str, **options: object) -> None:
    """Receives a record of the load through Pulsar's protocol, and leaves a subscription with a backlog."""
    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    client = pulsar.Client(url, operation_timeout_seconds=WAIT_SECONDS, logger=logger, **options)
    consumer = client.subscribe(TOPIC, "audit", initial_position=pulsar.InitialPosition.Earliest)
    assert int(consumer.receive(WAIT_SECONDS * 1000).data()) == 0
    client.shutdown()
