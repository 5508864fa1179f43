"""What the parts of released_protocols.py share: waiting, comparing, and small clients of HTTP and Kafka."""

import base64
import json
import sys
import time
from http.client import HTTPConnection

from confluent_kafka import Consumer, KafkaError, TopicPartition

from released import expect

WAIT_S = 90
# Open transactions have timed out when a later release finds them, which has to abort them by itself.
OPEN_TIMEOUT_MS = 60_000
PARTITIONS = range(3)
PASSWORD = "a password of the tests"
# The super user for the HTTP API and the registry. They need a login, because other listeners of the node do.
OPERATOR = "operator"


def eventually(what, ask):
    deadline = time.monotonic() + WAIT_S
    while not (found := ask()):
        if time.monotonic() > deadline:
            sys.exit(f"waited in vain until {what}")
        time.sleep(0.1)
    return found


def expect_part(found, wanted, what):
    """A later release may add fields to a JSON object."""
    if isinstance(wanted, dict) and isinstance(found, dict):
        for name, value in wanted.items():
            expect_part(found.get(name), value, f"{what} {name}")
    elif isinstance(wanted, list) and isinstance(found, list) and len(found) == len(wanted):
        for index, value in enumerate(wanted):
            expect_part(found[index], value, f"{what} {index}")
    else:
        expect(found, wanted, what)


def http(address, method, path, body=None):
    """The status and the JSON of a response."""
    connection = HTTPConnection(address, timeout=WAIT_S)
    login = base64.b64encode(f"{OPERATOR}:{PASSWORD}".encode()).decode()
    headers = {"Content-Type": "application/json", "Authorization": f"Basic {login}"}
    connection.request(method, path, body and json.dumps(body), headers)
    response = connection.getresponse()
    answer = response.status, json.load(response)
    connection.close()
    return answer


def api(node, method, path, body=None):
    """The response of the HTTP API to a request that must succeed."""
    status, response = http(node.admin, method, f"/api/v1{path}", body)
    expect(status, 200, f"{method} {path}: {response}")
    return response


def kafka_settings(node, **more):
    return {"bootstrap.servers": node.kafka, "log_level": 0, **more}


def group_member(node, group, level="read_committed"):
    more = {
        "group.id": group,
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "check.crcs": True,
        "fetch.wait.max.ms": 10,
        "isolation.level": level,
    }
    return Consumer(kafka_settings(node, **more))


def read(node, topic, partitions, level="read_committed"):
    """Offset, key and value of all records that are visible, by partition."""
    reader = group_member(node, "released", level)
    reader.assign([TopicPartition(topic, partition, 0) for partition in partitions])
    found, ended = [[] for _ in partitions], set()
    while len(ended) < len(found):
        message = reader.poll(WAIT_S)
        if message is None or message.error() and message.error().code() != KafkaError._PARTITION_EOF:
            sys.exit(f"{topic}: {message and message.error()}")
        if message.error():
            ended.add(message.partition())
        else:
            key, value = (part and part.decode() for part in (message.key(), message.value()))
            found[message.partition()].append([message.offset(), key, value])
    reader.close()
    return found


def send(producer, topic, records):
    """Sends (partition, key, value), and returns (partition, [offset, key, value]) once all are acknowledged."""
    acknowledged = []

    def delivered(error, message):
        expect(error, None, f"a record of {topic}")
        key, value = (part and part.decode() for part in (message.key(), message.value()))
        acknowledged.append((message.partition(), [message.offset(), key, value]))

    for partition, key, value in records:
        producer.produce(topic, value, key, partition, on_delivery=delivered)
    expect(producer.flush(WAIT_S), 0, "records without acknowledgement")
    return acknowledged
