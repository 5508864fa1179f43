"""Steps of plain, idempotent and transactional producers, with the mistakes that networks and zombies make."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .batches import Record, encode, first_partition, produce
from .client import OK, UNKNOWN_TOPIC, Client, Outcome, attempts
from .groups import Committer, offsets_of
from .topics import partition_of

# The producer without a transactional id.
IDEMPOTENT = "i"
# The offset of a batch that is recognized as a repeat.
AS_BEFORE = "as before"
# The longest that both servers allow by default.
LONG_TIMEOUT_MS = 900_000
# After these a producer goes on; after any other error it initializes itself again.
HARMLESS = {OK, UNKNOWN_TOPIC, "ILLEGAL_GENERATION", "UNKNOWN_MEMBER_ID"}
# Errors of a batch that belongs to no open transaction.
OUTSIDE_TRANSACTION = {"INVALID_PRODUCER_EPOCH", "TRANSACTION_ABORTABLE"}

# Sends a request, and returns the error and the response.
Request = Callable[[], tuple[str, Any]]


@dataclass
class Identity:
    id: int
    epoch: int
    # Whether it speaks the transaction protocol of KIP-890.
    is_v2: bool
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)


@dataclass
class Producer:
    name: str
    current: Identity | None = None
    # The identity before the current one.
    zombie: Identity | None = None
    is_broken: bool = False
    # Whether its transaction is left to time out.
    is_abandoned: bool = False
    # Its requests so far, each with the name of its API and its first response.
    sent: list[tuple[str, Request, Any]] = field(default_factory=list)
    # The offsets in its open transaction, by group, topic and partition: their places in `Client.commits`.
    pending: dict[str, int] = field(default_factory=dict)
    # How many of its transactions it has ended.
    ended: int = 0
    # Topics to which it has sent a batch outside its transaction, or a copy of a batch in a later one.
    strays: set[str] = field(default_factory=set)
    # Whether the batch that it sent last was made in a transaction that it has ended.
    is_batch_late: bool = False

    def send(self, api: str, request: Request, *, twice: bool = False) -> tuple[str, Any]:
        """`twice`: the first response is lost."""
        error, response = request()
        self.sent.append((api, request, response))
        return request() if twice else (error, response)

    def describe(self, client: Client) -> Outcome:
        """Its transaction. Both servers write markers after their response, so this waits for them."""
        if self.name == IDEMPOTENT:
            return {}
        route = ("transaction", self.name)
        fields = {"transactional_ids": [client.name(self.name)]}
        for _ in attempts("the end of a transaction"):
            _, found = client.ask(route, "DescribeTransactions", 0, fields, _first_state, reads=True)
            state = found.transaction_state
            if not state.startswith("Prepare") and not (self.is_abandoned and state == "Ongoing"):
                break
        self.is_abandoned = False
        if state != "Ongoing":
            self.pending.clear()
        # A deleted topic may stay in the transaction. Which partition of the offsets log a group has is free.
        topics = {client.name(it): it for it in client.topics}
        partitions = [f"{topics[it.topic]}{p}" for it in found.topics if it.topic in topics for p in it.partitions]
        return {"partitions": sorted(partitions), "state": state}


def _first_state(response: Any) -> Any:
    return response.transaction_states[0]


def await_timeouts(client: Client) -> None:
    """Comes before each step."""
    for producer in client.producers.values():
        if producer.is_abandoned:
            producer.describe(client)


def _producer(client: Client, name: str) -> Producer:
    return client.producers.setdefault(name, Producer(name))


def _identity(client: Client, name: str, *, zombie: bool) -> tuple[Producer, Identity]:
    producer = _producer(client, name)
    if producer.current is None or producer.is_broken and not zombie:
        Init(name, v2=producer.current is None or producer.current.is_v2).run(client)
    return producer, zombie and producer.zombie or producer.current


def _note(producer: Producer, identity: Identity, error: str) -> None:
    producer.is_broken |= identity is producer.current and error not in HARMLESS


def _fields(client: Client, name: str, identity: Identity) -> dict[str, Any]:
    return {"transactional_id": client.name(name), "producer_id": identity.id, "producer_epoch": identity.epoch}


@dataclass(frozen=True)
class Init:
    """A new instance of a producer. With `bump`, the same instance asks for its next epoch."""

    producer: str
    v2: bool = False
    bump: bool = False
    zombie: bool = False
    twice: bool = False

    def run(self, client: Client, timeout_ms: int = LONG_TIMEOUT_MS) -> Outcome:
        producer = _producer(client, self.producer)
        known = (self.zombie and producer.zombie or producer.current) if self.bump else None
        if known and self.producer == IDEMPOTENT:
            # Idempotent producers raise their epoch themselves.
            self._become(producer, Identity(known.id, producer.current.epoch + 1, is_v2=False))
            return {}
        fields = _fields(client, self.producer, known or Identity(-1, -1, self.v2))
        fields["transaction_timeout_ms"] = timeout_ms
        if self.producer == IDEMPOTENT:
            fields["transactional_id"] = None
        route = ("transaction", self.producer)

        def request() -> tuple[str, Any]:
            return client.ask(route, "InitProducerId", 5, fields)

        error, response = producer.send("InitProducerId", request, twice=self.twice)
        if error == OK:
            is_v2 = known.is_v2 if known else self.v2
            self._become(producer, Identity(response.producer_id, response.producer_epoch, is_v2))
        return {"error": error} | producer.describe(client)

    @staticmethod
    def _become(producer: Producer, identity: Identity) -> None:
        producer.zombie = producer.current
        producer.current = identity
        producer.is_broken = False


@dataclass(frozen=True)
class Write:
    """One batch. Without a producer it has no sequence number."""

    topic: str
    partition: int
    records: tuple[Record, ...]
    producer: str | None = None
    codec: str = "none"
    # A false largest timestamp in the header.
    claimed_time: int | None = None
    zombie: bool = False
    twice: bool = False
    # The batch before it was lost.
    gap: bool = False
    # Before KIP-890: AddPartitionsToTxn was lost.
    unannounced: bool = False

    def run(self, client: Client) -> Outcome:
        partition = partition_of(client, self.topic, self.partition)
        if self.producer is None:
            batch = encode(client, self.records, self.codec, claimed_time=self.claimed_time)
            error, offset = produce(client, self.topic, partition, batch)
            return {"error": error, "offset": offset}
        producer, identity = _identity(client, self.producer, zombie=self.zombie)
        is_transactional = self.producer != IDEMPOTENT
        outcome = {}
        if is_transactional and not identity.is_v2 and not self.unannounced:
            outcome["added"] = self._announce(client, producer, identity, partition)
        sequence = identity.sequences.get((self.topic, partition), 0) + self.gap
        numbers = (identity.id, identity.epoch, sequence)
        batch = encode(
            client, self.records, self.codec, numbers, is_transactional=is_transactional, claimed_time=self.claimed_time
        )
        version = 12 if identity.is_v2 else 11
        transactional_id = client.name(self.producer) if is_transactional else None
        ended = producer.ended

        def request() -> tuple[str, Any]:
            error, offset = produce(client, self.topic, partition, batch, version, transactional_id)
            producer.is_batch_late = is_transactional and producer.ended > ended
            if producer.is_batch_late or is_transactional and error in OUTSIDE_TRANSACTION:
                producer.strays.add(self.topic)
            return error, offset

        error, offset = producer.send("Produce", request, twice=self.twice)
        if error == OK:
            identity.sequences[self.topic, partition] = sequence + len(self.records)
        if not self.gap and not self.unannounced:
            _note(producer, identity, error)
        return outcome | {"error": error, "offset": offset} | ({} if error == OK else producer.describe(client))

    def _announce(self, client: Client, producer: Producer, identity: Identity, partition: int) -> str:
        fields = _fields(client, producer.name, identity)
        fields["topics"] = [{"name": client.name(self.topic), "partitions": [partition]}]
        fields = {f"v3_and_below_{name}": value for name, value in fields.items()}

        def part(response: Any) -> Any:
            return response.results_by_topic_v3_and_below[0].results_by_partition[0]

        def request() -> tuple[str, Any]:
            return client.ask(("transaction", producer.name), "AddPartitionsToTxn", 3, fields, part, topic=self.topic)

        return producer.send("AddPartitionsToTxn", request)[0]


@dataclass(frozen=True)
class CommitInTransaction:
    producer: str
    topic: str
    partition: int
    offset: int
    by: Committer
    zombie: bool = False
    twice: bool = False
    # Before KIP-890: AddOffsetsToTxn was lost.
    unannounced: bool = False

    def run(self, client: Client) -> Outcome:
        producer, identity = _identity(client, self.producer, zombie=self.zombie)
        fields = _fields(client, self.producer, identity) | {"group_id": client.name(self.by.group)}
        outcome = {}

        def announce() -> tuple[str, Any]:
            return client.ask(("transaction", self.producer), "AddOffsetsToTxn", 3, fields)

        if not identity.is_v2 and not self.unannounced:
            outcome["added"] = producer.send("AddOffsetsToTxn", announce)[0]
        member_id, instance_id, generation = self.by.credentials(client)
        commit = fields | {"member_id": member_id, "group_instance_id": instance_id, "generation_id": generation}
        commit["topics"] = offsets_of(client, self.topic, self.partition, self.offset)
        version = 5 if identity.is_v2 else 4
        route = ("group", self.by.group)

        place = f"{self.by.group} {self.topic}{partition_of(client, self.topic, self.partition)}"

        def request() -> tuple[str, Any]:
            error, part = client.ask(route, "TxnOffsetCommit", version, commit, first_partition, topic=self.topic)
            if error == OK:
                producer.pending[place] = len(client.commits)
                client.commits.append(self.offset)
            return error, part

        error, _ = producer.send("TxnOffsetCommit", request, twice=self.twice)
        if not self.unannounced:
            _note(producer, identity, error)
        return outcome | {"error": error} | producer.describe(client)


@dataclass(frozen=True)
class End:
    producer: str
    commit: bool
    zombie: bool = False
    twice: bool = False

    def run(self, client: Client) -> Outcome:
        producer, identity = _identity(client, self.producer, zombie=self.zombie)
        fields = _fields(client, self.producer, identity) | {"committed": self.commit}

        def request() -> tuple[str, Any]:
            return client.ask(("transaction", self.producer), "EndTxn", 5 if identity.is_v2 else 4, fields)

        error, response = producer.send("EndTxn", request, twice=self.twice)
        _note(producer, identity, error)
        producer.ended += error == OK
        if error == OK and identity.is_v2 and identity is producer.current:
            producer.zombie = identity
            producer.current = Identity(response.producer_id, response.producer_epoch, is_v2=True)
        return {"error": error} | producer.describe(client)


@dataclass(frozen=True)
class Resend:
    """A copy of one of the producer's earlier requests arrives late. 1 is its last request."""

    producer: str
    back: int

    def run(self, client: Client) -> Outcome:
        producer = _producer(client, self.producer)
        if len(producer.sent) < self.back:
            return {}
        api, request, first = producer.sent[-self.back]
        error, found = request()
        offset = None
        if api == "Produce" and error == OK:
            offset = AS_BEFORE if found == first else found
        return {"request": api, "error": error, "offset": offset} | producer.describe(client)


@dataclass(frozen=True)
class Abandon:
    """A new instance of a producer begins a transaction with these steps, and lets it time out."""

    init: Init
    steps: tuple[Write | CommitInTransaction, ...]

    def run(self, client: Client) -> Outcome:
        outcome = {"init": self.init.run(client, client.short_timeout_ms)}
        producer = _producer(client, self.init.producer)
        began = time.monotonic()
        for number, step in enumerate(self.steps):
            outcome |= {f"{name} {number}": it for name, it in step.run(client).items()}
            # A further step would initialize the producer again, with the long timeout.
            if producer.is_broken:
                break
        if (time.monotonic() - began) * 1000 >= client.short_timeout_ms:
            client.disturbance = "a transaction reached its timeout before it was abandoned"
        producer.is_abandoned = True
        # Nothing may continue under the short timeout.
        producer.zombie = producer.current
        producer.is_broken = True
        return outcome
