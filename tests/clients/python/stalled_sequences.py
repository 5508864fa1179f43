"""Two deduplicating producers on one connection reconnect while the bucket of one hangs: stalled_sequences.py PULSAR HTTP."""

import sys

import pulsar
import requests

from released import expect

WAIT_S = 120

policy = f"http://{sys.argv[2]}/admin/v2/namespaces/public/default/deduplication"
requests.post(policy, json=True, timeout=WAIT_S).raise_for_status()
client = pulsar.Client(
    f"pulsar://{sys.argv[1]}",
    operation_timeout_seconds=WAIT_S,
    logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error),
)
archive = client.create_producer("archive", producer_name="archivist", send_timeout_millis=0)
orders = client.create_producer("orders", send_timeout_millis=0)
archive.send(b"before")
print("ready")
sys.stdin.readline()

for _ in range(200):
    orders.send(b"local")
print("served")

archive.send(b"after")
reader = client.create_reader("archive", pulsar.MessageId.earliest)
expect([reader.read_next(WAIT_S * 1000).data() for _ in range(2)], [b"before", b"after"], "the archive")
client.close()
