"""Records that only the source has are not given up unasked, and their rescue overwrites nothing."""

from programs.waiting import PATIENCE_S, eventually, same

from . import records


def hold_covers_open_transactions(east, west):
    """A failover aborts them here, and a rescue needs their records."""
    for topic in ["open", "witness"]:
        east.kafka.create(topic, 1, 1)
    west.link("create", "held", "--source", east.bootstrap, "--topics", "open,witness")
    producer = records.transactional(east.kafka, "slow")
    records.transact(producer, ["open"], "open")
    records.send(east.kafka, "witness", 3)
    west.await_copy("held", records.ends(east.kafka, "witness"))
    west.link("sync", "held")
    west.link("failover", "held")
    producer.commit_transaction(PATIENCE_S)
    for topic in ["open", "witness"]:
        east.kafka.alter(topic, {"retention.ms": "1"})
    eventually("retention has run", lambda: records.starts(east.kafka, "witness"), {"witness": [3]})
    same(records.starts(east.kafka, "open"), {"open": [0]})


def run(sites):
    east, west = sites.east, sites.west
    hold_covers_open_transactions(east, west)
    east.kafka.create("orders", 1, 1)
    # This record uses up the rate for minutes.
    east.kafka.send("orders", [("k", "x" * 500_000)])
    west.link("create", "up", "--source", east.bootstrap, "--topics", "orders", "--rate", "1kB")
    west.await_copy("up", {"orders": [1]})
    records.send(east.kafka, "orders", 3)
    eventually("the lag is shown while the link waits", lambda: west.link("status", "up")["lag_records"], 3)
    east.order("kill")
    west.link("failover", "up")
    west.refuses("cannot be asked", "link", "delete", "up")

    east.order("start")
    west.kafka.create("orders.rescued", 1, 1)
    west.refuses("orders.rescued exists already", "link", "rescue", "up")
    west.thetis("topic", "delete", "orders.rescued")
    west.link("alter", "up", "--rate", "0")
    west.link("rescue", "up")
    west.await_copy("up", {"orders.rescued": [4]})
    same(len(west.kafka.read("orders.rescued")), 3)
