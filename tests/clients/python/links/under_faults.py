"""Three brokers of Apache Kafka under load, with compaction, transactions and deleted records. Nodes of both sides are
killed and partitions move. Then both sides have the same records."""

import itertools
import threading
import time
from functools import partial

import kafka
from confluent_kafka import KafkaException, Producer

from programs.kafka import Kafka
from programs.waiting import PATIENCE_S, eventually

from . import records
from .sites import order

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}
TOPICS = {"plain": {}, "keyed": COMPACTED, "stamped": {"message.timestamp.type": "LogAppendTime"}}


def write(apache, stop):
    producers = [
        Producer(apache.settings | {"compression.type": it, "enable.idempotence": True}) for it in records.CODECS
    ]
    for step in itertools.takewhile(lambda _: not stop.wait(0.05), itertools.count()):
        producer = producers[step % len(producers)]
        for topic, number in itertools.product(TOPICS, range(10)):
            value = None if (step + number) % 11 == 0 else f"value {step} " * 8
            producer.produce(topic, value, f"k{(step * 7 + number) % 500}", headers=[("step", str(step))])
        producer.poll(0)
    for producer in producers:
        producer.flush(PATIENCE_S)


def transact(apache, stop):
    producer = None
    for step in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count()):
        try:
            producer = producer or records.transactional(apache, "load")
            records.transact(producer, TOPICS, f"t{step}", commits=step % 3 > 0)
        except KafkaException:
            producer = None
    # It ends what the last one has left open.
    records.transactional(apache, "load")


def reassign(apache, turn):
    admin = kafka.KafkaAdminClient(bootstrap_servers=apache.bootstrap.split(","))
    replicas = [1 + (turn + it) % 3 for it in range(2)]
    admin.alter_partition_reassignments({kafka.TopicPartition("moved", 0): replicas})
    admin.close()


def has_deleted(apache, partition, before):
    """It fails while the leader changes. The client is new, because an old one may ask the former leader for minutes."""
    try:
        records.delete_records(Kafka(apache.bootstrap), "plain", partition, before)
    except KafkaException as error:
        print(f"Apache Kafka does not delete the records before {before}: {error}")
        return False
    return True


def run(sites):
    apache, west, stop = sites.apache, sites.west, threading.Event()
    for name, settings in TOPICS.items():
        apache.create(name, 3, 3, settings)
    apache.create("moved", 1, 2, {"min.insync.replicas": "1"})
    load = [threading.Thread(target=it, args=(apache, stop), daemon=True) for it in [write, transact]]
    for thread in load:
        thread.start()

    def has_gaps():
        offsets = [at[2] for at in records.read(apache, ["keyed"], "read_uncommitted") if at[1] == 1]
        return bool(offsets) and max(offsets) - min(offsets) >= len(offsets)

    eventually("the source has compacted", has_gaps)
    records.delete_records(apache, "plain", 0, 33)
    west.link("create", "move", "--source", apache.bootstrap)
    for turn in range(3):
        order("kill", "apache", turn)
        west.order("kill", (turn + 1) % 3)
        time.sleep(3)
        west.order("start", (turn + 1) % 3)
        order("start", "apache", turn)
        records.send(apache, "moved", 50)
        reassign(apache, turn)
        for topic in TOPICS:
            west.thetis("cluster", "move", f"{topic}/{turn}", "--to", 1 + turn)
        copied = west.topics("move")["plain"]["partitions"][turn]["end"] or 0
        eventually("records are deleted", partial(has_deleted, apache, turn, max(copied // 3, 33)))
    stop.set()
    for thread in load:
        thread.join()
    left_open = records.transactional(apache, "open")
    records.transact(left_open, ["plain"], "open")

    topics = [*TOPICS, "moved"]
    eventually("the ends are equal", lambda: records.ends(west.kafka, *topics) == records.ends(apache, *topics))
    eventually("the starts are equal", lambda: records.starts(west.kafka, *topics), records.starts(apache, *topics))
    records.compare_with_both_clients(sites, apache, west.kafka, topics, ["keyed"])
    print(west.thetis("link", "verify", "move"))
    left_open.abort_transaction(PATIENCE_S)
    began = time.monotonic()
    print(west.thetis("link", "promote", "move"))
    print(f"producers have waited {time.monotonic() - began:.1f} s")
