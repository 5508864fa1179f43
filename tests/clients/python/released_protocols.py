"""Writes what the protocols keep besides plain records with a release, and checks it with a later one: transactions,
compaction, offsets of groups, users and ACLs, Pulsar's subscriptions, schemas and policies, text topics with segments,
quotas, the schema registry, tables, a partition that has moved, a link, regrouped files, and what undo keeps.

`write --program THETIS --nodes N --out DIRECTORY` starts one node or a cluster of the release, writes, kills all nodes,
and lists what was acknowledged in acknowledged.json; tests/released/README.md says how it is run.
`check --acknowledged FILE --round N ADDRESSES...` looks for all of it, writes more, and may be run again with the next N.
"""

import argparse
import atexit
import contextlib
import glob
import json
import os
import shutil
import subprocess

from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka import admin as kafka

from released import Text, expect
from released_common import (
    OPEN_TIMEOUT_MS,
    OPERATOR,
    PARTITIONS,
    PASSWORD,
    WAIT_S,
    api,
    eventually,
    expect_part,
    group_member,
    kafka_settings,
    read,
    send,
)
from released_links import check_link, write_link
from released_moves import check_moved, write_moved
from released_pulsar import (
    check_pulsar,
    check_pulsar_transactions,
    check_shared_acknowledgements,
    write_pulsar,
    write_pulsar_transactions,
    write_shared_acknowledgements,
)
from released_schemas import check_cdc, check_registry, check_tables, write_cdc, write_registry, write_tables
from released_undo import check_undo, write_undo

TEXT_TOKEN = "a-token-of-the-tests"
# The nodes of a cluster store each other's addresses, so they get hosts that nothing else uses.
HOSTS = ["127.84.72.1", "127.84.72.2", "127.84.72.3"]
# The same for the source of the link, by the number of nodes.
SOURCE_HOSTS = {1: "127.84.72.4", 3: "127.84.72.5"}
CLUSTER_PORT = 9384
# Clients that do not authenticate may do everything; ACLs are tried on a second Kafka listener.
FLAGS = [
    "--journal-file-bytes",
    "1MiB",
    "--upkeep-interval",
    "500ms",
    "--group-rebalance-delay",
    "0s",
    "--topic-retention",
    "forever",
    "--access-obey-rules",
    "true",
    "--access-super-users",
    f"User:ANONYMOUS;User:{OPERATOR}",
]


def results(futures):
    return [future.result(WAIT_S) for future in futures.values()]


# Kafka


def transactional(node, name):
    producer = Producer(kafka_settings(node, **{"transactional.id": name, "transaction.timeout.ms": OPEN_TIMEOUT_MS}))
    producer.init_transactions(WAIT_S)
    return producer


def transact(node, producer, outcome, position):
    """A transaction with a record in each partition and an offset of the group `mover`."""
    producer.begin_transaction()
    sent = send(producer, "decided", [(partition, None, outcome) for partition in PARTITIONS])
    member = group_member(node, "mover")
    producer.send_offsets_to_transaction(
        [TopicPartition("decided", 0, position)], member.consumer_group_metadata(), WAIT_S
    )
    member.close()
    if outcome == "committed":
        producer.commit_transaction(WAIT_S)
    elif outcome == "aborted":
        producer.abort_transaction(WAIT_S)
    return sent


def write_transactions(node):
    admin = kafka.AdminClient(kafka_settings(node))
    results(admin.create_topics([kafka.NewTopic("decided", len(PARTITIONS))]))
    producer, sent = transactional(node, "decides"), []
    for position, outcome in enumerate(["committed", "aborted", "committed", "aborted"]):
        sent += transact(node, producer, outcome, position)
    sent += transact(node, transactional(node, "undecided"), "open", 9)
    sent += send(Producer(kafka_settings(node)), "decided", [(partition, None, "behind") for partition in PARTITIONS])
    return {"records": [[record for at, record in sent if at == partition] for partition in PARTITIONS], "position": 2}


