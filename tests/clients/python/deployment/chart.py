"""Follows the Kubernetes guide under a real kubelet, with faults and under load. The argument names the case."""

import json
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from bucket import CREDENTIALS
from clients import TOPIC, Load, PulsarLoad
from control_plane import CORE, api, start_etcd
from engine import IMAGE, make_image
from kubelet import DOMAIN, load_image, place, resolve, start_kubernetes
from release import (
    GUIDE,
    UPGRADE,
    await_rolling_update,
    await_whole,
    delete,
    identities,
    is_ready,
    is_rolled_out,
    lose,
    node_numbers,
    pods,
    restarts,
    status,
    write_trial_values,
)
from sandbox import IPV4, http, manual, refused, run, sandbox, start, until

INSTALL = UPGRADE.replace("upgrade", "install")
# As long as CoreDNS caches.
STALE_SECONDS = 30
SEAWEEDFS = f"""weed -logtostderr server -dir=. -ip={IPV4.machine} -master.peers=none -master.telemetry=false
    -volume.max=100 -s3 -s3.port.iceberg=0"""


class Clients:
    """Producers of both protocols, a committed offset and a schema."""

    SUBJECT = "http://thetis:8081/subjects/notes/versions"

    def __init__(self) -> None:
        self.kafka = Load({"bootstrap.servers": "thetis:9092"})
        self.pulsar = PulsarLoad("pulsar://thetis:6650")
        schema, headers = {"schema": '"string"'}, {"Content-Type": "application/json"}
        until("a schema is registered", lambda: http(self.SUBJECT, "POST", schema, headers)[0] == 200)
        self.await_progress()
        until("an offset is committed", self.kafka.commit)

    def await_progress(self) -> None:
        self.kafka.await_progress()
        self.pulsar.await_progress()

    def check(self) -> None:
        self.kafka.finish()
        self.kafka.check("thetis:9092")
        self.pulsar.check()
        until("the schema is there", lambda: http(self.SUBJECT) == (200, "[1]"))


def under_load(*steps: Callable[[Clients], None]) -> None:
    await_whole()
    clients = Clients()
    for step in steps:
        print(f"== {step.__name__}")
        step(clients)
        await_whole()
        clients.await_progress()
        assert not any(map(restarts, pods().values())), "a node has exited"
    clients.check()


def addresses() -> dict[str, str]:
    return {f"{name}.thetis-nodes.{DOMAIN}": pod["status"]["podIP"] for name, pod in pods().items()}


def swap_addresses(_clients: Clients) -> None:
    """Each pod returns at the address of another, while DNS still has the former addresses."""
    former, names = addresses(), list(pods())
    first, second, third = former.values()
    DNS.restart(former)
    run("kubectl cordon machine")
    lose(*names)
    until("new pods are pending", lambda: len(pods()) == 3)
    for name, address in zip(names, (third, first, second), strict=True):
        place(name, address)
    run("kubectl uncordon machine")
    until("the nodes run", lambda: all(http(f"http://{it}:9600/ready")[0] for it in former.values()))
    time.sleep(STALE_SECONDS)
    assert all(resolve(name) == former[name] != address for name, address in addresses().items())
    DNS.restart({})


def lose_dns(clients: Clients) -> None:
    """Two nodes take over from the third while no lookup gets a response. Only the clients still know the names."""
    hosts = Path("/etc/hosts")
    usual = hosts.read_text()
    known = addresses() | {"thetis": resolve(f"thetis.{DOMAIN}")}
    hosts.write_text(usual + "".join(f"{address} {name}\n" for name, address in known.items()))
    leader = clients.kafka.leaders()[0]
    (name,) = (name for name, number in node_numbers().items() if number == leader)
    DNS.process.send_signal(signal.SIGSTOP)
    until("DNS is silent", lambda: resolve(f"thetis.{DOMAIN}") is None)
    clients.await_progress()
    lose(name)
    clients.await_progress()
    assert not is_ready(pods()[name]), "the new pod has found the others without DNS"
    DNS.process.send_signal(signal.SIGCONT)
    hosts.write_text(usual)


def lose_all_pods(_clients: Clients) -> None:
    numbers = node_numbers()
    lose(*pods())
    await_whole()
    assert node_numbers() == numbers


def faults() -> None:
    run(manual(GUIDE, "onePodPerMachine"))
    run("kubectl exec thetis-0 -- thetis topic list")
    start("port-forward", ["kubectl", "port-forward", "service/thetis", "9600"])
    until(
        "the console is forwarded", lambda: "<html" in http("http://localhost:9600", headers={"Accept": "text/html"})[1]
    )
    under_load(swap_addresses, lose_dns, lose_all_pods)


