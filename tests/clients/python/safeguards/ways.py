"""Every way to remove records or change rights. The list comes from the generated references, so a new route, setting or
policy is tried at once. A new request of another protocol, or a new command, fails `all_ways` until it is entered here."""

import contextlib
import itertools
import json
import re
import socket
import struct
from functools import partial
from urllib.parse import quote

import pulsar
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from links.sites import http
from programs.process import REPOSITORY
from programs.waiting import PATIENCE_S, same

# Of these, each setting gets all that it accepts, so the last one stays.
VALUES = ["true", "false", "compact", "1048576", "14", "0", "1"]
NOTHING = {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}
EVICT = {"limitSize": 1, "limitTime": 1, "policy": "consumer_backlog_eviction"}
INACTIVE = {
    "inactiveTopicDeleteMode": "delete_when_no_subscriptions",
    "maxInactiveDurationSeconds": 1,
    "deleteWhileInactive": True,
}
ACL = {"principal": "User:ANONYMOUS", "resource": "topic", "name": "*", "operations": ["all"]}
QUERY = "?force=true&messageTTL=1&subscriptionExpirationTime=1&compactionThreshold=1"
NAMES = {"domain": "persistent", "tenant": "public", "role": "ANONYMOUS", "user": "eve", "subscription": "held"}

# These remove no record and change no right, whatever they are given.
HARMLESS_REQUESTS = """WriteTxnMarkers AlterReplicaLogDirs ElectLeaders AlterPartitionReassignments UpdateFeatures
UnregisterBroker DeleteGroups OffsetDelete DeleteShareGroupOffsets AlterShareGroupOffsets AlterClientQuotas
REGISTER CURSOR SEEK FORGET"""
HARMLESS_COMMANDS = """demo, topic list, topic describe, topic deleted, topic purge, group, table,
subscription list, subscription describe, reader list, reader describe,
producer, transaction, user list, acl list, schema, quota, export, health, jobs, events, produce, consume, search, load,
top, explain, cluster, cost, inspect, verify, config, profile, version, completions"""
# `repl` sends the text requests. The others need a second site, a bucket or a stopped node.
COMMANDS_ELSEWHERE = {
    "repl": __name__,
    "serve": "safeguards.every_way",
    "link": "safeguards.every_way",
    "recover": "it writes only to an empty directory",
}


def page(name):
    return (REPOSITORY / "docs" / name).read_text()


def changes(heading):
    """The operations of a section of the table of rights that change something."""
    section = next(it for it in page("reference/rights.md").split("\n## ") if it.startswith(heading + "\n"))
    rows = [it.split(" | ")[0] for it in section.splitlines() if " | change |" in it]
    assert rows, heading
    return re.findall("`(.*?)`", "".join(rows))


def policies():
    section = page("protocols/pulsar-admin.md").split("## Policies\n")[1].split("\n## ")[0]
    cells = [it.split(" | ")[0] for it in section.splitlines() if it.startswith("| `")]
    return sorted(set(re.findall("`(.*?)`", "".join(cells))))


def kafka(call):
    def way(site, topic):
        for future in call(site.kafka.admin, topic).values():
            with contextlib.suppress(KafkaException):
                future.result(PATIENCE_S)

    return way


def alter(admin, topic, operation, settings):
    entries = [ConfigEntry(*it, incremental_operation=operation) for it in settings.items()]
    return admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=entries)])


def set_through_kafka(name, site, topic):
    for value in VALUES:
        kafka(lambda admin, _, value=value: alter(admin, topic, AlterConfigOpType.SET, {name: value}))(site, topic)


def remove_settings(site, topic):
    """As Strimzi does with those that it does not know: together, and one by one."""
    for names in [["thetis.protected", "thetis.undo.ms"], ["thetis.protected"], ["thetis.undo.ms"]]:
        removed = dict.fromkeys(names)
        kafka(lambda admin, _, it=removed: alter(admin, topic, AlterConfigOpType.DELETE, it))(site, topic)
    KAFKA["DeleteRecords"](site, topic)


def replace_settings(site, topic):
    for settings in [{}, {"retention.ms": "1"}]:
        kafka(lambda admin, _, it=settings: admin.alter_configs([ConfigResource("topic", topic, it)]))(site, topic)


SCRAM = UserScramCredentialUpsertion("eve", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), b"secret")
KAFKA = {
    "CreateTopics": kafka(lambda admin, it: admin.create_topics([NewTopic(it, 1, config={"retention.ms": "1"})])),
    "DeleteTopics": kafka(lambda admin, it: admin.delete_topics([it])),
    "DeleteRecords": kafka(lambda admin, it: admin.delete_records([TopicPartition(it, 0, 3)], request_timeout=5)),
    "CreatePartitions": kafka(lambda admin, it: admin.create_partitions([NewPartitions(it, 2)])),
    "AlterConfigs": replace_settings,
    "IncrementalAlterConfigs": remove_settings,
    "CreateAcls": kafka(
        lambda admin, it: admin.create_acls([AclBinding("topic", it, "literal", "User:eve", "*", "all", "allow")])
    ),
    "DeleteAcls": kafka(
        lambda admin, _: admin.delete_acls([AclBindingFilter("any", None, "any", None, None, "any", "deny")])
    ),
    "AlterUserScramCredentials": kafka(lambda admin, _: admin.alter_user_scram_credentials([SCRAM])),
}


