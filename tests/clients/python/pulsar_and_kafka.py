"""One topic through two protocols: what Pulsar's client sends, a Kafka consumer gets, and the other way round.

    pulsar_and_kafka.py PULSAR KAFKA write    writes through both and reads everything through both
    pulsar_and_kafka.py PULSAR KAFKA read     reads what a subscription has left after a restart

Prints a line of JSON for each question; judges nothing."""

import json
import sys

import pulsar
from confluent_kafka import Consumer, Producer, TopicPartition

PATIENCE_MS = 60_000
BATCH = 100

url, kafka, act = sys.argv[1:]
client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))


def said(**what):
    print(json.dumps(what), flush=True)


def through_kafka(topic, count):
    consumer = Consumer({"bootstrap.servers": kafka, "group.id": "readers", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    records = consumer.consume(count, PATIENCE_MS / 1000)
    while len(records) < count:
        records += consumer.consume(count - len(records), PATIENCE_MS / 1000)
    consumer.close()
    return [
        [
            record.offset(),
            record.key().decode(),
            record.value().decode(),
            dict(record.headers() or []).get("n", b"").decode(),
            record.timestamp()[1],
        ]
        for record in records
    ]


def through_pulsar(topic, count):
    reader = client.create_reader(topic, pulsar.MessageId.earliest)
    found = []
    for _ in range(count):
        message = reader.read_next(PATIENCE_MS)
        place = message.message_id()
        offset = place.entry_id() + max(place.batch_index(), 0)
        properties = message.properties()
        found.append(
            [
                offset,
                message.partition_key(),
                message.data().decode(),
                properties.get("n", ""),
                message.event_timestamp(),
            ]
        )
    said(more=reader.has_message_available())
    reader.close()
    return found


def write_with_pulsar(topic, codec):
    producer = client.create_producer(
        topic,
        compression_type=codec,
        batching_enabled=True,
        batching_max_messages=BATCH,
        batching_max_publish_delay_ms=1000,
    )
    for n in range(BATCH):
        producer.send_async(
            f"pulsar {n}".encode(),
            None,
            partition_key=f"k{n}",
            properties={"n": str(n)},
            event_timestamp=1_700_000_000_000 + n,
        )
    producer.flush()
    producer.close()


def write_with_kafka(topic, codec):
    producer = Producer({"bootstrap.servers": kafka, "compression.type": codec, "linger.ms": 100})
    for n in range(BATCH):
        producer.produce(
            topic,
            f"kafka {n}".encode(),
            f"k{n}".encode(),
            0,
            timestamp=1_700_000_000_000 + n,
            headers={"n": str(n)},
        )
    producer.flush()


if act == "write":
    codecs = [
        (pulsar.CompressionType.NONE, "none"),
        (pulsar.CompressionType.LZ4, "lz4"),
        (pulsar.CompressionType.ZLib, "gzip"),
        (pulsar.CompressionType.ZSTD, "zstd"),
        (pulsar.CompressionType.SNAPPY, "snappy"),
    ]
    subscription = client.subscribe("both", "left", pulsar.ConsumerType.Shared, batch_index_ack_enabled=True)
    for pulsar_codec, kafka_codec in codecs:
        write_with_pulsar("both", pulsar_codec)
        write_with_kafka("both", kafka_codec)
    total = 2 * BATCH * len(codecs)
    said(kafka=through_kafka("both", total))
    said(pulsar=through_pulsar("both", total))
    # All but every tenth are acknowledged, each with an answer.
    for n in range(total):
        message = subscription.receive(PATIENCE_MS)
        if n % 10:
            subscription.acknowledge(message)
    subscription.close()
else:
    subscription = client.subscribe("both", "left", pulsar.ConsumerType.Shared, batch_index_ack_enabled=True)
    left = []
    try:
        while True:
            left.append(subscription.receive(2_000).data().decode())
    except pulsar.Timeout:
        said(left=left)
client.close()
