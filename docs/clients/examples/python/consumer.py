"""Prints the records of the topic "orders" as a member of the group "billing", until Ctrl-C."""

import signal
import sys
import threading

from confluent_kafka import Consumer, KafkaError, KafkaException
from connection import settings

DENIED = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED)


def text(data: bytes | None) -> str:
    return (data or b"").decode(errors="replace")


def main() -> None:
    stopping = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopping.set())

    consumer = Consumer(
        {
            **settings(),
            "group.id": "billing",
            "auto.offset.reset": "earliest",
            # The client commits only the offsets that store_offsets() has stored.
            "enable.auto.offset.store": False,
        }
    )
    try:
        consumer.subscribe(["orders"])
        while not stopping.is_set():
            record = consumer.poll(0.5)
            if record is None:
                continue
            if error := record.error():
                if error.fatal() or error.code() in DENIED:
                    raise KafkaException(error)
                print(f"will retry: {error}", file=sys.stderr)
                continue
            print(f"{text(record.key())}: {text(record.value())}", flush=True)
            consumer.store_offsets(record)
    finally:
        # Commits the stored offsets and leaves the group.
        consumer.close()


if __name__ == "__main__":
    main()
