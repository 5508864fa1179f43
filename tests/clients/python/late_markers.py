"""Commits a transaction over the partitions of a new topic, freezes the process of its coordinator at once, opens the next
transaction, lets the coordinator go on, aborts, and commits a third. Prints how many records of each a consumer of committed
records got; judges nothing. Arguments: the topic, and `address=process id` for each node."""

import json
import os
import signal
import socket
import struct
import sys
from collections import Counter

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

WAIT_SECONDS = 120
ID = "late-markers"
# So many that the coordinator is still writing markers when it is frozen.
PARTITIONS = 120


def coordinator(address):
    """Asks by FindCoordinator, version 1, for which the client has no call. None while there is none."""
    request = struct.pack(">hhihh", 10, 1, 0, -1, len(ID)) + ID.encode() + b"\1"
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), WAIT_SECONDS) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        stream = connection.makefile("rb")
        _, _, _, code, message_bytes = struct.unpack(">iiihh", stream.read(16))
        stream.read(max(message_bytes, 0))
        _, host_bytes = struct.unpack(">ih", stream.read(6))
        return None if code else f"{stream.read(host_bytes).decode()}:{struct.unpack('>i', stream.read(4))[0]}"


topic, *nodes = sys.argv[1:]
processes = dict(node.split("=") for node in nodes)
while (frozen_address := coordinator(next(iter(processes)))) is None:
    pass
frozen = int(processes.pop(frozen_address))
others = list(processes)
settings = {"bootstrap.servers": ",".join(others), "socket.timeout.ms": 3000, "log_level": 0}
admin = AdminClient(settings)
admin.create_topics([NewTopic(topic, PARTITIONS)], request_timeout=WAIT_SECONDS)[topic].result()
producer = Producer(settings | {"transactional.id": ID, "transaction.timeout.ms": 600_000})
producer.init_transactions(WAIT_SECONDS)
metadata = producer.list_topics(topic, WAIT_SECONDS)
addresses = {id: f"{node.host}:{node.port}" for id, node in metadata.brokers.items()}
partitions = [it.id for it in metadata.topics[topic].partitions.values() if addresses[it.leader] != frozen_address]


def write(value):
    producer.begin_transaction()
    for partition in partitions:
        producer.produce(topic, value, partition=partition)
    if producer.flush(WAIT_SECONDS):
        sys.exit(f"the records '{value}' were not acknowledged")


write("first")
producer.commit_transaction(WAIT_SECONDS)
os.kill(frozen, signal.SIGSTOP)
try:
    write("aborted")
finally:
    os.kill(frozen, signal.SIGCONT)
print("resumed", flush=True)
# The test says when the node has caught up.
sys.stdin.readline()
producer.abort_transaction(WAIT_SECONDS)
write("last")
producer.commit_transaction(WAIT_SECONDS)

consumer = Consumer(settings | {"group.id": ID, "isolation.level": "read_committed", "enable.auto.commit": False})
consumer.assign([TopicPartition(topic, partition, 0) for partition in partitions])
counts = Counter()
while counts["last"] < len(partitions):
    message = consumer.poll(WAIT_SECONDS)
    if message is None:
        sys.exit(f"the last records did not come: {counts}")
    if not message.error():
        counts[message.value().decode()] += 1
print(json.dumps({"partitions": len(partitions), "read": counts}))
