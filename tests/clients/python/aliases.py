"""An idempotent and a transactional producer write to many partitions in a bucket, while a node is killed: aliases.py BOOTSTRAP."""

import sys
from collections import defaultdict

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from programs.waiting import PATIENCE_S, eventually, same

PARTITIONS = range(60)
SETTINGS = {"bootstrap.servers": sys.argv[1]}
idempotent = Producer(SETTINGS | {"enable.idempotence": True, "batch.num.messages": 1})
transactional = Producer(SETTINGS | {"transactional.id": "wide", "batch.num.messages": 1})
plain = Producer(SETTINGS)
producers = {b"idempotent": idempotent, b"transactional": transactional, b"plain": plain}
written, failures = [], []


def leaders(client):
    return {it.leader for it in client.list_topics("wide", PATIENCE_S).topics["wide"].partitions.values()}


def write(keys):
    """Several batches of each partition are in flight, so some are behind a refused one."""
    transactional.begin_transaction()
    values = [b"%d" % (len(written) + it) for it in range(3)]
    for key in keys:
        for partition in PARTITIONS:
            for value in values:
                producers[key].produce("wide", value, key, partition, lambda error, _: error and failures.append(error))
    transactional.commit_transaction(PATIENCE_S)
    same(([producers[it].flush(PATIENCE_S) for it in keys], failures), ([0] * len(keys), []))
    written.extend(values)


def have_aliases():
    write([b"idempotent", b"transactional"])
    return [len(leaders(it)) > 3 for it in (idempotent, transactional)]


transactional.init_transactions(PATIENCE_S)
eventually("both have aliases", have_aliases, [True, True])
plain.produce("wide", b"0", b"plain", 0)
plain.flush(PATIENCE_S)
for client in [plain, AdminClient(SETTINGS)]:
    same(leaders(client) | set(client.list_topics(timeout=PATIENCE_S).brokers), {1, 2, 3})
print("ready")
sys.stdin.readline()
eventually("both have aliases after the kill", have_aliases, [True, True])

consumer = Consumer(SETTINGS | {"group.id": "check"})
consumer.assign([TopicPartition("wide", it, 0) for it in PARTITIONS])
found = defaultdict(list)
for _ in range(2 * len(PARTITIONS) * len(written) + 1):
    message = consumer.poll(PATIENCE_S)
    found[message.key(), message.partition()].append(message.value())
same(found.pop((b"plain", 0)), [b"0"])
same({name: values for name, values in found.items() if values != written}, {})
