"""A partition stops, and says why, if its source has trimmed, lost or replaced what the link follows."""

from programs.kafka import Kafka
from programs.waiting import PATIENCE_S, eventually, same

from . import records
from .sites import http

EXPECTED = {"trimmed": "trimmed", "recreated": "recreated", "deleted": "deleted", "rewound": "diverged", "fine": None}


def stops(west):
    return {name: topic["partitions"][0]["stopped"] for name, topic in west.topics("up").items()}


def run(sites):
    east, west = sites.east, sites.west
    for name in EXPECTED:
        east.kafka.create(name, 1, 1)
        records.send(east.kafka, name, 5)
    west.link("create", "up", "--source", east.bootstrap)
    east.order("kill")
    east.order("save")
    east.order("start")
    records.send(east.kafka, "rewound", 5, "lost")
    producer = records.transactional(east.kafka, "cut")
    records.transact(producer, ["trimmed"], "open")
    west.await_copy("up", records.ends(east.kafka, *EXPECTED))
    west.link("pause", "up")
    producer.commit_transaction(PATIENCE_S)
    eventually("the marker is written", lambda: records.ends(east.kafka, "trimmed"), {"trimmed": [9]})
    records.send(east.kafka, "trimmed", 5, "never")
    records.delete_records(east.kafka, "trimmed", 0, 12)
    west.link("resume", "up")
    eventually("it has stopped", lambda: stops(west)["trimmed"], "trimmed")
    assert "deleted the offsets 8 to 11" in west.health()
    west.refuses("--skip-trimmed", "link", "promote", "up")

    # Only on request does it go on, and then the transaction whose marker was lost holds up no reader.
    west.link("resume", "up", "--skip-trimmed")
    west.await_copy("up", records.ends(east.kafka, "trimmed"))
    eventually("the start follows", lambda: records.starts(west.kafka, "trimmed"), {"trimmed": [12]})
    same(records.values(west.kafka, "trimmed"), ["never-3", "never-4"])

    # The source comes back from an older copy of its disk, and has more records than before.
    west.link("pause", "up")
    east.order("kill")
    east.order("restore")
    east.order("start")
    kafka = Kafka(east.bootstrap)
    records.send(kafka, "rewound", 9, "other")
    records.send(kafka, "trimmed", 30)
    records.delete_records(kafka, "trimmed", 0, 30)
    for done in kafka.admin.delete_topics(["recreated", "deleted"]).values():
        done.result(PATIENCE_S)
    kafka.create("recreated", 1, 1)
    records.send(kafka, "recreated", 9, "other")
    records.send(kafka, "fine", 1)
    copied = records.ends(west.kafka, *EXPECTED)
    west.link("resume", "up")
    for _ in ["before a restart", "after it"]:
        eventually("each has stopped for its reason", lambda: stops(west), EXPECTED)
        west.await_copy("up", copied | {"fine": [6]})
        admin = f"http://{west.nodes[0]['admin']}"
        assert "has stopped copying rewound/0" in str(http("GET", f"{admin}/health")[1])
        assert "has stopped copying recreated/0" in west.thetis("events")
        assert "thetis_link_stopped_partitions 4" in http("GET", f"{admin}/metrics")[1]
        west.order("kill")
        west.order("start")
    west.refuses("rewound/0: the records at offset 5 differ", "link", "verify", "up")

    # The remedies that the messages name. The source has other records below the end of `rewound`, which are rescued too.
    west.thetis("topic", "delete", "recreated")
    west.link("failover", "up", "--topics", "deleted,rewound")
    west.link("rescue", "up")
    ends = records.ends(kafka, "rewound", "recreated")
    west.await_copy("up", {"rewound.rescued": ends["rewound"], "recreated": ends["recreated"]})
    for copy, original in [("rewound.rescued", "rewound"), ("recreated", "recreated")]:
        same(records.values(Kafka(west.bootstrap), copy), records.values(kafka, original))
    records.send(Kafka(west.bootstrap), "deleted", 1)
    same(len(records.values(west.kafka, "deleted")), 6)
