"""console_data.py KAFKA PULSAR MARKUP: what the console's test looks at. MARKUP is in every name that can have it.

Says `ready`, and keeps its connections and one transaction open until its input ends.
"""

import sys

import pulsar
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

LARGE_BYTES = 50_000_000
NUMBERS = '{"id":18446744073709551615,"price":1.10,"note":"a, {b}"}'
# The first integer that a double cannot hold.
INEXACT = 2**53 + 1
COMMIT_ATTEMPTS = 10


def write(settings: dict[str, str], markup: str) -> None:
    """Fills `orders` with 120 records, and `large` with one."""
    producer = Producer(settings | {"enable.idempotence": True, "message.max.bytes": 2 * LARGE_BYTES})
    producer.produce("orders", f"value {markup}", f"key {markup}", headers={f"name {markup}": f"header {markup}"})
    producer.produce("orders", NUMBERS)
    producer.produce("orders", b"\x00\xff\x10")
    for number in range(3, 120):
        producer.produce("orders", f"parcel {number}.")
    producer.produce("large", b"x" * LARGE_BYTES)
    producer.flush()


def commit(settings: dict[str, str], group: str, offset: int) -> None:
    """Leaves a group without members at an offset of `orders`."""
    consumer = Consumer(settings | {"group.id": group})
    for attempts_left in reversed(range(COMMIT_ATTEMPTS)):
        try:
            consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)
            break
        except KafkaException:
            if not attempts_left:
                raise
            consumer.poll(1)
    consumer.close()


def main(kafka: str, pulsar_address: str, markup: str) -> None:
    settings = {"bootstrap.servers": kafka, "client.id": f"client {markup}"}
    write(settings, markup)
    commit(settings, f"group {markup}", 20)
    commit(settings, "far-ahead", INEXACT)

    producer = Producer(settings | {"transactional.id": f"transaction {markup}", "transaction.timeout.ms": 900_000})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("payments", "undecided")
    producer.flush()

    client = pulsar.Client(f"pulsar://{pulsar_address}", logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
    consumer = client.subscribe("orders", "shipping", consumer_name=f"consumer {markup}")
    print("ready")
    sys.stdin.read()
    consumer.close()
    client.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
