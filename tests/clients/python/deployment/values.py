"""Checks the resources that the chart's values produce. The API server validates them, but no pod runs."""

import json
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from control_plane import CORE, NAMESPACE, SETS, api, start_control_plane
from sandbox import CHART, REPOSITORY, Json, make_parent_chart, refused, run, sandbox

NETWORKING = f"/apis/networking.k8s.io/v1/namespaces/{NAMESPACE}"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
KINDS = {
    "sets": SETS,
    "services": f"{CORE}/services",
    "ingresses": f"{NETWORKING}/ingresses",
    "policies": f"{NETWORKING}/networkpolicies",
    "budgets": f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets",
    "monitors": f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/podmonitors",
}


@contextmanager
def installed(release: str, values: Json, chart: str = "chart") -> Iterator[dict[str, dict[str, Json]]]:
    """Yields the resources of the release, by kind and name."""
    Path(f"{release}.json").write_text(json.dumps(values))
    run(f"helm install {release} {chart} --values {release}.json")
    query = f"labelSelector=app.kubernetes.io/instance={release}"
    lists = {kind: api("GET", f"{path}?{query}")["items"] for kind, path in KINDS.items()}
    yield {kind: {item["metadata"]["name"]: item for item in items} for kind, items in lists.items()}
    run(f"helm uninstall {release}")


def selector(release: str, name: str = "thetis") -> dict[str, str]:
    return {"app.kubernetes.io/name": name, "app.kubernetes.io/instance": release}


def pod_spec(stateful_set: Json) -> Json:
    return stateful_set["spec"]["template"]["spec"]


def variable(stateful_set: Json, name: str) -> str | None:
    variables = pod_spec(stateful_set)["containers"][0]["env"]
    return next((found["value"] for found in variables if found["name"] == name), None)


def machine_rule(release: str) -> Json:
    return {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": selector(release)}}


def check_values() -> None:
    run("helm lint --strict chart")
    version = run(shlex.join([sys.argv[1], "--version"])).split()[1]
    assert f'image: "thetis:{version}"' in run("helm template chart"), "appVersion is not the server's version"
    assert f"image: thetis:{version}\n" in (REPOSITORY / "packaging/compose/compose.yaml").read_text()
    refused("helm template chart --set replicas=2", "replicas")
    refused("helm template chart --set storage.sise=1Gi", "sise")
    refused("helm template chart --set settings.data.dir=/tmp", "settings.data.dir would have no effect")
    refused("helm template chart --set auth.secret=login,monitoring.podMonitor=true", "monitoring.loginSecret")


def check_defaults() -> None:
    """Installed releases have these names and selectors, and an upgrade cannot change them."""
    with installed("old", {}) as found:
        assert found["services"].keys() == {"old-thetis", "old-thetis-nodes"}
        assert not found["ingresses"] and not found["policies"]
        nodes = found["sets"]["old-thetis"]
        assert nodes["spec"]["selector"] == {"matchLabels": selector("old")}
        assert pod_spec(nodes)["affinity"] == {"podAntiAffinity": {REQUIRED: [machine_rule("old")]}}
        assert variable(nodes, "THETIS_CLUSTER_LISTEN") == "0.0.0.0:9300"
        # The namespace admits only pods of the restricted profile.
        api("POST", f"{CORE}/serviceaccounts", {"metadata": {"name": "default"}})
        pod = pod_spec(nodes) | {"volumes": [*pod_spec(nodes)["volumes"], {"name": "data"}]}
        api("POST", f"{CORE}/pods?dryRun=All", {"metadata": {"name": "old"}, "spec": pod})
        refused("helm upgrade old chart --set fullnameOverride=new", "set fullnameOverride=old-thetis")
        run("helm upgrade old chart --set fullnameOverride=old-thetis")
        # As with `--reuse-values` after a version of the chart that lacked these sections.
        run("helm upgrade old chart --set ingress=null,networkPolicy=null,liveness=null,affinity=null,ipv6=null")


def check_subchart() -> None:
    with installed("off", {"thetis": {"enabled": False}}, "parent") as found:
        assert not found["sets"]
    monitored = {"monitoring": {"podMonitor": True}}
    values = {"thetis": monitored, "second": monitored | {"enabled": True, "nameOverride": "audit"}}
    with installed("two", values, "parent") as found:
        for name in ("thetis", "audit"):
            assert found["sets"][f"two-{name}"]["spec"]["selector"]["matchLabels"] == selector("two", name)
            assert found["budgets"][f"two-{name}"]["spec"]["selector"]["matchLabels"] == selector("two", name)
            assert found["services"][f"two-{name}"]["spec"]["selector"] == selector("two", name)
        endpoints = [monitor["spec"]["podMetricsEndpoints"][0] for monitor in found["monitors"].values()]
        jobs = {endpoint["relabelings"][0]["replacement"] for endpoint in endpoints}
        assert jobs == {f"thetis/{NAMESPACE}/two", f"thetis/{NAMESPACE}/two/audit"}, jobs
        run("helm upgrade two parent --values two.json")
    refused("helm template chart --set fullnameOverride=Streams", "fullnameOverride")
    refused(f"helm template chart --set fullnameOverride={'a' * 49}", "fullnameOverride")


def check_affinity() -> None:
    term = {"matchExpressions": [{"key": "disk", "operator": "In", "values": ["nvme"]}]}
    rule = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "database"}}}
    affinity = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [term]}}, "podAntiAffinity": {REQUIRED: [rule]}}
    with installed("apart", {"affinity": affinity}) as found:
        both = {"podAntiAffinity": {REQUIRED: [rule, machine_rule("apart")]}}
        assert pod_spec(found["sets"]["apart-thetis"])["affinity"] == affinity | both
    with installed("near", {"affinity": affinity, "onePodPerMachine": False}) as found:
        assert pod_spec(found["sets"]["near-thetis"])["affinity"] == affinity