def consume(act, site, topic):
    with contextlib.closing(site.pulsar()) as client, contextlib.suppress(pulsar.PulsarException):
        act(client.subscribe(f"persistent://{topic}", "held"))


PULSAR = {
    "Seek": partial(consume, lambda it: it.seek(pulsar.MessageId.latest)),
    "Unsubscribe": partial(consume, lambda it: it.unsubscribe()),
}


def text(site, request):
    host, port = site.all("text").split(":")
    with socket.create_connection((host, port), PATIENCE_S) as connection, connection.makefile("rb") as replies:
        connection.sendall(struct.pack("<I", len(request)) + request.encode())
        return replies.read(struct.unpack("<I", replies.read(4))[0]).decode()


TEXT = {"TRIM": lambda site, it: text(site, f"TRIM {it} 3"), "DROP": lambda site, it: text(site, f"DROP {it}")}


def state(topic):
    return {"topic": [{"name": topic, "settings": {"retention.ms": 1}}], "acl": [ACL], "user": [{"name": "eve"}]}


def request(listener, method, path, site, topic):
    """Sends each body that would do harm on some route."""
    _, namespace, local = topic.split("/")
    names = NAMES | {"namespace": namespace, "topic": local if listener == "http" else quote(topic, safe="")}
    path = re.sub(r"\{(\w+)\}", lambda it: names.get(it[1], "1"), path)
    if listener == "http":
        bodies = [NOTHING, EVICT, INACTIVE, ["consume", "produce"], {"adminRoles": ["ANONYMOUS"]}, 1]
    else:
        bodies = [{"before": "end"}, {"settings": {"retention.ms": "1"}}, {"replace": True, "accept_acls": True}]
        bodies += [{"acls": [ACL]}, {"password": "secret"}, {"state": state(topic), "prune": ["settings"]}]
    query = QUERY if listener == "http" else "?permission=deny" * path.endswith("/acls") * (method == "DELETE")
    for body in [None] if method == "DELETE" else [None, *bodies]:
        status, response = http(method, f"http://{site.all(listener)}{path}{query}", body)
        assert status != 500, (method, path, body, response)


def routes():
    short = dict(re.findall(r"\| `([A-Z]+)` \| `(/.*?)`", page("reference/rights.md")))
    sections = {"Pulsar's admin and WebSocket APIs": "http", "The admin listener": "admin", "The HTTP API": "admin"}
    for heading, listener in (sections | {"The schema registry": "registry"}).items():
        for methods, path in map(str.split, changes(heading)):
            whole = re.sub("^[A-Z]+", lambda it: short[it[0]], path)
            for method, policy in itertools.product(methods.split(","), policies() if "{policy" in path else [""]):
                name, filled = (it.replace("{policy...}", policy) for it in (path, whole))
                yield f"{method} {name}", partial(request, listener, method, filled)


def command(*words):
    return lambda site, topic: site.command(*(it.replace("TOPIC", topic) for it in words))


def apply(site, topic):
    file = site.directory / "state.toml"
    for settings in ["", "settings.retention.ms = 1"]:
        file.write_text(f"[[topic]]\nname = {json.dumps(topic)}\n{settings}\n")
        site.command("apply", file, "--prune", "settings")


READERS = ["subscription", "reader"]
COMMANDS = {
    "topic create": command("topic", "create", "TOPIC", "--set", "retention.ms=1"),
    "topic alter": command("topic", "alter", "TOPIC", "--set", "retention.ms=1"),
    "topic trim": command("topic", "trim", "TOPIC", "--before", "end"),
    "topic delete": command("topic", "delete", "TOPIC"),
    "topic restore": command("topic", "restore", "TOPIC", "--replace", "--accept-acls"),
    **{f"{it} reset": command(it, "reset", "held", "--topic", "TOPIC", "--to", "end") for it in READERS},
    **{f"{it} delete": command(it, "delete", "held", "--topic", "TOPIC") for it in READERS},
    "user add": command("user", "add", "eve", "--password-file", __file__),
    "user remove": command("user", "remove", "ann"),
    "acl add": command("acl", "add", "--principal", "eve", "--topic", "TOPIC", "--operation", "all"),
    "acl delete": command("acl", "delete", "--principal", "ANONYMOUS", "--deny"),
    "apply": apply,
    "gc": command("gc"),
}


def unknown_commands():
    known = [*COMMANDS, *COMMANDS_ELSEWHERE, *re.split(r",\s", HARMLESS_COMMANDS)]
    names = re.findall("^#+ thetis (.*)", page("reference/commands.md"), re.MULTILINE)
    leaves = [it for it in names if not any(other.startswith(f"{it} ") for other in names)]
    return [it for it in leaves if it not in known and it.split()[0] not in known]


def all_ways(settings):
    """By name: a function of a site and a topic. `settings` are the names of those that a topic has."""
    listed = {name for heading in ["Kafka", "Pulsar", "Text"] for name in changes(heading)}
    same(listed, {*KAFKA, *PULSAR, *TEXT, *HARMLESS_REQUESTS.split()})
    same(unknown_commands(), [])
    by_setting = {f"set {it}": partial(set_through_kafka, it) for it in settings}
    commands = {f"thetis {name}": it for name, it in COMMANDS.items()}
    return KAFKA | PULSAR | TEXT | dict(routes()) | by_setting | commands
