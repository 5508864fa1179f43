"""Writes three messages to the topic "orders" with Pulsar's client."""

from pulsar_connection import connect


def main() -> None:
    client = connect()
    try:
        producer = client.create_producer("orders")
        for number in range(1, 4):
            # send() waits for the receipt, and raises an exception if the write fails.
            producer.send(
                f"order {number}".encode(), partition_key=f"customer-{number}"
            )
        print("wrote 3 records")
    finally:
        client.close()


if __name__ == "__main__":
    main()
