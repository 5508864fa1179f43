"""The part of released_protocols.py for undo: a deleted topic that is kept, hidden records, and a protected topic."""

from confluent_kafka import Producer, TopicPartition

from released import expect
from released_common import WAIT_S, api, eventually, group_member, http, kafka_settings, read, send

# The archives grow older than any usual grace period.
GRACE = {"thetis.undo.ms": str(100 * 365 * 86_400_000)}
RECORDS = 10
POSITION = 4
HIDDEN = 6


def fill(node, topic, settings):
    api(node, "POST", "/topics", {"name": topic, "partitions": 1, "settings": settings})
    sent = send(Producer(kafka_settings(node)), topic, [(0, None, f"{topic} {it}") for it in range(RECORDS)])
    return [record for _, record in sent]


def write_undo(node):
    records = {topic: fill(node, topic, GRACE) for topic in ["kept", "hidden"]}
    records["protected"] = fill(node, "protected", {"thetis.protected": "true"})
    member = group_member(node, "keeper")
    member.commit(offsets=[TopicPartition("kept", 0, POSITION)], asynchronous=False)
    member.close()
    api(node, "DELETE", "/topics/kept")
    api(node, "POST", "/topics/hidden/trim", {"before": {"offset": HIDDEN}})
    return records


def check_undo(node, wanted, round_):
    member = group_member(node, "keeper")
    if round_ == 0:
        expect(http(node.admin, "GET", "/api/v1/topics/kept")[0], 404, "the status of a deleted topic")
        offsets = member.get_watermark_offsets(TopicPartition("hidden", 0), WAIT_S)
        expect(offsets, (HIDDEN, RECORDS), "the offsets of a trimmed topic")
        for topic in ["kept", "hidden"]:
            api(node, "POST", f"/deleted/{topic}/restore", {"replace": False})
    expect(http(node.admin, "DELETE", "/api/v1/topics/protected")[0] // 100, 4, "deleting a protected topic")
    for topic, records in wanted.items():
        expect(read(node, topic, [0]), [records], f"the records of {topic}")
    eventually(
        "the group has its offset in the restored topic",
        lambda: member.committed([TopicPartition("kept", 0)], WAIT_S)[0].offset == POSITION,
    )
    member.close()
