"""Record batches: writing them, and reading a partition as a consumer does."""

import struct
import time
from dataclasses import dataclass
from typing import Any, NamedTuple

from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from kafka.record.util import calc_crc32c

from .client import OK, Client

HOUR_MS = 3_600_000
# A record's time is a small number. From 0 on it is within this retention, below 0 it is not.
RETENTION_MS = 5 * HOUR_MS
# The time of what was stamped by a clock, which differs between the servers.
NOW = 1_000_000

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# Behind each value, because kafka-python does not compress a batch that would grow.
PADDING = b"." * 80

# Places in the header of a batch.
LENGTH_AT = 8
LENGTH_END = 12
CRC_AT = 17
CRC_END = 21
MAX_TIMESTAMP_AT = 35


class Record(NamedTuple):
    key: str | None
    value: str | None
    time: int

    def __repr__(self) -> str:
        return f"{self.key}={self.value}@{'now' if self.time == NOW else self.time}"


def timestamp(client: Client, moment: int) -> int:
    if moment == NOW:
        return time.time_ns() // 1_000_000
    return client.began_ms - (HOUR_MS if moment >= 0 else 2 * RETENTION_MS) + moment


def moment_of(client: Client, stamp: int) -> int:
    """The inverse of `timestamp`."""
    if stamp > client.began_ms - HOUR_MS // 2:
        return NOW
    is_fresh = stamp > client.began_ms - RETENTION_MS
    return stamp - client.began_ms + (HOUR_MS if is_fresh else 2 * RETENTION_MS)


def encode(
    client: Client,
    records: tuple[Record, ...],
    codec: str = "none",
    producer: tuple[int, int, int] = (-1, -1, -1),
    *,
    is_transactional: bool = False,
    claimed_time: int | None = None,
) -> bytes:
    """`producer` is id, epoch and sequence number. `claimed_time` replaces the largest timestamp in the header."""
    builder = DefaultRecordBatchBuilder(2, CODECS.index(codec), is_transactional, *producer, batch_size=1 << 20)
    for offset, (key, value, moment) in enumerate(records):
        padded = value and value.encode() + PADDING
        builder.append(offset, timestamp(client, moment), key and key.encode(), padded, [])
    batch = builder.build()
    if claimed_time is not None:
        struct.pack_into(">q", batch, MAX_TIMESTAMP_AT, timestamp(client, claimed_time))
        struct.pack_into(">I", batch, CRC_AT, calc_crc32c(batch[CRC_END:]))
    return bytes(batch)


def split(data: bytes) -> list[bytes]:
    """The whole batches in a response."""
    batches = []
    while len(data) >= LENGTH_END:
        size = LENGTH_END + struct.unpack_from(">i", data, LENGTH_AT)[0]
        if size > len(data):
            break
        batches.append(data[:size])
        data = data[size:]
    return batches


@dataclass
class Reading:
    """What a consumer has got from an offset on."""

    error: str
    # By offset.
    records: dict[int, Record]
    # "commit" or "abort", by offset.
    markers: dict[int, str]
    # Where the consumer stands afterwards.
    position: int
    # The start, stable and end offset in the last response.
    bounds: tuple[int, int, int] | None = None
    # Of the first batch that is within the retention.
    first_fresh: int | None = None
    # Clients based on librdkafka do not reach the end of a partition whose last batch is empty.
    ends_empty: bool = False


def read(client: Client, topic: str, partition: int, offset: int, *, committed: bool, slowly: bool = False) -> Reading:
    """Fetches to the end; `slowly` gets one batch with each request."""
    reading = Reading(OK, {}, {}, offset)
    while True:
        wanted = {
            "partition": partition,
            "fetch_offset": reading.position,
            "partition_max_bytes": 1 if slowly else 1 << 20,
        }
        topics = [{"topic": client.name(topic), "partitions": [wanted]}]
        fields = {"max_wait_ms": 0, "min_bytes": 0, "isolation_level": int(committed), "topics": topics}
        route = ("leader", topic, partition)
        reading.error, part = client.ask(route, "Fetch", 12, fields, _partition, reads=True, topic=topic)
        if reading.error != OK:
            return reading
        reading.bounds = (part.log_start_offset, part.last_stable_offset, part.high_watermark)
        before = reading.position
        _consume(client, part, reading)
        end = part.last_stable_offset if committed else part.high_watermark
        if reading.position == before or reading.position >= end:
            return reading


def _partition(response: Any) -> Any:
    return response.responses[0].partitions[0]


def _consume(client: Client, part: Any, reading: Reading) -> None:
    """Takes the batches of one response, and skips aborted transactions as the Java consumer does."""
    announced = sorted((it.first_offset, it.producer_id) for it in part.aborted_transactions or [])
    aborting = set()
    for batch in map(DefaultRecordBatch, split(bytes(part.records or b""))):
        while announced and announced[0][0] <= batch.last_offset:
            aborting.add(announced.pop(0)[1])
        if reading.first_fresh is None and moment_of(client, batch.max_timestamp) >= 0:
            reading.first_fresh = max(batch.base_offset, reading.position)
        is_aborted = batch.is_transactional and batch.producer_id in aborting
        for record in batch:
            if batch.is_control_batch:
                reading.markers[record.offset] = "abort" if record.abort else "commit"
                if record.abort:
                    aborting.discard(batch.producer_id)
            elif not is_aborted and record.offset >= reading.position:
                key = record.key and record.key.decode()
                value = record.value and record.value.removesuffix(PADDING).decode()
                reading.records[record.offset] = Record(key, value, moment_of(client, record.timestamp))
        reading.ends_empty = batch.records_count == 0
        reading.position = max(reading.position, batch.next_offset)


def list_offset(client: Client, topic: str, partition: int, stamp: int, *, committed: bool = False) -> tuple[str, Any]:
    topics = [{"name": client.name(topic), "partitions": [{"partition_index": partition, "timestamp": stamp}]}]
    fields = {"replica_id": -1, "isolation_level": int(committed), "topics": topics}
    route = ("leader", topic, partition)
    return client.ask(route, "ListOffsets", 7, fields, first_partition, reads=True, topic=topic)


def first_partition(response: Any) -> Any:
    return response.topics[0].partitions[0]


def produce(
    client: Client, topic: str, partition: int, batch: bytes, version: int = 11, transactional_id: str | None = None
) -> tuple[str, int | None]:
    """Returns the error and the batch's offset."""
    topics = [{"name": client.name(topic), "partition_data": [{"index": partition, "records": batch}]}]
    fields = {"transactional_id": transactional_id, "acks": -1, "timeout_ms": 60_000, "topic_data": topics}
    route = ("leader", topic, partition)
    error, part = client.ask(
        route, "Produce", version, fields, lambda it: it.responses[0].partition_responses[0], topic=topic
    )
    return error, part.base_offset if error == OK else None