def grow(clients: Clients) -> None:
    before = identities()
    run(f"{UPGRADE} --set replicas=4")
    await_whole()
    assert before < identities(), "a pod was replaced"
    run("kubectl exec thetis-0 -- thetis cluster balance")
    new = node_numbers()["thetis-3"]
    run(f"kubectl exec thetis-0 -- thetis cluster move {TOPIC}/0 --to {new}")
    until("the new node leads a partition", lambda: new in clients.kafka.leaders())


def shrink(_clients: Clients) -> None:
    run(f"kubectl exec thetis-0 -- thetis cluster decommission {node_numbers()['thetis-3']}")
    run(UPGRADE)
    run("kubectl delete pvc/data-thetis-3")
    until("the node is removed", lambda: "thetis-3" not in node_numbers())


def lose_disk(_clients: Clients) -> None:
    claim = f"{CORE}/persistentvolumeclaims/data-thetis-1"
    volume = api("GET", claim)["spec"]["volumeName"]
    run("kubectl delete --wait=false pvc/data-thetis-1")
    delete("thetis-1")
    until("the replicas are rebuilt", is_rolled_out)
    assert api("GET", claim)["spec"]["volumeName"] != volume


def reinstall(_clients: Clients) -> None:
    run("helm uninstall thetis")
    until("the pods are gone", lambda: not pods())
    run(INSTALL)


def changes() -> None:
    """In the first install, two pods refuse a setting and the third finds no room."""
    write_trial_values()
    wrong = "settings.topic.retension=3d,resources.requests.cpu=500m"
    refused(f"{INSTALL} --set {wrong} --wait --timeout 10s", "INSTALLATION FAILED")
    until("two pods keep failing", lambda: sum(restarts(pod) > 0 for pod in pods().values()) == 2)
    until("the third is pending", lambda: "Insufficient cpu" in json.dumps(pods()))
    assert "unknown setting topic.retension" in run("kubectl describe pods")
    assert "No pod is ready" in run(manual(GUIDE, "kubectl delete pod"))
    under_load(grow, shrink, lose_disk, reinstall)


def replace_release(clients: Clients) -> None:
    assert "0.5.0" in run("kubectl exec thetis-0 -- thetis --version")
    level = status()["level"]
    helm = start("helm", ["sh", "-c", manual(GUIDE, "--timeout 1h")])
    until("the rollout begins", lambda: not is_rolled_out())
    await_rolling_update()
    assert helm.wait() == 0
    assert {pod["spec"]["containers"][0]["image"] for pod in pods().values()} == {IMAGE}
    clients.await_progress()
    run("kubectl exec thetis-0 -- thetis cluster upgrade")
    until("the level is raised", lambda: status()["level"] > level)


def upgrade() -> None:
    load_image(make_image("thetis:0.5.0", Path("released/thetis")))
    write_trial_values()
    run("helm install thetis released/chart.tgz --values values.yaml --wait")
    under_load(replace_release, lose_all_pods)


def lose_all_pods_and_files(_clients: Clients) -> None:
    numbers = set(node_numbers().values())
    lose(*pods())
    await_whole()
    assert numbers.isdisjoint(node_numbers().values()), "a node has kept its directory"


def without_volumes() -> None:
    os.environ.update(CREDENTIALS)
    start("seaweedfs", SEAWEEDFS.split())
    start_etcd("metadata", IPV4.machine)
    DNS.restart({f"etcd.{DOMAIN}": IPV4.machine})
    until("there is a bucket", lambda: http(f"http://{IPV4.machine}:8888/buckets/streams/first", "PUT", 1)[0] == 201)
    api("POST", f"{CORE}/secrets", {"metadata": {"name": "s3"}, "stringData": CREDENTIALS})
    objects = {"url": f"s3://streams/production?endpoint=http://{IPV4.machine}:8333&region=test"}
    store = {"settings": {"objects": objects}, "envFrom": [{"secretRef": {"name": "s3"}}]}
    write_trial_values()
    Path("guide.yaml").write_text(manual(GUIDE, "persistent: false"))
    Path("store.json").write_text(json.dumps(store))
    run(f"{INSTALL} --values guide.yaml --values store.json --wait")
    assert not api("GET", f"{CORE}/persistentvolumeclaims")["items"]
    # The second loss hits nodes that have only taken over what they serve.
    under_load(lose_all_pods_and_files, lose_all_pods_and_files)


with sandbox():
    DNS = start_kubernetes()
    {case.__name__: case for case in (faults, changes, upgrade, without_volumes)}[sys.argv[1]]()
