"""A producer of librdkafka commits offsets in a transaction before and after a restart: offsets_after_restart.py BOOTSTRAP"""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition

SETTINGS = {"bootstrap.servers": sys.argv[1], "reconnect.backoff.max.ms": 200, "log_level": 0}
consumer = Consumer(SETTINGS | {"group.id": "copier"})
producer = Producer(SETTINGS | {"transactional.id": "copier"})


def transact(offset):
    producer.begin_transaction()
    producer.produce("copied", b"a record", partition=0)
    # All connections are open after this, so none that opens can end a hang.
    producer.flush()
    producer.send_offsets_to_transaction([TopicPartition("copied", 0, offset)], consumer.consumer_group_metadata())
    producer.commit_transaction()
    print("committed", flush=True)


producer.init_transactions()
transact(1)
sys.stdin.readline()
transact(2)
