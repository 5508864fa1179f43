"""Records that the source of a link restores: a copy with a grace period gets them back, and another is not promoted."""

from links import records
from programs.waiting import eventually, same


def run(sites):
    east, west = sites.east, sites.west
    for topic in ["kept", "purged"]:
        east.kafka.create(topic, 1, 1)
        records.send(east.kafka, topic, 10)
    west.link("create", "up", "--source", east.bootstrap)
    west.await_copy("up", {"kept": [10], "purged": [10]})
    for topic in ["kept", "purged"]:
        east.thetis("topic", "trim", topic, "--before", 9)
    eventually("the copies follow", lambda: records.starts(west.kafka, "kept", "purged"), {"kept": [9], "purged": [9]})
    west.thetis("topic", "purge", "purged")
    east.thetis("topic", "restore", "kept", "purged")
    eventually("the records are back", lambda: len(west.kafka.read("kept")), 10)
    eventually("the lack is a fault", lambda: "restored the offsets 0 to 8" in west.health())
    west.refuses("restored the offsets", "link", "promote", "up")
    west.thetis("topic", "delete", "purged")
    same(west.link("promote", "up", "--wait", "120s")["state"], "finished")
    same(len(west.kafka.read("purged")), 10)
