"""The clients of librdkafka in the test of random faults: random_faults.py BOOTSTRAP PARTITIONS

Prints the events that tests/e2e/random_faults/history.rs describes, and judges nothing. A line on standard input ends
the writing; the end of that input ends the program."""

import functools
import itertools
import os
import sys
import threading
import time
import traceback

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

INPUT, OUTPUT = "librdkafka-input", "librdkafka-output"
PARTITIONS = range(int(sys.argv[2]))
PADDING = " " + "x" * 500
WRITE_EVERY_S = 0.1
POLL_S = 0.4
TIMEOUT_S = 5
# A call that takes this long ignores its timeout (https://github.com/confluentinc/librdkafka/issues/5511), and a consumer
# that sends no statistics for this long hangs. docs/operations/cluster.md describes both.
HANG_S = 2 * TIMEOUT_S
# A commit has no timeout of its own.
COMMIT_HANG_S = 60
ABORT_EVERY = 5
ABORTED = -1
# The share of its time in which the reader of old records reads.
REREAD_SHARE = 0.05

SETTINGS = {
    "bootstrap.servers": sys.argv[1],
    # A paused node, or one that is cut off, closes no connection.
    "socket.timeout.ms": TIMEOUT_S * 1000,
    "socket.connection.setup.timeout.ms": 2000,
    "reconnect.backoff.max.ms": 1000,
    "topic.metadata.refresh.interval.ms": 2000,
}
DEBUG = {"debug": os.environ["THETIS_E2E_LIBRDKAFKA_DEBUG"]} if "THETIS_E2E_LIBRDKAFKA_DEBUG" in os.environ else {}
stopped = threading.Event()
abandoned = []


class Hung(Exception):
    pass


class ConsumerHung(Hung):
    pass


def say(role, event, partition, number):
    os.write(1, f"{role} {event} {partition} {number}\n".encode())


def log(role, what):
    print(time.strftime("%T", time.gmtime()), role, what, file=sys.stderr, flush=True)


def start(role, *arguments):
    threading.Thread(target=role, args=arguments, daemon=True).start()


def fail(thread):
    """The failure of any role ends the program."""
    traceback.print_exception(thread.exc_value)
    os._exit(1)


class Watched(Consumer):
    """Notes when its main thread last sent statistics, which it does whatever the nodes do."""

    def __init__(self, settings):
        self.alive_at = time.monotonic()
        super().__init__(settings | {"statistics.interval.ms": 1000, "stats_cb": self.note})

    def note(self, _):
        self.alive_at = time.monotonic()


def consumer_of(group, more=None):
    settings = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest", "check.crcs": True}
    return Watched(SETTINGS | settings | {"isolation.level": "read_committed"} | (more or {}))


def give_up(role, hung, consumer):
    """Keeps the consumer, since destroying it may hang as well."""
    abandoned.append(consumer)
    log(role, hung)
    say(role, "hung", 0, 0)


def poll(role, consumer):
    """The partition, offset and number of some records."""
    records = []
    for message in consumer.consume(1000, POLL_S):
        if message.error():
            log(role, message.error())
        else:
            records.append((message.partition(), message.offset(), int(message.value().split()[0])))
    if time.monotonic() - consumer.alive_at > HANG_S:
        raise ConsumerHung("the consumer's main thread hangs")
    return records


def bounded(what, seconds, act):
    """Raises Hung if the call does not return."""
    outcome = []

    def call():
        try:
            outcome.append(act())
        except KafkaException as failure:
            outcome.append(failure)

    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    thread.join(seconds)
    if not outcome:
        raise Hung(f"{what} hangs")
    if isinstance(outcome[0], KafkaException):
        raise outcome[0]
    return outcome[0]


def fetch_offsets(role, consumer):
    """Reports the group's offsets and returns them, or None if the coordinator did not give them all."""
    try:
        found = consumer.committed([TopicPartition(INPUT, partition) for partition in PARTITIONS], TIMEOUT_S)
    except KafkaException as failure:
        return log(role, failure)
    if any(it.error for it in found):
        return log(role, found)
    offsets = {it.partition: max(it.offset, 0) for it in found}
    for partition, offset in offsets.items():
        say(role, "fetched", partition, offset)
    return offsets


def listed(offsets):
    return [TopicPartition(INPUT, partition, offset) for partition, offset in offsets.items()]


def produce():
    # The log then shows each new producer epoch, after which the client may write a batch twice.
    producer = Producer(SETTINGS | {"enable.idempotence": True, "message.timeout.ms": 0, "debug": "eos"})

    def delivered(error, message):
        if error:
            raise KafkaException(error)
        say("producer", "wrote", message.partition(), int(message.value().split()[0]))

    count = 0
    while not stopped.wait(WRITE_EVERY_S):
        for partition in PARTITIONS:
            producer.produce(INPUT, f"{count}{PADDING}", partition=partition, on_delivery=delivered)
        count += 1
        producer.poll(0)
    producer.flush()
    for partition in PARTITIONS:
        say("producer", "finished", partition, count)


def consume():
    """A member of a group, which commits what it has read and asks for it again."""
    expected, reached = dict.fromkeys(PARTITIONS, 0), {}
    while True:
        consumer = consumer_of("librdkafka-consumer", {"session.timeout.ms": 10_000, "heartbeat.interval.ms": 1000})
        try:
            consume_with(consumer, expected, reached)
        except Hung as hung:
            give_up("consumer", hung, consumer)


