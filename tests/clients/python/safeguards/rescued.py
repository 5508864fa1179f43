"""Rescued records keep a DENY that the link had no time to copy."""

import json

from links import records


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
