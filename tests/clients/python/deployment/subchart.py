"""Runs the chart as a renamed subchart on a network with only IPv6, and lets the token of its object store expire."""

import json
from pathlib import Path

import bucket
from clients import Load, subscribe
from kubelet import DOMAIN, start_kubernetes
from release import is_rolled_out, pods, publish_external_names
from sandbox import IPV6, Json, http, make_parent_chart, run, sandbox, until

HOST = f"events.{DOMAIN}"
CONSOLE = "console.example"
VALUES = {
    "fullnameOverride": "events",
    "onePodPerMachine": False,
    "resources": {"requests": {"cpu": "250m", "memory": "512Mi"}},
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


def get(pod: Json, path: str) -> tuple[int, str]:
    return http(f"http://[{pod['status']['podIP']}]:9600{path}")


def is_failing(pod: Json) -> bool:
    status, text = get(pod, "/health")
    return status == 503 and "expired" in text


def expire_token() -> None:
    """Neither a restart nor a failover would help, so the nodes stay alive and keep their shards."""
    bucket.has_expired.set()
    # A node that closed its shard would give up the object earlier.
    until("a node keeps retrying one object", lambda: max(bucket.refused_writes.copy().values(), default=0) >= 7)
    failing = until("a node reports the expired token", lambda: list(filter(is_failing, pods().values())))
    assert all(get(pod, pod["spec"]["containers"][0]["livenessProbe"]["httpGet"]["path"])[0] == 200 for pod in failing)
    bucket.has_expired.clear()


def main() -> None:
    dns = start_kubernetes(IPV6)
    bucket.serve()
    make_parent_chart()
    Path("shop.json").write_text(json.dumps({"thetis": VALUES}))
    run("helm install shop parent --values shop.json")
    publish_external_names(dns)
    until("the pods are ready on IPv6", is_rolled_out)
    for command in ("thetis cluster status", "thetis topic list"):
        run(f"kubectl exec events-0 -- {command}")
    assert len(json.loads(http(f"http://{HOST}:9600/cluster")[1])["nodes"]) == 3
    check_host_names()
    load = Load({"bootstrap.servers": f"{HOST}:9092"})
    until("records are acknowledged", lambda: load.acknowledged)
    subscribe(f"pulsar://{HOST}:6650")
    until("the registry responds", lambda: http(f"http://{HOST}:8081/subjects") == (200, "[]"))
    assert http(f"http://{HOST}:8080/admin/v2/clusters")[0] == 200
    expire_token()
    load.finish()
    load.check("events-0.streams.example:9094")


with sandbox():
    main()
