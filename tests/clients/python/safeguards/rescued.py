"""Rescued records keep a DENY that the link had no time to copy."""

import json

from links import records
from links.observed import pulsar_admin
from programs.waiting import eventually


def run(sites):
    east, west = sites.east, sites.west
    west.link("create", "up", "--source", east.bootstrap)
    west.link("pause", "up")
    east.thetis("acl", "add", "--user", "ann", "--topic", "pa", "--prefixed", "--operation", "read", "--deny")
    east.kafka.create("pay", 1, 1)
    records.send(east.kafka, "pay", 3)
    west.link("failover", "up")
    west.link("rescue", "up")
    acl = json.loads(west.thetis("acl", "list", "--json"))
    assert (acl["name"], acl["principal"], acl["permission"]) == ("pay.rescued", "User:ann", "deny"), acl
    east.thetis("acl", "add", "--user", "bob", "--topic", "pay", "--operation", "read", "--deny")
    eventually("a later DENY follows", lambda: "bob" in west.thetis("acl", "list", "--topic", "pay.rescued"))

    # A further link copies only the rescued records.
    east.kafka.create("tax.rescued", 1, 1)
    east.thetis("acl", "add", "--user", "cem", "--topic", "tax", "--operation", "read", "--deny")
    west.link("create", "tax", "--source", east.bootstrap, "--topics", "tax.*")
    eventually("the origin's DENY follows", lambda: "cem" in west.thetis("acl", "list", "--topic", "tax.rescued"))

    # Only its origin's permission keeps it from everybody.
    for topic in ["wage", "wage.rescued"]:
        pulsar_admin(west, "PUT", f"persistent/public/default/{topic}")
    pulsar_admin(west, "POST", "persistent/public/default/wage/permissions/hr", ["consume"])
    west.thetis("topic", "delete", "wage")
    eventually(
        "the permission is passed on", lambda: "User:hr" in west.thetis("acl", "list", "--topic", "wage.rescued")
    )
