"""What a link does with restored records, and with the retention of a protected topic."""

from links import records
from links.observed import pulsar_admin
from programs.waiting import eventually, same


def protected_source(east, west, directory):
    """The copy gets the retention that the protection holds, not the shorter one of the namespace."""
    pulsar_admin(east, "PUT", "persistent/public/default/safe")
    records.send(east.kafka, "safe", 10)
    east.kafka.alter("safe", {"thetis.protected": "true"})
    pulsar_admin(
        east, "POST", "namespaces/public/default/retention", {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}
    )
    pulsar_admin(east, "POST", "namespaces/public/default/messageTTL", 1)
    east.refuses("is protected", "topic", "alter", "safe", "--set", "retention.ms=1h")
    west.link("create", "safe", "--source", east.bootstrap, "--topics", "safe")
    state = directory / "west.toml"
    state.write_text("[[topic]]\nname = 'safe'\nprotocol = 'pulsar'\nsettings.thetis.undo.ms = '2h'\n")
    west.await_copy("safe", {"safe": [10]})
    west.thetis("apply", state)
    same(west.kafka.setting("safe", "thetis.undo.ms"), "7200000")
    west.link("promote", "safe", "--wait", "120s")
    same(pulsar_admin(west, "GET", "persistent/public/default/safe/messageTTL"), "0")
    west.thetis("gc")
    same((west.kafka.setting("safe", "retention.ms"), len(west.kafka.read("safe"))), ("604800000", 10))


def restored_records(east, west):
    """A copy with a grace period gets them back, and another is not promoted."""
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


def restored_before_the_copy(east, west):
    """The copy has only a gap there, also if it is killed before it has trimmed that."""
    east.kafka.create("late", 1, 1)
    # Two batches, or the copy would get all records with the last.
    records.send(east.kafka, "late", 9)
    records.send(east.kafka, "late", 1)
    east.thetis("topic", "trim", "late", "--before", 9)
    west.link("create", "late", "--source", east.bootstrap, "--topics", "late")
    west.await_copy("late", {"late": [10]})
    west.order("kill")
    east.thetis("topic", "restore", "late")
    west.order("start")
    eventually("the lack is a fault", lambda: "restored the offsets 0 to 8" in west.health())
    west.refuses("restored the offsets", "link", "promote", "late")
    west.link("failover", "late")
    west.refuses("link rescue", "link", "delete", "late")
    west.link("rescue", "late")
    west.await_copy("late", {"late.rescued": [10]})
    same(len(west.kafka.read("late.rescued")), 10)


def run(sites):
    restored_records(sites.east, sites.west)
    protected_source(sites.east, sites.west, sites.directory)
    restored_before_the_copy(sites.east, sites.west)
