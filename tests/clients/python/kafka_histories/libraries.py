"""Has kafka-go and KafkaJS read what a history has left on Thetis. They parse batches in their own ways, and fail on others."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .batches import Reading
from .client import Client, Outcome
from .topics import read_all
from .wire import WAIT_SECONDS

CLIENTS = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Library:
    name: str
    command: tuple[str | Path, ...]
    reads_committed: bool


# It knows nothing of transactions, and returns their markers as records.
KAFKA_GO = Library("kafka-go", (CLIENTS.parents[1] / ".tools/go/offsets",), reads_committed=False)
KAFKAJS = Library("kafkajs", ("node", CLIENTS / "js/offsets.js"), reads_committed=True)


@dataclass(frozen=True)
class ReadWithLibraries:
    """They must get the records that `Read` gets, which are compared with those of Apache Kafka."""

    # KafkaJS has no other codec.
    has_only_gzip: bool

    def run(self, client: Client) -> Outcome:
        libraries = [KAFKA_GO, KAFKAJS] if self.has_only_gzip else [KAFKA_GO]
        # Retention may take an offset away under a reader.
        topics = [name for name, it in client.topics.items() if not it.expires and not client.server.is_apache]
        found = {f"{it.name} {topic}": _judge(client, it, topic) for it in libraries for topic in topics}
        return {name: wrong for name, wrong in found.items() if wrong}


def _judge(client: Client, library: Library, topic: str) -> str | None:
    def readings() -> list[Reading]:
        partitions = range(client.topics[topic].partitions)
        return [read_all(client, topic, it, committed=library.reads_committed)[1] for it in partitions]

    before = readings()
    lasts = [str(max(it.records, default=-1)) for it in before]
    command = [*library.command, client.server.addresses[0], client.name(topic), *lasts]
    try:
        ended = subprocess.run(command, capture_output=True, timeout=WAIT_SECONDS / 2, check=False)
    except subprocess.TimeoutExpired as expired:
        # Compaction may have removed the last record.
        ended = expired
    lines = re.findall(r"^(\d+) (\d+)$", (ended.stdout or b"").decode(), re.MULTILINE)
    for partition, (first, last) in enumerate(zip(before, readings(), strict=True)):
        got = [int(offset) for of, offset in lines if int(of) == partition]
        records = {it for it in got if library.reads_committed or it not in first.markers}
        if got != sorted(set(got)) or not set(last.records) <= records <= set(first.records):
            return f"got {got} of {list(last.records)} in partition {partition}\n{(ended.stderr or b'').decode()[:300]}"
    return None
