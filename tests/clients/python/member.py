"""One member of a consumer group, with confluent-kafka.

Says `assigned P,P,..` after each change of its partitions, `record P O V` for each record, and, when told
`commit` on standard input, commits what it has shown since the last time and says `committed P:O,P:O,..`, or
`refused` when a rebalance came between. Told `leave`, it commits, leaves the group and ends.
"""

import argparse
import queue
import sys
import threading

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

parser = argparse.ArgumentParser()
parser.add_argument("--bootstrap", required=True)
parser.add_argument("--topic", required=True)
parser.add_argument("--group", required=True)
parser.add_argument("--protocol", default="classic", help="classic or consumer")
parser.add_argument("--assignor", default="range,roundrobin", help="of the classic protocol")
arguments = parser.parse_args()

orders = queue.SimpleQueue()
threading.Thread(target=lambda: [orders.put(line.strip()) for line in sys.stdin], daemon=True).start()

# What a commit is told that comes while others join or leave.
REBALANCING = {
    KafkaError.REBALANCE_IN_PROGRESS,
    KafkaError.ILLEGAL_GENERATION,
    KafkaError.UNKNOWN_MEMBER_ID,
    KafkaError.STALE_MEMBER_EPOCH,
}

shown = {}
held = set()


def commit(consumer):
    if not shown:
        print("committed")
        return
    wanted = [TopicPartition(arguments.topic, p, o) for p, o in sorted(shown.items())]
    try:
        done = consumer.commit(offsets=wanted, asynchronous=False)
    except KafkaException as refusal:
        if refusal.args[0].code() not in REBALANCING:
            raise
        print("refused", refusal)
        return
    failed = [str(partition) for partition in done if partition.error]
    if failed:
        sys.exit(f"not committed: {failed}")
    shown.clear()
    print("committed", ",".join(f"{p.partition}:{p.offset}" for p in done))


def assigned(_consumer, partitions):
    held.update(p.partition for p in partitions)
    print("assigned", ",".join(map(str, sorted(held))))


def revoked(consumer, partitions):
    # What was shown belongs to this member until now; afterwards others will start from it.
    commit(consumer)
    lost(consumer, partitions)


def lost(_consumer, partitions):
    shown.clear()
    # In the consumer protocol a member keeps the others.
    held.difference_update(p.partition for p in partitions)


# In the consumer protocol these are the server's to say.
classic = {
    "session.timeout.ms": 10_000,
    "heartbeat.interval.ms": 500,
    "partition.assignment.strategy": arguments.assignor,
}
consumer = Consumer(
    {
        "bootstrap.servers": arguments.bootstrap,
        "group.id": arguments.group,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "group.protocol": arguments.protocol,
        **(classic if arguments.protocol == "classic" else {}),
        "reconnect.backoff.max.ms": 500,
        "topic.metadata.refresh.interval.ms": 1_000,
    }
)
consumer.subscribe([arguments.topic], on_assign=assigned, on_revoke=revoked, on_lost=lost)
while True:
    message = consumer.poll(0.1)
    if message is not None:
        if message.error():
            print("# error", message.error())
        else:
            print("record", message.partition(), message.offset(), message.value().decode())
            shown[message.partition()] = message.offset() + 1
    while not orders.empty():
        order = orders.get()
        if order == "commit":
            commit(consumer)
        elif order == "leave":
            # Closing revokes, and revoking commits.
            consumer.close()
            print("left")
            sys.exit(0)
        else:
            sys.exit(f"unknown order {order!r}")
