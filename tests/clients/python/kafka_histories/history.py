"""Makes the history of a seed. It depends on nothing else, so it is the same alone and among others."""

import dataclasses
import itertools
import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from .batches import CODECS, Record
from .client import Client, Outcome
from .consumers import LookUp, Read, Seek
from .groups import (
    CLASSIC,
    CONSUMER,
    GROUPS,
    STATIC,
    Commit,
    Committer,
    DeleteGroup,
    DeleteOffset,
    FetchOffsets,
    Join,
    Leave,
    Rejoin,
    Sync,
)
from .libraries import ReadWithLibraries
from .producers import IDEMPOTENT, Abandon, CommitInTransaction, End, Init, Resend, Write
from .topics import AddPartition, Compact, Create, Delete, DeleteRecords, Expire

# Thetis is restarted between two phases.
PHASES = 3
DRAWS_PER_PHASE = 14
KEYS = ("k", "l", "m", "n")
MEMBERS = ("p", "q", STATIC)


class Step(Protocol):
    def run(self, client: Client) -> Outcome: ...


# The steps of each phase.
History = tuple[tuple[Step, ...], ...]


@dataclass(frozen=True)
class ReadEverything:
    """All partitions, groups and transactions. After a restart it also waits until they are served."""

    def run(self, client: Client) -> Outcome:
        parts = {name: producer.describe(client) for name, producer in client.producers.items()}
        for name, topic in client.topics.items():
            parts |= {f"{name}{it}": Read(name, it).run(client) for it in range(topic.partitions)}
        outcome = {f"{name} {place}": it for place, part in parts.items() for name, it in part.items()}
        for group in GROUPS:
            outcome |= FetchOffsets(group).run(client)
        return outcome


def show(step: Any) -> str:
    """A step without the fields that have their defaults."""
    if type(step) is tuple:
        return f"[{', '.join(map(show, step))}]"
    if not dataclasses.is_dataclass(step):
        return str(step)
    fields = [(it, getattr(step, it.name)) for it in dataclasses.fields(step)]
    shown = [f"{it.name}={show(value)}" for it, value in fields if value != it.default]
    return f"{type(step).__name__}({', '.join(shown)})"


def generate(seed: int) -> History:
    return Author(seed).history()


