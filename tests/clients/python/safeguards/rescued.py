"""Rescued records keep a DENY that the link had no time to copy."""

import json

from links import records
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
