"""The librdkafka producer of `bench object`, with its defaults or with idempotence. Arguments and output are those of object/Sender.java."""

import collections
import json
import os
import select
import sys
import time
from functools import partial

import confluent_kafka

REPORT_EVERY_S = 0.25
FAILED = -1


def main() -> None:
    client, address, topic = sys.argv[1:4]
    rate, record_bytes, is_keyed = map(int, sys.argv[4:])
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": address, "log_level": 3, "enable.idempotence": client == "idempotent"}
    )
    producer.list_topics(topic)
    waits_ms: collections.Counter[int] = collections.Counter()

    def settled(due: float, error: object, _: object) -> None:
        waits_ms[FAILED if error else int(1000 * (time.monotonic() - due))] += 1

    def report() -> None:
        print(json.dumps(waits_ms), flush=True)
        waits_ms.clear()

    value, sent, began = os.urandom(record_bytes), 0, time.monotonic()
    while not select.select([sys.stdin], [], [], 0)[0]:
        until = time.monotonic() + REPORT_EVERY_S
        while (now := time.monotonic()) < until:
            due = began + sent / rate if rate else now
            if due > now:
                producer.poll(0.001)
                continue
            try:
                producer.produce(topic, value, str(sent) if is_keyed else None, on_delivery=partial(settled, due))
                sent += 1
            except BufferError:
                producer.poll(0.001)
        producer.poll(0)
        report()
    producer.flush()
    report()


if __name__ == "__main__":
    main()
