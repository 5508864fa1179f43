"""Fills the first of several Kafka servers with topics, users and offsets of groups, and carries all of it from each one to
the next, with the clients and the AdminClient of confluent-kafka. Prints what each server has then; judges nothing."""

import hashlib
import json
import sys
import time

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    ConfigResource,
    ConfigSource,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

PATIENCE = 60
PASSWORD = b"a secret"


def done(futures):
    return {key: future.result(PATIENCE) for key, future in futures.items()}


class Server:
    def __init__(self, address):
        self.settings = {"bootstrap.servers": address}
        self.admin = AdminClient(self.settings)

    def topics(self):
        """The partitions and the changed settings of each topic."""
        topics = {
            name: {"partitions": len(topic.partitions)}
            for name, topic in self.admin.list_topics(timeout=PATIENCE).topics.items()
            if not name.startswith("__")
        }
        resources = [ConfigResource(ConfigResource.Type.TOPIC, name) for name in topics]
        for resource, entries in done(self.admin.describe_configs(resources)).items():
            changed = {
                entry.name: entry.value
                for entry in entries.values()
                if entry.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value
            }
            topics[resource.name].update(changed)
        return topics

    def make_topics(self, topics):
        done(
            self.admin.create_topics(
                [
                    NewTopic(
                        name,
                        settings["partitions"],
                        1,
                        config={key: value for key, value in settings.items() if key != "partitions"},
                    )
                    for name, settings in topics.items()
                ]
            )
        )

    def records(self, topics):
        """All records: topic, partition, offset, time, key, value and headers."""
        consumer = Consumer({**self.settings, "group.id": "carry", "enable.partition.eof": True})
        partitions = [(name, number) for name, it in topics.items() for number in range(it["partitions"])]
        consumer.assign([TopicPartition(*partition, 0) for partition in partitions])
        records, ended = [], 0
        while ended < len(partitions):
            message = consumer.poll(PATIENCE)
            if message is None:
                sys.exit("neither a record nor the end came")
            if message.error():
                ended += 1
                continue
            records.append(
                (
                    message.topic(),
                    message.partition(),
                    message.offset(),
                    message.timestamp()[1],
                    message.key(),
                    message.value(),
                    message.headers(),
                )
            )
        consumer.close()
        return sorted(records, key=lambda record: record[:3])

    def write(self, records):
        producer = Producer({**self.settings, "enable.idempotence": True})
        for topic, partition, _, timestamp, key, value, headers in records:
            producer.produce(topic, value, key, partition, timestamp=timestamp, headers=headers)
        if producer.flush(PATIENCE):
            sys.exit("not everything was written")

    def offsets(self):
        groups = self.admin.list_consumer_groups().result(PATIENCE).valid
        offsets = {}
        for group in sorted(group.group_id for group in groups):
            asked = self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])
            found = done(asked)[group].topic_partitions
            offsets[group] = {f"{it.topic} {it.partition}": it.offset for it in found}
        return offsets

    def commit(self, offsets):
        for group, partitions in offsets.items():
            wanted = []
            for partition, offset in partitions.items():
                topic, number = partition.split(" ")
                wanted.append(TopicPartition(topic, int(number), offset))
            while any(partition.error for partition in self.alter(group, wanted)):
                # A new server may still load the group.
                time.sleep(0.1)

    def alter(self, group, wanted):
        asked = self.admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, wanted)])
        return done(asked)[group].topic_partitions

    def users(self):
        """The iterations of each mechanism; passwords stay where they are."""
        users = self.admin.describe_user_scram_credentials().result(PATIENCE)
        return {
            name: {info.mechanism.name: info.iterations for info in user.scram_credential_infos}
            for name, user in users.items()
        }

    def make_users(self, users):
        for name, mechanisms in users.items():
            # Apache Kafka takes a user only once in a request.
            for mechanism, iterations in mechanisms.items():
                info = ScramCredentialInfo(ScramMechanism[mechanism], iterations)
                done(self.admin.alter_user_scram_credentials([UserScramCredentialUpsertion(name, info, PASSWORD)]))


servers = [Server(address) for address in sys.argv[1:]]
servers[0].make_topics(
    {
        "orders": {"partitions": 3, "cleanup.policy": "compact", "max.message.bytes": "2000000"},
        "visits": {"partitions": 1, "retention.ms": "-1"},
    }
)
servers[0].write(
    [
        (topic, number % partitions, None, 1000 + number, b"%d" % number, value, [("from", b"a"), ("from", None)])
        for topic, partitions in [("orders", 3), ("visits", 1)]
        for number, value in enumerate([b"", None, b"value"] * 10)
    ]
)
servers[0].commit({"billing": {"orders 0": 4, "orders 1": 10}, "reports": {"visits 0": 7}})
servers[0].make_users({"alice": {"SCRAM_SHA_256": 4096, "SCRAM_SHA_512": 8192}})
for index, server in enumerate(servers):
    topics, offsets, users = server.topics(), server.offsets(), server.users()
    records = server.records(topics)
    digest = hashlib.sha256(repr(records).encode()).hexdigest()
    print(
        json.dumps({"topics": topics, "offsets": offsets, "users": users, "records": f"{len(records)} {digest}"}),
        flush=True,
    )
    for following in servers[index + 1 : index + 2]:
        following.make_topics(topics)
        following.write(records)
        following.commit(offsets)
        following.make_users(users)
