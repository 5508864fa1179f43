"""A topic of one Pulsar broker, as its clients know it: what was sent, and what each subscription's consumers hold.

Owns how a history learns that nothing more comes. The steps are in `pulsar_steps.py`."""

import secrets
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pulsar_wire as wire

from .differences import Broker, failover_priorities
from .history import STARTED_S, Difference, History, eventually, listed
from .kafka_client import KafkaClient
from .pulsar_client import EARLIEST, TYPES, Delivery, Fields, Id, Message, PulsarClient, pack

# Keeps everything, so that the moments at which Pulsar deletes ledgers do not matter.
NAMESPACE = "public/histories"
# Of the topics on Thetis. Their namespace has no policy.
KAFKA_CREATES_ONCE_IN = 4
HASHES = 65_536


@dataclass
class Entry:
    id: Id
    messages: list[Message]

    def __str__(self) -> str:
        return str(self.messages[0])


@dataclass
class Producer:
    name: str
    id: int | None = None
    next_sequence: int = 0


@dataclass
class Subscription:
    name: str
    is_compacted: bool = False
    kind: int = wire.EXCLUSIVE
    is_sticky: bool = False
    # Their names, by their ids.
    consumers: dict[int, str] = field(default_factory=dict)
    # How often each has asked for everything again.
    epochs: Counter[int] = field(default_factory=Counter)
    # Received and not acknowledged.
    held: dict[Id, Delivery] = field(default_factory=dict)
    # The id with which the end of each entry came.
    last_parts: dict[Id, Id] = field(default_factory=dict)
    # What is taken off the redelivery count of each entry.
    uncounted: Counter[Id] = field(default_factory=Counter)
    # Received since the history last looked.
    new: list[Delivery] = field(default_factory=list)
    # Entries that have to come.
    due: set[Id] = field(default_factory=set)
    # Its consumers begin again at the first unacknowledged message, so nobody knows which entries come.
    is_rewound: bool = False
    # It has acknowledged a part of a batch.
    has_split_a_batch: bool = False

    @property
    def is_ordered(self) -> bool:
        return self.kind in (wire.EXCLUSIVE, wire.FAILOVER)

    def in_order(self) -> list[Delivery]:
        return [self.held[place] for place in sorted(self.held)]


