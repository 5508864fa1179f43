"""Messages of the formats 0 and 1, as kafka-python encodes them, are copied, resumed, verified and rescued."""

from itertools import product
from struct import pack

import lz4.frame
from kafka.record import legacy_records
from kafka.record.default_records import DefaultRecordBatchBuilder

from programs.waiting import eventually, same

from .records import read
from .stand_ins import TOPIC, Broker

# In the year 2100, so that no retention removes a record.
TIME = 4_102_444_800_000


def lz4_of_format_0(data):
    frame = lz4.frame.compress(data, block_linked=False, store_size=False)
    same(frame[4:7], b"\x60\x40\x82")
    return frame[:6] + b"\x1a" + frame[7:]


def write(broker, expected):
    """Each format with each codec. Compaction has left three of six offsets."""
    for codec, magic in product(range(4), [2, 0, 1]):
        base = broker.end()
        old = legacy_records.LegacyRecordBatchBuilder
        builder = (
            old(magic, codec, 1 << 20) if magic < 2 else DefaultRecordBatchBuilder(2, codec, 0, -1, -1, -1, 1 << 20)
        )
        is_relative = magic == 2 or (magic == 1 and codec)
        for delta, key, value in [(1, None, b"v%d" % base * 9), (2, b"", b""), (5, b"k", None)]:
            builder.append(delta if is_relative else base + delta, TIME - delta, key, value, [])
            expected[base + delta] = (key, value, TIME - delta if magic else -1)
        data = bytearray(builder.build())
        if magic == 2 or codec:
            data[:8] = pack(">q", base if magic == 2 else base + 5)
        broker.log.append((base + 5, data))


def run(sites):
    # Its own needs a package that nothing else does.
    legacy_records.lz4_encode_old_kafka = lz4_of_format_0
    west, broker, expected, late = sites.west, Broker(), {}, {}

    def copy(topic):
        west.await_copy("up", {topic: [broker.end()]})
        return {at[2]: (key, value, time[1]) for at, (key, value, _, time) in read(west.kafka, [topic]).items()}

    write(broker, expected)
    west.link("create", "up", "--source", broker.address, "--acls", "off")
    same(copy(TOPIC), expected)
    west.link("pause", "up")
    write(broker, expected)
    west.link("resume", "up")
    same(copy(TOPIC), expected)
    west.thetis("link", "verify", "up")

    last, data = broker.log[-1]
    broker.log.append((last + 6, data[:-1] + b"?"))
    eventually("the damage is reported", lambda: "wrong checksum" in str(west.link("status", "up")))
    west.link("failover", "up")
    broker.log.pop()
    write(broker, late)
    west.link("rescue", "up")
    same(copy(f"{TOPIC}.rescued"), late)
