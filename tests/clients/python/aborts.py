"""Aborts transactions of one record each while a consumer of committed records reads the topic, then commits one and leaves
one open. Prints the values that the consumer got; judges nothing."""

import json
import sys
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition

PATIENCE = 60
ABORTED = 60
# How long each transaction is open before it is aborted.
OPEN_MS = [0, 1, 5, 20, 100]

server, topic = sys.argv[1:]
producer = Producer({"bootstrap.servers": server, "transactional.id": "aborts"})
producer.init_transactions(PATIENCE)
consumer = Consumer(
    {"bootstrap.servers": server, "group.id": "aborts", "isolation.level": "read_committed", "fetch.wait.max.ms": 10}
)
consumer.assign([TopicPartition(topic, 0, 0)])


def abort():
    for number in range(ABORTED):
        producer.begin_transaction()
        producer.produce(topic, f"aborted {number}", partition=0)
        producer.flush(PATIENCE)
        time.sleep(OPEN_MS[number % len(OPEN_MS)] / 1000)
        producer.abort_transaction(PATIENCE)
    producer.begin_transaction()
    producer.produce(topic, "committed", partition=0)
    producer.commit_transaction(PATIENCE)


writer = threading.Thread(target=abort)
writer.start()
values = []
while "committed" not in values:
    message = consumer.poll(PATIENCE)
    if message is None:
        sys.exit("the committed record did not come")
    if message.error():
        sys.exit(str(message.error()))
    values.append(message.value().decode())
writer.join()
producer.begin_transaction()
producer.produce(topic, "open", partition=0)
producer.flush(PATIENCE)
print(json.dumps(values))