def check_transactions(node, wanted, round_):
    def is_decided():
        found = read(node, "decided", PARTITIONS)
        return all(any(value == "behind" for *_, value in records) for records in found) and found

    committed = eventually("the open transaction has timed out", is_decided)
    everything = read(node, "decided", PARTITIONS, "read_uncommitted")
    for partition, records in enumerate(wanted["records"]):
        expect(everything[partition][: len(records)], records, f"read_uncommitted of decided/{partition}")
        visible = [record for record in records if record[2] in ("committed", "behind")]
        expect(committed[partition][: len(visible)], visible, f"read_committed of decided/{partition}")
        later = [value for *_, value in committed[partition][len(visible) :]]
        expect(later, ["committed"] * round_, f"later transactions in decided/{partition}")
    member = group_member(node, "mover")
    position = member.committed([TopicPartition("decided", 0)], WAIT_S)[0].offset
    member.close()
    expect(position, wanted["position"] + round_, "the offset that transactions committed")
    transact(node, transactional(node, "undecided"), "aborted", 0)
    transact(node, transactional(node, "decides"), "committed", position + 1)


def write_compacted(node):
    admin = kafka.AdminClient(kafka_settings(node))
    settings = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}
    results(admin.create_topics([kafka.NewTopic("latest", 1, config=settings)]))
    producer, last = Producer(kafka_settings(node, **{"enable.idempotence": True})), {}
    for turn in range(10):
        records = [(0, f"key {key}", f"value {turn}") for key in range(turn, 20)] + [
            (0, "deleted", "value" if turn < 9 else None)
        ]
        last |= {record[1]: record for _, record in send(producer, "latest", records)}
    eventually("the topic is compacted", lambda: len(read(node, "latest", [0])[0]) < 2 * len(last))
    return {"last": sorted(record for record in last.values() if record[2]), "left": read(node, "latest", [0])[0]}


def check_compacted(node, wanted):
    (found,) = read(node, "latest", [0])
    last = {record[1]: record for record in found}
    expect(sorted(record for record in last.values() if record[2]), wanted["last"], "the last record of each key")
    expect([record for record in found if record not in wanted["left"]], [], "records that compaction had removed")


def group_offsets(node):
    member = group_member(node, "billing")
    found = member.committed([TopicPartition("latest", 0)], WAIT_S)
    member.close()
    return [[it.offset, it.metadata] for it in found]


def write_group(node):
    member = group_member(node, "billing")
    member.subscribe(["latest"])
    while not member.assignment():
        member.poll(0.1)
    member.commit(offsets=[TopicPartition("latest", 0, 17, metadata="a note")], asynchronous=False)
    member.close()
    return group_offsets(node)


# Users, ACLs and quotas


def acls(admin):
    any_ = kafka.AclBindingFilter(
        kafka.ResourceType.ANY,
        None,
        kafka.ResourcePatternType.ANY,
        None,
        None,
        kafka.AclOperation.ANY,
        kafka.AclPermissionType.ANY,
    )
    return sorted(
        [
            acl.restype.name,
            acl.name,
            acl.resource_pattern_type.name,
            acl.principal,
            acl.host,
            acl.operation.name,
            acl.permission_type.name,
        ]
        for acl in admin.describe_acls(any_).result(WAIT_S)
    )


def add_user(node, name):
    admin = kafka.AdminClient(kafka_settings(node))
    for mechanism in (kafka.ScramMechanism.SCRAM_SHA_256, kafka.ScramMechanism.SCRAM_SHA_512):
        info = kafka.ScramCredentialInfo(mechanism, 4096)
        results(admin.alter_user_scram_credentials([kafka.UserScramCredentialUpsertion(name, info, PASSWORD.encode())]))


def write_access(node):
    admin = kafka.AdminClient(kafka_settings(node))
    results(admin.create_topics([kafka.NewTopic(name, 1) for name in ["alice-open", "alice-denied", "secret"]]))
    add_user(node, "alice")

    def acl(name, pattern, permission):
        return kafka.AclBinding(
            kafka.ResourceType.TOPIC, name, pattern, "User:alice", "*", kafka.AclOperation.WRITE, permission
        )

    results(
        admin.create_acls(
            [
                acl("alice-", kafka.ResourcePatternType.PREFIXED, kafka.AclPermissionType.ALLOW),
                acl("alice-denied", kafka.ResourcePatternType.LITERAL, kafka.AclPermissionType.DENY),
            ]
        )
    )
    return acls(admin)


