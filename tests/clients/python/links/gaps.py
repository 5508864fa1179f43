"""A source without holds compacts during an outage. The link reports exactly the copies that have become wrong."""

from programs.kafka import Kafka
from programs.waiting import PATIENCE_S, eventually, same

from . import records
from .changes import TIGHT

COMPACT = {"cleanup.policy": "compact"}
TOPICS = ["overwritten", "aborted", "deleted", "became"]


def run(sites):
    kafka, west = sites.east.kafka, sites.west
    for topic in TOPICS:
        kafka.create(topic, 1, 1, TIGHT | {"thetis.link.hold.bytes": "0"} | ({} if topic == "became" else COMPACT))
        kafka.send(topic, [("key", "old")])
    producer = records.transactional(kafka, "writer")
    producer.begin_transaction()
    producer.produce("aborted", None, "key")
    producer.flush(PATIENCE_S)
    west.link("create", "up", "--source", kafka.bootstrap)
    west.await_copy("up", records.ends(kafka, *TOPICS))
    west.order("kill")

    producer.abort_transaction(PATIENCE_S)
    records.transact(producer, ["aborted"], "next", commits=True)
    kafka.alter("became", COMPACT)
    kafka.send("overwritten", [("key", "newer"), ("key", "newest")])
    for topic in TOPICS:
        # When this tombstone has gone, so have all earlier ones, and the marker.
        kafka.send(topic, [("key" if topic in ("deleted", "became") else "other", None), ("last", "last")])
    eventually("all is compacted", lambda: all(it[1] for it in records.read(kafka, TOPICS).values()))
    records.transact(producer, ["aborted"], "later", commits=True)
    west.order("start")

    west.await_copy("up", records.ends(kafka, *TOPICS))
    for _ in ["before a restart", "after it"]:
        eventually("they are reported", lambda: [it for it in TOPICS if f"copy of {it}/0" in west.health()], TOPICS[2:])
        west.order("kill")
        west.order("start")
    # The later marker of the same producer must not commit the aborted tombstone.
    same([it for it in Kafka(west.bootstrap).read("aborted") if it[0] == "key"], [("key", "old")])
    west.refuses("deleted/0", "link", "verify", "up")
    west.refuses("copy it again", "link", "promote", "up")
    for topic in TOPICS[2:]:
        west.thetis("topic", "delete", topic)
    same(west.link("promote", "up", "--wait", "120s")["state"], "finished")
