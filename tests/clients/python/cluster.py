"""Writes numbered records to a topic as long as it is told to, with the idempotent producer of confluent-kafka, and
then reads everything back through other nodes. Prints what was acknowledged and what was found; judges nothing."""

import argparse
import json
import sys
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

PATIENCE = 120


def produce(bootstrap: str, topic: str, partitions: int, profile: str, size: int) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    config = {"thetis.profile": profile}
    admin.create_topics([NewTopic(topic, num_partitions=partitions, config=config)])[topic].result(PATIENCE)
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": True,
            "linger.ms": 5,
            "message.timeout.ms": PATIENCE * 1000,
            # What a stopped node does not answer is sent again only then.
            "socket.timeout.ms": 5000,
        }
    )
    acknowledged = [0] * partitions
    failures: list[str] = []

    def delivered(error: object, message: object) -> None:
        if error is not None:
            failures.append(str(error))
            return
        acknowledged[message.partition()] += 1

    over = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.readline(), over.set()), daemon=True).start()
    number = 0
    print("writing", flush=True)
    while not over.is_set():
        for partition in range(partitions):
            value = str(number).ljust(4 * size // (partition + 4))
            producer.produce(topic, value, partition=partition, on_delivery=delivered)
        number += 1
        producer.poll(0)
        time.sleep(0.1 if size else 0.01)
    left = producer.flush(PATIENCE)
    wrote = {"acknowledged": acknowledged, "failures": failures[:5], "left": left}
    print("wrote", json.dumps(wrote), flush=True)


def consume(bootstrap: str, topic: str, partitions: int) -> None:
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": f"{topic}-readers",
            "auto.offset.reset": "earliest",
            "enable.partition.eof": True,
        }
    )
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
    found: list[list[int]] = [[] for _ in range(partitions)]
    ended: set[int] = set()
    while len(ended) < partitions:
        message = consumer.poll(PATIENCE)
        if message is None:
            sys.exit("no answer")
        if message.error():
            ended.add(message.partition())
        else:
            found[message.partition()].append(int(message.value()))
    consumer.commit(
        offsets=[TopicPartition(topic, partition, len(numbers)) for partition, numbers in enumerate(found)],
        asynchronous=False,
    )
    consumer.close()
    in_order = [numbers == list(range(len(numbers))) for numbers in found]
    print("read", json.dumps({"counts": [len(numbers) for numbers in found], "in_order": in_order}), flush=True)


def main() -> None:
    arguments = argparse.ArgumentParser()
    arguments.add_argument("what", choices=["produce", "consume"])
    arguments.add_argument("--bootstrap", required=True)
    arguments.add_argument("--topic", required=True)
    arguments.add_argument("--partitions", type=int, default=6)
    arguments.add_argument("--profile", default="WAL_ONLY")
    arguments.add_argument("--bytes", type=int, default=0, help="of a record of partition 0; later ones get fewer")
    options = arguments.parse_args()
    if options.what == "produce":
        produce(options.bootstrap, options.topic, options.partitions, options.profile, options.bytes)
    else:
        consume(options.bootstrap, options.topic, options.partitions)


main()
