"""Uses what nodes ask of each other for Kafka and Pulsar, on topics that are spread over all of them.

one_port.py KAFKA PULSAR HTTP...
"""

import json
import sys
import urllib.request

import pulsar
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 6
WAIT_S = 120

kafka, service, *admins = sys.argv[1:]
server = {"bootstrap.servers": kafka}
admin = AdminClient(server)
admin.create_topics([NewTopic("spread", PARTITIONS)])["spread"].result(WAIT_S)

# The coordinator is on one node, and sends its markers to all three.
producer = Producer(server | {"transactional.id": "writer"})
producer.init_transactions(WAIT_S)
for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)]:
    producer.begin_transaction()
    for partition in range(PARTITIONS):
        producer.produce("spread", value, partition=partition)
    producer.flush(WAIT_S)
    end(WAIT_S)
partitions = admin.list_topics("spread", WAIT_S).topics["spread"].partitions.values()
assert len({it.leader for it in partitions}) == 3, partitions

consumer = Consumer(server | {"group.id": "readers", "isolation.level": "read_committed"})
consumer.assign([TopicPartition("spread", partition, 0) for partition in range(PARTITIONS)])
read = [record.value() for record in consumer.consume(PARTITIONS, WAIT_S)]
assert read == [b"committed"] * PARTITIONS, read
consumer.close()

client = pulsar.Client(service, operation_timeout_seconds=WAIT_S, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
subscriber = client.subscribe("spread", "all", initial_position=pulsar.InitialPosition.Earliest)
read = [subscriber.receive(WAIT_S * 1000).data() for _ in range(PARTITIONS)]
assert read == [b"committed"] * PARTITIONS, read

# Each node collects these from the two others.
direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
for http in admins:
    url = f"http://{http}/admin/v2/persistent/public/default/spread/partitioned-stats"
    stats = json.load(direct.open(url, timeout=WAIT_S))
    assert len(stats["partitions"]) == PARTITIONS, stats
    assert all("all" in it["subscriptions"] for it in stats["partitions"].values()), stats
client.close()