def check_access(node, wanted):
    expect(acls(kafka.AdminClient(kafka_settings(node))), wanted, "ACLs")
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]:
        producer = Producer(
            {
                "bootstrap.servers": node.sasl,
                "security.protocol": "SASL_PLAINTEXT",
                "log_level": 0,
                "sasl.mechanism": mechanism,
                "sasl.username": "alice",
                "sasl.password": PASSWORD,
            }
        )
        outcomes = {}

        def delivered(error, message, outcomes=outcomes):
            outcomes[message.topic()] = error and error.name()

        for topic in ["alice-open", "alice-denied", "secret"]:
            try:
                producer.produce(topic, b"one", partition=0, on_delivery=delivered)
            except KafkaException as failure:
                outcomes[topic] = failure.args[0].name()
        producer.flush(WAIT_S)
        refused = "TOPIC_AUTHORIZATION_FAILED"
        expect(outcomes, {"alice-open": None, "alice-denied": refused, "secret": refused}, f"alice with {mechanism}")


def write_quotas(node):
    api(node, "PUT", "/quotas", {"user": "alice", "producer_byte_rate": 10_000_000, "request_percentage": 200})
    api(node, "PUT", "/quotas", {"client_id": "report", "consumer_byte_rate": 5_000_000})
    return api(node, "GET", "/quotas")["items"]


# Text


def text_asker(node):
    text = Text(node.text)
    expect(text.ask(f"AUTH {TEXT_TOKEN}"), "OK", "AUTH")

    def served(request):
        response = text.ask(request)
        return not response.startswith("ERR unavailable") and response

    return lambda request: eventually(f"{request} is served", lambda: served(request))


def write_text(node):
    text = text_asker(node)
    for request, response in [
        ("REGISTER lines segment=10", "OK"),
        *[(f"PUT lines line {n}", "OK") for n in range(35)],
        ("CURSOR lines first", "OK 0"),
        ("ACK lines first 21", "OK 21"),
    ]:
        expect(text(request), response, request)
    return {"end": 35, "cursor": 21}


def check_text(node, wanted, round_):
    text, end = text_asker(node), wanted["end"] + round_
    expect(json.loads(text("STATE lines"))["end"], end, "the end of a topic with segments")
    for offset in range(end):
        expect(text(f"READ lines {offset} records=1").split("\n")[1], f"line {offset}", "a record in a segment")
    expect(text("CURSOR lines first"), f"OK {wanted['cursor']}", "a cursor")
    expect(text(f"PUT lines line {end}"), "OK", "PUT")


# Regrouped files

AGED_PARTITIONS = range(6)
AGED_RECORDS = 30
# Where the header of a journal file has its sequence number, and its position in the journal.
SEQUENCE, BASE = slice(24, 32), slice(32, 40)


def aged_value(partition, offset):
    return f"{partition} {offset}".ljust(20_000, ".")


def has_regrouped_file(data):
    def is_regrouped(path):
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            header = file.read(BASE.stop)
            return int.from_bytes(header[SEQUENCE], "little") > 1 and not any(header[BASE])

    return any(map(is_regrouped, glob.glob(f"{data}/journal*/*.journal")))


def write_regrouped(node):
    api(node, "POST", "/topics", {"name": "aged", "partitions": len(AGED_PARTITIONS)})
    producer = Producer(kafka_settings(node))
    for offset in range(AGED_RECORDS):
        send(producer, "aged", [(partition, None, aged_value(partition, offset)) for partition in AGED_PARTITIONS])
    eventually("a file is regrouped", lambda: has_regrouped_file(node.data))
    return AGED_RECORDS


def check_regrouped(node, count):
    for partition, found in enumerate(read(node, "aged", AGED_PARTITIONS)):
        wanted = [[offset, None, aged_value(partition, offset)] for offset in range(count)]
        expect(found == wanted, True, f"aged/{partition} has its records")


def start(options, name, host):
    """Starts a node of the release, and returns its process and its addresses."""
    node = argparse.Namespace(
        data=f"{options.out}/{name}",
        kafka=f"{host}:9380",
        sasl=f"{host}:9381",
        pulsar=f"{host}:9382",
        http=f"{host}:9383",
        text=f"{host}:9385",
        admin=f"{host}:9386",
        registry=f"{host}:9387",
    )
    command = [
        options.program,
        "serve",
        "--data",
        node.data,
        *FLAGS,
        "--journal-regroup-after=1s",
        "--kafka",
        node.kafka,
        "--kafka-listeners",
        f"users=SASL_PLAINTEXT://{node.sasl}",
        "--pulsar",
        node.pulsar,
        "--pulsar-http",
        node.http,
        "--text",
        node.text,
        "--text-token-file",
        f"{options.out}/token",
        "--admin",
        node.admin,
        "--registry",
        node.registry,
        "--table-location",
        options.tables,
    ]
    if options.nodes > 1 and host in HOSTS:
        command += ["--cluster", f"{host}:{CLUSTER_PORT}"]
    if host in HOSTS[1:]:
        command += ["--join", f"{HOSTS[0]}:{CLUSTER_PORT}"]
    node.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    atexit.register(node.process.kill)
    expect(any(line.strip() == "ready" for line in node.process.stdout), True, "the node has started")
    return node


