"""Kafka's mapping rules give client certificates the names that existing ACLs have."""

import subprocess

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

from links.sites import order
from programs.waiting import PATIENCE_S, same


def certify(files, name, subject, *flags):
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc", "-keyout", f"{name}.key", "-out", name]
    subprocess.run([*command, "-subj", subject, *flags], cwd=files, check=True, capture_output=True)


def run(sites):
    site, files = sites.west, sites.directory
    site.kafka.create("pay", 1, 1)
    site.thetis("acl", "add", "--user", "ann", "--topic", "pay", "--operation", "describe")
    certify(files, "ca", "/CN=127.0.0.1", "-addext", "subjectAltName=IP:127.0.0.1")
    tls = {"certificate-file": files / "ca", "key-file": files / "ca.key", "client-ca-file": files / "ca"}
    tls["principal-mapping-rules"] = "RULE:^CN=(.*),O=ours$/$1/L"
    order("restart", site.name, *(f"--kafka-tls-{name}={it}" for name, it in tls.items()))

    def outcome(subject, wait_s=PATIENCE_S):
        certify(files, "client", subject, "-CA", "ca", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE")
        paths = {"ca": "ca", "certificate": "client", "key": "client.key"}
        settings = {f"ssl.{name}.location": str(files / it) for name, it in paths.items()}
        client = AdminClient(site.kafka.settings | settings | {"security.protocol": "SSL"})
        try:
            error = client.list_topics("pay", timeout=wait_s).topics["pay"].error
        except KafkaException:
            return "no connection"
        return error and error.code()

    same(outcome("/O=ours/CN=Ann"), None)
    same(outcome("/O=ours/CN=Eve"), KafkaError.TOPIC_AUTHORIZATION_FAILED)
    same(outcome("/O=theirs/CN=ann", wait_s=2), "no connection")
