"""A node comes back at another address, and another node gets its old one. Consumers of librdkafka must find their coordinator."""

import contextlib
import socket
import threading

from confluent_kafka import Consumer

from links.sites import order

from .waiting import eventually

GROUPS = 12


class Address:
    """Passes connections on to `target`."""

    def __init__(self, target):
        self.target, self.listener = target, socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            with contextlib.suppress(OSError):
                node = socket.create_connection(self.target.split(":"))
                for ends in [(client, node), (node, client)]:
                    threading.Thread(target=copy, args=ends, daemon=True).start()


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(65_536):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


def run(sites):
    site = sites.west
    address = Address(site.nodes[0]["kafka"])
    flag = f"--kafka-advertised=127.0.0.1:{address.listener.getsockname()[1]}"
    order("restart", site.name, flag)
    site.kafka.create("t", 1)
    settings = site.kafka.settings | {"enable.auto.commit": False, "heartbeat.interval.ms": 500}
    consumers = [Consumer(settings | {"group.id": f"g{it}"}) for it in range(GROUPS)]

    def await_assignments(topic):
        for consumer in consumers:
            consumer.subscribe([topic])

        def count():
            return sum(it.poll(0) is None and [of.topic for of in it.assignment()] == [topic] for it in consumers)

        eventually(f"all have {topic}", count, GROUPS)

    site.kafka.create("u", 1)
    await_assignments("t")
    address.target = site.nodes[2]["kafka"]
    order("restart", site.name, f"!{flag}")
    await_assignments("u")
