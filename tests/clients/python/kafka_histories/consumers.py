"""Steps that read. Where a server is free to have removed a record already, they leave it out of their outcome."""

from dataclasses import dataclass

from .batches import NOW, Reading, Record, list_offset, moment_of, read, timestamp
from .client import OK, Client, Outcome
from .topics import LATEST, PROBE, Topic, partition_of, read_all

MAX_TIMESTAMP = -3


def _certain(topic: Topic, records: dict[int, Record], kept_from: int) -> dict[int, Record]:
    """The committed records that neither retention nor compaction may have removed."""
    if not topic.compacts:
        return {offset: it for offset, it in records.items() if offset >= kept_from}
    last = {it.key: offset for offset, it in records.items()}
    return {
        offset: it
        for offset, it in records.items()
        if last[it.key] == offset
        and it.key != PROBE
        and (it.value is not None or topic.created.keeps_tombstones)
        and (it.time >= 0 or not topic.expires)
    }


def _kept_from(topic: Topic, start: int, reading: Reading) -> int:
    """Where the partition begins once retention has done all that it may."""
    if not topic.expires:
        return start
    return reading.position if reading.first_fresh is None else reading.first_fresh


@dataclass(frozen=True)
class Read:
    """Reads a whole partition under both isolation levels."""

    topic: str
    partition: int

    def run(self, client: Client) -> Outcome:
        partition = partition_of(client, self.topic, self.partition)
        topic = client.topics.get(self.topic)
        if not topic:
            return {"error": read(client, self.topic, partition, 0, committed=False).error}
        start, everything = read_all(client, self.topic, partition, committed=False)
        _, committed = read_all(client, self.topic, partition, committed=True)
        if (everything.error, committed.error) != (OK, OK):
            return {"error": (everything.error, committed.error)}
        stable, end = (
            list_offset(client, self.topic, partition, LATEST, committed=it)[1].offset for it in (True, False)
        )
        kept_from = _kept_from(topic, start, everything)
        outcome = {"end": (end, everything.bounds[2], everything.position)}
        # With both compaction and retention, where the partition begins is free, and the stable offset moves with it.
        if not (topic.compacts and topic.expires):
            outcome["start"] = (
                kept_from,
                max(everything.bounds[0], kept_from) if topic.expires else everything.bounds[0],
            )
            stables = (stable, committed.bounds[1], committed.position)
            # Apache Kafka's stable offset can lie in front of its start, within the first batch.
            outcome["stable"] = tuple(max(it, kept_from) for it in stables)
            exact_from = max(stable, kept_from) if topic.compacts else kept_from
            outcome["uncommitted"] = {offset: it for offset, it in everything.records.items() if offset >= exact_from}
            outcome["markers"] = {offset: it for offset, it in everything.markers.items() if offset >= exact_from}
        outcome["committed"] = _certain(topic, committed.records, kept_from)
        outcome["ends_empty"] = everything.ends_empty and not topic.expires
        return outcome


@dataclass(frozen=True)
class Seek:
    """Reads committed records from some offset on, one batch with each request."""

    topic: str
    partition: int
    # Of the end offset.
    percent: int

    def run(self, client: Client) -> Outcome:
        topic = client.topics.get(self.topic)
        if not topic or topic.expires:
            return {}
        partition = partition_of(client, self.topic, self.partition)
        offset = list_offset(client, self.topic, partition, LATEST)[1].offset * self.percent // 100
        reading = read(client, self.topic, partition, offset, committed=True, slowly=True)
        return {"error": reading.error, "committed": _certain(topic, reading.records, 0), "stable": reading.position}


@dataclass(frozen=True)
class LookUp:
    """Asks for the first offset at or after a time; without a time, for the offset of the largest timestamp."""

    topic: str
    partition: int
    time: int | None
    committed: bool = False

    def run(self, client: Client) -> Outcome:
        topic = client.topics.get(self.topic)
        if topic and (topic.compacts or topic.expires and (self.time is None or self.time < 0 or self.committed)):
            return {}
        partition = partition_of(client, self.topic, self.partition)
        if topic and partition in topic.trimmed and client.server.is_apache:
            return {"error": OK, "found": self._shown(*self._search(client, partition))}
        stamp = MAX_TIMESTAMP if self.time is None else timestamp(client, self.time)
        error, found = list_offset(client, self.topic, partition, stamp, committed=self.committed)
        return {"error": error, "found": self._shown(found.offset, moment_of(client, found.timestamp))}

    def _search(self, client: Client, partition: int) -> tuple[int, int]:
        """Searches the records. Apache Kafka's own lookup is misled by deleted ones while their segment exists."""
        _, reading = read_all(client, self.topic, partition, committed=False)
        times = {offset: it.time for offset, it in reading.records.items()} | dict.fromkeys(reading.markers, NOW)
        wanted = max(times.values(), default=0) if self.time is None else self.time
        offset = min((offset for offset, moment in times.items() if moment >= wanted), default=-1)
        is_hidden = self.committed and offset >= reading.bounds[1]
        return (-1, 0) if offset < 0 or is_hidden else (offset, times[offset])

    def _shown(self, offset: int, moment: int) -> tuple[int, int] | None:
        # Whether two stamps of a clock are equal depends on the machine's speed.
        is_free = self.time is None and moment == NOW
        return None if offset < 0 or is_free else (offset, moment)
