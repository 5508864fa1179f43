"""A copy takes no writes through any protocol, and follows its source in all else, until it is promoted."""

import json
import socket
import time

import pulsar
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import NewPartitions

from programs.waiting import PATIENCE_S, eventually, same

from . import records
from .sites import http

READ_ONLY = "read-only copy made by the link up"


def refusal(act):
    try:
        act()
    except (KafkaException, pulsar.PulsarException, AssertionError) as error:
        return repr(error)
    raise AssertionError("it was not refused")


def grow(kafka, topic, count):
    kafka.admin.create_partitions([NewPartitions(topic, count)])[topic].result(PATIENCE_S)


def register(site, subject, field):
    schema = {"type": "record", "name": "R", "fields": [{"name": field, "type": "int", "default": 0}]}
    return http("POST", f"{site.registry}/subjects/{subject}/versions", {"schema": json.dumps(schema)})


def takes_no_writes(west):
    kafka, node = west.kafka, west.nodes[0]
    errors, producer = [], Producer(kafka.settings)
    producer.produce("orders", "stray", on_delivery=lambda error, _: errors.append(error.name()))
    producer.flush(PATIENCE_S)
    same(errors, ["POLICY_VIOLATION"])
    assert READ_ONLY in refusal(lambda: grow(kafka, "orders", 9))
    assert READ_ONLY in refusal(lambda: kafka.alter("orders", {"retention.ms": "5"}))
    assert READ_ONLY in refusal(lambda: kafka.alter("orders", {"thetis.link": ""}))
    assert "POLICY_VIOLATION" in refusal(lambda: records.delete_records(kafka, "orders", 0, 8))
    assert "only a link sets it" in refusal(lambda: kafka.create("forged", 1, 1, {"thetis.link": "up/1"}))
    client = west.pulsar()
    assert "NotAllowed" in refusal(lambda: client.create_producer("orders-partition-0"))
    client.close()
    assert http("POST", f"http://{node['http']}/admin/v2/persistent/public/default/single/terminate")[0] >= 400
    status, error = http("POST", f"http://{node['admin']}/api/v1/topics/single/records", {"records": [{"value": "x"}]})
    assert status >= 400 and READ_ONLY in str(error), error
    host, port = node["text"].split(":")
    with socket.create_connection((host, int(port)), PATIENCE_S) as text:
        text.sendall(len(b"PUT single x").to_bytes(4, "little") + b"PUT single x")
        assert READ_ONLY in text.makefile("rb").read1().decode(errors="replace")
    # The abort of a refused transaction leaves no marker.
    producer = records.transactional(kafka, "stray")
    records.transact(producer, ["single"], "stray", commits=False)


def schemas_come_first(east, west):
    same(register(west, "own-value", "a")[0], 422)
    for number in range(3):
        schema_id = register(east, f"late-{number}", f"field{number}")[1]["id"]
        records.send(east.kafka, "single", 1)
        end = records.ends(east.kafka, "single")
        while records.ends(west.kafka, "single") != end:
            time.sleep(0.01)
        assert f"field{number}" in http("GET", f"{west.registry}/schemas/ids/{schema_id}")[1]["schema"]
    http("DELETE", f"{east.registry}/subjects/late-0")
    http("PUT", f"{east.registry}/config/late-1", {"compatibility": "FULL"})
    west.link("sync", "up")
    same(http("GET", f"{west.registry}/subjects")[1], ["late-1", "late-2", "orders-value"])
    same(http("GET", f"{west.registry}/config/late-1")[1]["compatibilityLevel"], "FULL")


def keeps_to_its_rate(east, west):
    west.link("pause", "up")
    copied = records.ends(west.kafka, "single")
    for _ in range(10):
        east.kafka.send("single", [("k", "x" * 20_000)])
    eventually("the lag is shown", lambda: west.link("status", "up")["lag_records"], 10)
    same(records.ends(west.kafka, "single"), copied)
    west.refuses("paused", "link", "promote", "up")
    west.link("alter", "up", "--rate", "100kB")
    began = time.monotonic()
    west.link("resume", "up")
    west.await_copy("up", records.ends(east.kafka, "single"))
    assert time.monotonic() - began > 1.5, "200 kB came faster than 100 kB a second allow"
    west.link("alter", "up", "--rate", "0")


