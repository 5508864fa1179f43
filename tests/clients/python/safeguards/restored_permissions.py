"""Where a topic without ACLs is open to all, a restore does not open one whose last permission was revoked."""

import json

from links.observed import pulsar_admin
from links.sites import http
from programs.waiting import eventually


def restore_over_successor(west, topic, role):
    """Returns the topic's ACLs afterwards."""
    pulsar_admin(west, "PUT", f"persistent/public/default/{topic}")
    pulsar_admin(west, "POST", f"persistent/public/default/{topic}/permissions/{role}", ["consume"])
    west.thetis("topic", "restore", topic, "--replace")
    return west.thetis("acl", "list", "--topic", topic)


def acls_that_outlive_a_topic_stay(west):
    west.thetis("topic", "create", "tips")
    west.thetis("topic", "create", "with-policy")
    pulsar_admin(west, "POST", "persistent/public/default/with-policy/messageTTL?messageTTL=600")
    pulsar_admin(west, "PUT", "persistent/public/default/of-pulsar")
    for topic in "tips", "with-policy", "of-pulsar":
        west.thetis("acl", "add", "--user", "hr", "--topic", topic, "--operation", "read")
        west.thetis("topic", "delete", topic)
        acls = restore_over_successor(west, topic, "eve")
        assert "User:hr" in acls and "User:eve" not in acls, topic

    # One that was revoked since, and granted anew, belongs to the successor.
    west.thetis("topic", "create", "fees")
    for user in "hr", "ann":
        west.thetis("acl", "add", "--user", user, "--topic", "fees", "--operation", "read")
    west.thetis("topic", "delete", "fees")
    west.thetis("acl", "delete", "--user", "ann", "--topic", "fees")
    acls = restore_over_successor(west, "fees", "ann")
    assert "User:hr" in acls and "User:ann" not in acls


def a_table_stays_closed(west):
    pulsar_admin(west, "PUT", "persistent/public/default/rows")
    pulsar_admin(west, "POST", "persistent/public/default/rows/permissions/hr", ["consume"])
    west.thetis("topic", "alter", "rows", "--set", "thetis.table=raw")
    west.thetis("topic", "delete", "rows")
    assert "User:hr" in west.thetis("acl", "list", "--topic", "rows")


def a_table_keeps_the_permissions_of_its_namespace_and_tenant(west):
    pulsar_admin(west, "PUT", "tenants/firm", {"adminRoles": ["boss"]})
    for namespace in "pay", "news":
        pulsar_admin(west, "PUT", f"namespaces/firm/{namespace}")
    pulsar_admin(west, "PUT", "tenants/club", {})
    pulsar_admin(west, "PUT", "namespaces/club/fees")
    for namespace in "firm/pay", "club/fees":
        pulsar_admin(west, "POST", f"namespaces/{namespace}/permissions/hr", ["consume"])
    topics = ["firm/pay/rows", "club/fees/rows"]
    for topic in topics:
        pulsar_admin(west, "PUT", f"persistent/{topic}")
        west.thetis("topic", "alter", topic, "--set", "thetis.table=raw")
    tables = f"http://{west.nodes[0]['admin']}/iceberg/v1/namespaces/thetis/tables"

    def have_tables():
        listed = str(http("GET", tables))
        return all(topic.replace("/", "_") in listed for topic in topics)

    eventually("the tables exist", have_tables)
    for topic in topics:
        west.thetis("topic", "delete", topic)
    for path in "namespaces/firm/pay", "namespaces/firm/news", "tenants/firm", "namespaces/club/fees":
        pulsar_admin(west, "DELETE", path)
    acls = west.thetis("acl", "list", "--topic", "firm/pay/rows")
    assert "User:boss" in acls and "User:hr" not in acls
    assert "User:hr" in west.thetis("acl", "list", "--topic", "club/fees/rows")
    names = {json.loads(it)["name"] for it in west.thetis("acl", "list", "--json").splitlines()}
    assert {it for it in names if "/" in it} == set(topics)


def the_policies_of_a_new_namespace_revoke(west):
    topic = "persistent/club/games/scores"
    pulsar_admin(west, "PUT", "namespaces/club/games")
    pulsar_admin(west, "PUT", topic)
    pulsar_admin(west, "POST", f"{topic}/permissions/eve", ["produce", "consume"])
    west.thetis("topic", "delete", "club/games/scores")
    pulsar_admin(west, "DELETE", "namespaces/club/games")
    granted = {"destination_auth": {"persistent://club/games/scores": {"eve": ["produce"]}}}
    pulsar_admin(west, "PUT", "namespaces/club/games", {"auth_policies": granted})
    west.thetis("topic", "restore", "club/games/scores")
    acls = west.thetis("acl", "list", "--topic", "club/games/scores").lower()
    assert "write" in acls and "read" not in acls


def run(sites):
    west = sites.west
    pulsar_admin(west, "PUT", "persistent/public/default/wage")
    pulsar_admin(west, "POST", "persistent/public/default/wage/permissions/hr", ["consume"])
    west.thetis("topic", "delete", "wage")
    west.thetis("topic", "restore", "wage")
    assert "User:hr" in west.thetis("acl", "list", "--topic", "wage")

    # The permissions of a successor go with it, so they open nothing.
    west.thetis("topic", "delete", "wage")
    pulsar_admin(west, "PUT", "persistent/public/default/wage")
    pulsar_admin(west, "POST", "persistent/public/default/wage/permissions/eve", ["consume"])
    west.thetis("topic", "restore", "wage", "--replace")
    acls = west.thetis("acl", "list", "--topic", "wage")
    assert "User:hr" in acls and "User:eve" not in acls

    acls_that_outlive_a_topic_stay(west)
    a_table_stays_closed(west)
    a_table_keeps_the_permissions_of_its_namespace_and_tenant(west)
    the_policies_of_a_new_namespace_revoke(west)

    pulsar_admin(west, "PUT", "persistent/public/default/bonus")
    pulsar_admin(west, "POST", "persistent/public/default/bonus/permissions/hr", ["consume"])
    west.thetis("topic", "delete", "bonus")
    west.thetis("acl", "delete", "--user", "hr", "--topic", "bonus")
    west.refuses("--accept-acls", "topic", "restore", "bonus")
    for user in "ann", "zed":
        west.thetis("acl", "add", "--user", user, "--topic", "bonus", "--operation", "read")
    assert "User:zed" in west.refuses("User:ann", "topic", "restore", "bonus")
    west.thetis("topic", "restore", "bonus", "--accept-acls")
    assert "User:hr" not in west.thetis("acl", "list", "--topic", "bonus")
