"""Sends one small record after another, each in a request of its own, until it is killed.
Usage: hammer.py ADDRESS TOPIC [CLIENT_ID]. An address with `pulsar://` selects Pulsar's client, any other Kafka's."""

import sys
import time
from collections.abc import Callable

import pulsar
from confluent_kafka import Producer

PAUSE_S = 0.005


def repeat(send: Callable[[], object]) -> None:
    send()
    print("sending", flush=True)
    while True:
        time.sleep(PAUSE_S)
        send()


def with_kafka(address: str, topic: str, client_id: str) -> None:
    producer = Producer({"bootstrap.servers": address, "client.id": client_id, "sticky.partitioning.linger.ms": 0})

    def send() -> None:
        producer.produce(topic, b"x")
        producer.flush()

    repeat(send)


def with_pulsar(address: str, topic: str) -> None:
    client = pulsar.Client(address, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
    producer = client.create_producer(topic, send_timeout_millis=0)
    repeat(lambda: producer.send(b"x"))


if sys.argv[1].startswith("pulsar://"):
    with_pulsar(*sys.argv[1:])
else:
    with_kafka(*sys.argv[1:])