def run(sites):
    east, west = sites.east, sites.west
    east.kafka.create("orders", 2, 1, {"retention.ms": "86400000", "segment.index.bytes": "1048576"})
    for name in ["single", "taken", "tmp-1"]:
        east.kafka.create(name, 1, 1)
    west.kafka.create("taken", 1, 1)
    records.send(east.kafka, "orders", 20, partition=0)
    records.delete_records(east.kafka, "orders", 0, 7)
    records.commit(east.kafka, "billing", "orders", 12, "note")
    register(east, "orders-value", "a")
    flags = ["up", "--source", east.bootstrap, "--registry", east.registry]

    west.refuses("the source is this cluster", "link", "plan", "up", "--source", west.bootstrap)
    west.refuses("topic nope: the source has no such topic", "link", "plan", *flags, "--topics", "nope")
    west.refuses("topic taken: it exists here", "link", "create", *flags)
    plan = west.link("plan", *flags, "--exclude", "taken,tmp-*")
    same([(it["topic"], it["records"]) for it in plan["topics"]], [("orders", 13), ("single", 0)])
    assert any("segment.index.bytes is not copied" in note for note in plan["notes"]), plan
    same((plan["groups"], plan["schemas"], west.kafka.partitions("orders")), (1, 1, []))

    west.link("create", *flags, "--exclude", "taken,tmp-*")
    west.await_copy("up", records.ends(east.kafka, "orders"))
    takes_no_writes(west)
    schemas_come_first(east, west)
    keeps_to_its_rate(east, west)

    east.kafka.create("later", 1, 1)
    east.kafka.alter("orders", {"retention.ms": "172800000"})
    grow(east.kafka, "orders", 3)
    east.kafka.producer = Producer(east.kafka.settings)
    records.send(east.kafka, "orders", 5, partition=2)
    records.send(east.kafka, "later", 5)
    topics = ["orders", "single", "later"]
    west.await_copy("up", records.ends(east.kafka, *topics))
    eventually("the starts are equal", lambda: records.starts(west.kafka, *topics), records.starts(east.kafka, *topics))
    eventually("the offset is copied", lambda: records.committed(west.kafka, "billing", "orders"), (12, "note"))
    same(west.kafka.setting("orders", "retention.ms"), "172800000")
    records.compare(records.read(west.kafka, topics), records.read(east.kafka, topics))

    # A group that has moved is not set back, and one topic is promoted before the others.
    records.commit(west.kafka, "billing", "orders", 18)
    producer = records.transactional(east.kafka, "slow")
    records.transact(producer, ["orders"], "open")
    west.refuses("a transaction is open in orders/0", "link", "promote", "up", "--wait", "1s")
    west.refuses("still copies", "link", "delete", "up")
    west.link("promote", "up", "--topics", "later")
    records.send(west.kafka, "later", 1)
    producer.commit_transaction(PATIENCE_S)
    same(west.link("promote", "up")["state"], "finished")
    same(records.committed(west.kafka, "billing", "orders")[0], 18)
    records.send(west.kafka, "orders", 1, "own", 0)
    same(records.values(west.kafka, "orders")[13:17], ["open-0", "open-1", "open-2", "own-0"])
    same(register(west, "own-value", "b")[0], 200)
    west.thetis("link", "verify", "up")

    # Producers were forgotten at the source: in a known partition, a new one, a new topic, and one that is created again.
    records.send(east.kafka, "single", 2, "forgotten")
    eventually("that is reported", lambda: "thetis link rescue up" in west.health())
    west.refuses("--force", "link", "delete", "up")
    assert '"not_copied":2' in west.thetis("link", "verify", "up", "--json")
    west.link("rescue", "up")
    east.kafka.admin.delete_topics(["later"])["later"].result(PATIENCE_S)
    for name in ["later", "new"]:
        east.kafka.create(name, 1, 1)
    grow(east.kafka, "single", 2)
    east.kafka.producer = Producer(east.kafka.settings)
    for name, partition in [("later", 0), ("new", 0), ("single", 1)]:
        records.send(east.kafka, name, 1, name, partition)
    eventually("they are reported", lambda: "records of later, new, single" in west.health())
    west.link("rescue", "up")
    ends = records.ends(east.kafka, "later", "new", "single")
    west.await_copy("up", {f"{name}.rescued": it for name, it in ends.items()})
    west.thetis("link", "delete", "up")
    rescued = [records.values(west.kafka, f"{name}.rescued") for name in ends]
    same(rescued, [["later-0"], ["new-0"], ["forgotten-0", "forgotten-1", "single-0"]])
    same(west.thetis("link", "list", "--json"), "")
