"""Where a topic without ACLs is open to all, no deletion at either site opens a copy or its table."""

import json

from links.observed import pulsar_admin
from links.sites import http
from programs.waiting import eventually


def principals(site, topic):
    """Of the ACLs on the topic's name or a prefix of it."""
    acls = map(json.loads, site.thetis("acl", "list", "--json").splitlines())
    return {it["principal"] for it in acls if topic.startswith(it["name"])}


def copy_granted(sites, topic, granted, *roles):
    """Creates a topic at the source, grants the roles a permission on the path `granted`, and waits for the copy."""
    east, west = sites.east, sites.west
    pulsar_admin(east, "PUT", f"persistent/{topic}")
    for role in roles:
        pulsar_admin(east, "POST", f"{granted}/permissions/{role}", ["consume"])
    name = topic.removeprefix("public/default/")
    eventually(f"{name} is copied", lambda: name in west.thetis("topic", "list"))
    for role in roles:
        eventually(f"{role} may read {name}", lambda role=role: f"User:{role}" in principals(west, name))
    # So that the permissions go with the copy.
    west.link("sync", "up")


def a_new_copy_is_closed(sites):
    copy_granted(sites, "public/default/pay", "persistent/public/default/pay", "hr")
    sites.west.thetis("topic", "delete", "pay")
    assert "User:hr" in principals(sites.west, "pay")
    sites.west.thetis("acl", "delete", "--user", "hr", "--topic", "pay")
    eventually("a placeholder closes it", lambda: "AtSource:User:hr" in principals(sites.west, "pay"))


def a_copy_outlives_the_namespace_of_its_source(sites):
    east, west = sites.east, sites.west
    pulsar_admin(east, "PUT", "tenants/shop", {})
    pulsar_admin(east, "PUT", "namespaces/shop/eu")
    copy_granted(sites, "shop/eu/sales", "namespaces/shop/eu", "hr")
    east.thetis("topic", "delete", "shop/eu/sales")
    pulsar_admin(east, "DELETE", "namespaces/shop/eu")
    eventually("a placeholder closes it", lambda: "AtSource:User:hr" in principals(west, "shop/eu/sales"))
    eventually("the copy has stopped", lambda: west.topics("up")["shop/eu/sales"]["state"], "stopped")


def a_copy_outlives_its_own_namespace(sites):
    east, west = sites.east, sites.west
    pulsar_admin(east, "PUT", "namespaces/shop/us")
    copy_granted(sites, "shop/us/sales", "namespaces/shop/us", "hr")
    # The pause stands for the time until the link's next round.
    west.link("pause", "up")
    west.thetis("topic", "delete", "shop/us/sales")
    pulsar_admin(west, "DELETE", "namespaces/shop/us")
    assert principals(west, "shop/us/sales") == {"Nobody:deleted"}
    west.link("resume", "up")
    assert "Nobody:deleted" not in str(west.link("sync", "up"))


def a_table_outlives_its_copy(sites):
    east, west = sites.east, sites.west
    copy_granted(sites, "public/default/rows", "persistent/public/default/rows", "hr")
    west.thetis("topic", "alter", "rows", "--set", "thetis.table=raw")
    tables = f"http://{west.nodes[0]['admin']}/iceberg/v1/namespaces/thetis/tables"
    eventually("the table exists", lambda: "rows" in str(http("GET", tables)))
    for site in east, west:
        site.thetis("topic", "delete", "rows")
    west.link("sync", "up")
    assert "User:hr" in principals(west, "rows")


def a_restored_copy_lacks_what_the_source_has_revoked(sites):
    east, west = sites.east, sites.west
    # This keeps the name closed, so the permissions go with the copy.
    west.thetis("acl", "add", "--user", "ann", "--topic", "wa", "--prefixed", "--operation", "read")
    copy_granted(sites, "public/default/wage", "persistent/public/default/wage", "hr", "eve")
    west.thetis("topic", "delete", "wage")
    assert "User:eve" not in principals(west, "wage")
    pulsar_admin(east, "DELETE", "persistent/public/default/wage/permissions/eve")
    west.link("sync", "up")
    west.thetis("topic", "restore", "wage", "--replace", "--accept-acls")
    assert "User:hr" in principals(west, "wage") and "User:eve" not in principals(west, "wage")


def run(sites):
    sites.west.link("create", "up", "--source", sites.east.bootstrap)
    a_new_copy_is_closed(sites)
    a_copy_outlives_the_namespace_of_its_source(sites)
    a_copy_outlives_its_own_namespace(sites)
    a_table_outlives_its_copy(sites)
    a_restored_copy_lacks_what_the_source_has_revoked(sites)
