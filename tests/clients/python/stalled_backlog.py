"""Seeks in a backlog whose bucket hangs, beside a local topic on the same connection: stalled_backlog.py PULSAR [long]."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pulsar

from released import expect

WAIT_S = 120
ARCHIVE = "archive-partition-0"


def connect():
    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    return pulsar.Client(f"pulsar://{sys.argv[1]}", operation_timeout_seconds=WAIT_S, logger=logger)


client = connect()
archive = client.create_producer(ARCHIVE)
ids = [archive.send(b"%d" % number) for number in range(5)]
client.close()
print("written")
sys.stdin.readline()

client = connect()
orders = client.create_producer("orders", send_timeout_millis=0)
by_id, by_time, asker = (
    client.subscribe(ARCHIVE, name, start_message_id_inclusive=True) for name in ("id", "time", "last")
)
print("ready")
sys.stdin.readline()


def seek(consumer, position):
    consumer.seek(position)
    return consumer.receive(WAIT_S * 1000).data()


def read_from(position):
    reader = client.create_reader(ARCHIVE, position, start_message_id_inclusive=True)
    return reader.read_next(WAIT_S * 1000).data()


with ThreadPoolExecutor(4) as pool:
    waiting = [
        pool.submit(seek, by_id, ids[2]),
        pool.submit(seek, by_time, 1),
        pool.submit(read_from, ids[3]),
        pool.submit(lambda: asker.get_last_message_id().entry_id()),
    ]
    for _ in range(200):
        orders.send(b"local")
    expect([it.done() for it in waiting], [False] * 4, "what needs the bucket is done")
    if sys.argv[2:]:
        # The node gives up, and the client must not take that for a success.
        errors = [type(waiting[it].exception(WAIT_S)) for it in (0, 1, 3)]
        expect(errors, [pulsar.BrokerPersistenceError] * 3, "the errors")
        print("served")
    else:
        print("served")
        expect([it.result() for it in waiting], [b"2", b"0", b"3", 4], "the archive")
client.close()
