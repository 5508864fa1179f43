"""Writes three records to the topic "orders"."""

import sys

from confluent_kafka import KafkaError, Message, Producer
from connection import settings


def main() -> None:
    failures: list[KafkaError] = []

    def on_delivery(error: KafkaError | None, _record: Message) -> None:
        if error is not None:
            failures.append(error)

    producer = Producer(
        {
            **settings(),
            "enable.idempotence": True,
            "delivery.timeout.ms": 30_000,
            # Assigns keys to partitions as the Java client does.
            "partitioner": "murmur2_random",
        }
    )
    for number in range(1, 4):
        key, value = f"customer-{number}", f"order {number}"
        producer.produce("orders", key=key, value=value, on_delivery=on_delivery)
    # produce() only queues a record. flush() waits for the responses.
    # With a timeout, it reports a failed login within a second.
    while producer.flush(1) > 0:
        pass
    if failures:
        sys.exit(f"could not write {len(failures)} records: {failures[0]}")
    print("wrote 3 records")


if __name__ == "__main__":
    main()
