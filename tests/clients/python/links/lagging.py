"""What `plan`, `sync`, `verify` and `failover` say of a copy that is behind, and what its source and its neighbours keep."""

from programs.kafka import Kafka
from programs.waiting import eventually, same

from . import records
from .observed import pulsar_admin

NOTHING = {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}


def source_holds_within_its_limit(east, west):
    for topic in ["held", "witness"]:
        records.send(east.kafka, topic, 5)
        east.kafka.alter(topic, {"retention.ms": "1"})
    eventually("retention has run", lambda: records.starts(east.kafka, "witness"), {"witness": [5]})
    same(records.starts(east.kafka, "held"), {"held": [0]})
    assert "up@" in east.thetis("topic", "describe", "held")
    said = west.refuses("held/0: 5 offsets are not copied", "link", "verify", "up")
    assert "topic held: it has another retention.ms" in said, said
    east.kafka.alter("held", {"thetis.link.hold.bytes": "0"})
    eventually("the hold has ended", lambda: records.starts(east.kafka, "held"), {"held": [5]})


def run(sites):
    east, west = sites.east, sites.west
    for name in ["input", "output", "held", "witness", "drill", "_commands"]:
        east.kafka.create(name, 1, 1)
    west.kafka.create("own", 1, 1)
    pulsar_admin(east, "PUT", "namespaces/public/empty")
    pulsar_admin(east, "POST", "namespaces/public/default/retention", NOTHING)
    records.send(east.kafka, "input", 10)
    notes = " ".join(west.link("create", "up", "--source", east.bootstrap, "--exclude", "witness")["notes"])
    assert "topic _commands" in notes and "policy retention" in notes, notes
    assert "public/empty" in pulsar_admin(west, "GET", "namespaces/public")
    assert pulsar_admin(west, "GET", "namespaces/public/default/retention") != NOTHING

    west.link("failover", "up", "--topics", "drill")
    west.thetis("topic", "delete", "drill")
    records.send(east.kafka, "drill", 3)
    west.await_copy("up", records.ends(east.kafka, "drill", "input"))

    west.link("pause", "up")
    source_holds_within_its_limit(east, west)
    records.send(east.kafka, "output", 10)
    records.commit(east.kafka, "converter", "input", 10)
    records.commit(east.kafka, "late", "output", 10)
    west.refuses("group late: the copy lacks records", "link", "sync", "up")
    east.order("kill")
    west.order("kill")
    west.order("start")
    for command in [["failover", "up", "--dry-run"], ["failover", "up"], ["status", "up"]]:
        (ahead,) = [it for it in west.link(*command)["notes"] if "are ahead" in it]
        assert "converter" in ahead and "output;" in ahead, ahead
    same(records.committed(Kafka(west.bootstrap), "late", "output")[0], 0)
