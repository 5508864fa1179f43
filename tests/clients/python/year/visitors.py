"""What comes and goes: topics, users, schemas, producers, transactions, groups and subscriptions, each with a new name.

Topics, users and schemas are deleted. All else is abandoned, and has to expire."""

import base64
import hmac
import json
import socket

from confluent_kafka import Producer, TopicPartition

import pulsar_wire as wire
from programs.waiting import PATIENCE_S, same

from .residents import ACCOUNT, PARTITIONS, PROFILES, consumer, expect, login
from .sites import EAST, PASSWORD, TOKEN_SECRET, until

# Turns for which topics, users and schemas stay: one for each profile, so that the mix is always the same.
STAY = len(PROFILES)
PULSAR = f"{EAST['one']}:6650"
PUBLISH_TIME, INITIAL_POSITION, LATEST = 3, 13, 0


def token():
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = encode(b'{"alg":"HS256"}') + b"." + encode(b'{"sub":"visitor"}')
    return (signed + b"." + encode(hmac.digest(TOKEN_SECRET.encode(), signed, "sha256"))).decode()


def pulsar_admin(method, path, body=None):
    status, _ = wire.admin(f"{EAST['one']}:8080", method, path, body, token())
    assert status < 300, f"{method} {path}: {status}"


def prepare_pulsar():
    pulsar_admin("POST", "/namespaces/public/default/deduplication", True)
    pulsar_admin("PUT", "messages")
    pulsar_admin("PUT", "/namespaces/public/visits")
    pulsar_admin("POST", "/namespaces/public/visits/deduplication", True)
    pulsar_admin("POST", "/namespaces/public/visits/subscriptionExpirationTime", 3 * 24 * 60)
    pulsar_admin("PUT", "/persistent/public/visits/jobs")


def name_of(turn):
    return f"visitor-{turn:04}"


def arrive(sites, turn):
    name, api = name_of(turn), sites.one.api
    api("PUT", f"users/{name}", {"password": PASSWORD})
    acl = {"principal": f"User:{name}", "host": "*", "operation": "all", "pattern": "literal", "permission": "allow"}
    resources = [(it, name) for it in ["topic", "group", "transactional-id"]] + [("topic", it) for it in PROFILES]
    api("POST", "acls", {"acls": [acl | {"resource": kind, "name": it} for kind, it in resources]})
    settings = {"thetis.profile": list(PROFILES.values())[turn % STAY]}
    api("POST", "topics", {"name": name, "partitions": PARTITIONS, "settings": settings})
    schema = json.dumps(ACCOUNT | {"name": f"Visitor{turn:04}"})
    api("POST", f"subjects/{name}-value/versions", {"schema": schema})
    pulsar_admin("PUT", f"{name}-p")
    api("POST", f"topics/{name}-p/schema/versions", {"schema": schema, "type": "AVRO"})


def leave(sites, turn):
    name, api = name_of(turn), sites.one.api
    for topic in [name, f"{name}-p"]:
        api("DELETE", f"topics/{topic}")
        # A link never deletes a copy.
        sites.west.api("DELETE", f"topics/{topic}")
    api("DELETE", f"subjects/{name}-value")
    api("DELETE", f"subjects/{name}-value?permanent=true")
    api("DELETE", f"acls?principal=User:{name}")
    api("DELETE", f"users/{name}")


def purge_copied_schema(sites, turn):
    """A link deletes a subject only softly."""
    path = f"subjects/{name_of(turn)}-value?permanent=true"
    until("the link has deleted the subject", lambda: sites.west.api("DELETE", path) is not None)


def use_kafka(sites, turn, unread):
    """Aborts a transaction and commits one, on the visitor's topic and those of the residents, who expect `unread`."""
    name = name_of(turn)
    settings = login(sites.east, name) | {"client.id": name}
    producer, reader = Producer(settings | {"transactional.id": name}), consumer(settings, name)
    reader.subscribe([name])
    producer.init_transactions(PATIENCE_S)
    for value, end in [("aborted", producer.abort_transaction), (name, producer.commit_transaction)]:
        producer.begin_transaction()
        for topic in [name, *PROFILES]:
            for partition in range(PARTITIONS):
                producer.produce(topic, value, partition=partition, timestamp=sites.now_ms())
        same(producer.flush(PATIENCE_S), 0)
        end(PATIENCE_S)
    for topic in PROFILES:
        for partition in range(PARTITIONS):
            unread[topic, partition].append(name.encode())
    expect(reader, {(name, it): [name.encode()] for it in range(PARTITIONS)})
    # An offset in a topic that stays, so that only expiry can remove the group.
    producer.begin_transaction()
    producer.send_offsets_to_transaction([TopicPartition("local", 0, 0)], reader.consumer_group_metadata(), PATIENCE_S)
    producer.commit_transaction(PATIENCE_S)
    reader.close()


def use_pulsar(sites, turn):
    """The same with raw frames: the Python client has no transactions, and dates messages by the real clock."""
    name = name_of(turn)
    for topic in [f"{name}-p", "persistent://public/visits/jobs"]:
        reader = wire.Consumer(PULSAR, topic, wire.SHARED, {INITIAL_POSITION: LATEST}, name, token())
        producer = wire.Producer(PULSAR, topic, token=token())
        for value in ["aborted", "left", "acknowledged"]:
            transaction = producer.begin()
            producer.send(value, transaction, more={PUBLISH_TIME: sites.now_ms()})
            producer.end(transaction, aborts=value == "aborted")
        (_, first), (place, second) = reader.receive(), reader.receive()
        same([first, second], ["left", "acknowledged"])
        transaction = reader.begin()
        reader.acknowledge([place], transaction)
        reader.end(transaction)
        for connection in [reader, producer]:
            connection.socket.shutdown(socket.SHUT_RDWR)