class Author:
    """Each history stresses some kinds of steps and leaves others out, so that rare combinations get several tries."""

    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.has_only_gzip = seed % 2 == 0
        self.numbers = itertools.count(1)
        self.topics = self.dice.choice([["a"], ["a"], ["a", "b"]])
        self.producers = self.dice.choice([["x"], ["x", "y"]])
        self.groups = self.dice.choice([[CLASSIC], [CONSUMER], list(GROUPS)])
        self.is_v2 = {name: self.chance(50) for name in self.producers}
        self.mistakes_percent = self.dice.choice([0, 5, 15])
        self.old_percent = self.dice.choice([0, 30, 80])
        kinds = {
            self.plain: 3,
            self.idempotent: 3,
            self.transactional: 8,
            self.fencing: 2,
            self.timeout: 0.4,
            self.offsets: 4,
            self.rebalance: 2,
            self.reading: 4,
            self.trimming: 1,
            self.removal: 1,
            self.topic_change: 0.7,
        }
        self.kinds = {kind: weight * self.dice.choice([0.1, 1, 1, 2]) for kind, weight in kinds.items()}

    def history(self) -> History:
        first = [self.create(topic) for topic in self.topics]
        first += [Init(name, v2=self.is_v2[name]) for name in self.producers]
        phases = []
        for number in range(PHASES):
            steps = [ReadEverything(), Rejoin(CONSUMER)] if number else first
            for kind in self.dice.choices(list(self.kinds), list(self.kinds.values()), k=DRAWS_PER_PHASE):
                steps += kind()
            phases.append(steps)
        phases[-1] += [*self.removal(), ReadEverything(), ReadWithLibraries(self.has_only_gzip)]
        return tuple(map(tuple, phases))

    def chance(self, percent: int) -> bool:
        return self.dice.randrange(100) < percent

    def mistakes(self, *names: str) -> dict[str, bool]:
        return {name: self.chance(self.mistakes_percent) for name in names}

    def place(self) -> tuple[str, int]:
        return self.dice.choice(self.topics), self.dice.choice([0, 0, 0, 1, 2])

    def time(self) -> int:
        return self.dice.randrange(-20, 0) if self.chance(self.old_percent) else self.dice.randrange(20)

    def codec(self, names: Sequence[str]) -> str:
        name = self.dice.choice(names)
        return "gzip" if self.has_only_gzip else name

    def create(self, topic: str) -> Create:
        return Create(
            topic,
            partitions=self.dice.choice([1, 1, 2]),
            policy=self.dice.choice(["delete", "delete", "compact", "compact,delete"]),
            keeps_tombstones=self.chance(30),
            stamps="LogAppendTime" if self.chance(10) else "CreateTime",
            codec=self.codec(["uncompressed", "gzip", "zstd"]) if self.chance(15) else "producer",
        )

    def write(self, producer: str | None, *mistakes: str) -> Write:
        records = tuple(self.record() for _ in range(self.dice.choice([1, 1, 2, 3])))
        codec = self.codec(CODECS) if self.chance(40) else "none"
        claimed_time = self.time() if self.chance(self.mistakes_percent // 2) else None
        return Write(*self.place(), records, producer, codec, claimed_time, **self.mistakes(*mistakes))

    def record(self) -> Record:
        key = None if self.chance(self.mistakes_percent // 5) else self.dice.choice(KEYS)
        value = None if self.chance(15) else str(next(self.numbers))
        return Record(key, value, self.time())

    def committer(self) -> Committer:
        group = self.dice.choice(self.groups)
        if self.chance(25):
            return Committer(group)
        generation = self.dice.choice(["current", "current", "current", "old", "old", "future"])
        return Committer(group, self.dice.choice(MEMBERS), generation, gone=self.chance(15))

    def commit_in(self, producer: str, *mistakes: str) -> CommitInTransaction:
        number = next(self.numbers)
        return CommitInTransaction(producer, *self.place(), number, self.committer(), **self.mistakes(*mistakes))

    def plain(self) -> list[Step]:
        return [self.write(None)]

    def idempotent(self) -> list[Step]:
        if self.chance(10):
            return [Init(IDEMPOTENT, bump=self.chance(70))]
        if self.chance(25):
            return [Resend(IDEMPOTENT, self.dice.randint(1, 7))]
        return [self.write(IDEMPOTENT, "zombie", "twice", "gap")]

    def transactional(self) -> list[Step]:
        producer = self.dice.choice(self.producers)
        steps = []
        if self.chance(80):
            steps.append(self.write(producer, "zombie", "twice", "gap", "unannounced"))
        if self.chance(30):
            steps.append(self.commit_in(producer, "zombie", "twice", "unannounced"))
        if self.chance(50):
            steps.append(End(producer, commit=self.chance(60), **self.mistakes("zombie", "twice")))
        return steps

    def fencing(self) -> list[Step]:
        producer = self.dice.choice(self.producers)
        if self.chance(self.mistakes_percent * 4):
            return [Resend(producer, self.dice.randint(1, 5))]
        # A new instance may be an upgraded or a downgraded client.
        self.is_v2[producer] ^= self.chance(15)
        return [Init(producer, self.is_v2[producer], bump=self.chance(40), **self.mistakes("zombie", "twice"))]

    def timeout(self) -> list[Step]:
        producer = self.dice.choice(self.producers)
        by = Committer(self.dice.choice(self.groups))
        commit = CommitInTransaction(producer, *self.place(), next(self.numbers), by)
        steps = (self.write(producer), commit)[: self.dice.randint(1, 2)]
        late = [End(producer, commit=self.chance(50), zombie=True), Resend(producer, 1), Init(producer, bump=True)]
        return [Abandon(Init(producer, self.is_v2[producer]), steps), *self.dice.sample(late, self.dice.randint(0, 1))]

    def offsets(self) -> list[Step]:
        group = self.dice.choice(self.groups)
        if self.chance(8):
            return [DeleteGroup(group), FetchOffsets(group)]
        if self.chance(10):
            return [DeleteOffset(group, *self.place()), FetchOffsets(group)]
        if self.chance(30):
            return [FetchOffsets(group)]
        return [Commit(*self.place(), next(self.numbers), self.committer())]

    def rebalance(self) -> list[Step]:
        group = self.dice.choice(self.groups)
        change = Join if self.chance(65) else Leave
        steps = [change(group, self.dice.choice(MEMBERS))]
        for stage in (Rejoin(group), Sync(group)):
            if self.chance(30):
                steps += self.offsets()
            if self.chance(15):
                steps.append(self.commit_in(self.dice.choice(self.producers)))
            steps.append(stage)
        return steps

    def reading(self) -> list[Step]:
        time = None if self.chance(20) else self.time()
        lookup = LookUp(*self.place(), time, committed=self.chance(30))
        return [self.dice.choice([Read(*self.place()), Seek(*self.place(), self.dice.randrange(120)), lookup, lookup])]

    def trimming(self) -> list[Step]:
        place = self.place()
        return [DeleteRecords(*place, None if self.chance(10) else self.dice.randrange(115)), Read(*place)]

    def removal(self) -> list[Step]:
        topic = self.dice.choice(self.topics)
        if self.chance(35):
            return [Expire(topic)]
        ends = [End(name, commit=self.chance(50)) for name in self.producers if self.chance(70)]
        return [*ends, Compact(topic)]

    def topic_change(self) -> list[Step]:
        topic = self.dice.choice(self.topics)
        if self.chance(40):
            return [AddPartition(topic)]
        meanwhile = self.dice.choice([list, self.transactional, self.offsets, self.reading])
        return [Delete(topic), *meanwhile(), self.create(topic)]
