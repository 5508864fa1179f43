"""Runs the chart with logins and TLS under a real kubelet: a wrong upgrade, its correction, and a restart of all pods."""

import json
from pathlib import Path

import pulsar
import release
from clients import Load, subscribe
from control_plane import CORE, SETS, api, request
from kubelet import DOMAIN, start_kubernetes
from release import await_rolling_update, identities, is_rolled_out, publish_external_names, write_trial_values
from sandbox import attempt, basic, http, make_certificate, refused, run, sandbox, until

HOST = f"thetis.{DOMAIN}"
USER, PASSWORD = "admin", "a-password-for-tests"
KAFKA = {
    "bootstrap.servers": f"{HOST}:9092",
    "security.protocol": "SASL_SSL",
    "sasl.mechanism": "PLAIN",
    "sasl.username": USER,
    "sasl.password": PASSWORD,
    "ssl.ca.location": "ca.crt",
}
VALUES = {
    "auth": {"secret": "login"},
    "tls": {"secret": "tls"},
    "cluster": {"tlsSecret": "tls"},
    "external": {"domain": "streams.example"},
    "podLabels": {"topology.kubernetes.io/zone": "north"},
    "settings": {"durability": "disk", "topic": {"partitions_total_max": 1_000_000, "auto_create": False}},
    # The probe alone must make the restart safe.
    "rollout": {"minReadySeconds": 0},
}
UPGRADE = f"{release.UPGRADE} --values values.json"


def may_evict(pod: str) -> bool:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    status, text = request("POST", f"{CORE}/pods/{pod}/eviction?dryRun=All", eviction)
    assert status in (201, 429), text
    return status == 201


def install() -> None:
    make_certificate([HOST, f"*.thetis-nodes.{DOMAIN}", "*.streams.example"])
    files = {name: Path(name).read_text() for name in ("tls.crt", "tls.key", "ca.crt")}
    for name, content in {"tls": files, "login": {"login": f"{USER}:{PASSWORD}"}}.items():
        api("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": content})
    Path("values.json").write_text(json.dumps(VALUES))
    write_trial_values()
    run(f"{UPGRADE} --install")
    until("the pods are ready", is_rolled_out)
    until("the Service leads to them", lambda: http(f"https://{HOST}:9600/ready")[0] == 200)
    for path in ("/metrics", "/cluster", "/api/v1/users"):
        assert http(f"https://{HOST}:9600{path}")[0] == 401, path
    command = f"thetis cluster status --admin https://{HOST}:9600 --tls-ca /etc/thetis/tls/ca.crt --json"
    assert '"north"' in run(f"kubectl exec thetis-0 -- {command}")
    until("the budget allows an eviction", lambda: may_evict("thetis-0"))


def upgrade_with_a_wrong_setting() -> None:
    """It takes one pod down, and nothing else may stop another."""
    before = identities()
    run(f"{UPGRADE} --set settings.topic.retension=3d")
    until("a node refuses the setting", lambda: "retension" in attempt("kubectl logs thetis-2").stdout)
    until("the pod is missed", lambda: api("GET", f"{SETS}/thetis")["status"]["readyReplicas"] == 2)
    until("the budget allows no eviction", lambda: not may_evict("thetis-0"))
    refused(UPGRADE, "only 2 of 3 pods are ready")
    assert len(before & identities()) == 2


def upgrade() -> None:
    before = identities()
    run(f"{UPGRADE} --set settings.topic.retention=3d,rollout.allowUnready=true")
    await_rolling_update()
    assert before.isdisjoint(identities())
    _, settings = http(f"https://{HOST}:9600/api/v1/settings?limit=1000", headers=basic(f"{USER}:{PASSWORD}"))
    assert '"3d"' in settings, settings


def main() -> None:
    dns = start_kubernetes()
    install()
    publish_external_names(dns)
    load = Load(KAFKA)
    load.await_progress()
    upgrade_with_a_wrong_setting()
    load.await_progress()
    upgrade()
    load.await_progress()
    release.delete(*release.pods())
    until("all pods are back", is_rolled_out)
    load.await_progress()
    load.finish()
    load.check("thetis-0.streams.example:9094")
    subjects = f"https://{HOST}:8081/subjects"
    until("the registry responds", lambda: http(subjects, headers=basic(f"{USER}:{PASSWORD}")) == (200, "[]"))
    assert http(subjects)[0] == 401
    login = pulsar.AuthenticationBasic(USER, PASSWORD)
    subscribe(f"pulsar+ssl://{HOST}:6651", authentication=login, tls_trust_certs_file_path="ca.crt")


with sandbox():
    main()
