"""An idempotent producer writes to one node, with batches behind the refused one: aliases_alone.py BOOTSTRAP some|none."""

import logging.handlers
import sys

from confluent_kafka import Producer

from programs.waiting import PATIENCE_S, same

producer = Producer({"bootstrap.servers": sys.argv[1], "enable.idempotence": True, "batch.num.messages": 1})
results = []
for partition in range(100):
    for number in range(3):
        producer.produce("wide", b"%d" % number, None, partition, lambda error, it: results.append((error, it)))
same(producer.flush(PATIENCE_S), 0)
same({(error, it.offset() - int(it.value())) for error, it in results}, {(None, 0)})
same("some" if len(producer.list_topics("wide", PATIENCE_S).brokers) > 1 else "none", sys.argv[2])

# A refusal during an abort would make the client hang.
log, lines = logging.getLogger("client"), logging.handlers.BufferingHandler(sys.maxsize)
log.setLevel(logging.DEBUG)
log.addHandler(lines)
producer = Producer({"bootstrap.servers": sys.argv[1], "transactional.id": "wide", "debug": "msg"}, logger=log)
producer.init_transactions(PATIENCE_S)
producer.begin_transaction()
for partition in range(100):
    producer.produce("wide", b"", None, partition)
producer.commit_transaction(PATIENCE_S)
producer.poll(0)
said = "\n".join(it.getMessage() for it in lines.buffer)
same(("delivered" in said, "Not leader" in said), (True, False))
