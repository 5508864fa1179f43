"""The way back of docs/operations/from-kafka.md, with its settings: Kafka gets all records, and a group skips none."""

import re

from programs.kafka import Kafka
from programs.process import REPOSITORY, java
from programs.waiting import eventually, same

from . import records
from .observed import results

REPLICATED = ["", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic."]
REPLICATED += ["config.storage.", "offset.storage.", "status.storage."]


def run(sites):
    apache, west = sites.apache, sites.west
    apache.create("orders", 1, 1, {"retention.ms": "-1"})
    records.send(apache, "orders", 20, "old")
    records.delete_records(apache, "orders", 0, 5)
    records.commit(apache, "billing", "orders", 20)
    west.link("create", "move", "--source", apache.bootstrap)
    west.link("promote", "move")
    records.transact(records.transactional(west.kafka, "writer"), ["orders"], "aborted", commits=False)
    records.send(west.kafka, "orders", 20, "new")
    records.commit(west.kafka, "billing", "orders", 34)

    west.link("delete", "move")
    results(apache.admin.delete_topics(["orders"]))
    eventually("the topic is gone", lambda: apache.partitions("orders"), [])
    page = (REPOSITORY / "docs/operations/from-kafka.md").read_text()
    settings = re.search(r"```properties\n(.*?)```", page, re.DOTALL)[1]
    settings = settings.replace("thetis.example:9092", west.bootstrap).replace("kafka.example:9092", apache.bootstrap)
    settings += "".join(f"{it}replication.factor = 1\n" for it in REPLICATED) + "listeners = http://127.0.0.1:0\n"
    file = sites.directory / "back.properties"
    file.write_text(settings)
    mirror = sites.spawn("mirror", java("mirror", "org.apache.kafka.connect.mirror.MirrorMaker", file))
    apache, values = Kafka(apache.bootstrap), records.values(west.kafka, "orders")
    mirror.until("Kafka has the records", lambda: records.values(apache, "orders"), values)
    mirror.until("the group has an offset", lambda: records.committed(apache, "billing", "orders")[0] > 0, True)
    assert records.committed(apache, "billing", "orders")[0] <= values.index("new-10")
    same(apache.setting("orders", "retention.ms"), "-1")
