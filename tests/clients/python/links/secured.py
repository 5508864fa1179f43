"""A source with TLS, SASL and ACLs: the plan names missing rights, ACLs follow, and the password stays secret."""

import base64
import json

from programs.waiting import eventually, same

from .sites import http

PASSWORD = "link-secret-4711"


def run(sites):
    east, west, files = sites.east, sites.west, sites.directory
    for name, login in [("copier", f"copier:{PASSWORD}"), ("wrong", "copier:nope"), ("viewer", "viewer:viewer-secret")]:
        (files / name).write_text(login)
        (files / f"{name}.password").write_text(login.split(":")[1])
    admin = ["--login", files / "admin"]
    over_tls = [*admin, "--tls-ca", files / "ca"]
    east.thetis("user", "add", "copier", "--password-file", files / "copier.password", *over_tls)
    west.thetis("user", "add", "viewer", "--password-file", files / "viewer.password", *admin)
    west.thetis("acl", "add", "--user", "viewer", "--cluster", "--operation", "describe", *admin)
    east.thetis("topic", "create", "orders", *over_tls)
    (files / "lines").write_text("one\ntwo\n")
    east.thetis("produce", "orders", "--file", files / "lines", *over_tls)

    def allow(user, operations, *resource, act="add"):
        east.thetis("acl", act, "--user", user, "--operation", operations, *resource, *admin)

    def acls():
        listed = map(json.loads, west.thetis("acl", "list", "--json", *admin).splitlines())
        return sorted(it["name"] for it in listed if it["principal"] == "User:alice")

    source = ["up", "--source", east.bootstrap, "--topics", "orders"]
    tls, login = ["--source-tls-ca", files / "ca"], ["--source-login", files / "copier"]
    west.refuses("--source-tls-ca", "link", "plan", *source, *login, *admin)
    west.refuses("--source-login", "link", "plan", *source, *tls, *admin)
    west.refuses("check --source-login", "link", "plan", *source, *tls, "--source-login", files / "wrong", *admin)
    flags = [*source, *tls, *login]
    west.refuses("topic orders: the link's user lacks the rights", "link", "plan", *flags, *admin)
    allow("copier", "describe,describe-configs", "--topic", "orders")
    said = west.refuses("lacks the right Read", "link", "create", *flags, *admin)
    assert "lacks the right Describe on the source's cluster" in said
    allow("copier", "read", "--topic", "orders")
    allow("copier", "describe", "--cluster")
    allow("alice", "read", "--topic", "orders", "--topic", "other", "--group", "billing")
    allow("alice", "alter", "--cluster")
    notes = " ".join(west.link("plan", *flags, "--source-mechanism", "plain", *admin)["notes"])
    assert "not copied for User:alice on the cluster" in notes and "`thetis user add` for alice" in notes, notes

    viewer = ["--login", files / "viewer"]
    west.refuses("Alter", "link", "create", *flags, *viewer)
    said += west.thetis("link", "create", *flags, *admin)
    for act in ["pause", "promote", "failover", "verify", "delete"]:
        west.refuses("Alter", "link", act, "up", *viewer)
    eventually("it is copied", lambda: west.link("status", "up", *viewer)["topics"][0]["partitions"][0]["end"], 2)
    same(acls(), ["billing", "orders"])
    allow("alice", "read", "--topic", "orders", act="delete")
    eventually("the revoked ACL is gone", acls, ["billing"])

    # The offsets of a group that the link no longer sees may be stale.
    allow("copier", "describe", "--group", "readers")
    east.thetis("group", "reset", "readers", "--topic", "orders", "--to", "end", *over_tls)
    west.link("sync", "up", *admin)
    west.link("alter", "up", "--acls", "off", *admin)
    allow("copier", "describe", "--group", "readers", "--cluster", act="delete")
    west.refuses("may no longer describe it", "link", "promote", "up", "--dry-run", *admin)
    allow("copier", "describe", "--group", "readers", "--cluster")
    west.link("alter", "up", "--acls", "on", *admin)

    # A new copy waits for its ACLs.
    allow("copier", "describe", "--cluster", act="delete")
    allow("copier", "read,describe-configs", "--topic", "wages")
    east.thetis("topic", "create", "wages", *over_tls)
    west.link("alter", "up", "--topics", "orders,wages", *admin)
    west.refuses("lacks the right Describe", "link", "sync", "up", *admin)
    assert "wages" not in west.thetis("topic", "list", *admin)
    eventually("the wait is shown", lambda: "waits for its ACLs" in str(west.link("status", "up", *admin)), True)
    allow("copier", "describe", "--cluster")
    eventually("it is copied", lambda: "wages" in west.thetis("topic", "list", *admin), True)

    # A successor's ACLs do not open the copy of its predecessor.
    allow("alice", "write", "--topic", "orders", "--deny")
    eventually("the DENY is copied", acls, ["billing", "orders"])
    east.thetis("topic", "delete", "orders", *over_tls)
    east.thetis("topic", "create", "orders", *over_tls)
    allow("alice", "write", "--topic", "orders", "--deny", act="delete")
    allow("alice", "read,describe", "--topic", "orders")
    allow("alice", "read", "--group", "later")
    eventually("later ACLs are copied", lambda: "later" in acls(), True)
    same(acls(), ["billing", "later", "orders"])

    # The stored password goes to no other server.
    said += west.refuses("no password", "link", "alter", "up", "--source", west.bootstrap, *admin)
    api = f"http://{west.nodes[0]['admin']}/api/v1"
    headers = {"Authorization": "Basic " + base64.b64encode(b"admin:root-secret").decode()}
    for wrong in [{"password": [PASSWORD]}, {"registry_url": f"http://a:{PASSWORD}@127.0.0.1:1"}]:
        status, error = http("PATCH", f"{api}/links/up", wrong, headers)
        assert status in (400, 422), error
        said += str(error)
    said += "".join(str(http("GET", f"{api}/{path}", None, headers)) for path in ["links", "links/up", "events"])
    west.order("log")
    assert PASSWORD not in said + (files / "log").read_text()