def check_dual_stack() -> None:
    refused("helm template chart --set ipFamilyPolicy=PreferDualStack", "set ipv6=true")
    values = {"ipv6": True, "ipFamilyPolicy": "PreferDualStack", "external": {"domain": "streams.example"}}
    with installed("dual", values) as found:
        assert [service["spec"]["ipFamilyPolicy"] for service in found["services"].values()] == ["PreferDualStack"] * 5


def check_ingress() -> None:
    refused("helm template chart --set ingress.enabled=true,auth.secret=login", "set ingress.host")
    refused("helm template chart --set ingress.enabled=true,ingress.host=console.example", "set auth.secret")
    ingress = {"enabled": True, "host": "console.example"}
    options = {"className": "nginx", "tlsSecret": "public", "annotations": {"team": "sales"}}
    with installed("web", {"ingress": ingress | options, "auth": {"secret": "a"}, "tls": {"secret": "b"}}) as found:
        annotations = found["ingresses"]["web-thetis"]["metadata"]["annotations"]
        assert annotations["team"] == "sales" and annotations["nginx.ingress.kubernetes.io/backend-protocol"] == "HTTPS"
        backend = {"service": {"name": "web-thetis", "port": {"name": "admin"}}}
        paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
        assert found["ingresses"]["web-thetis"]["spec"] == {
            "ingressClassName": "nginx",
            "tls": [{"hosts": ["console.example"], "secretName": "public"}],
            "rules": [{"host": "console.example", "http": {"paths": paths}}],
        }
        assert variable(found["sets"]["web-thetis"], "THETIS_HTTP_ALLOWED_HOSTS") is None
    values = {"ingress": ingress | {"allowAnonymous": True}, "settings": {"http": {"allowed_hosts": "*"}}}
    with installed("open", values) as found:
        assert "backend-protocol" not in json.dumps(found["ingresses"]["open-thetis"])
        assert variable(found["sets"]["open-thetis"], "THETIS_HTTP_ALLOWED_HOSTS") is None


def check_network_policy() -> None:
    def rule(sources: list[Json], *ports: int) -> Json:
        return {"from": sources, "ports": [{"port": port, "protocol": "TCP"} for port in ports]}

    def check(release: str, values: Json, rules: list[Json]) -> None:
        with installed(release, values) as found:
            nodes = {"podSelector": {"matchLabels": selector(release)}}
            expected = nodes | {"policyTypes": ["Ingress"], "ingress": [{"from": [nodes]}, *rules]}
            assert found["policies"][f"{release}-thetis"]["spec"] == expected, found["policies"]

    refused("helm template chart --set networkPolicy.enabled=true,networkPolicy.clients=null", "clients is missing")
    external = {"external": {"domain": "streams.example"}}
    namespace = [{"podSelector": {}}]
    anywhere = [{"ipBlock": {"cidr": cidr}} for cidr in ("0.0.0.0/0", "::/0")]
    rules = [rule(namespace, 9092, 6650, 8080, 8081), rule(namespace, 9600), rule(anywhere, 9094)]
    check("usual", external | {"networkPolicy": {"enabled": True}}, rules)
    check("closed", external | {"networkPolicy": {"enabled": True, "clients": [], "admin": [], "external": []}}, [])
    shop, operators = ([{"namespaceSelector": {"matchLabels": {"team": team}}}] for team in ("shop", "operators"))
    policy = {"enabled": True, "clients": shop, "admin": operators, "extraRules": [rule(shop, 9091)]}
    rules = [rule(shop, 9092, 6651, 8443), rule(operators, 9600), rule(shop, 9091)]
    check("own", {"networkPolicy": policy, "tls": {"secret": "tls"}, "registry": {"enabled": False}}, rules)


