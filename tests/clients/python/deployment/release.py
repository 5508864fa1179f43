"""An installed release of the chart, as an operator sees it: its pods, its rollouts and the state of its cluster."""

import json

from clients import is_whole
from control_plane import CORE, SETS, api
from kubelet import NameServer, send_signal
from sandbox import Json, manual, run, until

GUIDE = "operations/kubernetes.md"
UPGRADE = "helm upgrade thetis packaging/helm/thetis --values values.yaml"


def write_trial_values() -> None:
    run(manual(GUIDE, "onePodPerMachine").partition("helm install")[0])


def pods() -> dict[str, Json]:
    return {pod["metadata"]["name"]: pod for pod in api("GET", f"{CORE}/pods")["items"]}


def identities() -> set[str]:
    return {pod["metadata"]["uid"] for pod in pods().values()}


def restarts(pod: Json) -> int:
    return sum(container["restartCount"] for container in pod["status"].get("containerStatuses", []))


def is_ready(pod: Json) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def ready_pods() -> int:
    return sum(map(is_ready, pods().values()))


def is_rolled_out() -> bool:
    (found,) = api("GET", SETS)["items"]
    status, wanted = found["status"], found["spec"]["replicas"]
    is_current = status.get("observedGeneration") == found["metadata"]["generation"]
    counts = {status.get(kind) for kind in ("replicas", "updatedReplicas", "readyReplicas")}
    return is_current and counts == {wanted} and ready_pods() == wanted


def await_rolling_update() -> None:
    def is_done() -> bool:
        assert ready_pods() >= 2, "two pods are down at once"
        return is_rolled_out()

    until("the pods are replaced one by one", is_done)


def await_whole() -> None:
    until("all pods are ready", is_rolled_out)
    admins = [f"{pod['status']['podIP']}:9600" for pod in pods().values()]
    until("the cluster is whole", lambda: is_whole(admins))


def status() -> Json:
    return json.loads(run("kubectl exec thetis-0 -- thetis cluster status --json"))


def node_numbers() -> dict[str, int]:
    """By the names of their pods."""
    return {node["kafka"].split(".")[0]: node["node"] for node in status()["nodes"]}


def delete(*names: str, options: str = "") -> None:
    """Waits by UID: kubectl's own wait can hang if a new pod takes the name at once."""
    former = {pods()[name]["metadata"]["uid"] for name in names}
    run(f"kubectl delete pod --wait=false {options} {' '.join(names)}")
    until("the pods are gone", lambda: identities().isdisjoint(former))


def lose(*names: str) -> None:
    """Ends pods as a crash does: they are frozen first, so that they hand nothing over and flush nothing."""
    for pod in [pods()[name] for name in names]:
        send_signal(pod, "SIGSTOP")
    delete(*names, options="--grace-period=1")


def publish_external_names(dns: NameServer) -> None:
    """There are no load balancers, so each name leads to the address that its Service has inside."""
    key = "external-dns.alpha.kubernetes.io/hostname"
    services = [it for it in api("GET", f"{CORE}/services")["items"] if key in it["metadata"]["annotations"]]
    dns.restart({it["metadata"]["annotations"][key]: it["spec"]["clusterIP"] for it in services})
