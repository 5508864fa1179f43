"""The part of released_protocols.py for a partition that has moved between nodes, with its readers of each kind."""

import pulsar
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer, TopicPartition
from confluent_kafka import admin as kafka

from released import expect
from released_common import WAIT_S, api, eventually, group_member, kafka_settings, read, send
from released_pulsar import ask, facts, pulsar_client, read_pulsar

TOPIC = "moved"
PULSAR_TOPIC = f"{TOPIC}-partition-0"
PROPERTIES = f"{PULSAR_TOPIC}/subscription/s/properties"
# The values that the subscription has not acknowledged: one from each part of the partition.
LEFT = ["3", "13", "23"]
POSITION = 7
PART_RECORDS = 10


def move(node, drain):
    """Moves the partition to the next node, if there is one."""
    count = len(api(node, "GET", "/nodes")["items"])
    if count == 1:
        return

    def leader():
        return api(node, "GET", f"/topics/{TOPIC}/partitions")["items"][0]["leader"]

    target = eventually("the partition has a leader", leader) % count + 1
    api(node, "POST", "/cluster/moves", {"topic": TOPIC, "node": target, "drain": drain})
    eventually("the partition has moved", lambda: leader() == target)


def share(node, awaited, released=None):
    """The values that the share group gets until it has had those `awaited`. It accepts all but `released`."""
    member = ShareConsumer(kafka_settings(node, **{"group.id": "workers", "share.acknowledgement.mode": "explicit"}))
    member.subscribe([TOPIC])
    values = set()
    while not awaited <= values:
        for message in eventually("the share group gets records", lambda: member.poll(0.1)):
            value = message.value().decode()
            values.add(value)
            member.acknowledge(message, AcknowledgeType.RELEASE if value == released else AcknowledgeType.ACCEPT)
    expect([error for error in member.commit_sync(WAIT_S).values() if error], [], "acknowledgements")
    member.close()
    return values


def write_moved(node):
    api(node, "POST", "/topics", {"name": TOPIC, "partitions": 1})
    settings = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "10"}
    entries = [kafka.ConfigEntry(*it, incremental_operation=kafka.AlterConfigOpType.SET) for it in settings.items()]
    group = kafka.ConfigResource(kafka.ResourceType.GROUP, "workers", incremental_configs=entries)
    admin = kafka.AdminClient(kafka_settings(node))
    admin.incremental_alter_configs([group])[group].result(WAIT_S)
    producer = Producer(kafka_settings(node, **{"enable.idempotence": True}))
    client = pulsar_client(node)
    records = []
    for part in range(3):
        values = [str(PART_RECORDS * part + number) for number in range(PART_RECORDS)]
        records += [record for _, record in send(producer, TOPIC, [(0, "key", value) for value in values[:5]])]
        sender = client.create_producer(PULSAR_TOPIC)
        for value in values[5:]:
            sender.send(value.encode(), partition_key="key")
            records.append([len(records), "key", value])
        sender.close()
        subscriber = client.subscribe(
            PULSAR_TOPIC, "s", initial_position=pulsar.InitialPosition.Earliest, batch_index_ack_enabled=True
        )
        value = None
        while value != values[-1]:
            message = subscriber.receive(WAIT_S * 1000)
            value = message.data().decode()
            if value not in LEFT:
                subscriber.acknowledge(message)
        subscriber.close()
        if part == 0:
            share(node, set(values), released=LEFT[0])
            ask(node, "PUT", PROPERTIES, {"team": "red"})
            member = group_member(node, "follows")
            member.commit(offsets=[TopicPartition(TOPIC, 0, POSITION)], asynchronous=False)
            member.close()
        if part < 2:
            # The second move leaves its records in the old shard.
            move(node, drain=part == 0)
    messages = read_pulsar(client, PULSAR_TOPIC)
    client.close()
    return {"records": records, "messages": messages}


def check_moved(node, wanted, round_):
    records = wanted["records"] + [[len(wanted["records"]) + n, None, f"later {n}"] for n in range(round_ + 1)]
    last = records[-1][2]
    send(Producer(kafka_settings(node)), TOPIC, [(0, None, last)])
    expect(read(node, TOPIC, [0]), [records], "the records of a partition that has moved")
    member = group_member(node, "follows")
    expect(member.committed([TopicPartition(TOPIC, 0)], WAIT_S)[0].offset, POSITION, "an offset from before a move")
    member.close()
    left = {last} if round_ else {LEFT[0], *(value for *_, value in records[PART_RECORDS:])}
    expect(share(node, left), left, "the records that a share group has not accepted")
    client = pulsar_client(node)
    messages = wanted["messages"]
    expect(read_pulsar(client, PULSAR_TOPIC)[: len(messages)], messages, "the messages of a partition that has moved")
    left = [message for message in messages if message[1] in LEFT]
    subscriber = client.subscribe(PULSAR_TOPIC, "s", batch_index_ack_enabled=True)
    expect([facts(subscriber.receive(WAIT_S * 1000)) for _ in left], left, "a subscription that has moved")
    expect(subscriber.receive(WAIT_S * 1000).data(), b"later 0", "the message after those of the release")
    client.close()
    expect(ask(node, "GET", PROPERTIES), {"team": "red"}, "the properties of a subscription")
    # The next round finds all this after one more move.
    if round_ == 0:
        move(node, drain=True)
