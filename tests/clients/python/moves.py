"""Pulsar and text clients of a topic each, while these move from node to node.

Arguments: the number of moves, and `Pulsar address=HTTP address=text address` for each node."""

import itertools
import os
import socket
import statistics
import struct
import sys
import threading
import time
import traceback

import pulsar

from pulsar_wire import PATIENCE_S, admin

moves, *nodes = sys.argv[1:]
brokers, webs, texts = zip(*(node.split("=") for node in nodes), strict=True)
WRITE_EVERY_S = 0.005
stopped = threading.Event()
# For each role, the numbers that it has written or got.
done = {role: [] for role in ("sent", "read", "consumed", "put", "followed", "taken")}
receipt_times, refusals = [], []


def fail(thread):
    traceback.print_exception(thread.exc_value)
    os._exit(1)


def until(what, condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, (what, {role: it[-3:] for role, it in done.items()})
        time.sleep(0.01)


class Text:
    def __init__(self, address):
        host, port = address.split(":")
        self.file = socket.create_connection((host, int(port))).makefile("rwb")

    def receive(self):
        return self.file.read(struct.unpack("<I", self.file.read(4))[0]).decode()

    def ask(self, request):
        """On a busy machine a node may also be unavailable for other reasons than a move."""
        while True:
            self.file.write(struct.pack("<I", len(request)) + request.encode())
            self.file.flush()
            if not {"unavailable", "throttled"} & set((reply := self.receive()).split()):
                return reply
            refusals.append(reply)


def send():
    def receipt(number, result):
        done["sent"].append(number if result == pulsar.Result.Ok else result)
        receipt_times.append(time.monotonic())

    producer = client.create_producer("messages", producer_name="p", send_timeout_millis=0, block_if_queue_full=True)
    for number in itertools.takewhile(lambda _: not stopped.wait(WRITE_EVERY_S), itertools.count()):
        producer.send_async(b"%d" % number, lambda result, _, number=number: receipt(number, result))
    until("all receipts have come", lambda: len(done["sent"]) == number + 1)


def read():
    reader = client.create_reader("messages", pulsar.MessageId.earliest)
    while True:
        done["read"].append(int(reader.read_next().data()))


def consume():
    while True:
        message = consumer.receive()
        done["consumed"].append(int(message.data()))
        consumer.acknowledge(message)


def put():
    text = Text(texts[0])
    while not stopped.wait(WRITE_EVERY_S):
        reply = text.ask(f"PUT lines {len(done['put'])}")
        assert reply == "OK", reply
        done["put"].append(len(done["put"]))


def follow():
    text = Text(texts[1])
    while True:
        assert text.ask(f"FOLLOW lines {len(done['followed'])} records=1").startswith("OK")
        while (reply := text.receive()).startswith("OK"):
            done["followed"].append(int(reply.split("\n")[1]))
        refusals.append(reply)
        assert "unavailable " in reply and text.receive().startswith("END"), reply


def take():
    text = Text(texts[2])
    while True:
        if (reply := text.ask("GET lines")) == "EMPTY":
            time.sleep(WRITE_EVERY_S)
        else:
            done["taken"].append(int(reply.removeprefix("OK ")))


def administer(method, path, body=None):
    until(path, lambda: admin(webs[0], method, path, body)[0] in (200, 204))


def await_progress():
    before = {role: len(it) for role, it in done.items()}
    until("all go on", lambda: all(len(it) > before[role] + 3 for role, it in done.items()))


threading.excepthook = fail
administer("POST", "/namespaces/public/default/deduplication", True)
assert Text(texts[0]).ask("REGISTER lines") == "OK"
# Not a logger of Python: the client's threads would call it while the interpreter ends, which aborts the process.
quiet = pulsar.FileLogger(pulsar.LoggerLevel.Error, os.devnull)
client = pulsar.Client(f"pulsar://{brokers[0]}", operation_timeout_seconds=PATIENCE_S, logger=quiet)
consumer = client.subscribe("messages", "s", initial_position=pulsar.InitialPosition.Earliest)
threads = {role: threading.Thread(target=role, daemon=True) for role in (send, read, consume, put, follow, take)}
for thread in threads.values():
    thread.start()
await_progress()
pauses_ms = []
for broker in itertools.islice(itertools.cycle(brokers), int(moves)):
    first = len(receipt_times) - 1
    for topic in ("messages", "lines"):
        administer("PUT", f"{topic}/unload?destinationBroker={broker}")
    await_progress()
    pauses_ms.append(1000 * max(later - earlier for earlier, later in itertools.pairwise(receipt_times[first:])))
stopped.set()
threads[send].join()
threads[put].join()

messages, lines = list(range(len(done["sent"]))), done["put"]
for role, written in (("read", messages), ("consumed", messages), ("followed", lines), ("taken", lines)):
    until(f"all is {role}", lambda role=role, written=written: set(done[role]) == set(written))
assert done["sent"] == done["read"] == messages
assert done["followed"] == lines
# A message comes again if its acknowledgement was on its way. A subscription that began anew would repeat the first one.
consumed = done["consumed"]
assert consumed.count(0) < int(moves) // 2 > done["taken"].count(0)
print(
    f"{len(messages)} messages, {len(consumed) - len(messages)} redelivered; the producer paused for",
    f"{statistics.median(pauses_ms):.0f} ms at the median, {max(pauses_ms):.0f} ms at most;",
    f"{len(lines)} lines, {len(done['taken']) - len(lines)} taken again, {len(refusals)} refusals {refusals[:3]}",
)
os._exit(0)
