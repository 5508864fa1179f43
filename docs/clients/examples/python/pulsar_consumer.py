"""Prints the messages of the topic "orders" through the subscription "billing", until Ctrl-C."""

import signal
import threading

import pulsar
from pulsar_connection import connect


def main() -> None:
    stopping = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopping.set())

    client = connect()
    try:
        consumer = client.subscribe(
            "orders",
            "billing",
            consumer_type=pulsar.ConsumerType.Failover,
            initial_position=pulsar.InitialPosition.Earliest,
        )
        while not stopping.is_set():
            try:
                message = consumer.receive(timeout_millis=500)
            except pulsar.Timeout:
                continue
            value = message.data().decode(errors="replace")
            print(f"{message.partition_key()}: {value}", flush=True)
            consumer.acknowledge(message)
        # Sends the pending acknowledgements.
        consumer.close()
    finally:
        client.close()


if __name__ == "__main__":
    main()