def check_liveness() -> None:
    for release, restarts, path in (("keep", False, "/ready"), ("restart", True, "/health")):
        with installed(release, {"liveness": {"restartFailing": restarts}}) as found:
            (container,) = pod_spec(found["sets"][f"{release}-thetis"])["containers"]
            assert container["readinessProbe"]["httpGet"]["path"] == "/caught-up"
            startup = container["startupProbe"]
            assert startup["httpGet"]["path"] == container["livenessProbe"]["httpGet"]["path"] == path
            # /ready fails during a recovery, so its startup probe must not give up.
            assert restarts or startup["failureThreshold"] * startup["periodSeconds"] > 365 * 86400


def check_without_volumes() -> None:
    install = "helm install bare chart --set storage.persistent=false"
    refused(install, "set settings.metadata.url")
    refused(f"{install},settings.metadata.url=etcd://etcd:2379/t", "set settings.topic.profile")
    settings = {"metadata.url": "etcd://etcd:2379/t", "topic": {"profile": "WAL_SYNC_OBJECT"}}
    with installed("bare", {"storage": {"persistent": False}, "settings": settings}) as found:
        nodes = found["sets"]["bare-thetis"]
        assert not nodes["spec"].get("volumeClaimTemplates") and not variable(nodes, "THETIS_CLUSTER_JOIN")
        assert {"name": "data", "emptyDir": {"sizeLimit": "100Gi"}} in pod_spec(nodes)["volumes"]


def check_monitoring() -> None:
    monitoring = {"podMonitor": True, "rules": True, "dashboard": True, "loginSecret": "scrape", "caSecret": "tls"}
    values = {"monitoring": monitoring, "auth": {"secret": "login"}, "tls": {"secret": "tls"}}
    Path("monitored.json").write_text(json.dumps(values))
    run("helm install thetis chart --values monitored.json")
    group = f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}"
    (endpoint,) = api("GET", f"{group}/podmonitors/thetis")["spec"]["podMetricsEndpoints"]
    job = endpoint["relabelings"][0]["replacement"]
    for rules in api("GET", f"{group}/prometheusrules/thetis")["spec"]["groups"]:
        assert all(f'job="{job}"' in rule["expr"] for rule in rules["rules"]), rules
    dashboard = api("GET", f"{CORE}/configmaps/thetis-dashboard")["data"]["thetis.json"]
    assert dashboard == (CHART / "monitoring/dashboard.json").read_text()


def check_upgrades() -> None:
    """No controller runs, so the test says how many pods are ready."""

    def set_ready(count: int) -> None:
        status = {"replicas": 5, "readyReplicas": count}
        api("PUT", f"{path}/status", api("GET", path) | {"status": status})

    path, upgrade = f"{SETS}/five-thetis", "helm upgrade five chart --values five.json"
    with installed("five", {"replicas": 5}):
        assert "kubectl -n streams delete pod" in run(upgrade)
        assert api("GET", path)["spec"]["updateStrategy"]["rollingUpdate"] == {"partition": 0}
        set_ready(4)
        refused(upgrade, "only 4 of 5 pods are ready")
        assert "delete pod" not in run(f"{upgrade} --set rollout.allowUnready=true")
        assert "rollingUpdate" not in api("GET", path)["spec"]["updateStrategy"]
        set_ready(5)
        refused(f"{upgrade} --set replicas=3", "going from 5 to 3 replicas")


with sandbox():
    shutil.copytree(CHART, "chart")
    make_parent_chart()
    check_values()
    start_control_plane()
    check_monitoring()
    check_upgrades()
    check_defaults()
    check_subchart()
    check_affinity()
    check_dual_stack()
    check_ingress()
    check_network_policy()
    check_liveness()
    check_without_volumes()
