"""Pulsar's part of released_protocols.py: messages, subscriptions, transactions, schemas and policies."""

import json
import socket

import pulsar

import pulsar_wire as wire
from released import expect
from released_common import OPEN_TIMEOUT_MS, PARTITIONS, WAIT_S, eventually, expect_part


def avro(*fields):
    fields = [{"name": name, "type": "string", "default": ""} for name in fields]
    return {
        "type": "AVRO",
        "schema": json.dumps({"type": "record", "name": "Order", "fields": fields}),
        "properties": {"by": "tests"},
    }


ORDERS = "persistent://shop/eu/orders"
ADMIN_CHANGES = [
    ("PUT", "/clusters/other", {"serviceUrl": "http://other.invalid"}),
    ("PUT", "/tenants/shop", {"adminRoles": ["carol"], "allowedClusters": ["standalone"]}),
    ("PUT", "/namespaces/shop/eu", None),
    ("POST", "/namespaces/shop/eu/retention", {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}),
    ("POST", "/namespaces/shop/eu/deduplication", True),
    ("PUT", "/namespaces/shop/eu/schemaCompatibilityStrategy", "BACKWARD"),
    ("POST", "/namespaces/shop/eu/permissions/bob", ["produce", "consume"]),
    ("PUT", "/persistent/shop/eu/orders/partitions", len(PARTITIONS)),
    ("PUT", "/persistent/shop/eu/typed", None),
    ("POST", "/persistent/shop/eu/typed/messageTTL?messageTTL=3600", None),
    ("PUT", "/persistent/shop/eu/typed/properties", {"team": "red"}),
    ("POST", "/persistent/shop/eu/typed/permissions/dave", ["consume"]),
    ("POST", "/schemas/shop/eu/typed/schema", avro("item")),
    ("POST", "/schemas/shop/eu/typed/schema", avro("item", "note")),
    ("PUT", "/persistent/shop/eu/ended", None),
    ("POST", "/persistent/shop/eu/ended/terminate", None),
    ("POST", "/brokers/configuration/maxTenants/50", None),
]
ADMIN_QUESTIONS = [
    "/clusters/other",
    "/tenants",
    "/tenants/shop",
    "/namespaces/shop",
    "/namespaces/shop/eu",
    "/namespaces/shop/eu/permissions",
    "/persistent/shop/eu/orders/partitions",
    "/persistent/shop/eu/typed/messageTTL",
    "/persistent/shop/eu/typed/properties",
    "/persistent/shop/eu/typed/permissions",
    "/schemas/shop/eu/typed/schema/0",
    "/schemas/shop/eu/typed/schema",
    "/persistent/shop/eu/orders/subscriptions",
    "/persistent/shop/eu/orders-partition-0/compaction",
    "/brokers/configuration/values",
]


def ask(node, method, path, body=None):
    """The response of Pulsar's admin API. A partition may be changing its leader."""

    def answered():
        response = wire.admin(node.http, method, path, body)
        return response[0] != 503 and response

    status, response = eventually(f"{path} is served", answered)
    expect(status < 300, True, f"{method} {path} has status {status}")
    return response


def connected(make, node, topic, *more):
    def attempt():
        try:
            return make(node.pulsar, topic, *more)
        except wire.Refused, ConnectionError:
            return None

    return eventually(f"{topic} is served", attempt)


def pulsar_client(node):
    return pulsar.Client(
        f"pulsar://{node.pulsar}",
        operation_timeout_seconds=WAIT_S,
        logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error),
    )


def id_of(message_id):
    return [message_id.ledger_id(), message_id.entry_id(), message_id.batch_index()]


def facts(message):
    return [
        id_of(message.message_id()),
        message.data().decode(),
        message.partition_key(),
        message.properties(),
        message.event_timestamp(),
        message.publish_timestamp(),
    ]


def read_pulsar(client, topic, **settings):
    reader, found = client.create_reader(topic, pulsar.MessageId.earliest, **settings), []
    while reader.has_message_available():
        found.append(facts(reader.read_next(WAIT_S * 1000)))
    reader.close()
    return found


def write_partition(node, client, topic):
    """Single messages and a compressed batch, and a subscription that has acknowledged every third of the single ones."""
    subscriber = connected(wire.Consumer, node, topic, wire.SHARED)
    producer, ids = client.create_producer(topic, producer_name="single"), []
    for number in range(12):
        ids.append(
            id_of(
                producer.send(
                    f"order {number}".encode(), {"n": str(number)}, f"key {number % 4}", event_timestamp=1000 + number
                )
            )
        )
    producer.close()
    producer = client.create_producer(
        topic, batching_enabled=True, batching_max_publish_delay_ms=60_000, compression_type=pulsar.CompressionType.LZ4
    )
    for number in range(12, 16):
        producer.send_async(
            f"order {number}".encode(), lambda _, message_id: ids.append(id_of(message_id)), partition_key="batch"
        )
    producer.flush()
    eventually("the batch is acknowledged", lambda: len(ids) == 16)
    producer.close()
    subscriber.acknowledge([subscriber.receive()[0] for _ in range(12)][::3])
    subscriber.request(wire.CLOSE_CONSUMER)
    messages = read_pulsar(client, topic)
    expect([message[:2] for message in messages], [[it, f"order {number}"] for number, it in enumerate(ids)], topic)
    return messages


