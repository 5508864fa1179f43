"""The commands of docs/operations/from-kafka.md move a consumer group and a Kafka Streams application, each without a
gap or a repeat."""

import struct
import time

from confluent_kafka import Consumer, Producer

from programs.process import REPOSITORY, java
from programs.waiting import PATIENCE_S, eventually, same

from . import records

WORDS = 7
LINES = 50


def fill(apache):
    apache.create("orders", 2, 1)
    apache.create("stamped", 1, 1, {"message.timestamp.type": "LogAppendTime"})
    for codec in records.CODECS:
        producer = records.transactional(apache, codec, **{"compression.type": codec})
        records.transact(producer, ["orders", "stamped"], codec * 20, commits=True)
        records.transact(producer, ["orders", "stamped"], "aborted", commits=False)
    records.send(apache, "orders", 100)
    records.delete_records(apache, "stamped", 0, 1)


def consume(kafka, count):
    """Reads as a member of the group, and commits what it has read."""
    settings = {"group.id": "billing", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer(kafka.settings | settings)
    consumer.subscribe(["orders"])
    read, deadline = [], time.monotonic() + PATIENCE_S
    while len(read) < count:
        assert time.monotonic() < deadline, f"{len(read)} of {count} records have come"
        read += [(it.partition(), it.offset()) for it in consumer.consume(count - len(read), 0.2) if not it.error()]
    consumer.commit(asynchronous=False)
    consumer.close()
    return read


def counts(kafka):
    """All counts that each word has had."""
    found = {}
    for _, (word, count, *_) in sorted(records.read(kafka, ["counts"]).items()):
        found.setdefault(word.decode(), []).append(struct.unpack(">q", count)[0])
    return found


def count_words(sites, kafka, rounds):
    """Runs the application, without its local state, until it has counted one more round of lines."""
    state = sites.directory / f"state-{rounds}"
    application = sites.spawn(
        "streams", java("kafka", REPOSITORY / "tests/clients/java/WordCount.java", kafka.bootstrap, state)
    )
    kafka.send("lines", [(str(it), " ".join(f"w{word}" for word in range(WORDS))) for it in range(LINES)])
    expected = {f"w{word}": list(range(1, rounds * LINES + 1)) for word in range(WORDS)}
    application.until("each word is counted once", lambda: counts(kafka), expected)
    application.process.stdin.close()
    same(application.wait(), 0)


def run(sites):
    apache, west, manual = sites.apache, sites.west, sites.manual("from-kafka.md")
    fill(apache)
    read = consume(apache, 40)
    open_one = records.transactional(apache, "open")
    records.transact(open_one, ["stamped"], "open")
    assert "with 1 group" in manual.run("link plan")
    manual.run("link create")
    for name in ["lines", "counts"]:
        apache.create(name, 2, 1)
    count_words(sites, apache, 1)
    west.await_copy("move", records.ends(apache, "orders", "stamped", "counts"))
    manual.run("link status")
    manual.run("link verify")
    same([it.setting("orders", "min.insync.replicas") for it in [apache, west.kafka]], ["1", "2"])
    records.compare_with_both_clients(sites, apache, west.kafka, ["orders", "stamped", "counts"], [])

    read += consume(apache, 20)
    manual.run("link sync")
    everything = sorted(at[1:] for at in records.read(apache, ["orders"]))
    same(sorted(read + consume(west.kafka, len(everything) - len(read))), everything)

    open_one.commit_transaction(PATIENCE_S)
    began = time.monotonic()
    manual.run("link promote")
    producer = Producer(west.kafka.settings | {"enable.idempotence": True})
    producer.produce("orders", "here", partition=0)
    same(producer.flush(PATIENCE_S), 0)
    print(f"producers have waited {time.monotonic() - began:.1f} s")
    same(consume(west.kafka, 1), [(0, records.ends(apache, "orders")["orders"][0])])
    count_words(sites, west.kafka, 2)
    eventually("all is well", lambda: west.command("health").returncode, 0)
    manual.run("link delete")
    same(manual.left, [])
