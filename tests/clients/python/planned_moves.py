"""Moves a partition from node to node, while a writer of every kind writes numbers to it, and a reader of every kind reads them.

Arguments: the number of moves, the repository, and for each node the addresses of `Node` with `=` between them."""

import itertools
import os
import statistics
import sys
import threading
import time
import traceback
from collections import Counter

import pulsar

from moving_clients import COPIES, TOPIC, Clients, Node
from pulsar_wire import PATIENCE_S, admin

moves, repository, *addresses = sys.argv[1:]
nodes = [Node(*it.split("=")) for it in addresses]
clients = Clients(nodes)
WRITE_EVERY_S = 0.05
# Of the slowest reader, so that the load shrinks on a busy machine.
AHEAD_MAX = 20
# It has no messages but one after each move.
QUIET = "quiet"
WRITERS = {
    "pulsar": clients.write_pulsar(),
    "websocket": clients.write_websocket(),
    "kafka": clients.write_kafka(),
    "transactions": clients.write_transactions(),
    "text": clients.write_text(),
    "http": clients.write_http(),
}
# These get each number once and in order.
EXACT = {
    "Pulsar reader": clients.read_pulsar(),
    "WebSocket reader": clients.read_websocket(f"reader/{TOPIC}?messageId=earliest"),
    "classic group": clients.read_group("classic"),
    "consumer group": clients.read_group("consumer"),
    "FOLLOW": clients.follow_text(),
    "HTTP follow": clients.follow_http(),
}
# On a busy machine their acknowledgements can be too late for a move, so a test can only count what comes again.
ACKNOWLEDGING = {kind.name: clients.subscribe(kind) for kind in pulsar.ConsumerType.__members__.values()} | {
    "WebSocket consumer": clients.read_websocket(f"consumer/{TOPIC}/socket?subscriptionInitialPosition=Earliest"),
    "share group": clients.read_share_group(),
    "GET": clients.get_text(),
}
READERS = EXACT | ACKNOWLEDGING | {"copies": clients.read_pulsar(COPIES)}

stopped = threading.Event()
written = dict.fromkeys(WRITERS, 0)
# For each reader and writer, the numbers that it has got.
got = {reader: {writer: [] for writer in WRITERS} for reader in READERS}
longest_waits_s = {writer: [0.0] for writer in WRITERS}


def fail(error):
    """An ordinary exit would abort in the threads of Pulsar's client."""
    traceback.print_exception(error)
    os._exit(1)


def start(role, *arguments):
    thread = threading.Thread(target=role, args=arguments, daemon=True)
    thread.start()
    return thread


def until(what, lacking):
    deadline = time.monotonic() + 2 * PATIENCE_S
    while lacks := lacking():
        assert time.monotonic() < deadline, (what, lacks, clients.errors[-3:])
        time.sleep(0.02)


def write(name):
    next(WRITERS[name])
    while not stopped.wait(WRITE_EVERY_S):
        if written[name] - min(len(it[name]) for it in got.values()) >= AHEAD_MAX:
            continue
        began = time.monotonic()
        WRITERS[name].send(f"{name} {written[name]}")
        written[name] += 1
        longest_waits_s[name][-1] = max(longest_waits_s[name][-1], time.monotonic() - began)


def read(name):
    for value in READERS[name]:
        writer, number = value.split()
        got[name][writer].append(int(number))


def administer(method, path, body=None):
    until(path, lambda: admin(nodes[0].http, method, path, body)[0] not in (200, 204))


def await_progress():
    """Until each reader has got a number of each writer that was written after this call."""
    wanted = list(itertools.product(READERS, written.items()))
    until("all go on", lambda: [(r, w) for r, (w, count) in wanted if max(got[r][w][-50:], default=-1) <= count])


def move_under_a_new_reader(node, producer):
    """A reader that has got nothing yet asks for the end again when it reconnects."""
    reader = clients.pulsar.create_reader(QUIET, pulsar.MessageId.latest)
    administer("PUT", f"{QUIET}/unload?destinationBroker={node.pulsar}")
    sent = producer.send(b"after the move")
    assert reader.read_next(1000 * PATIENCE_S).message_id() == sent
    reader.close()


threading.excepthook = lambda thread: fail(thread.exc_value)
sys.excepthook = lambda _, error, __: fail(error)
for topic in (TOPIC, COPIES, QUIET):
    administer("PUT", topic)
quiet = clients.pulsar.create_producer(QUIET)
writers = [start(write, name) for name in WRITERS]
start(clients.copy_in_transactions, repository)
for name in READERS:
    start(read, name)
await_progress()
for count, node in enumerate(itertools.islice(itertools.cycle(nodes), int(moves)), 1):
    for waits in longest_waits_s.values():
        waits.append(0.0)
    for topic in (TOPIC, COPIES):
        administer("PUT", f"{topic}/unload?destinationBroker={node.pulsar}")
    move_under_a_new_reader(node, quiet)
    await_progress()
    if count % 20 == 0 or count < 20:
        print(count, "moves,", len(clients.errors), "errors")
stopped.set()
for thread in writers:
    thread.join()

for reader, (writer, count) in itertools.product(READERS, written.items()):
    numbers = got[reader][writer]
    until(f"{reader} has all of {writer}", lambda numbers=numbers, count=count: set(range(count)) - set(numbers))
    steps = [(before, after) for before, after in itertools.pairwise(numbers) if after != before + 1]
    assert reader not in EXACT or numbers == list(range(count)), (reader, writer, steps[:10])
    assert reader != "copies" or len(numbers) == count, writer
    # A subscription that began anew would repeat the first one.
    assert numbers.count(0) <= max(1, int(moves) // 2), (reader, writer)
total = sum(written.values())
print(f"{total} records; came again:", {it: sum(map(len, got[it].values())) - total for it in ACKNOWLEDGING})
for writer, (_, *waits) in longest_waits_s.items():
    print(f"{writer} waited {statistics.median(waits):.2f} s at the median, {max(waits):.2f} s at most")
print("errors:", dict(Counter(clients.errors).most_common(10)))
os._exit(0)