def write_pulsar(node):
    for method, path, body in ADMIN_CHANGES:
        ask(node, method, path, body)
    client = pulsar_client(node)
    messages = [write_partition(node, client, f"{ORDERS}-partition-{partition}") for partition in PARTITIONS]
    ask(node, "PUT", "/persistent/shop/eu/orders-partition-0/compaction")
    compacted = read_pulsar(client, f"{ORDERS}-partition-0", is_read_compacted=True)
    expect(len(compacted) < len(messages[0]), True, "the compacted view has fewer messages")
    client.close()
    return {
        "messages": messages,
        "compacted": compacted,
        "admin": {path: ask(node, "GET", path) for path in ADMIN_QUESTIONS},
    }


def check_pulsar(node, wanted, round_):
    client = pulsar_client(node)
    compacted = read_pulsar(client, f"{ORDERS}-partition-0", is_read_compacted=True)
    expect(compacted[: len(compacted) - round_], wanted["compacted"], "the compacted view")
    # A release kept no view, and the compaction counts as running until there is one. The read has waited for it.
    for path, response in wanted["admin"].items():
        expect_part(ask(node, "GET", path), response, path)
    for partition, messages in enumerate(wanted["messages"]):
        topic = f"{ORDERS}-partition-{partition}"
        found = read_pulsar(client, topic)
        expect(found[: len(messages)], messages, topic)
        expect([message[1] for message in found[len(messages) :]], ["later"] * round_, f"later messages of {topic}")
        # The ids of the release still lead to their messages.
        ledger, entry, _ = messages[5][0]
        reader = client.create_reader(topic, pulsar.MessageId(-1, ledger, entry, -1))
        expect(facts(reader.read_next(WAIT_S * 1000)), messages[6], f"the message behind an id of {topic}")
        reader.close()
        subscriber = client.subscribe(topic, "s")
        left = [message for number, message in enumerate(messages) if number % 3 or number >= 12]
        expect([facts(subscriber.receive(WAIT_S * 1000)) for _ in left], left, f"the subscription of {topic}")
        subscriber.close()
        producer = client.create_producer(topic, producer_name="single")
        expect(producer.last_sequence_id(), 11 + round_, f"the sequence number for deduplication in {topic}")
        producer.send(b"later")
        producer.close()
    client.close()
    terminated = 15
    ended = "persistent://shop/eu/ended"
    expect(
        wire.outcome(lambda: wire.Producer(node.pulsar, ended).send("late")), terminated, "a send to a terminated topic"
    )


def write_pulsar_transactions(node):
    """Each of three transactions acknowledges a message and sends one, in each partition."""
    ask(node, "PUT", "moves/partitions", len(PARTITIONS))
    coordinator = wire.Connection(node.pulsar)
    transactions = {outcome: coordinator.begin(OPEN_TIMEOUT_MS) for outcome in ["committed", "aborted", "open"]}
    for partition in PARTITIONS:
        topic = f"moves-partition-{partition}"
        subscriber, producer = connected(wire.Consumer, node, topic), connected(wire.Producer, node, topic)
        ids = {outcome: producer.send(f"taken by {outcome}") for outcome in transactions}
        for outcome, transaction in transactions.items():
            subscriber.acknowledge(ids[outcome], transaction)
            producer.send(f"sent by {outcome}", transaction)
        producer.send("behind")
        subscriber.request(wire.CLOSE_CONSUMER)
    coordinator.end(transactions["committed"])
    coordinator.end(transactions["aborted"], aborts=True)
    return {
        "left": ["taken by aborted", "taken by open", "sent by committed", "behind"],
        "ids": list(transactions.values()),
    }


def check_pulsar_transactions(node, wanted):
    for partition in PARTITIONS:
        subscriber = connected(wire.Consumer, node, f"moves-partition-{partition}")
        expect(subscriber.values(len(wanted["left"])), wanted["left"], f"the subscription of moves/{partition}")
        subscriber.request(wire.CLOSE_CONSUMER)
    coordinator = wire.Connection(node.pulsar)
    transaction = coordinator.begin()
    expect(transaction in wanted["ids"], False, "a new transaction has the id of an old one")
    coordinator.end(transaction)


def write_shared_acknowledgements(node):
    """Two subscriptions acknowledge in one TCP segment and ask for no response, so they share a record of the cursor log."""
    topic = wire.full("together")
    producer = connected(wire.Producer, node, topic)
    values = ["one", "two", "three"]
    ids = [producer.send(value) for value in values]
    connection = wire.Connection(producer.owner(topic))
    names = ["first", "second"]
    for consumer, name in enumerate(names):
        connection.ask(wire.SUBSCRIBE, {1: topic, 2: name, 3: wire.SHARED, 4: consumer, 5: next(wire.numbers), 13: 1})
    connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    for consumer in range(len(names)):
        connection.tell(wire.ACK, {1: consumer, 2: False, 3: ids[consumer]})
    connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
    # Its response shows that the log is durable up to here.
    connection.ask(wire.SUBSCRIBE, {1: topic, 2: "last", 3: wire.SHARED, 4: len(names), 5: next(wire.numbers)})
    return {name: values[:consumer] + values[consumer + 1 :] for consumer, name in enumerate(names)}


def check_shared_acknowledgements(node, wanted):
    for name, left in wanted.items():
        subscriber = connected(wire.Consumer, node, "together", wire.SHARED, None, name)
        expect(subscriber.values(len(left)), left, f"the subscription {name}")
        subscriber.request(wire.CLOSE_CONSUMER)
