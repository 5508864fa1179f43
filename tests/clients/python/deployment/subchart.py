"""Runs the chart as a renamed subchart on a network with only IPv6, and lets the token of its object store expire."""

import json
from pathlib import Path

import bucket
from clients import Load, subscribe
from kubelet import DOMAIN, Kubelet, Pod
from sandbox import Network, http, run, until

HOST = f"events.{DOMAIN}"
CONSOLE = "console.example"
VALUES = {
    "fullnameOverride": "events",
    "ipv6": True,
    "external": {"domain": "streams.example"},
    "ingress": {"enabled": True, "host": CONSOLE, "allowAnonymous": True},
    "settings": {"objects": {"url": bucket.URL}, "topic": {"profile": "WAL_SYNC_OBJECT"}},
    "env": [{"name": name, "value": value} for name, value in bucket.CREDENTIALS.items()],
}


def check_host_names() -> None:
    """An ingress controller passes on the host name that the browser used."""
    browser = {"User-Agent": "Mozilla/5.0", "Accept-Language": "en"}
    names = {CONSOLE: 200, "events": 200, "events.streams": 200, "events.streams.svc": 200, "other.example": 403}
    for name, status in names.items():
        assert http(f"http://{HOST}:9600/api/v1/topics", headers=browser | {"Host": name})[0] == status, name


def is_failing(pod: Pod) -> bool:
    status, text = http(f"http://{pod.container.host}:9600/health")
    return status == 503 and "expired" in text


def expire_token(kubelet: Kubelet) -> None:
    """Neither a restart nor a failover would help, so the nodes stay alive and keep their shards."""
    bucket.has_expired.set()
    # A node that closed its shard would give up the object earlier.
    until("a node keeps retrying one object", lambda: max(bucket.refused_writes.copy().values(), default=0) >= 7)
    failing = until("a node reports the expired token", lambda: list(filter(is_failing, kubelet.pods.values())))
    assert all(pod.probe("livenessProbe") == 200 for pod in failing)
    bucket.has_expired.clear()


def run_subchart() -> None:
    Path("shop.json").write_text(json.dumps({"thetis": VALUES}))
    run("helm install shop parent --values shop.json")
    kubelet = Kubelet("shop", Network(is_ipv6=True, prepare=bucket.serve_in))
    kubelet.run_until("the pods are ready on IPv6", lambda: len(kubelet.ready()) == 3)
    for command in ("thetis cluster status", "thetis topic list"):
        done = kubelet.pods["events-0"].container.execute(command.split())
        assert done.returncode == 0, done.stderr
    assert len(json.loads(http(f"http://{HOST}:9600/cluster")[1])["nodes"]) == 3
    check_host_names()
    load = Load({"bootstrap.servers": f"{HOST}:9092"})
    until("records are acknowledged", lambda: load.acknowledged)
    subscribe(f"pulsar://{HOST}:6650")
    until("the registry responds", lambda: http(f"http://{HOST}:8081/subjects") == (200, "[]"))
    assert http(f"http://{HOST}:8080/admin/v2/clusters")[0] == 200
    expire_token(kubelet)
    load.finish()
    load.check("events-0.streams.example:9094")
    run("helm uninstall shop")
    for pod in kubelet.pods.values():
        pod.container.process.kill()
