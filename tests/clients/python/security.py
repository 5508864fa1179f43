"""Users and ACLs as clients on librdkafka see them: an administrator makes a user and allows it something, and the user
tries more than that. Prints one line of JSON with what came of each try; judges nothing."""

import json
import sys

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

PATIENCE = 60

server, admin_user, admin_password = sys.argv[1:]


def login(user, password, mechanism="SCRAM-SHA-512"):
    return {
        "bootstrap.servers": server,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": password,
        "log_level": 0,
    }


def tried(act):
    """The name of the error, or what `act` gives."""
    try:
        return act()
    except KafkaException as error:
        return error.args[0].name()


def done(futures):
    return [future.result(PATIENCE) for future in futures.values()]


def write(config, topic):
    """What a producer is told about one record."""
    told = []
    producer = Producer(config)
    producer.produce(topic, b"one", on_delivery=lambda error, _: told.append(error.name() if error else "written"))
    producer.flush(PATIENCE)
    return told


def read(config, topic):
    consumer = Consumer(config | {"group.id": "readers", "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = consumer.poll(PATIENCE)
    consumer.close()
    return message.error().name() if message.error() else message.value().decode()


admin = AdminClient(login(admin_user, admin_password))
done(admin.create_topics([NewTopic("orders", 1), NewTopic("secrets", 1)]))
info = [
    ScramCredentialInfo(mechanism, 4096) for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512)
]
done(admin.alter_user_scram_credentials([UserScramCredentialUpsertion("alice", it, b"alice, secret") for it in info]))


def rule(kind, name, operation, permission=AclPermissionType.ALLOW, pattern=ResourcePatternType.LITERAL):
    return AclBinding(kind, name, pattern, "User:alice", "*", operation, permission)


rules = [
    rule(ResourceType.TOPIC, "or", AclOperation.READ, pattern=ResourcePatternType.PREFIXED),
    rule(ResourceType.GROUP, "*", AclOperation.READ),
]
done(admin.create_acls(rules))
everything = AclBindingFilter(
    ResourceType.ANY, None, ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY
)

results = {
    "rules": sorted(str(rule) for rule in admin.describe_acls(everything).result(PATIENCE)) == sorted(map(str, rules))
}
results["admin writes"] = write(login(admin_user, admin_password), "orders")
alice = login("alice", "alice, secret")
for mechanism in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"):
    topics = AdminClient(login("alice", "alice, secret", mechanism)).list_topics(timeout=PATIENCE).topics
    results[mechanism] = sorted(name for name in topics if not name.startswith("__"))
results["wrong password"] = tried(lambda: AdminClient(login("alice", "guess")).list_topics(timeout=2) and "in")
results["alice reads"] = read(alice, "orders")
results["alice writes"] = write(alice, "orders")
results["alice looks"] = AdminClient(alice).list_topics("secrets", timeout=PATIENCE).topics["secrets"].error.name()
user = AdminClient(alice)
results["alice creates"] = tried(lambda: done(user.create_topics([NewTopic("more", 1)])))
results["alice allows"] = tried(lambda: done(user.create_acls(rules)))
done(admin.create_acls([rule(ResourceType.TOPIC, "orders", AclOperation.WRITE)]))
results["alice writes then"] = write(alice, "orders")
deleted = admin.delete_acls([everything])[everything].result(PATIENCE)
results["deleted"] = len(deleted)
print(json.dumps(results))
