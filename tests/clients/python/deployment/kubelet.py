"""Completes the control plane to a Kubernetes of one machine: containerd, kubelet, scheduler, kube-proxy, CoreDNS and
local volumes. It runs under `machine.py`, and knows nothing of the chart."""

import ipaddress
import json
import os
import socket
from pathlib import Path

from control_plane import CORE, NAMESPACE, api, start_control_plane
from engine import ARCHIVE, FILES_MAX, make_image, set_up_podman
from sandbox import HOME, IPV4, Json, Network, attempt, run, start, until

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
CONFIG = f"--kubeconfig {HOME}/.kube/config"
CTR = "ctr --namespace k8s.io"
VOLUMES = 8
# What is left of two cores beside the pods of Kubernetes itself, which do not run as pods here.
FREE_MILLICORES = 1000

CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:0"
cni.bin_dir = "/usr/lib/cni"
# The root of a user namespace lacks these rights.
disable_apparmor = true
restrict_oom_score_adj = true
"""
# For the same reason, it must leave the kernel's settings alone.
PROXY = f"""kube-proxy {CONFIG} --oom-score-adj 0 --conntrack-max-per-core 0
    --conntrack-tcp-timeout-close-wait 0 --conntrack-tcp-timeout-established 0"""


class NameServer:
    """CoreDNS, which caches for 30 s as in most clusters. The test's own clients use it too."""

    def __init__(self, address: str) -> None:
        self.address = address
        Path("/etc/resolv.conf").write_text(f"nameserver {address}\nsearch {DOMAIN}\n")
        self.start({})

    def start(self, fixed: dict[str, str]) -> None:
        Path("fixed-names").write_text("".join(f"{address} {name}\n" for name, address in fixed.items()))
        Path("Corefile").write_text(f""". {{
            bind {self.address}
            cache 30
            hosts fixed-names {{
                fallthrough
            }}
            kubernetes cluster.local {{
                kubeconfig .kube/config test
                ttl 30
            }}
        }}""")
        self.process = start("coredns", ["coredns"])
        until("DNS works", lambda: resolve("kubernetes.default.svc.cluster.local"))

    def restart(self, fixed: dict[str, str]) -> None:
        """Afterwards these names have these addresses, whatever Kubernetes says."""
        self.process.kill()
        self.process.wait()
        self.start(fixed)


def resolve(name: str) -> str | None:
    try:
        return socket.getaddrinfo(f"{name}.", None)[0][4][0]
    except socket.gaierror:
        return None


def load_image(archive: Path) -> None:
    run(f"zcat --force {archive} | {CTR} images import -")


def start_containerd(network: Network) -> None:
    addresses = {"type": "host-local", "subnet": network.pods}
    bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
    plugins = Path("/etc/cni/net.d/pods.conflist")
    plugins.parent.mkdir(parents=True)
    plugins.write_text(json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}))
    # Without an address of its own, a bridge changes its address when pods come and go.
    run("ip link add name cni0 address 02:00:00:00:00:01 type bridge")
    Path("containerd.toml").write_text(CONTAINERD)
    start("containerd", ["containerd", "--config=containerd.toml"])
    until("containerd runs", lambda: attempt("ctr version").returncode == 0)
    load_image(make_image("pause:0", Path("/usr/bin/catatonit"), "-P"))
    load_image(ARCHIVE)


def start_kubelet(network: Network) -> None:
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "clusterDNS": [network.machine],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "systemReserved": {"cpu": f"{os.cpu_count() * 1000 - FREE_MILLICORES}m"},
        # For `kubectl exec`: the API server has no client certificate.
        "authentication": {"anonymous": {"enabled": True}},
        "authorization": {"mode": "AlwaysAllow"},
        "featureGates": {"KubeletInUserNamespace": True},
        "maxOpenFiles": FILES_MAX,
        "oomScoreAdj": 0,
        # The swap and the free disk space of the real machine must not matter.
        "failSwapOn": False,
        "evictionHard": {"nodefs.available": "0%"},
        "imageGCHighThresholdPercent": 100,
        "localStorageCapacityIsolation": False,
        "volumePluginDir": "/run/volume-plugins",
    }
    Path("kubelet.json").write_text(json.dumps(settings))
    start("kubelet", f"kubelet {CONFIG} --config kubelet.json --node-ip {network.machine}".split())


def make_volumes() -> None:
    """Each begins like a new file system, and serves one claim."""
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(VOLUMES):
        path = Path(f"/var/volumes/{number}")
        (path / "lost+found").mkdir(mode=0o700, parents=True)
        spec = {
            "local": {"path": str(path)},
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"volume-{number}"}, "spec": spec})


def start_kubernetes(network: Network = IPV4) -> NameServer:
    set_up_podman()
    start_containerd(network)
    start_control_plane(network)
    alone = f"{CONFIG} --leader-elect=false --secure-port 0"
    start("controllers", f"kube-controller-manager {alone} --flex-volume-plugin-dir /run/volume-plugins".split())
    start("scheduler", f"kube-scheduler {alone}".split())
    start_kubelet(network)
    make_volumes()
    until(
        "the machine takes pods", lambda: any("taints" not in it["spec"] for it in api("GET", "/api/v1/nodes")["items"])
    )
    run(f"ip route add {network.services} dev machine")
    start("proxy", [*PROXY.split(), f"--cluster-cidr={network.pods}"])
    return NameServer(network.machine)


def send_signal(pod: Json, name: str) -> None:
    container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    run(f"{CTR} tasks kill --signal {name} {container}")


def place(pod: str, address: str) -> None:
    """Starts a pod that the scheduler has left pending, at a free address. The network plugin takes them in order."""
    Path("/var/lib/cni/networks/pods/last_reserved_ip.0").write_text(str(ipaddress.ip_address(address) - 1))
    api("POST", f"{CORE}/pods/{pod}/binding", {"metadata": {"name": pod}, "target": {"name": "machine"}})
    until(f"{pod} has {address}", lambda: api("GET", f"{CORE}/pods/{pod}")["status"].get("podIP") == address)
