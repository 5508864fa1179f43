"""The drill of docs/operations/second-site.md, with Kafka's and Pulsar's clients: a site is lost under load, the second
takes over, what never reached it is rescued, and the clients go back."""

import itertools
import threading
import time

import pulsar
from confluent_kafka import Producer
from pulsar.schema import AvroSchema, Integer, Record

import pulsar_wire
from programs.waiting import PATIENCE_S, eventually, same

from . import records

EVENTS = "persistent://shop/eu/events"
STORED_AS = "shop/eu/events"
WAIT_MS = PATIENCE_S * 1_000


class Event(Record):
    number = Integer()


def pulsar_admin(site, method, path, body=None):
    """Asks the nodes in turn, because it follows no redirect with a body."""
    responses = (pulsar_wire.admin(node["http"], method, path, body) for node in site.nodes)
    return next(it for status, it in responses if status < 300)


def send_events(client, numbers):
    """Returns their ids."""
    producer = client.create_producer(EVENTS, schema=AvroSchema(Event))
    ids = [
        producer.send(Event(number=it), properties={"n": str(it)}, partition_key="k", event_timestamp=1 + it)
        for it in numbers
    ]
    producer.close()
    return ids


def subscribe(client):
    earliest = pulsar.InitialPosition.Earliest
    return client.subscribe(EVENTS, "audit", pulsar.ConsumerType.Shared, AvroSchema(Event), initial_position=earliest)


def receive(client, count):
    """Acknowledges so many events, and returns their numbers."""
    consumer = subscribe(client)
    messages = [consumer.receive(WAIT_MS) for _ in range(count)]
    for message in messages:
        number = message.value().number
        same(
            (message.properties(), message.event_timestamp(), message.partition_key()),
            ({"n": str(number)}, 1 + number, "k"),
        )
        consumer.acknowledge(message)
    consumer.close()
    return [it.value().number for it in messages]


def read_after(client, stored_id):
    """The next event after an id that an application has stored."""
    start = pulsar.MessageId.deserialize(stored_id.serialize())
    reader = client.create_reader(f"{EVENTS}-partition-{stored_id.partition()}", start, schema=AvroSchema(Event))
    message = reader.read_next(WAIT_MS)
    reader.close()
    return message.value().number, str(message.message_id())


def set_up(east):
    pulsar_admin(east, "PUT", "/tenants/shop", {"allowedClusters": ["standalone"]})
    pulsar_admin(east, "PUT", "/namespaces/shop/eu")
    pulsar_admin(east, "POST", "/namespaces/shop/eu/retention", {"retentionTimeInMinutes": 90, "retentionSizeInMB": -1})
    # So that its streams have other numbers than those of its copy.
    east.kafka.create("_first", 5)
    pulsar_admin(east, "PUT", "/persistent/shop/eu/events/partitions", 2)
    east.kafka.create("orders", 3)


def write_until_lost(east, acknowledged, stop):
    """Notes when each record of `orders` was acknowledged."""
    producer = Producer(east.kafka.settings | {"enable.idempotence": True, "linger.ms": 0})

    def note(error, record):
        if not error:
            acknowledged[record.value().decode()] = time.time() * 1_000

    for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
        producer.produce("orders", f"load-{number}", partition=1 + number % 2, on_delivery=note)
        producer.poll(0.005)
        time.sleep(0.002)


def lose_east(sites, manual):
    """Returns the acknowledged records of `orders` that `west` lacks."""
    east, west, acknowledged, stop = sites.east, sites.west, {}, threading.Event()
    load = threading.Thread(target=write_until_lost, args=(east, acknowledged, stop), daemon=True)
    load.start()
    eventually("the load is copied", lambda: (west.topics("from-east")["orders"]["partitions"][1]["end"] or 0) > 100)
    # So that there certainly is something to lose.
    west.link("alter", "from-east", "--rate", "2kB")
    eventually("the link falls behind", lambda: (west.topics("from-east")["orders"]["lag_records"] or 0) > 200)
    east.order("kill")
    stop.set()
    load.join()
    assert "orders/0: the transaction of producer" in manual.run("link failover")
    lag = west.topics("from-east")["orders"]
    lost = acknowledged.keys() - set(records.values(west.kafka, "orders"))
    print(f"{len(lost)} records are lost; the lag was {lag['lag_records']} records and {lag['lag_ms']} ms")
    assert lost and min(acknowledged[it] for it in lost) >= lag["switched_ms"] - lag["lag_ms"]
    return lost


def run(sites):
    east, west, manual = sites.east, sites.west, sites.manual("second-site.md")
    set_up(east)
    client = east.pulsar()
    ids = send_events(client, range(10))
    consumer = subscribe(client)
    for message in [consumer.receive(WAIT_MS) for _ in range(10)]:
        if message.value().number in (0, 1, 2, 5):
            consumer.acknowledge(message)
    consumer.close()
    after_third = read_after(client, ids[3])
    client.close()
    records.send(east.kafka, "orders", 10, partition=0)
    records.commit(east.kafka, "billing", "orders", 6)
    split = records.transactional(east.kafka, "split")
    records.transact(split, ["orders"], "split")

    manual.run("link create")
    stored_as = next(name for name in west.topics("from-east") if name.endswith(STORED_AS))
    west.await_copy("from-east", records.ends(east.kafka, "orders", stored_as))
    west.link("sync", "from-east")
    lost = lose_east(sites, manual)

    client = west.pulsar()
    same(read_after(client, ids[3]), after_third)
    same(receive(client, 6), [3, 4, 6, 7, 8, 9])
    same(pulsar_admin(west, "GET", "/namespaces/shop/eu/retention")["retentionTimeInMinutes"], 90)
    ids += send_events(client, range(10, 15))
    same(receive(client, 2), [10, 11])
    client.close()
    same(records.committed(west.kafka, "billing", "orders")[0], 6)
    records.transact(records.transactional(west.kafka, "split"), ["orders"], "west", commits=True)
    same(records.values(west.kafka, "orders")[9:13], ["r-9", "west-0", "west-1", "west-2"])
    records.commit(west.kafka, "billing", "orders", 16)

    # The transaction that the failover has aborted is committed at the first site.
    east.order("start")
    split.commit_transaction(PATIENCE_S)
    # `orders` will be created again, which a producer of librdkafka does not support, and can crash at (its issue 5093).
    del split, east.kafka
    kafka = east.kafka
    west.link("alter", "from-east", "--rate", "0")
    manual.run("link rescue")
    west.await_copy("from-east", {"orders.rescued": records.ends(kafka, "orders")["orders"]})
    manual.run("link status")
    manual.run("link delete")
    rescued = set(records.values(west.kafka, "orders.rescued"))
    assert lost | {"split-0"} <= rescued and not rescued & set(records.values(west.kafka, "orders"))

    manual.run("topic delete")
    east.thetis("topic", "delete", stored_as)
    manual.run("link create")
    manual.run("link promote")
    same(manual.left, [])
    records.compare(records.read(kafka, ["orders"]), records.read(west.kafka, ["orders"]))
    same(records.committed(kafka, "billing", "orders")[0], 16)
    client = east.pulsar()
    same(read_after(client, ids[3]), after_third)
    same(read_after(client, ids[11])[0], 12)
    send_events(client, [15])
    same(receive(client, 4), [12, 13, 14, 15])
    client.close()
