"""A real API server of Kubernetes with its etcd, and the real controllers of StatefulSets and disruption budgets."""

import json
import secrets
import shlex
from pathlib import Path
from typing import Any

from sandbox import HOME, http, run, start, until

Json = dict[str, Any]

URL = "https://127.0.0.1:6443"
TOKEN = secrets.token_hex(16)
NAMESPACE = "streams"
CORE = f"/api/v1/namespaces/{NAMESPACE}"

ETCD = """etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379
    --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380"""
API_SERVER = """kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1
    --advertise-address 127.0.0.1 --endpoint-reconciler-type none --cert-dir certificates --token-auth-file tokens.csv
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
    --service-account-issuer test --service-cluster-ip-range 198.51.100.0/24"""
CONTROLLERS = """kube-controller-manager --kubeconfig .kube/config --leader-elect=false --secure-port 0
    --controllers statefulset,disruption,serviceaccount"""


def request(method: str, path: str, body: Json | None = None) -> tuple[int, str]:
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    return http(URL + path, method, body, {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind})


def api(method: str, path: str, body: Json | None = None) -> Json:
    status, text = request(method, path, body)
    assert 200 <= status < 300, f"{method} {path}: {status} {text}"
    return json.loads(text)


def start_control_plane() -> None:
    """Returns when there is a namespace that enforces the restricted profile."""
    run("openssl ecparam -genkey -name prime256v1 -noout -out accounts.key")
    Path("tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
    cluster = {"server": URL, "certificate-authority": str(HOME / "certificates/apiserver.crt")}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
        "current-context": "test",
    }
    Path(".kube").mkdir()
    Path(".kube/config").write_text(json.dumps(config))
    start("etcd", shlex.split(ETCD))
    until("etcd is ready", lambda: http("http://127.0.0.1:2379/health")[0] == 200)
    start("api-server", shlex.split(API_SERVER))
    until("the API server is ready", lambda: request("GET", "/readyz")[0] == 200)
    start("controllers", shlex.split(CONTROLLERS))
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    for kind in ("PodMonitor", "PrometheusRule"):
        define_kind(kind)
    until("the controllers run", lambda: request("GET", f"{CORE}/serviceaccounts/default")[0] == 200)


def define_kind(kind: str) -> None:
    """Lets the API server store a resource of the Prometheus Operator, with any fields."""
    group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    until(f"{kind} is served", lambda: request("GET", f"/apis/{group}/v1/{plural}")[0] == 200)
