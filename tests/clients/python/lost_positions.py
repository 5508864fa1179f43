"""Readers whose only position is damaged get their backlog once it is restored: lost_positions.py BOOTSTRAP PULSAR_URL.

It prints `kill` to have the positions damaged, and again to have them restored."""

import json
import sys

import pulsar
from confluent_kafka import Consumer, Producer, TopicPartition

from programs.waiting import PATIENCE_S, eventually, same

NAME = "fragile"


def kill():
    print("kill", flush=True)
    input()


def subscribe():
    client = pulsar.Client(sys.argv[2], logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
    return client, client.subscribe("orders", NAME)


def group(settings):
    return Consumer({"bootstrap.servers": sys.argv[1], "group.id": NAME} | settings)


consumer = group({})
consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
consumer.close()
subscribe()[0].close()
producer = Producer({"bootstrap.servers": sys.argv[1]})
producer.produce("orders", b"backlog")
same(producer.flush(PATIENCE_S), 0)
kill()

try:
    subscribe()
    raise AssertionError("the subscription was created anew")
except pulsar.NotAllowedError:
    pass
statistics = []
consumer = group({"statistics.interval.ms": 100, "stats_cb": statistics.append})
consumer.assign([TopicPartition("orders", 0)])


def offset_fetches():
    same(consumer.poll(0.1), None)
    brokers = json.loads(statistics[-1])["brokers"].values() if statistics else []
    return sum(it["req"]["OffsetFetch"] for it in brokers)


eventually("the consumer has asked again and again", lambda: offset_fetches() > 3)
consumer.close()
kill()

consumer = group({})
consumer.assign([TopicPartition("orders", 0)])
same(consumer.poll(PATIENCE_S).value(), b"backlog")
consumer.close()
client, subscription = subscribe()
same(subscription.receive(PATIENCE_S * 1_000).data(), b"backlog")
client.close()
