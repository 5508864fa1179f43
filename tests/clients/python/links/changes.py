"""Random changes of every kind of state, at the source of a link and at its copy."""

import itertools
import json
import time

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AclBindingFilter, NewPartitions

from programs.waiting import PATIENCE_S, eventually, same

from . import observed, records
from .observed import pulsar_admin, results
from .sites import http

TIGHT = {"segment.ms": "200", "delete.retention.ms": "300", "min.cleanable.dirty.ratio": "0.01"}
MONTH_MS = 30 * 86_400_000


class Changes:
    """All names begin with `prefix`, so that histories can share an Apache Kafka."""

    def __init__(self, dice, prefix, source, copy):
        self.dice, self.prefix, self.source, self.copy = dice, prefix, source, copy
        self.log, self.table, self.queue, self.own = (prefix + it for it in ["log", "table", "queue", "own"])
        self.topics = [self.log, self.table, self.queue]
        self.groups, self.users = [f"{prefix}group{it}" for it in "AB"], [f"{prefix}user{it}" for it in "AB"]
        self.is_thetis = bool(source.nodes)
        self.numbers = itertools.count()
        self.transaction = None
        self.schema_ids = {}
        # What was done at the copy: offsets by group, unacknowledged messages by subscription, and ACLs by user.
        self.committed, self.kept, self.granted = {}, {}, {}

    def set_up(self, is_held):
        kafka = self.source.kafka
        hold = {"thetis.link.hold.bytes": "0"} if self.is_thetis and not is_held else {}
        kafka.create(self.table, 1, -1, {"cleanup.policy": "compact"} | TIGHT | hold)
        if self.is_thetis:
            for topic in [self.log, self.queue]:
                pulsar_admin(self.source, "PUT", f"persistent/public/default/{topic}")
            pulsar_admin(self.source, "PUT", f"persistent/public/default/{self.queue}/subscription/subA")
            nothing = {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}
            pulsar_admin(self.source, "POST", f"persistent/public/default/{self.queue}/retention", nothing)
            if hold:
                kafka.alter(self.queue, hold)
        else:
            kafka.create(self.log, 1, -1)
            kafka.create(self.queue, 1, -1, {"retention.ms": "500", "segment.ms": "200"})
        for change in [self.append, self.update, self.enqueue, self.commit, self.grant]:
            change()

    def at_source(self, count):
        kinds = [self.append, self.update, self.delete_key, self.transact, self.enqueue, self.commit, self.grant] * 2
        kinds += [self.trim, self.configure, self.add_topic, self.delete_group, self.revoke]
        if self.is_thetis:
            kinds += [self.acknowledge, self.register] * 2 + [self.reset_subscription, self.manage_subject, self.policy]
        for change in self.dice.choices(kinds, k=count):
            print(self.source.name, change.__name__, change() or "")

    def at_copy(self):
        kinds = [self.commit_here, self.grant_here, self.revoke_here] + [self.acknowledge_here] * self.is_thetis
        change = self.dice.choice(kinds)
        print(self.copy.name, change.__name__, change() or "")

    def values(self, count):
        return [(f"k{self.dice.randrange(6)}", f"v{next(self.numbers)}") for _ in range(count)]

    def append(self):
        """Only the source's default retention keeps such old records."""
        producer = self.source.kafka.producer
        for key, value in self.values(5):
            producer.produce(self.log, value, key, 0, timestamp=int(time.time() * 1_000) - MONTH_MS)
        same(producer.flush(PATIENCE_S), 0)

    def update(self):
        self.source.kafka.send(self.table, self.values(4), 0)

    def delete_key(self):
        self.source.kafka.send(self.table, [(key, None) for key, _ in self.values(2)], 0)

    def transact(self):
        if self.transaction is not None:
            return self.end_transaction()
        self.transaction = records.transactional(self.source.kafka, f"{self.prefix}writer")
        self.transaction.list_topics(timeout=PATIENCE_S)
        return records.transact(self.transaction, [self.log, self.table], f"t{next(self.numbers)}")

    def end_transaction(self):
        if self.transaction is not None:
            self.dice.choice([self.transaction.commit_transaction, self.transaction.abort_transaction])(PATIENCE_S)
        self.transaction = None

    def enqueue(self):
        if not self.is_thetis:
            return self.source.kafka.send(self.queue, self.values(3), 0)
        client = self.source.pulsar()
        producer = client.create_producer(self.queue)
        for _, value in self.values(3):
            producer.send(value.encode())
        return client.close()

    def some_offset(self, site):
        start, end = (read(site.kafka, self.log)[self.log][0] for read in [records.starts, records.ends])
        return start + round(self.dice.random() * (end - start))

    def trim(self):
        self.end_transaction()
        records.delete_records(self.source.kafka, self.log, 0, self.some_offset(self.source))

    def configure(self):
        name = self.dice.choice(["max.message.bytes", "retention.bytes"])
        self.source.kafka.alter(self.log, {name: str(self.dice.randrange(1, 9) << 20)})

    def add_topic(self):
        kafka, topic = self.source.kafka, f"{self.prefix}later"
        if topic in self.topics:
            count = len(kafka.partitions(topic)) + 1
            results(kafka.admin.create_partitions([NewPartitions(topic, count)]))
            eventually("it has grown", lambda: len(kafka.partitions(topic)), count)
        else:
            count = 1
            kafka.create(topic, count, -1)
            self.topics.append(topic)
        kafka.producer = Producer(kafka.settings)
        kafka.send(topic, self.values(2), count - 1)

    def commit(self, site=None):
        site = site or self.source
        group, offset = self.dice.choice(self.groups), self.some_offset(site)

        def error():
            asked = ConsumerGroupTopicPartitions(group, [TopicPartition(self.log, 0, offset)])
            # The client can wait in vain for the coordinator of a broker that has just started.
            (response,) = site.kafka.admin.alter_consumer_group_offsets([asked], request_timeout=15).values()
            return response.exception(PATIENCE_S) or response.result().topic_partitions[0].error

        eventually("the offset is committed", lambda: error() is None)
        return group, offset

    def commit_here(self):
        group, self.committed[group] = self.commit(self.copy)
        return self.committed

    def delete_group(self):
        group = self.dice.choice(self.groups)
        try:
            results(self.source.kafka.admin.delete_consumer_groups([group]))
        except KafkaException as error:
            same(error.args[0].name(), "GROUP_ID_NOT_FOUND")
        return group

    def grant(self, site=None):
        names = [("LITERAL", it) for it in [self.log, self.table, f"{self.prefix}future", "*"]]
        pattern, name = self.dice.choice([*names, ("PREFIXED", self.prefix), ("PREFIXED", f"{self.prefix}f")])
        user, permission = self.dice.choice(self.users), self.dice.choice(["ALLOW", "ALLOW", "DENY"])
        acl = AclBinding("TOPIC", name, pattern, f"User:{user}", "*", "READ", permission)
        results((site or self.source).kafka.admin.create_acls([acl]))
        return user, (permission, pattern, name)

    def grant_here(self):
        user, rule = self.grant(self.copy)
        self.granted.setdefault(user, set()).add(rule)
        return user, rule

    def revoke(self, site=None):
        user, permission = self.dice.choice(self.users), self.dice.choice(["ALLOW", "DENY"])
        chosen = AclBindingFilter("TOPIC", None, "ANY", f"User:{user}", None, "ANY", permission)
        results((site or self.source).kafka.admin.delete_acls([chosen]))
        return user, permission

    def revoke_here(self):
        user, permission = self.revoke(self.copy)
        self.granted.setdefault(user, set())
        return user, permission

    def acknowledge(self):
        name, share = self.dice.choice(["subA", "subB"]), self.dice.choice([0.5, 1])
        return name, len(observed.receive(self.source, self.queue, name, lambda: self.dice.random() < share))

    def acknowledge_here(self):
        name = self.dice.choice(["subA", "subHere"])
        self.kept[name] = observed.receive(self.copy, self.queue, name, lambda: self.dice.random() < 0.5)
        return name, len(self.kept[name])

    def reset_subscription(self):
        method, path = self.dice.choice([("POST", "subA/resetcursor/1"), ("DELETE", "subB")])
        pulsar_admin(self.source, method, f"persistent/public/default/{self.queue}/subscription/{path}")
        return path

    def policy(self):
        name = self.dice.choice(["messageTTL", "maxConsumersPerTopic"])
        method = self.dice.choice(["POST", "POST", "DELETE"])
        pulsar_admin(self.source, method, f"namespaces/public/default/{name}", 100_000 + next(self.numbers))
        return method, name

    def register(self):
        field = {"name": f"f{next(self.numbers)}", "type": "int", "default": 0}
        schema = json.dumps({"type": "record", "name": "R", "fields": [field]})
        subject = self.dice.choice(["a-value", "b-value"])
        schema_id = http("POST", f"{self.source.registry}/subjects/{subject}/versions", {"schema": schema})[1]["id"]
        same(self.schema_ids.setdefault(schema_id, field["name"]), field["name"])
        return subject, schema_id

    def manage_subject(self):
        subject = self.dice.choice(["a-value", "b-value"])
        acts = [("DELETE", "subjects/%s/versions/latest"), ("PUT", "config/%s"), ("DELETE", "config/%s")]
        method, path = self.dice.choice(acts)
        http(method, f"{self.source.registry}/{path % subject}", {"compatibility": self.dice.choice(["NONE", "FULL"])})
        return method, path % subject
