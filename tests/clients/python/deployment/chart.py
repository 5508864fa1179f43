"""Installs and upgrades the Helm chart. The real controllers decide when a pod stops, from the chart's own probes."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pulsar
from clients import Load, subscribe
from control_plane import CORE, NAMESPACE, api, request, start_control_plane
from kubelet import DOMAIN, Kubelet
from sandbox import CHART, SERVER, basic, http, make_certificate, refused, run, sandbox, until
from subchart import run_subchart
from values import SETS, check_resources, make_parent_chart

HOST = f"thetis.{DOMAIN}"
USER, PASSWORD = "admin", "a-password-for-tests"
KAFKA = {
    "bootstrap.servers": ",".join(f"thetis-{number}.thetis-nodes.{DOMAIN}:9092" for number in range(3)),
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
    "monitoring": {"podMonitor": True, "rules": True, "dashboard": True, "loginSecret": "scrape", "caSecret": "tls"},
    "podLabels": {"topology.kubernetes.io/zone": "north"},
    "settings": {"durability": "disk", "topic": {"partitions_total_max": 1_000_000, "auto_create": False}},
    # The probe alone must make the restart safe.
    "rollout": {"minReadySeconds": 0},
}
UPGRADE = "helm upgrade thetis chart --values values.json"


def is_rolled_out(name: str) -> bool:
    found = api("GET", f"{SETS}/{name}")
    status = found["status"]
    is_current = status.get("observedGeneration") == found["metadata"]["generation"]
    is_updated = status.get("currentRevision") == status.get("updateRevision")
    return is_current and is_updated and status.get("readyReplicas") == found["spec"]["replicas"]


def may_evict(pod: str) -> bool:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    status, text = request("POST", f"{CORE}/pods/{pod}/eviction?dryRun=All", eviction)
    assert status in (201, 429), text
    return status == 201


def check_values() -> None:
    run("helm lint --strict chart")
    version = run(shlex.join([str(SERVER), "--version"])).split()[1]
    assert f'image: "thetis:{version}"' in run("helm template chart"), "appVersion is not the server's version"
    refused("helm template chart --set replicas=2", "replicas")
    refused("helm template chart --set storage.sise=1Gi", "sise")
    refused("helm template chart --set settings.data.dir=/tmp", "settings.data.dir would have no effect")
    refused("helm template chart --set auth.secret=login,monitoring.podMonitor=true", "monitoring.loginSecret")


def install_with_defaults() -> None:
    kubelet = Kubelet("plain")
    run("helm install plain chart")
    kubelet.run_until("the pods with default values are ready", lambda: is_rolled_out("plain-thetis"))
    for command in ("thetis cluster status", "thetis topic list"):
        done = kubelet.pods["plain-thetis-0"].container.execute(command.split())
        assert done.returncode == 0, done.stderr
    run("helm uninstall plain")
    for pod in kubelet.pods.values():
        pod.container.process.kill()


def install(kubelet: Kubelet) -> None:
    make_certificate([HOST, f"*.thetis-nodes.{DOMAIN}", "*.streams.example"])
    files = {name: Path(name).read_text() for name in ("tls.crt", "tls.key", "ca.crt")}
    for name, content in {"tls": files, "login": {"login": f"{USER}:{PASSWORD}"}}.items():
        api("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": content})
    Path("values.json").write_text(json.dumps(VALUES))
    run("helm install thetis chart --values values.json")
    kubelet.run_until("the pods are ready", lambda: is_rolled_out("thetis"))
    # This load is too small to tell it from /ready; deployment.rs tests what it waits for.
    assert kubelet.pods["thetis-0"].container_spec["readinessProbe"]["httpGet"]["path"] == "/caught-up"
    for path in ("/metrics", "/cluster", "/api/v1/users"):
        assert http(f"https://{HOST}:9600{path}")[0] == 401, path
    command = f"thetis cluster status --admin https://{HOST}:9600 --tls-ca /etc/thetis/tls/ca.crt --json"
    done = kubelet.pods["thetis-0"].container.execute(command.split())
    assert '"north"' in done.stdout, done
    until("the budget allows an eviction", lambda: may_evict("thetis-0"))


def check_monitoring() -> None:
    group = f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}"
    (endpoint,) = api("GET", f"{group}/podmonitors/thetis")["spec"]["podMetricsEndpoints"]
    job = endpoint["relabelings"][0]["replacement"]
    for rules in api("GET", f"{group}/prometheusrules/thetis")["spec"]["groups"]:
        assert all(f'job="{job}"' in rule["expr"] for rule in rules["rules"]), rules
    dashboard = api("GET", f"{CORE}/configmaps/thetis-dashboard")["data"]["thetis.json"]
    assert dashboard == (CHART / "monitoring/dashboard.json").read_text()


def upgrade_with_a_wrong_setting(kubelet: Kubelet) -> None:
    """It takes one pod down, and nothing else may stop another."""
    run(f"{UPGRADE} --set settings.topic.retension=3d")
    kubelet.run_until("a node refuses the setting", lambda: "retension" in Path("thetis-2.log").read_text())
    until("the pod is missed", lambda: api("GET", f"{SETS}/thetis")["status"]["readyReplicas"] == 2)
    until("the budget allows no eviction", lambda: not may_evict("thetis-0"))
    refused(UPGRADE, "only 2 of 3 pods are ready")
    assert kubelet.stopped == ["thetis-2"], kubelet.stopped


def upgrade(kubelet: Kubelet) -> None:
    def is_done() -> bool:
        assert len(kubelet.ready()) >= 2, "two pods are down at once"
        return is_rolled_out("thetis")

    # A new version of the chart must change no immutable field.
    chart = Path("chart/Chart.yaml")
    chart.write_text(re.sub(r"(?m)^(version|appVersion): .*", r"\1: 99.0.0", chart.read_text()))
    run(f"{UPGRADE} --set settings.topic.retention=3d,rollout.allowUnready=true")
    kubelet.run_until("all pods are replaced", is_done)
    assert kubelet.stopped == ["thetis-2", "thetis-2", "thetis-1", "thetis-0"], kubelet.stopped
    _, settings = http(f"https://{HOST}:9600/api/v1/settings?limit=1000", headers=basic(f"{USER}:{PASSWORD}"))
    assert '"3d"' in settings, settings


def restart_all(kubelet: Kubelet) -> None:
    kubelet.stopped.clear()
    api("DELETE", kubelet.path)
    kubelet.run_until("all pods are back", lambda: len(kubelet.stopped) == len(kubelet.ready()) == 3)


def main() -> None:
    shutil.copytree(CHART, "chart")
    check_values()
    start_control_plane()
    make_parent_chart()
    check_resources()
    install_with_defaults()
    run_subchart()
    kubelet = Kubelet("thetis")
    install(kubelet)
    check_monitoring()
    load = Load(KAFKA)
    until("records are acknowledged", lambda: load.acknowledged)
    upgrade_with_a_wrong_setting(kubelet)
    upgrade(kubelet)
    load.finish()
    restart_all(kubelet)
    load.check("thetis-0.streams.example:9094")
    subjects = f"https://{HOST}:8081/subjects"
    until("the registry responds", lambda: http(subjects, headers=basic(f"{USER}:{PASSWORD}")) == (200, "[]"))
    assert http(subjects)[0] == 401
    login = pulsar.AuthenticationBasic(USER, PASSWORD)
    subscribe(f"pulsar+ssl://{HOST}:6651", authentication=login, tls_trust_certs_file_path="ca.crt")
    run(f"{UPGRADE} --set replicas=5,rollout.allowUnready=true")
    refused(f"{UPGRADE} --set rollout.allowUnready=true", "going from 5 to 3 replicas")


with sandbox():
    main()
