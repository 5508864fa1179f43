"""A topic of Thetis with clients of both protocols, and its model: writes to both, and checks of one against the other.

The steps are in `mixed_steps.py`."""

from collections.abc import Callable, Iterable
from contextlib import suppress

import pulsar_wire as wire
from pulsar_wire import numbers

from . import kafka_client
from .history import Difference, History, Interrupted, eventually, listed
from .kafka_client import KafkaClient
from .model import Partition, Record, State, pairs, shown
from .pulsar_client import Delivery, Fields, Message, PulsarClient, pack

KAFKA, PULSAR = "Kafka", "Pulsar"
OPEN_IN = {KAFKA: State.OPEN_IN_KAFKA, PULSAR: State.OPEN_IN_PULSAR}
# The connection to the node that the client was given.
ANY_NODE = ""
TRANSACTION_TIMEOUT_MS = 3_600_000


def offsets_and_messages(deliveries: Iterable[Delivery]) -> list[tuple[int, Message]]:
    """Kafka's offset of a message is its entry id plus its index."""
    return [(it.id[1] + index, message) for it in deliveries for index, message in it.messages.items()]


class MixedTopic(History):
    def __init__(self, seed: int, without: list[str], kafka: KafkaClient, pulsar: PulsarClient):
        super().__init__(seed, without)
        self.kafka, self.pulsar, self.topic = kafka, pulsar, kafka.topic
        self.partitions: list[Partition] = []
        self.is_partitioned = False
        self.is_terminated = False
        self.sent = 0
        # Kafka's by whether they are transactional, and Pulsar's by their partition.
        self.kafka_producers: dict[bool, kafka_client.Producer] = {}
        self.pulsar_producers: dict[int, int] = {}
        # The open transaction of each protocol: Kafka's producer, or Pulsar's id.
        self.transactions: dict[str, kafka_client.Producer | int] = {}
        # Those of Kafka's transaction. As in Apache Kafka, they get its marker also if the topic was created anew.
        self.kafka_partitions: set[int] = set()
        # A reader that stays connected to the first partition, and the offset up to which it has been checked.
        self.follower = PulsarClient(pulsar.node)
        self.followed: int | None = None

    def name(self, index: int) -> str:
        return f"{self.topic}-partition-{index}" if self.is_partitioned else self.topic

    def disconnect(self) -> None:
        self.kafka.disconnect()
        self.pulsar.disconnect()
        self.pulsar_producers.clear()
        self.follower.disconnect()
        self.followed = None

    def release(self) -> None:
        self.disconnect()
        if not self.failure:
            with suppress(OSError):
                wire.admin(
                    self.pulsar.node().http, "DELETE", f"{self.topic}{'/partitions' * self.is_partitioned}?force=true"
                )

    def expect(self, what: str, found: object, expected: object) -> None:
        if found != expected:
            raise Difference(f"{what}\n    model:  {expected}\n    Thetis: {found}")

    def expect_messages(self, what: str, found: list[tuple[int, Message]], expected: list[Record]) -> None:
        self.expect(what, shown(found), shown(pairs(expected)))
        self.expect(what, found, pairs(expected))
        self.note(f"{what}: {shown(found)}")

    def await_equal(self, what: str, ask: Callable[[], object], expected: object) -> None:
        """For what the server does after it has responded, or in the background."""
        with suppress(Difference):
            eventually(what, lambda: ask() == expected)
            return
        self.expect(what, ask(), expected)

    def write(self, protocol: str, index: int, messages: list[Message], is_transactional: bool = False) -> None:
        self.sent += len(messages)
        time_ms, is_old = self.time_ms(messages[0].number), messages[0].number < self.old_messages
        write = self.write_with_kafka if protocol == KAFKA else self.write_with_pulsar
        offset = write(index, messages, time_ms, is_transactional)
        what = f"{'old ' * is_old}{listed(it.in_full() for it in messages)}{' in its transaction' * is_transactional}"
        self.note(f"{protocol} writes {what} to {index} at {offset}")
        state = OPEN_IN[protocol] if is_transactional else State.COMMITTED
        self.expect("the offset of that", offset, self.partitions[index].append(messages, state, is_old))

    def write_with_kafka(self, index: int, messages: list[Message], time_ms: int, is_transactional: bool) -> int:
        if is_transactional not in self.kafka_producers:
            self.kafka_producers[is_transactional] = self.kafka.producer(self.topic if is_transactional else None)
        producer = self.kafka_producers[is_transactional]
        if is_transactional:
            self.transactions[KAFKA] = producer
            self.kafka.add_partition(producer, index)
            self.kafka_partitions.add(index)
        return self.kafka.produce(producer, index, messages, time_ms, is_compressed=self.once_in(4))

    def write_with_pulsar(self, index: int, messages: list[Message], time_ms: int, is_transactional: bool) -> int:
        name = self.name(index)
        if index not in self.pulsar_producers:
            self.pulsar_producers[index] = self.pulsar.producer(name, f"p{next(numbers)}")[0]
        sequence = messages[0].number
        command = {1: self.pulsar_producers[index], 2: sequence, 3: len(messages)}
        metadata = {1: "p", 2: sequence, 3: time_ms}
        if is_transactional:
            transaction = self.pulsar_transaction()
            self.pulsar.ask(ANY_NODE, wire.ADD_PARTITION, {1: next(numbers), 2: transaction, 3: 0, 4: wire.full(name)})
            command |= {4: transaction, 5: 0}
            metadata |= {22: transaction, 23: 0}
        is_batch = len(messages) > 1 or self.once_in(4)
        return self.pulsar.send(name, command, pack(messages, is_batch, self.once_in(4), metadata))[1]

    def pulsar_transaction(self) -> int:
        if PULSAR not in self.transactions:
            fields = {1: next(numbers), 2: TRANSACTION_TIMEOUT_MS, 3: 0}
            self.transactions[PULSAR] = self.pulsar.ask(ANY_NODE, wire.BEGIN, fields)[2]
        return self.transactions[PULSAR]

    def acknowledge_in_transaction(self, index: int, name: str, consumer: int, ids: list[Fields]) -> None:
        transaction, subscription = self.pulsar_transaction(), {1: wire.full(self.name(index)), 2: name}
        self.pulsar.ask(ANY_NODE, wire.ADD_SUBSCRIPTION, {1: next(numbers), 2: transaction, 3: 0, 4: subscription})
        self.pulsar.ask(self.name(index), wire.ACK, {1: consumer, 2: 0, 3: ids, 6: transaction, 7: 0, 8: next(numbers)})

    def end_with_pulsar(self, transaction: int, commits: bool) -> None:
        self.pulsar.ask(ANY_NODE, wire.END, {1: next(numbers), 2: transaction, 3: 0, 4: not commits})

    def end(self, protocol: str, commits: bool) -> None:
        end = self.kafka.end if protocol == KAFKA else self.end_with_pulsar
        end(self.transactions.pop(protocol), commits)
        self.note(f"{protocol} {'commits' if commits else 'aborts'}")
        marked = set()
        if protocol == KAFKA:
            marked, self.kafka_partitions = self.kafka_partitions, set()
        for index, partition in enumerate(self.partitions):
            partition.end_transaction(OPEN_IN[protocol], commits)
            if index in marked:
                partition.append_marker()
                if self.kafka.offset(index, kafka_client.LATEST) > partition.end:
                    raise Interrupted(f"partition {index} has got the marker twice, as it may when a leader changes")
            expected = partition.start, partition.stable_end, partition.end
            self.await_equal(f"start, stable end and end of {index}", lambda at=index: self.bounds(at), expected)

    def bounds(self, index: int) -> tuple[int, int, int]:
        asked = (kafka_client.EARLIEST, False), (kafka_client.LATEST, True), (kafka_client.LATEST, False)
        return tuple(self.kafka.offset(index, *it) for it in asked)

    def send_sentinel(self, index: int) -> bool:
        """Behind an open transaction, or in a terminated topic, there can be none."""
        partition = self.partitions[index]
        if partition.stable_end < partition.end or self.is_terminated:
            return False
        self.write(self.dice.choice([KAFKA, PULSAR]), index, [Message(self.sent, f"end{self.sent}", "end")])
        return True

    def receive(self, index: int, consumer: int, last: int, late: set[int]) -> list[Delivery]:
        """All entries up to the offset `last`. They come in order, but for the `late` ones, so no other is on its way."""
        name, deliveries = self.name(index), []
        self.pulsar.permit(name, consumer)
        offsets = {-1}
        while max(offsets) < last or not late <= offsets:
            delivery = self.pulsar.receive(name)
            if delivery.consumer == consumer and delivery.messages:
                deliveries.append(delivery)
                offsets.update(delivery.id[1] + at for at in delivery.messages)
        return sorted(deliveries, key=lambda it: it.id) if late else deliveries

    def catch_up(self) -> None:
        """The reader that stays gets each message as soon as it is committed. It must have it before it may be removed."""
        if self.followed is None or not (expected := self.partitions[0].visible(self.followed)):
            return
        found = []
        while not found or found[-1][0] < expected[-1].offset:
            found += offsets_and_messages([self.follower.receive(self.name(0))])
        self.expect_messages("Pulsar's reader of 0 that stays has got", found, expected)
        self.followed = expected[-1].offset + 1

    def close_consumer(self, index: int, consumer: int) -> None:
        """Without a sentinel, this is the last chance to see a message too many."""
        name = self.name(index)
        self.pulsar.close(name, wire.CLOSE_CONSUMER, consumer)
        more = []
        while self.pulsar.has_received(name):
            more.append(self.pulsar.receive(name))
        self.expect(
            "what came after that", shown(offsets_and_messages(it for it in more if it.consumer == consumer)), "[]"
        )
