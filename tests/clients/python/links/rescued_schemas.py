"""Schemas that only a lost site had keep their meaning, with references and in contexts, also on the way back."""

import json

from programs.waiting import same

from . import observed
from .follows import register
from .sites import http


def register_all(site, field):
    """Returns the ids of a schema, of one that refers to it, and of one in a context."""
    inner = register(site, "common", field)[1]["id"]
    schema = {"type": "record", "name": "Pay", "fields": [{"name": "inner", "type": "R"}]}
    body = {"schema": json.dumps(schema), "references": [{"name": "R", "subject": "common", "version": 1}]}
    outer = http("POST", f"{site.registry}/subjects/pay-value/versions", body)[1]["id"]
    return inner, outer, register(site, ":.team:own", field)[1]["id"]


def run(sites):
    east, west = sites.east, sites.west
    west.link("create", "up", "--source", east.bootstrap, "--registry", east.registry)
    west.link("failover", "up")
    lost = register_all(east, "refund")
    same(set(lost) & set(register_all(west, "charge")), set())
    west.link("rescue", "up")
    west.link("delete", "up")
    east.link("create", "back", "--source", west.bootstrap, "--registry", west.registry)
    east.thetis("link", "verify", "back")
    same(observed.schemas(east), observed.schemas(west))
    for site in [east, west]:
        (reference,) = http("GET", f"{site.registry}/schemas/ids/{lost[1]}")[1]["references"]
        for path in ["subjects/{subject}/versions/{version}".format(**reference), "schemas/ids/1?subject=:.team:"]:
            assert "refund" in http("GET", f"{site.registry}/{path}")[1]["schema"]
