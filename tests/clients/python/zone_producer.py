"""BOOTSTRAP TOPIC: creates a topic with a table, and writes one record to each partition from each zone."""

import sys

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 3

bootstrap, topic = sys.argv[1:]
admin = AdminClient({"bootstrap.servers": bootstrap})
admin.create_topics([NewTopic(topic, PARTITIONS, config={"thetis.table": "raw"})])[topic].result()
for zone in "abc":
    producer = Producer({"bootstrap.servers": bootstrap, "client.id": f"test,zone_id={zone}"})
    for partition in range(PARTITIONS):
        producer.produce(topic, b"value", partition=partition)
    producer.flush()