def consume_with(consumer, expected, reached):
    consumer.subscribe([INPUT])
    while True:
        records = poll("consumer", consumer)
        for partition, offset, number in records:
            if offset != expected[partition]:
                say("consumer", "seek", partition, offset)
            say("consumer", "read", partition, number)
            expected[partition] = offset + 1
            reached[partition] = max(reached.get(partition, 0), offset + 1)
        if not records:
            continue
        try:
            offsets = {partition: reached[partition] for partition, _, _ in records}
            commit = functools.partial(consumer.commit, offsets=listed(offsets), asynchronous=False)
            for it in bounded("commit", COMMIT_HANG_S, commit):
                if not it.error:
                    say("consumer", "committed", it.partition, it.offset)
        except KafkaException as failure:
            log("consumer", failure)
        fetch_offsets("consumer", consumer)


def insist(act, *arguments):
    """Calls again as long as the client says that this may help."""
    while True:
        try:
            return act(*arguments, TIMEOUT_S)
        except KafkaException as failure:
            if not failure.args[0].retriable():
                raise
            log("transactions", failure)


def send_offsets(producer, offsets, group, timeout_s):
    send = producer.send_offsets_to_transaction
    bounded(send.__name__, HANG_S, lambda: send(listed(offsets), group, timeout_s))


def rewind(consumer):
    while (offsets := fetch_offsets("transactions", consumer)) is None:
        poll("transactions", consumer)
    consumer.assign(listed(offsets))


def copy_with(producer, consumer):
    insist(producer.init_transactions)
    rewind(consumer)
    # Asked once: with a consumer that hangs, this call would stop all threads of Python.
    group = consumer.consumer_group_metadata()
    for transaction in itertools.count(1):
        while not (records := poll("transactions", consumer)):
            pass
        aborts = transaction % ABORT_EVERY == 0
        offsets = {partition: offset + 1 for partition, offset, _ in records}
        producer.begin_transaction()
        try:
            for partition, _, number in records:
                producer.produce(OUTPUT, str(ABORTED if aborts else number), partition=partition)
            insist(send_offsets, producer, offsets, group)
            if not aborts:
                insist(producer.commit_transaction)
                for partition, offset in offsets.items():
                    say("transactions", "committed", partition, offset)
                continue
            producer.flush(TIMEOUT_S)
        except KafkaException as failure:
            if not failure.args[0].txn_requires_abort():
                raise
            log("transactions", failure)
        insist(producer.abort_transaction)
        rewind(consumer)


def copy():
    """Copies the input to the output exactly once. A producer that cannot go on is replaced, as a restart would."""
    consumer = consumer_of("librdkafka-transactions", DEBUG)
    while True:
        try:
            copy_with(Producer(SETTINGS | DEBUG | {"transactional.id": "librdkafka"}), consumer)
        except ConsumerHung as hung:
            give_up("transactions", hung, consumer)
            consumer = consumer_of("librdkafka-transactions", DEBUG)
        except Hung as hung:
            log("transactions", hung)
            say("transactions", "hung", 0, 0)
        except KafkaException as failure:
            log("transactions", failure)


def reader_of(role, topic, offsets):
    consumer = consumer_of(role, DEBUG if role == "output" else None)
    consumer.assign(
        [TopicPartition(topic, partition, offsets.get(partition, OFFSET_BEGINNING)) for partition in PARTITIONS]
    )
    return consumer


def read(role, topic):
    offsets = {}
    consumer = reader_of(role, topic, offsets)
    while True:
        try:
            for partition, offset, number in poll(role, consumer):
                say(role, "read", partition, number)
                offsets[partition] = offset + 1
        except Hung as hung:
            give_up(role, hung, consumer)
            consumer = reader_of(role, topic, offsets)


def reread():
    """Reads the input from its beginning again and again, so that a reader meets damaged files."""
    while not stopped.is_set():
        consumer, began, records = reader_of("old", INPUT, {}), time.monotonic(), []
        for partition in PARTITIONS:
            say("old", "seek", partition, 0)
        # Only a reader that has caught up gets a batch that is not full.
        try:
            while len(records) in (0, 1000):
                records = poll("old", consumer)
                for partition, _, number in records:
                    say("old", "read", partition, number)
            consumer.close()
        except Hung as hung:
            give_up("old", hung, consumer)
        time.sleep(min((time.monotonic() - began) / REREAD_SHARE, 60))


threading.excepthook = fail
admin = AdminClient({"bootstrap.servers": sys.argv[1]})
# The nodes stamp these records, so a node's wrong clock could make them expire early.
config = {"message.timestamp.type": "LogAppendTime"}
topics = [NewTopic(topic, len(PARTITIONS), config=config) for topic in (INPUT, OUTPUT)]
for created in admin.create_topics(topics).values():
    created.result()
del admin
for role in (produce, consume, copy, reread):
    start(role)
start(read, "output", OUTPUT)
sys.stdin.readline()
stopped.set()
start(read, "final-input", INPUT)
start(read, "final-output", OUTPUT)
sys.stdin.read()
os._exit(0)
