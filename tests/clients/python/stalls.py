"""One connection with a topic whose storage hangs, and a local one: stalls.py PULSAR."""

import queue
import sys

import pulsar

from released import expect

WAIT_S = 120
# More than may wait for their receipts.
COUNT = 1_200
PADDING = bytes(200_000)

client = pulsar.Client(
    f"pulsar://{sys.argv[1]}",
    operation_timeout_seconds=WAIT_S,
    logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error),
)
archive = client.create_producer("archive", send_timeout_millis=0, max_pending_messages=COUNT)
orders = client.create_producer("orders", send_timeout_millis=WAIT_S * 1000)
archived = client.subscribe("archive", "all")
print("ready")
sys.stdin.readline()

results = queue.SimpleQueue()
for number in range(COUNT):
    padding = PADDING if number >= 1_000 else b""
    archive.send_async(b"%d " % number + padding, lambda result, _: results.put(result))
consumer = client.subscribe("orders", "billing")
first = orders.send(b"first")
consumer.acknowledge(consumer.receive(WAIT_S * 1000))
orders.send(b"second")
expect(consumer.receive(WAIT_S * 1000).data(), b"second", "the next message")
consumer.seek(pulsar.MessageId.earliest)
expect(consumer.receive(WAIT_S * 1000).message_id(), first, "the message after the seek")
consumer.close()
orders.close()
expect(results.qsize(), 0, "receipts without the storage")
print("served")

for number in range(COUNT):
    expect(results.get(timeout=WAIT_S), pulsar.Result.Ok, "a late receipt")
    expect(int(archived.receive(WAIT_S * 1000).data().split()[0]), number, "each message once, in order")
client.close()