def is_replicated(options, nodes):
    for node in nodes:
        status = subprocess.check_output([options.program, "cluster", "status", "--json", "--admin", node.admin])
        shards = json.loads(status)["shards"]
        if len(shards) < len(nodes) or any(
            len(shard["copies"]) < len(nodes) or shard["underreplicated_files"] for shard in shards
        ):
            return False
    return True


def write(options):
    os.makedirs(options.out)
    # Iceberg stores absolute paths, so the test puts the tables here again.
    options.tables = f"/tmp/thetis-tables-{os.path.basename(options.out)}"
    os.makedirs(options.tables)
    with open(f"{options.out}/token", "w") as file:
        print(TEXT_TOKEN, file=file)
    nodes = [start(options, f"node-{number + 1}", HOSTS[number]) for number in range(options.nodes)]
    if options.nodes > 1:
        eventually("each shard has all replicas", lambda: is_replicated(options, nodes))
    node = nodes[0]
    source = start(options, "source", SOURCE_HOSTS[options.nodes])
    nodes.append(source)
    add_user(node, OPERATOR)
    add_user(source, OPERATOR)
    acknowledged = {
        "flags": FLAGS,
        "table_location": options.tables,
        "registry": write_registry(node),
        "tables": write_tables(node),
        "cdc": write_cdc(node),
        "link": write_link(node, source),
        "regrouped": write_regrouped(node),
        "moved": write_moved(node),
        "quotas": write_quotas(node),
        "compacted": write_compacted(node),
        "group": write_group(node),
        "text": write_text(node),
        "pulsar": write_pulsar(node),
        "undo": write_undo(node),
        "shared_acknowledgements": write_shared_acknowledgements(node),
        "acls": write_access(node),
        "transactions": write_transactions(node),
        "pulsar_transactions": write_pulsar_transactions(node),
    }
    for node in nodes:
        node.process.kill()
    for node in nodes:
        node.process.wait()
    expect(has_regrouped_file(nodes[0].data), True, "a regrouped file is left")
    shutil.move(options.tables, f"{options.out}/tables")
    with open(f"{options.out}/acknowledged.json", "w") as file:
        json.dump(acknowledged, file)


def check(options):
    with open(options.acknowledged) as file:
        wanted = json.load(file)
    check_compacted(options, wanted["compacted"])
    expect(group_offsets(options), wanted["group"], "the offsets of a group")
    check_transactions(options, wanted["transactions"], options.round)
    check_access(options, wanted["acls"])
    check_text(options, wanted["text"], options.round)
    check_pulsar(options, wanted["pulsar"], options.round)
    check_pulsar_transactions(options, wanted["pulsar_transactions"])
    # From 0.3.0 on.
    if "registry" in wanted:
        expect_part(api(options, "GET", "/quotas")["items"], wanted["quotas"], "quotas")
        check_registry(options, wanted["registry"], options.round)
        check_tables(options, wanted["tables"], options.round)
        check_moved(options, wanted["moved"], options.round)
    # From 0.4.0 on.
    if "link" in wanted:
        check_regrouped(options, wanted["regrouped"])
        check_cdc(options, wanted["cdc"], options.round)
        check_link(options, argparse.Namespace(kafka=options.source), wanted["link"], options.round)
    # From 0.5.0 on.
    if "undo" in wanted:
        check_undo(options, wanted["undo"], options.round)
        check_shared_acknowledgements(options, wanted["shared_acknowledgements"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("act", choices=["write", "check"])
    listeners = ["--kafka", "--sasl", "--pulsar", "--http", "--text", "--admin", "--registry"]
    for option in ["--program", "--out", "--acknowledged", "--source", *listeners]:
        parser.add_argument(option)
    parser.add_argument("--nodes", type=int, choices=[1, len(HOSTS)], default=1)
    parser.add_argument("--round", type=int, default=0)
    arguments = parser.parse_args()
    globals()[arguments.act](arguments)
