"""A real API server of Kubernetes with its etcd. `kubelet.py` adds what runs pods."""

import json
import secrets
from pathlib import Path

from sandbox import HOME, IPV4, Json, Network, http, run, start, until

URL = "https://127.0.0.1:6443"
TOKEN = secrets.token_hex(16)
NAMESPACE = "streams"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
SETS = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets"

# Debian's etcd is too old to keep the API server's cache current.
API_SERVER = """kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1
    --endpoint-reconciler-type none --cert-dir certificates --token-auth-file tokens.csv
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
    --service-account-issuer test --kubelet-preferred-address-types InternalIP --watch-cache=false"""


def request(method: str, path: str, body: Json | None = None) -> tuple[int, str]:
    return http(URL + path, method, body, {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"})


def api(method: str, path: str, body: Json | None = None) -> Json:
    status, text = request(method, path, body)
    assert 200 <= status < 300, f"{method} {path}: {status} {text}"
    return json.loads(text)


def start_etcd(name: str, address: str) -> None:
    url = f"http://{address}:2379"
    flags = f"--listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls http://{address}:2380"
    start(name, ["etcd", f"--data-dir={name}", "--unsafe-no-fsync", *flags.split()])
    until("etcd is ready", lambda: http(f"{url}/health")[0] == 200)


def start_control_plane(network: Network = IPV4) -> None:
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
    start_etcd("etcd", "127.0.0.1")
    addresses = [f"--advertise-address={network.machine}", f"--service-cluster-ip-range={network.services}"]
    start("api-server", API_SERVER.split() + addresses)
    until("the API server is ready", lambda: request("GET", "/readyz")[0] == 200)
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    for kind in ("PodMonitor", "PrometheusRule"):
        define_kind(kind)


def define_kind(kind: str) -> None:
    """Lets the API server store a resource of the Prometheus Operator, with any fields."""
    group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    until(f"{kind} is served", lambda: request("GET", f"/apis/{group}/v1/{plural}")[0] == 200)
