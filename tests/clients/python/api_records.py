"""The part of Kafka's and Pulsar's clients in `api/records.rs`. Fails by an assertion.

    api_records.py KAFKA_ADDRESS PULSAR_ADDRESS

Prints `open` while a transaction is open, and commits it after a line on stdin."""

import sys

import pulsar
from confluent_kafka import Consumer, Producer, TopicPartition

import pulsar_wire as wire
from pulsar_wire import PATIENCE_S

kafka, address = sys.argv[1:]
server = {"bootstrap.servers": kafka}
# Makes compression worth its while.
PADDING = b" " * 500


def read_appended(client: pulsar.Client) -> None:
    consumer = Consumer(server | {"group.id": "g", "enable.auto.commit": False})
    consumer.assign([TopicPartition("mixed", 0, 0)])
    found = [(it.key(), it.value(), it.headers(), it.timestamp()[1]) for it in consumer.consume(2, PATIENCE_S)]
    assert found == [(b"k", b"9007199254740993", [("h", b"v")], 1000), (None, b"\xff\x00z", None, 2000)], found
    consumer.close()
    first = client.create_reader("mixed", pulsar.MessageId.earliest).read_next(PATIENCE_S * 1_000)
    fields = first.partition_key(), first.data(), first.properties(), first.event_timestamp()
    assert fields == ("k", b"9007199254740993", {"h": "v"}, 1000), fields


def write_compressed(client: pulsar.Client) -> None:
    producer = Producer(server | {"compression.type": "zstd", "enable.idempotence": True, "partitioner": "murmur2"})
    producer.produce("mixed", b"Kafka" + PADDING, key="needle")
    for number in range(20):
        producer.produce("keyed", "second", key=f"key-{number}")
    assert producer.flush(PATIENCE_S) == 0
    writer = client.create_producer("mixed", compression_type=pulsar.CompressionType.LZ4, batching_enabled=True)
    writer.send(b"Pulsar" + PADDING, partition_key="p", properties={"trace": "a needle"})


def write_transactions() -> None:
    writer = wire.Producer(address, "mixed")
    coordinator = wire.Connection(
        wire.owner(address, "persistent://pulsar/system/transaction_coordinator_assign-partition-0")
    )
    transaction = coordinator.begin()
    writer.send("aborted needle", transaction)
    coordinator.end(transaction, aborts=True)
    producer = Producer(server | {"transactional.id": "t", "transaction.timeout.ms": 600_000})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    producer.produce("mixed", "aborted needle")
    assert producer.flush(PATIENCE_S) == 0
    producer.abort_transaction(PATIENCE_S)
    producer.begin_transaction()
    producer.produce("mixed", "late needle")
    assert producer.flush(PATIENCE_S) == 0
    print("open", flush=True)
    input()
    producer.commit_transaction(PATIENCE_S)


client = pulsar.Client(f"pulsar://{address}", logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
read_appended(client)
write_compressed(client)
exclusive = client.create_producer("large", access_mode=pulsar.ProducerAccessMode.Exclusive)
write_transactions()
exclusive.close()
client.close()
