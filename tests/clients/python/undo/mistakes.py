"""Protection through each protocol; a mistyped retention and a trim; a new topic that takes a deleted one's name."""

import json

from links import observed, records
from links.sites import http
from programs.kafka import Kafka
from programs.waiting import eventually, same

PATH = "persistent/public/default/"


def protection(site):
    site.kafka.create("safe", 1, -1, {"thetis.protected": "true"})
    records.send(site.kafka, "safe", 3)
    site.refuses("is protected", "topic", "delete", "safe")
    site.refuses("protected", "topic", "trim", "safe", "--before", "end")
    site.refuses("is protected", "topic", "alter", "safe", "--set", "retention.ms=1")
    pulsar, api = f"http://{site.all('http')}/admin/v2/{PATH}safe", f"http://{site.all('admin')}/api/v1/topics/safe"
    for request in [
        ("DELETE", f"{pulsar}?force=true"),
        ("DELETE", f"{pulsar}/truncate"),
        ("POST", f"{pulsar}/retention", {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}),
        ("DELETE", api),
        ("POST", f"{api}/trim", {"before": "end"}),
    ]:
        status, response = http(*request)
        assert 400 <= status < 500 and "is protected" in str(response), (request, status, response)
    same(len(site.kafka.read("safe")), 3)


def deleted_records(site):
    site.kafka.create("log", 1, -1)
    producer = records.transactional(site.kafka, "writer")
    records.transact(producer, ["log"], "aborted", commits=False)
    records.transact(producer, ["log"], "committed", commits=True)
    eventually("both have ended", lambda: len(site.kafka.read("log")), 3)
    before = site.kafka.read("log")
    site.thetis("topic", "trim", "log", "--before", 5)
    site.kafka.alter("log", {"retention.ms": "7"})
    eventually("all has expired", lambda: records.starts(site.kafka, "log"), {"log": [8]})
    site.order("kill")
    site.order("start")
    site.refuses("raise its retention", "topic", "restore", "log")
    assert "thetis topic purge log" in site.thetis("gc", "--dry-run")
    site.thetis("topic", "alter", "log", "--set", "retention.ms=7d")
    site.thetis("topic", "restore", "log")
    same(site.kafka.read("log"), before)
    site.thetis("topic", "trim", "log", "--before", "end")
    site.thetis("topic", "purge", "log")
    site.refuses("nothing of log", "topic", "restore", "log")


def compacted_view(site):
    """A trim that overtook the view would delete it for good."""
    observed.pulsar_admin(site, "PUT", f"{PATH}viewed")
    records.send(site.kafka, "viewed", 3)
    observed.pulsar_admin(site, "PUT", f"{PATH}viewed/compaction")
    eventually(
        "it has a view", lambda: observed.pulsar_admin(site, "GET", f"{PATH}viewed/compaction")["status"], "SUCCESS"
    )
    producer = records.transactional(site.kafka, "open")
    producer.begin_transaction()
    producer.produce("viewed", key="k", value="open")
    producer.flush()
    truncate = ("DELETE", f"http://{site.all('http')}/admin/v2/{PATH}viewed/truncate")
    assert "open transaction" in str(http(*truncate))
    producer.commit_transaction()
    eventually("it is truncated", lambda: http(*truncate)[0], 204)
    site.thetis("topic", "restore", "viewed")
    same(len(site.kafka.read("viewed")), 4)


def taken_name(site):
    def create(role, count):
        observed.pulsar_admin(site, "PUT", f"{PATH}pay")
        same(state(), ({}, {}, []))
        observed.pulsar_admin(site, "POST", f"{PATH}pay/permissions/{role}", ["consume"])
        records.send(Kafka(site.bootstrap), "pay", count, role)
        records.commit(site.kafka, "payroll", "pay", count)
        return state()

    def state():
        rights = observed.pulsar_admin(site, "GET", f"{PATH}pay/permissions")
        return rights, observed.offsets(site.kafka, "payroll"), site.kafka.read("pay")

    old = create("ann", 2)
    site.thetis("topic", "delete", "pay")
    create("bob", 5)
    site.refuses("--replace", "topic", "restore", "pay")
    client = site.pulsar()
    client.subscribe("pay", "eager")
    site.refuses("eager", "topic", "restore", "pay", "--replace")
    client.close()
    site.thetis("topic", "restore", "pay", "--replace")
    same(state(), old)
    same(json.loads(site.thetis("topic", "deleted", "--json"))["records"], 5)
    site.thetis("topic", "purge", "pay")
    same((site.thetis("topic", "deleted"), state()), ("", old))
    site.thetis("topic", "delete", "pay")
    site.thetis("acl", "add", "--principal", "eve", "--topic", "*", "--operation", "read")
    site.refuses("User:eve", "topic", "restore", "pay")


def run(sites):
    for case in [protection, deleted_records, compacted_view, taken_name]:
        case(sites.west)
