"""The steps of a history that goes to Apache Pulsar and to Thetis. Each notes what it did and what it saw.

A step that finds nothing to act on does nothing. A step that acts on a subscription first receives all that is on its way,
so that no result depends on what is in flight."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import ClassVar

import pulsar_wire as wire
from pulsar_wire import Refused

from .differences import CONSUMERS_FOLLOW_COMPACTIONS, acknowledges_singly, are_compatible, first_sequence, may_seek
from .history import DAY_S, LIMIT_S, Difference, eventually, listed
from .pulsar_client import EARLIEST, LATEST, Message, id_fields, id_json
from .pulsar_topic import Entry, PulsarTopic, Subscription

KEYS = ["a", "b", "c", "d", None]
BATCH_SIZES = range(1, 5)
# The last one reads the compacted view.
SUBSCRIPTIONS = ["s", "t", "c"]


class PulsarSteps(PulsarTopic):
    USUAL_STEPS: ClassVar = {"send": 10, "subscribe": 4, "acknowledge": 6, "close": 1, "read": 1}
    OTHER_STEPS: ClassVar = {
        "acknowledge_cumulatively": 4,
        "redeliver": 4,
        "lose_consumer": 3,
        "reconnect": 1,
        "unload": 1,
        "unsubscribe": 1,
        "seek": 4,
        "reset": 3,
        "skip": 2,
        "clear": 2,
        "expire": 1,
        "statistics": 2,
        "find_time": 1,
        "resend": 4,
        "delay": 3,
        "compact": 2,
        "time_to_live": 1,
        "evicting_quota": 1,
        "blocking_quota": 2,
        "retention": 1,
        "terminate": 1,
    }

    def begin(self) -> None:
        if self.is_kafkas:
            self.steps["retention"] = 2
        self.steps = {it: n for it, n in self.steps.items() if all(are_compatible(it, other) for other in self.steps)}
        if self.kafka:
            self.kafka.create(1)
            self.kafka.configure({"retention.ms": -1})
        else:
            self.client.admin("PUT", self.path)
        self.has_batches = not self.once_in(4)
        self.deduplicates = "resend" in self.steps and not self.once_in(4)
        self.note("create a topic" + (" with deduplication" if self.deduplicates else ""))
        if self.deduplicates:
            self.admin("POST", "deduplicationEnabled", True)
            eventually("deduplication is on", self.is_deduplicating)

    def is_deduplicating(self) -> bool:
        self.connect(self.producers[0])
        return self.admin("GET", "stats")["deduplicationStatus"] == "Enabled"

    def resume(self) -> None:
        self.hang_up()
        self.note("restart")

    def finish(self) -> None:
        for subscription in self.subscriptions.values():
            if subscription.consumers:
                self.settle(subscription)
                self.detach(subscription)
            self.open(subscription)
        self.read_from(EARLIEST, "the start", is_compacted=False)
        if "compact" in self.steps:
            self.read_from(EARLIEST, "the start", is_compacted=True)
        self.note("end")

    # Choices

    def active(self, is_fit: Callable[[Subscription], bool] = lambda _: True) -> Subscription | None:
        """A subscription with consumers, which have all that they get."""
        if not self.attached:
            self.subscribe()
        fit = [it for it in self.subscriptions.values() if it.consumers and is_fit(it)]
        if not fit:
            return None
        self.settle(subscription := self.dice.choice(fit))
        return subscription

    def any_entry(self) -> Entry:
        return self.dice.choice(list(self.entries.values()))

    def any_time(self) -> tuple[int, str]:
        entry, shift_ms = self.any_entry(), self.dice.choice([-1, 0, 1])
        return self.time_ms(entry.messages[0].number) + shift_ms, f"the time of {entry} {shift_ms:+} ms"

    def new_messages(self) -> tuple[list[Message], bool]:
        is_batch = self.has_batches and self.once_in(2)
        messages = []
        for number in range(self.sent, self.sent + (self.dice.choice(BATCH_SIZES) if is_batch else 1)):
            key = self.dice.choice(KEYS)
            messages.append(Message(number, key, None if key and self.once_in(6) else f"value {number}"))
        return messages, is_batch

    # Producers

    def send(self, back: int = 0) -> None:
        if self.is_terminated:
            return
        producer, (messages, is_batch) = self.dice.choice(self.producers), self.new_messages()
        sequence = first_sequence(max(producer.next_sequence - back, 0), len(messages), producer.next_sequence)
        entry = self.publish(producer, messages, is_batch, sequence)
        shown = listed(it.in_full() for it in messages) if is_batch else messages[0].in_full()
        age = " old" if messages[0].number < self.old_messages else ""
        self.note(f"{producer.name} sends{age} {shown} as number {sequence}{'' if entry else ': a repeat'}")

    def resend(self) -> None:
        """Uses a sequence number again or leaves some out, or asks the broker for the last one."""
        if self.once_in(3) and not self.is_terminated:
            producer = self.dice.choice(self.producers)
            self.note(f"{producer.name} connects again: its last number is {self.connect(producer)}")
        else:
            self.send(back=self.dice.randrange(-2, 6))

    def delay(self) -> None:
        """The time of delivery has passed, or does not come while the history runs."""
        if self.is_terminated:
            return
        producer, delay_s = self.producers[0], self.dice.choice([DAY_S, DAY_S, -DAY_S])
        message = Message(self.sent, self.dice.choice(KEYS), "delayed")
        self.publish(producer, [message], False, producer.next_sequence, delay_s)
        self.note(f"{producer.name} sends {message.in_full()} for {'tomorrow' if delay_s > 0 else 'yesterday'}")

    def try_producer(self) -> str:
        try:
            self.connect(self.producers[1])
        except Refused as refused:
            return f"a producer gets error {refused}"
        return "a producer connects"

    # Consumers

    def subscribe(self) -> None:
        name = self.dice.choice(
            SUBSCRIPTIONS if "compact" in self.steps and not self.is_terminated else SUBSCRIPTIONS[:-1]
        )
        subscription = self.subscriptions.setdefault(name, Subscription(name, is_compacted=name == SUBSCRIPTIONS[-1]))
        if subscription.consumers:
            self.settle(subscription)
        else:
            self.open(subscription)

    def open(self, subscription: Subscription) -> None:
        if subscription.is_compacted and self.is_terminated:
            # Neither a sentinel nor the backlog says where its view ends.
            return
        kinds = [wire.EXCLUSIVE, wire.FAILOVER] + ([] if subscription.is_compacted else [wire.SHARED, wire.KEY_SHARED])
        subscription.kind = self.dice.choice(kinds)
        subscription.is_sticky = subscription.kind == wire.KEY_SHARED and self.once_in(2)
        names = ["x"] if subscription.kind == wire.EXCLUSIVE or self.once_in(2) else ["x", "y"]
        if not self.holds_all(subscription) and not subscription.is_ordered:
            # The backlog, which has the delayed messages, would not say when two consumers have everything.
            names = ["x"]
        is_earliest = not self.once_in(4)
        self.attach(subscription, names, {13: is_earliest})
        self.note(
            f"{listed(names)} join {self.described(subscription)}, if new at the {'start' if is_earliest else 'end'}"
        )
        self.settle(subscription)

    def close(self) -> None:
        if subscription := self.active():
            self.detach(subscription)
            self.note(f"the consumers of {subscription.name} close")

    def unsubscribe(self) -> None:
        if subscription := self.active(lambda it: len(it.consumers) == 1):
            self.client.close(self.topic, wire.UNSUBSCRIBE, *subscription.consumers)
            self.forget(self.subscriptions.pop(subscription.name))
            left = sorted(set(self.admin("GET", "subscriptions")) - self.broker.own_subscriptions)
            self.note(f"unsubscribe {subscription.name}: {listed(left)} stay")

    def lose_consumer(self) -> None:
        """The other consumer gets what the first one held. Which messages those are, the broker has chosen."""
        if not (subscription := self.active(lambda it: len(it.consumers) > 1 and not it.is_sticky)):
            return
        consumer = next(iter(subscription.consumers))
        lost = [place for place, it in subscription.held.items() if it.consumer == consumer]
        self.client.close(self.topic, wire.CLOSE_CONSUMER, consumer)
        self.note(f"{subscription.consumers.pop(consumer)} leaves {subscription.name}")
        del self.attached[consumer]
        for place in lost:
            del subscription.held[place]
        subscription.due.update(lost if not subscription.is_compacted else [])
        subscription.is_rewound = subscription.is_compacted
        if not subscription.is_ordered:
            subscription.new = subscription.in_order()
        self.settle(subscription)

    def reconnect(self) -> None:
        self.hang_up()
        self.note("the connection breaks")

    def acknowledge(self) -> None:
        """Of a batch, perhaps only some messages."""
        if not (subscription := self.active(lambda it: acknowledges_singly(it.is_compacted))) or not subscription.held:
            return
        ids, done = {consumer: [] for consumer in subscription.consumers}, []
        for delivery in self.some(subscription.in_order()):
            indexes = list(delivery.messages)
            done += [delivery.messages.pop(index) for index in (indexes if self.once_in(2) else self.some(indexes))]
            ids[delivery.consumer].append(delivery.rest())
            subscription.has_split_a_batch |= bool(delivery.messages)
            subscription.uncounted[delivery.id] += self.broker.uncounted(delivery)
            delivery.redeliveries = 0
            if not delivery.messages:
                del subscription.held[delivery.id]
        for consumer, own in ids.items():
            if own:
                self.client.acknowledge(self.topic, consumer, own)
        self.note(f"{subscription.name} acknowledges {listed(done)}")

    def acknowledge_cumulatively(self) -> None:
        if not (subscription := self.active(lambda it: it.is_ordered)) or not subscription.held:
            return
        delivery = self.dice.choice(subscription.in_order())
        indexes = list(delivery.messages)
        last = self.dice.choice(indexes) if acknowledges_singly(subscription.is_compacted) else indexes[-1]
        self.note(f"{subscription.name} acknowledges up to {delivery.messages[last]}")
        delivery.messages = {index: it for index, it in delivery.messages.items() if index > last}
        subscription.held = {at: it for at, it in subscription.held.items() if at >= delivery.id and it.messages}
        subscription.has_split_a_batch |= bool(delivery.messages)
        place = delivery.rest() | id_fields(subscription.last_parts[delivery.id])
        self.client.acknowledge(self.topic, delivery.consumer, [place], is_cumulative=True)

    def redeliver(self) -> None:
        """Negative acknowledgements. As in clients, an ordered subscription asks for everything, under a new epoch."""
        if not (subscription := self.active()) or not subscription.held:
            return
        # Of two consumers that ask for all, the second may give back what it has just got from the first.
        is_all = subscription.is_ordered or (len(subscription.consumers) == 1 and self.once_in(2))
        again = subscription.in_order() if is_all else self.some(subscription.in_order())
        self.note(
            f"{subscription.name} asks again for {'all' if is_all else listed(self.entries[it.id] for it in again)}"
        )
        subscription.is_rewound = subscription.is_ordered
        for consumer in {it.consumer for it in again}:
            ids = [] if is_all else [id_fields(it.id) for it in again if it.consumer == consumer]
            subscription.epochs[consumer] += subscription.is_ordered
            epoch = subscription.epochs[consumer] if subscription.is_ordered else None
            self.client.tell(self.topic, wire.REDELIVER, {1: consumer, 2: ids, 3: epoch})
        for delivery in again:
            del subscription.held[delivery.id]
            subscription.due.update([] if subscription.is_ordered else [delivery.id])
        self.settle(subscription)

    def seek(self) -> None:
        if not (subscription := self.active(lambda it: may_seek(it.has_split_a_batch))) or not self.entries:
            return
        entry = self.any_entry()
        index, size = self.dice.randrange(len(entry.messages)), len(entry.messages)
        index *= acknowledges_singly(subscription.is_compacted)
        inside = {5: (1 << size) - (1 << index)} if size > 1 else {}
        time_ms, time_name = self.any_time()
        name, fields = self.dice.choice(
            [
                ("the start", {3: id_fields(EARLIEST)}),
                ("the end", {3: id_fields(LATEST)}),
                (str(entry.messages[index]), {3: id_fields(entry.id) | inside}),
                # Flink's connector does this.
                (f"the entry id of {entry} + 1", {3: id_fields((entry.id[0], entry.id[1] + 1))}),
                (time_name, {4: time_ms}),
            ]
        )
        subscription.has_split_a_batch |= 5 in fields.get(3, {})
        consumers = list(subscription.consumers)
        self.forget(subscription)
        self.client.close(self.topic, wire.SEEK, consumers[0], fields)
        # Pulsar leaves the waiting consumer of a failover subscription connected.
        for consumer in consumers:
            self.client.close(self.topic, wire.CLOSE_CONSUMER, consumer)
        self.note(f"{subscription.name} seeks to {name}")
        self.open(subscription)

    def read(self) -> None:
        starts = [(EARLIEST, "the start"), (LATEST, "the end")]
        if self.entries:
            starts += [((entry := self.any_entry()).id, str(entry))] * 2
        self.read_from(*self.dice.choice(starts), is_compacted="compact" in self.steps and self.once_in(2))

    def read_from(self, start: tuple[int, int], start_name: str, is_compacted: bool) -> None:
        if self.is_terminated and (is_compacted or start == LATEST):
            return
        reader = Subscription(f"reader{len(self.lines)}", is_compacted)
        self.attach(reader, ["x"], {8: False, 9: id_fields(start)})
        last = self.client.last_id(self.topic, *reader.consumers)
        self.note(f"{self.described(reader)} begins at {start_name}; the last id names {self.name(*last)}")
        if self.is_terminated:
            reader.is_rewound, reader.due = False, {last[0]} & self.entries.keys()
        self.settle(reader)
        self.detach(reader)

    # Administration

    def idle(self) -> Subscription | None:
        """A subscription whose consumers, if it had any, are closed."""
        if not self.subscriptions:
            return None
        self.detach(subscription := self.dice.choice(list(self.subscriptions.values())))
        return subscription

    def unload(self) -> None:
        self.hang_up()
        if self.broker.keeps_all_when_unloaded:
            self.admin("PUT", "unload")
        self.note("unload")

    def reset(self) -> None:
        if not self.entries or not (subscription := self.idle()) or not may_seek(subscription.has_split_a_batch):
            return
        path = f"subscription/{subscription.name}/resetcursor"
        if self.once_in(2):
            time_ms, name = self.any_time()
            status, _ = self.client.request("POST", f"{self.path}/{path}/{time_ms}")
        else:
            entry, is_excluded = self.any_entry(), self.once_in(2)
            name = f"{'behind ' if is_excluded else ''}the entry of {entry}"
            status, _ = self.client.request(
                "POST", f"{self.path}/{path}", id_json(entry.id) | {"excluded": is_excluded}
            )
        self.note(f"close {subscription.name} and reset it to {name}: {status}")

    def holds_all(self, subscription: Subscription) -> bool:
        """Whether its consumers get the whole backlog."""
        return not subscription.is_compacted and (subscription.is_ordered or "delay" not in self.steps)

    def skip(self) -> None:
        if not (subscription := self.active(self.holds_all)) or not subscription.held:
            return
        skipped = subscription.in_order()[: self.dice.randrange(1, 4)]
        self.admin("POST", f"subscription/{subscription.name}/skip/{self.broker.count(skipped)}")
        for delivery in skipped:
            del subscription.held[delivery.id]
        self.note(f"skip {len(skipped)} entries of {subscription.name}")

    def clear(self) -> None:
        if subscription := self.active():
            self.admin("POST", f"subscription/{subscription.name}/skip_all")
            subscription.held.clear()
            self.note(f"clear the backlog of {subscription.name}")

    def old_entries(self) -> list[Entry]:
        return [it for it in self.entries.values() if it.messages[0].number < self.old_messages]

    def await_expiry(self, subscriptions: list[Subscription], last: Entry, ask: Callable[[], object] = tuple) -> None:
        """Pulsar responds before it has expired anything, and ignores a request while it is busy with the last one."""

        def has_expired() -> bool:
            ask()
            cursors = self.admin("GET", "internalStats")["cursors"]
            marks = [cursors[it.name]["markDeletePosition"].split(":") for it in subscriptions]
            return all((int(ledger), int(entry)) >= last.id for ledger, entry in marks)

        eventually(f"{last} has expired", has_expired)

    def expire(self) -> None:
        """The status is not compared: Pulsar responds with 409 if it finds nothing to expire."""
        if not (old := self.old_entries()) or not (subscription := self.idle()):
            return
        path = f"{self.path}/subscription/{subscription.name}/expireMessages/{LIMIT_S}"
        self.note(f"close {subscription.name} and expire its old messages")
        self.await_expiry([subscription], old[-1], lambda: self.client.request("POST", path))

    def statistics(self) -> None:
        if not (subscription := self.active(self.holds_all)):
            return
        held = self.broker.count(subscription.in_order())
        self.note(f"{subscription.name} holds {len(subscription.held)} entries, which are its backlog")
        eventually(f"the backlog is {held}", lambda: self.backlog(subscription) == held)

    def find_time(self) -> None:
        if self.entries:
            time_ms, name = self.any_time()
            found = self.admin("GET", f"messageid/{time_ms}")
            self.note(f"the id for {name} names {self.name((found['ledgerId'], found['entryId']), 0)}")

    def compact(self) -> None:
        if not CONSUMERS_FOLLOW_COMPACTIONS and SUBSCRIPTIONS[-1] in self.subscriptions:
            self.detach(self.subscriptions[SUBSCRIPTIONS[-1]])
        self.admin("PUT", "compaction")

        def status() -> str | None:
            now = self.admin("GET", "compaction")["status"]
            return None if now == "RUNNING" else now

        # Pulsar shows NOT_RUN if nothing was new.
        if eventually("the compaction is over", status) == "ERROR":
            raise Difference("the compaction has failed")
        self.note("compact")

    def terminate(self) -> None:
        if self.is_terminated or not self.entries or not self.once_in(2):
            return
        for subscription in self.subscriptions.values():
            if subscription.is_compacted:
                self.detach(subscription)
        self.close_producers(self.producers)
        last = self.admin("POST", "terminate")
        self.is_terminated = True
        self.note(
            f"terminate at the entry of {self.name((last['ledgerId'], last['entryId']), 0)}: {self.try_producer()}"
        )

    # Policies. Each is set, takes effect and is removed within one step, while no consumer is connected.

    def close_all(self) -> list[Subscription]:
        self.close_producers(self.producers)
        for subscription in self.subscriptions.values():
            self.detach(subscription)
        return list(self.subscriptions.values())

    def remove_policy(self, path: str, shown_at: str) -> None:
        self.admin("DELETE", path)
        eventually(f"{shown_at} is removed", lambda: not self.admin("GET", shown_at))

    def time_to_live(self) -> None:
        if self.subscriptions and (old := self.old_entries()):
            subscriptions = self.close_all()
            self.note("close all; a TTL expires the old messages")
            # Pulsar applies it when a policy changes, and otherwise at most once a minute.
            seconds = itertools.count(LIMIT_S)
            self.await_expiry(
                subscriptions, old[-1], lambda: self.admin("POST", f"messageTTL?messageTTL={next(seconds)}")
            )
            self.remove_policy("messageTTL", "messageTTL")

    @contextmanager
    def quota(self, kind: str, limit_name: str, limit: int, policy: str) -> Iterator[None]:
        def await_broker(is_set: bool) -> None:
            figure = f"backlogQuota{limit_name[0].upper()}{limit_name[1:]}"
            if self.broker.applies_quotas_later:
                eventually("Pulsar knows the quota", lambda: (self.admin("GET", "stats")[figure] == limit) == is_set)

        path = f"backlogQuota?backlogQuotaType={kind}"
        self.admin("POST", path, {"limitSize": -1, "limitTime": -1, limit_name: limit, "policy": policy})
        await_broker(is_set=True)
        yield
        self.remove_policy(path, "backlogQuotaMap")
        await_broker(is_set=False)

    def evicting_quota(self) -> None:
        if self.subscriptions and (old := self.old_entries()):
            subscriptions = self.close_all()
            self.note("close all; a backlog quota evicts the old messages")
            with self.quota("message_age", "limitTime", LIMIT_S, "consumer_backlog_eviction"):
                self.await_expiry(subscriptions, old[-1])

    def blocking_quota(self) -> None:
        """A quota of one byte: the brokers count the bytes of a backlog differently, but agree on whether it has any."""
        if self.is_terminated:
            return
        self.close_all()
        policy = self.dice.choice(["producer_exception", "producer_request_hold"])
        with self.quota("destination_storage", "limitSize", 1, policy):
            self.note(f"close all; under a backlog quota of one byte with {policy}, {self.try_producer()}")
            self.close_producers(self.producers)

    def retention(self) -> None:
        """A retention of nothing deletes what all have acknowledged, which here is what Pulsar's closed ledgers have."""
        if not self.subscriptions or not self.entries or self.is_terminated:
            return
        for subscription in self.close_all():
            self.admin("POST", f"subscription/{subscription.name}/skip_all")
        self.hang_up()
        self.admin("PUT", "unload")
        self.note("close and clear all, and unload")
        gone = list(self.entries)
        self.send_sentinel()
        if self.kafka:
            # The server's default is less than the age of any message.
            self.kafka.configure({"retention.ms": None})
        else:
            self.admin("POST", "retention", {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0})
        self.note(f"after m{self.sent - 1}, a retention of nothing deletes all before it")

        def is_trimmed() -> bool:
            if self.broker.trims_on_request:
                self.admin("POST", "trim")
            return self.admin("GET", "internalStats")["numberOfEntries"] <= 1

        eventually("the acknowledged messages are deleted", is_trimmed)
        if self.kafka:
            self.kafka.configure({"retention.ms": -1})
        else:
            self.remove_policy("retention", "retention")
        for place in gone:
            del self.entries[place]
