"""A subscription that is newer than the metadata's backup: restored_subscription.py PULSAR write|check."""

import sys

import pulsar

from released import expect

WAIT_MS = 120_000

client = pulsar.Client(f"pulsar://{sys.argv[1]}", logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
# A subscription that was lost begins again at the end.
consumer = client.subscribe("orders", "billing")
client.create_producer("orders").send(sys.argv[2].encode())
expect(consumer.receive(WAIT_MS).data(), b"write", "the first unacknowledged message")
client.close()
