"""On three nodes, a subscription that has moved outlives its deletion at the source, also where it has read nothing. One
that has not moved goes, and no command succeeds without the partitions of a dead node."""

from programs.waiting import eventually, same

from . import records
from .observed import backlog_sizes, pulsar_admin, receive

JOBS = "persistent/public/default/jobs"
PARTITIONS = [f"jobs-partition-{it}" for it in range(3)]


def run(sites):
    east, west = sites.east, sites.west
    pulsar_admin(east, "PUT", f"{JOBS}/partitions", len(PARTITIONS))
    for name in ["moved", "deleted", "stays"]:
        pulsar_admin(east, "PUT", f"{JOBS}/subscription/{name}")
    for partition in range(len(PARTITIONS)):
        records.send(east.kafka, "jobs", 4, partition=partition)
    west.link("create", "up", "--source", east.bootstrap)
    west.await_copy("up", records.ends(east.kafka, "jobs"))
    west.link("sync", "up")

    west.link("pause", "up")
    receive(west, PARTITIONS[0], "moved", lambda: True)
    for name in ["moved", "deleted"]:
        pulsar_admin(east, "DELETE", f"{JOBS}/subscription/{name}")
    assert "subscription moved of jobs" in " ".join(west.link("sync", "up")["notes"])
    same([backlog_sizes(west, it) for it in PARTITIONS], [{"moved": it, "stays": 4} for it in [0, 4, 4]])

    pulsar_admin(east, "POST", f"{JOBS}/subscription/stays/skip_all")
    west.order("kill", 2)
    eventually("a sync succeeds", lambda: west.command("link", "sync", "up").returncode, 0)
    west.order("start", 2)
    same([backlog_sizes(west, it)["stays"] for it in PARTITIONS], [0, 0, 0])
