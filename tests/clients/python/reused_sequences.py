"""Aborts a transaction whose last batch has timed out, but is stored: reused_sequences.py SERVER PROCESS TOPIC.

librdkafka then gives that batch's sequence numbers to the next one. Prints the committed values."""

import json
import os
import signal
import sys
import threading

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

PATIENCE = 60

server, node, topic = sys.argv[1], int(sys.argv[2]), sys.argv[3]
timed_out = threading.Event()
settings = {"bootstrap.servers": server, "transactional.id": topic, "linger.ms": 100}
producer = Producer(settings | {"socket.timeout.ms": 2000, "error_cb": lambda _: timed_out.set()})
producer.init_transactions(PATIENCE)


def write(*values):
    for value in values:
        producer.produce(topic, value, partition=0)


def abort_unanswered(*values):
    producer.begin_transaction()
    write("aborted")
    producer.flush(PATIENCE)
    os.kill(node, signal.SIGSTOP)
    timed_out.clear()
    write(*values)
    while not timed_out.is_set():
        producer.poll(0.1)
    # It drops the batch, which waits to be sent again. Only then may the node read the first request.
    while len(producer):
        try:
            producer.abort_transaction(0.1)
        except KafkaException as failure:
            assert failure.args[0].retriable(), failure
        producer.poll(0)
    os.kill(node, signal.SIGCONT)
    producer.abort_transaction(PATIENCE)


def commit(*values):
    while True:
        producer.begin_transaction()
        try:
            write(*values)
            return producer.commit_transaction(PATIENCE)
        except KafkaException as failure:
            assert failure.args[0].txn_requires_abort(), failure
            producer.abort_transaction(PATIENCE)


abort_unanswered("aborted", "aborted")
commit("as", "many")
abort_unanswered("aborted", "aborted")
commit("fewer")
commit("last")

consumer = Consumer({"bootstrap.servers": server, "group.id": topic, "isolation.level": "read_committed"})
consumer.assign([TopicPartition(topic, 0, 0)])
values = []
while "last" not in values:
    message = consumer.poll(PATIENCE)
    assert message is not None, f"only {values} were stored"
    values.append(message.value().decode())
print(json.dumps(values))
