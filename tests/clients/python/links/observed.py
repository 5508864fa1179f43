"""What applications see at a site, found with ordinary clients and without any command of a link."""

import contextlib
import itertools
import time

import pulsar
from confluent_kafka import ConsumerGroupTopicPartitions
from confluent_kafka.admin import AclBindingFilter, ConfigResource

from programs.waiting import PATIENCE_S

from . import records
from .sites import http

SETTINGS = ["cleanup.policy", "retention.ms", "retention.bytes", "max.message.bytes", "delete.retention.ms"]


def results(futures):
    return [it.result(PATIENCE_S) for it in futures.values()]


def contents(kafka, topics):
    """By topic: its committed records. Of a table, only the last value of each key."""
    found = {topic: {} for topic in topics}
    for (topic, *at), record in sorted(records.read(kafka, topics).items()):
        found[topic][record[0] if topic.endswith("table") else tuple(at)] = record
    return {topic: {at: it for at, it in its.items() if it[1] is not None} for topic, its in found.items()}


def settings(kafka, topics):
    described = results(kafka.admin.describe_configs([ConfigResource("topic", it) for it in topics]))
    return {(topic, name): it[name].value for topic, it in zip(topics, described, strict=True) for name in SETTINGS}


def offsets(kafka, group):
    (found,) = results(kafka.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]))
    return {(it.topic, it.partition): it.offset for it in found.topic_partitions if it.offset >= 0}


def acls(kafka, user):
    """As (permission, pattern, name)."""
    of_user = AclBindingFilter("TOPIC", None, "ANY", f"User:{user}", None, "ANY", "ANY")
    found = kafka.admin.describe_acls(of_user).result(PATIENCE_S)
    return {(it.permission_type.name, it.resource_pattern_type.name, it.name) for it in found}


def may_read(rules, topic):
    def covers(pattern, name):
        return topic.startswith(name) if pattern == "PREFIXED" else name in (topic, "*")

    return {permission for permission, *names in rules if covers(*names)} == {"ALLOW"}


def pulsar_admin(site, method, path, body=None):
    for node in site.nodes:
        # No redirect is followed with a body.
        status, answer = http(method, f"http://{node['http']}/admin/v2/{path}", body)
        if status != 307:
            break
    assert status < 500, (method, path, status, answer)
    return answer


def backlog_sizes(site, topic):
    stats = pulsar_admin(site, "GET", f"persistent/public/default/{topic}/stats")
    return {name: it["msgBacklog"] for name, it in stats["subscriptions"].items()}


def receive(site, topic, name, acknowledges=lambda: False):
    """The messages that a subscription has not acknowledged, with their ids."""
    client = site.pulsar()
    consumer = client.subscribe(
        topic, name, pulsar.ConsumerType.Shared, initial_position=pulsar.InitialPosition.Earliest
    )
    messages, deadline = [], time.monotonic() + PATIENCE_S
    # The backlog counts offsets without messages too, until the subscription has passed them.
    while count := max(0, backlog_sizes(site, topic)[name] - len(messages)):
        assert time.monotonic() < deadline, f"{count} messages of {name} do not come"
        with contextlib.suppress(pulsar.Timeout):
            messages.extend(consumer.receive(500) for _ in range(count))
    left = set()
    for message in messages:
        if acknowledges():
            consumer.acknowledge(message)
        else:
            left.add((str(message.message_id()), message.data()))
    client.close()
    return left


def backlogs(site, topic):
    return {name: receive(site, topic, name) for name in backlog_sizes(site, topic)}


def schemas(site):
    """By subject: its level, and the number, id and text of each live version."""
    listed = sorted(http("GET", f"{site.registry}/schemas")[1], key=lambda it: (it["subject"], it["version"]))
    return {
        subject: (
            http("GET", f"{site.registry}/config/{subject}")[1].get("compatibilityLevel"),
            [(it["version"], it["id"], it["schema"]) for it in its],
        )
        for subject, its in itertools.groupby(listed, lambda it: it["subject"])
    }
