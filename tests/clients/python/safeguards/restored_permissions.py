"""Where a topic without ACLs is open to all, a restore does not open one whose last permission was revoked."""

from links.observed import pulsar_admin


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

    # But a Kafka topic keeps the ACLs that have outlived it.
    west.thetis("topic", "create", "tips")
    west.thetis("acl", "add", "--user", "hr", "--topic", "tips", "--operation", "read")
    west.thetis("topic", "delete", "tips")
    pulsar_admin(west, "PUT", "persistent/public/default/tips")
    pulsar_admin(west, "POST", "persistent/public/default/tips/permissions/eve", ["consume"])
    west.thetis("topic", "restore", "tips", "--replace")
    acls = west.thetis("acl", "list", "--topic", "tips")
    assert "User:hr" in acls and "User:eve" not in acls

    pulsar_admin(west, "PUT", "persistent/public/default/bonus")
    pulsar_admin(west, "POST", "persistent/public/default/bonus/permissions/hr", ["consume"])
    west.thetis("topic", "delete", "bonus")
    west.thetis("acl", "delete", "--user", "hr", "--topic", "bonus")
    west.refuses("--accept-acls", "topic", "restore", "bonus")
    west.thetis("topic", "restore", "bonus", "--accept-acls")
    assert "User:hr" not in west.thetis("acl", "list", "--topic", "bonus")
