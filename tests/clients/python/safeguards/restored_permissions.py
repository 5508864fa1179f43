"""Where a topic without ACLs is open to all, a restore does not open one whose last permission was revoked."""

from links.observed import pulsar_admin


def run(sites):
    west = sites.west
    pulsar_admin(west, "PUT", "persistent/public/default/wage")
    pulsar_admin(west, "POST", "persistent/public/default/wage/permissions/hr", ["consume"])
    west.thetis("topic", "delete", "wage")
    west.thetis("topic", "restore", "wage")
    assert "User:hr" in west.thetis("acl", "list", "--topic", "wage")

    west.thetis("topic", "delete", "wage")
    west.thetis("acl", "delete", "--user", "hr", "--topic", "wage")
    west.refuses("--accept-acls", "topic", "restore", "wage")
    west.thetis("topic", "restore", "wage", "--accept-acls")
    assert "User:hr" not in west.thetis("acl", "list", "--topic", "wage")