class PulsarTopic(History):
    """With `expected`, the transcript of Apache Pulsar, it fails at the first line that differs."""

    def __init__(self, seed: int, without: list[str], broker: Broker, client: PulsarClient, expected: list[str] | None):
        super().__init__(seed, without)
        self.broker, self.client, self.expected = broker, client, expected
        name = f"h{seed}-{secrets.token_hex(3)}"
        self.is_kafkas = seed % KAFKA_CREATES_ONCE_IN == 0
        self.kafka = KafkaClient(client.node, name) if self.is_kafkas and broker.speaks_kafka else None
        own = f"{'public/default' if self.kafka else NAMESPACE}/{name}"
        self.topic, self.path = f"persistent://{own}", f"/persistent/{own}"
        self.entries: dict[Id, Entry] = {}
        self.sent = 0
        self.producers = [Producer("p"), Producer("q")]
        self.subscriptions: dict[str, Subscription] = {}
        self.attached: dict[int, Subscription] = {}
        self.is_terminated = False

    def note(self, line: str) -> None:
        if self.expected is not None and self.expected[len(self.lines)] != line:
            raise Difference(f"\n    Pulsar: {self.expected[len(self.lines)]}\n    Thetis: {line}")
        super().note(line)

    def admin(self, method: str, path: str, body: object = None) -> Any:
        return self.client.admin(method, f"{self.path}/{path}", body)

    def connect(self, producer: Producer) -> int:
        """Returns the last sequence number that the broker tells it."""
        self.close_producers([producer])
        producer.id, last = self.client.producer(self.topic, producer.name)
        return last

    def close_producers(self, producers: list[Producer]) -> None:
        for producer in producers:
            if producer.id is not None:
                self.client.close(self.topic, wire.CLOSE_PRODUCER, producer.id)
                producer.id = None

    def publish(
        self, producer: Producer, messages: list[Message], is_batch: bool, sequence: int, delay_s: int = 0
    ) -> Entry | None:
        """None if the broker takes it for a repeat."""
        if producer.id is None:
            self.connect(producer)
        highest = sequence + len(messages) - 1
        producer.next_sequence = max(producer.next_sequence, highest + 1)
        self.sent += len(messages)
        metadata = {
            1: producer.name,
            2: sequence,
            3: self.time_ms(messages[0].number),
            24: highest if is_batch else None,
        }
        metadata[19] = (STARTED_S + delay_s) * 1000 if delay_s else None
        command = {1: producer.id, 2: sequence, 3: len(messages), 6: metadata[24]}
        place = self.client.send(self.topic, command, pack(messages, is_batch, self.once_in(4), metadata))
        if place == EARLIEST:
            return None
        if self.entries and place <= max(self.entries):
            raise Difference(f"the id {place} of {messages[0]} is not above {max(self.entries)}")
        self.entries[place] = Entry(place, messages)
        for subscription in self.attached.values():
            if delay_s <= 0 or subscription.is_ordered:
                subscription.due.add(place)
        return self.entries[place]

    def send_sentinel(self) -> None:
        producer, message = self.producers[0], Message(self.sent, f"end{self.sent}", "end")
        if not self.publish(producer, [message], False, producer.next_sequence):
            raise Difference(f"the new message {message} was taken for a repeat")

    def attach(self, subscription: Subscription, names: list[str], more: Fields) -> None:
        """All consumers join before one gets permits: with messages in flight, brokers may choose where keys go."""
        subscription.is_rewound = True
        priorities = failover_priorities(self.dice, len(names))
        for index, name in enumerate(names):
            fields = {6: name, 11: subscription.is_compacted, 19: 0} | more
            if subscription.kind == wire.FAILOVER:
                fields[7] = priorities[index]
            if subscription.is_sticky:
                share = HASHES // len(names)
                fields[17] = {1: 1, 3: {1: index * share, 2: (index + 1) * share - 1}}
            consumer = self.client.subscribe(self.topic, subscription.name, subscription.kind, fields)
            subscription.consumers[consumer], self.attached[consumer] = name, subscription
        for consumer in subscription.consumers:
            self.client.permit(self.topic, consumer)

    def forget(self, subscription: Subscription) -> None:
        """Its consumers are gone, or about to be closed by the broker."""
        for consumer in subscription.consumers:
            del self.attached[consumer]
            self.client.link(self.topic).in_use.discard(consumer)
        for known in subscription.consumers, subscription.held, subscription.new, subscription.due:
            known.clear()
        subscription.uncounted.clear()

    def detach(self, subscription: Subscription) -> None:
        for consumer in subscription.consumers:
            self.client.close(self.topic, wire.CLOSE_CONSUMER, consumer)
        self.forget(subscription)

    def hang_up(self) -> None:
        """Drops the connection without a word."""
        for subscription in self.subscriptions.values():
            self.forget(subscription)
        for producer in self.producers:
            producer.id = None
        self.client.disconnect()
        self.client.await_no_clients(self.path)

    def take(self) -> None:
        """Waits for the next entry of any subscription. Like a client, it drops one of an earlier epoch."""
        delivery = self.client.receive(self.topic)
        subscription = self.attached.get(delivery.consumer)
        if subscription and delivery.epoch in (None, subscription.epochs[delivery.consumer]):
            self.hold(subscription, delivery)

    def hold(self, subscription: Subscription, delivery: Delivery) -> None:
        """Joins the parts of a batch."""
        part = delivery.id
        if subscription.is_compacted:
            delivery.id = self.broker.entry_of(part, self.entries)
            delivery.messages = {index + part[1] - delivery.id[1]: it for index, it in delivery.messages.items()}
        delivery.redeliveries -= subscription.uncounted[delivery.id]
        subscription.due.discard(delivery.id)
        subscription.last_parts[delivery.id] = part
        if before := subscription.held.get(delivery.id):
            if part == delivery.id or before.messages.keys() & delivery.messages.keys():
                raise Difference(f"{subscription.name} gets {self.name(delivery.id, 0)} while it holds it")
            before.messages |= delivery.messages
        elif delivery.messages:
            subscription.held[delivery.id] = delivery
            subscription.new.append(delivery)

    def backlog(self, subscription: Subscription) -> int:
        stats = self.admin("GET", "stats?getPreciseBacklog=true")["subscriptions"][subscription.name]
        return stats["msgBacklog"]

    def holds_backlog(self, subscription: Subscription) -> bool:
        while self.client.has_received(self.topic):
            self.take()
        return self.broker.count(subscription.in_order()) >= self.backlog(subscription)

    def settle(self, subscription: Subscription) -> None:
        """Receives all that the consumers get, and notes it.

        One consumer has everything when it has a message that was sent after the rewind. That proves nothing if several
        share the messages, and a terminated topic takes none. Then the statistics decide."""
        if subscription.is_rewound:
            if self.is_terminated or (len(subscription.consumers) > 1 and not subscription.is_ordered):
                eventually("the consumers hold the backlog", lambda: self.holds_backlog(subscription))
            elif not subscription.due:
                self.send_sentinel()
            subscription.is_rewound = False
        last = max(subscription.due, default=None)
        while last in subscription.due if subscription.is_ordered else subscription.due:
            self.take()
        subscription.due.clear()
        if subscription.new:
            self.note(f"  {subscription.name} gets {self.shown(subscription)}")
            subscription.new.clear()

    def shown(self, subscription: Subscription) -> str:
        """What has come, without what brokers may choose: which consumer of a shared subscription gets what, and when."""
        new = subscription.new
        if subscription.kind == wire.KEY_SHARED:
            self.check_keys(subscription)
        if not subscription.is_ordered:
            new = sorted(new, key=lambda it: it.id)
        words = []
        for delivery in new:
            word = "+".join(self.name(delivery.id, *it) for it in delivery.messages.items())
            word += f"*{delivery.redeliveries}" if delivery.redeliveries else ""
            has_key = delivery.id in self.entries and self.entries[delivery.id].messages[0].key
            if len(subscription.consumers) > 1 and (subscription.is_ordered or (subscription.is_sticky and has_key)):
                word += f">{subscription.consumers[delivery.consumer]}"
            words.append(word)
        return listed(words)

    def check_keys(self, subscription: Subscription) -> None:
        """One consumer holds all entries of a key, and has got new ones in order."""
        holders: dict[str | None, int] = {}
        latest: dict[str | None, Id] = {}
        keys = {place: entry.messages[0].key for place, entry in self.entries.items()}
        for delivery in subscription.held.values():
            if (key := keys.get(delivery.id)) and holders.setdefault(key, delivery.consumer) != delivery.consumer:
                raise Difference(f"two consumers of {subscription.name} hold messages of the key {key}")
        for delivery in subscription.new:
            if (key := keys.get(delivery.id)) and not delivery.redeliveries:
                if latest.get(key, EARLIEST) > delivery.id:
                    raise Difference(f"{subscription.name} got the messages of the key {key} out of order")
                latest[key] = delivery.id

    def name(self, place: Id, index: int, received: Message | None = None) -> str:
        """The message that an id names. Brokers have different ids for it."""
        entry = self.broker.entry_of(place, self.entries)
        index += place[1] - entry[1]
        sent = self.entries[entry].messages[index : index + 1] if entry in self.entries else []
        if sent and received in (None, sent[0]):
            return str(sent[0])
        return f"{received!r} with the id of {listed(sent)}" if received else "no message"

    def described(self, subscription: Subscription) -> str:
        kind = TYPES[subscription.kind] + (", sticky" if subscription.is_sticky else "")
        return f"{subscription.name} ({kind}{', compacted' if subscription.is_compacted else ''})"

    def release(self) -> None:
        self.client.disconnect()
        if self.kafka:
            self.kafka.disconnect()
        if not self.failure:
            with suppress(OSError):
                wire.admin(self.client.node().http, *self.broker.release(self.path))
