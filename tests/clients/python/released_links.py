"""The part of released_protocols.py for a link. Its source is another node of the release, where it logs in."""

from confluent_kafka import Producer, TopicPartition

from released import expect
from released_common import (
    OPERATOR,
    PASSWORD,
    WAIT_S,
    api,
    eventually,
    expect_part,
    group_member,
    http,
    kafka_settings,
    read,
    send,
)

COPIED, PROMOTED, FAILED_OVER = TOPICS = ["site-copied", "site-promoted", "site-failed-over"]
LINK = "/links/site"
SETTINGS = ["source", "user", "chosen", "excluded", "bytes_per_second", "copies_acls"]
GROUP = "site-readers"


def append(node, topic, count):
    send(Producer(kafka_settings(node)), topic, [(0, f"key {number}", topic) for number in range(count)])


def await_copy(node, source, topic):
    """Returns the records, once the copy has all of them."""
    eventually(f"{topic} is there", lambda: http(node.admin, "GET", f"/api/v1/topics/{topic}")[0] == 200)
    records = read(source, topic, [0])
    eventually(f"{topic} is copied", lambda: read(node, topic, [0]) == records)
    return records[0]


def copy_offset(node, source, offset):
    member = group_member(source, GROUP)
    member.commit(offsets=[TopicPartition(COPIED, 0, offset)], asynchronous=False)
    member.close()
    member = group_member(node, GROUP)
    partitions = [TopicPartition(COPIED, 0)]
    eventually("the offset is copied", lambda: member.committed(partitions, WAIT_S)[0].offset == offset)
    member.close()


def definition(node):
    link = api(node, "GET", LINK)
    switches = {topic["topic"]: [topic["state"], topic["switched_ms"]] for topic in link["topics"]}
    return {name: link[name] for name in SETTINGS} | {"switches": switches}


def write_link(node, source):
    for topic in TOPICS:
        api(source, "POST", "/topics", {"name": topic, "partitions": 1})
        append(source, topic, 10)
    link = {"name": "site", "source": [source.sasl], "topics": ["site-*"], "exclude": ["site-private"]}
    api(node, "POST", "/links", link | {"user": OPERATOR, "password": PASSWORD, "bytes_per_second": 5_000_000})
    records = {topic: await_copy(node, source, topic) for topic in TOPICS}
    copy_offset(node, source, 3)
    api(node, "POST", f"{LINK}/promote", {"topics": [PROMOTED]})
    api(node, "POST", f"{LINK}/failover", {"topics": [FAILED_OVER]})
    return {"source": source.sasl, "records": records, "definition": definition(node)}


def check_link(node, source, wanted, round_):
    for topic, records in wanted["records"].items():
        (found,) = read(node, topic, [0])
        expect([found[: len(records)], len(found)], [records, len(records) + round_], f"the records of {topic}")
    refused = http(node.admin, "POST", f"/api/v1/topics/{COPIED}/records", {"records": [{"value": "mine"}]})
    expect(refused[0] in range(400, 500), True, f"a copy is read-only: {refused}")
    append(node, PROMOTED, 1)
    append(node, FAILED_OVER, 1)
    # This takes the password that the release stored.
    append(source, COPIED, 1)
    await_copy(node, source, COPIED)
    copy_offset(node, source, 4 + round_)
    expect_part(definition(node), wanted["definition"], "the link")
