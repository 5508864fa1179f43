"""What Pulsar's client sees of Kafka's transactions: pulsar_committed.py PULSAR KAFKA

Prints a line of JSON for each question; judges nothing."""

import json
import sys

import pulsar
from confluent_kafka import Producer

PATIENCE_MS = 60_000

url, kafka = sys.argv[1:]
client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
reader = client.create_reader("decided", pulsar.MessageId.earliest)
producer = Producer({"bootstrap.servers": kafka, "transactional.id": "decides"})
producer.init_transactions()
for value in ["aborted", "first", "aborted", "second", "aborted"]:
    producer.begin_transaction()
    producer.produce("decided", value, partition=0)
    producer.flush()
    if value == "aborted":
        producer.abort_transaction()
    else:
        producer.commit_transaction()
print(json.dumps({"read": [reader.read_next(PATIENCE_MS).data().decode() for _ in range(2)]}))
print(json.dumps({"more": reader.has_message_available()}))
client.close()
