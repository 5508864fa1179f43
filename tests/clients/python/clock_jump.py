"""What clients see while the clock of one of three nodes is wrong: clock_jump.py KAFKA PULSAR PULSAR_OF_THAT_NODE.

Reads the name of a step from each line of its input, and prints `done` after each."""

import sys
from types import SimpleNamespace

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import pulsar_wire as wire
from released import expect
from released_common import WAIT_S, eventually
from released_protocols import group_member, kafka_settings, read, results, send
from released_pulsar import connected

NODE = SimpleNamespace(kafka=sys.argv[1], pulsar=sys.argv[2])
# One on each node.
PARTITIONS = range(3)
HOUR_MS = 3_600_000
admin, producer = AdminClient(kafka_settings(NODE)), Producer(kafka_settings(NODE))
kept = SimpleNamespace(transactions=[])


def everywhere(value):
    return [(partition, None, value) for partition in PARTITIONS]


def values(topic):
    return [[value for *_, value in records] for records in read(NODE, topic, PARTITIONS)]


def errors():
    """What the partitions say to a record with the right time."""
    found = []
    for partition in PARTITIONS:
        producer.produce("probe", "now", partition=partition, on_delivery=lambda error, _: found.append(error))
    expect(producer.flush(WAIT_S), 0, "records without a response")
    return [error.name() for error in found if error]


def fill():
    topics = {"kept": {"retention.ms": str(HOUR_MS)}, "brief": {"retention.ms": "1"}, "probe": {}, "events": {}}
    results(admin.create_topics([NewTopic(name, len(PARTITIONS), config=it) for name, it in topics.items()]))
    send(producer, "kept", everywhere("before"))
    # Their coordinators are on all three nodes.
    for number in PARTITIONS:
        settings = {"transactional.id": f"open-{number}", "transaction.timeout.ms": HOUR_MS // 4}
        transactional = Producer(kafka_settings(NODE, **settings))
        transactional.init_transactions(WAIT_S)
        transactional.begin_transaction()
        send(transactional, "kept", everywhere("open"))
        kept.transactions.append(transactional)
    kept.pulsar = wire.Connection(NODE.pulsar).begin(HOUR_MS // 4)
    connected(wire.Producer, NODE, "events-partition-0").send("open", kept.pulsar)


def ahead():
    # Twice, because the round of retention that deletes the first may have passed `kept` before the jump.
    for _ in range(2):
        send(producer, "brief", everywhere("brief"))
        reader = group_member(NODE, "watermarks")

        def is_empty(partition, reader=reader):
            low, high = reader.get_watermark_offsets(TopicPartition("brief", partition), WAIT_S)
            return low == high

        eventually("retention goes on", lambda: all(map(is_empty, PARTITIONS)))
        reader.close()
    for transactional in kept.transactions:
        transactional.commit_transaction(WAIT_S)
    wanted = [["before", "open", "open", "open"]] * len(PARTITIONS)
    eventually("no record is deleted and no transaction aborted", lambda: values("kept") == wanted)

    wire.Connection(sys.argv[3]).end(kept.pulsar)
    connected(wire.Producer, NODE, "events-partition-0").send("later")
    expect(connected(wire.Consumer, NODE, "events-partition-0").values(2), ["open", "later"], "the subscription")


def behind():
    expect(errors(), [], "refused records")


def right():
    eventually("all partitions take records", lambda: not errors())
    expect(values("kept"), [["before", "open", "open", "open"]] * len(PARTITIONS), "the records")


STEPS = {step.__name__: step for step in [fill, ahead, behind, right]}
for line in sys.stdin:
    STEPS[line.strip()]()
    print("done", flush=True)
