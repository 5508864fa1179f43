"""Stands in for scheduler, kubelet and DNS: runs the pods that the controllers create, and reports what their probes
say. It knows nothing of the chart, and never decides to stop a pod."""

import base64
import os
import re
import time
from collections.abc import Callable
from pathlib import Path

from control_plane import CORE, NAMESPACE, Json, api
from sandbox import HOME, IPV4, Container, Network, T, http, publish, until, volume

DOMAIN = f"{NAMESPACE}.svc.cluster.local"


class Pod:
    def __init__(self, pod: Json, network: Network) -> None:
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        (self.container_spec,) = self.spec["containers"]
        self.name = self.metadata["name"]
        self.path = f"{CORE}/pods/{self.name}"
        self.is_ready = self.is_stopping = False
        api("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": "machine"}})
        volumes = {source["name"]: self.directory(source) for source in self.spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.container_spec["volumeMounts"]}
        self.container = Container(self.name, self.container_spec["args"], self.environment(), mounts, network)
        self.report()

    def field(self, source: Json) -> str:
        name, _, key = source["fieldRef"]["fieldPath"].removeprefix("metadata.").partition("['")
        return self.metadata[name].get(key.removesuffix("']"), "") if key else self.metadata[name]

    def environment(self) -> dict[str, str]:
        values: dict[str, str] = {}
        for variable in self.container_spec["env"]:
            text = self.field(variable["valueFrom"]) if "valueFrom" in variable else variable["value"]
            values[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda reference: values[reference[1]], text)
        return values

    def directory(self, source: Json) -> Path:
        if claim := source.get("persistentVolumeClaim"):
            return volume(claim["claimName"])
        if options := source.get("secret"):
            secret = api("GET", f"{CORE}/secrets/{options['secretName']}")
            files = {name: base64.b64decode(content) for name, content in secret["data"].items()}
        else:
            options = source["downwardAPI"]
            files = {item["path"]: self.field(item).encode() for item in options["items"]}
        directory = HOME / self.metadata["uid"] / source["name"]
        directory.mkdir(parents=True)
        for name, content in files.items():
            (directory / name).write_bytes(content)
            (directory / name).chmod(options["defaultMode"])
            os.chown(directory / name, 0, self.spec["securityContext"]["fsGroup"])
        return directory

    def probe(self, kind: str) -> int:
        get = self.container_spec[kind]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container_spec["ports"]}
        return http(f"{get['scheme']}://{self.container.host}:{ports[get['port']]}{get['path']}")[0]

    def report(self) -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}
        api("PATCH", f"{self.path}/status", {"status": {"phase": "Running", "conditions": [ready]}})

    def check(self) -> None:
        """Stricter than a kubelet: all probes must succeed, and then the readiness probe may never fail."""
        kinds = ["readinessProbe"] if self.is_ready else ["startupProbe", "livenessProbe", "readinessProbe"]
        is_ready = all(self.probe(kind) == 200 for kind in kinds)
        assert is_ready or not self.is_ready, f"{self.name} is no longer ready"
        if is_ready and not self.is_ready:
            self.is_ready = True
            self.report()

    def stop(self) -> bool:
        """Returns whether the pod is gone."""
        process = self.container.process
        if not self.is_stopping:
            self.is_stopping = True
            process.terminate()
        if process.poll() is None:
            return False
        api("DELETE", f"{self.path}?gracePeriodSeconds=0")
        return True


class Kubelet:
    def __init__(self, release: str, network: Network = IPV4) -> None:
        self.network = network
        self.path = f"{CORE}/pods?labelSelector=app.kubernetes.io/instance={release}"
        self.pods: dict[str, Pod] = {}
        self.stopped: list[str] = []

    def ready(self) -> list[Pod]:
        return [pod for pod in self.pods.values() if pod.is_ready and not pod.is_stopping]

    def run_until(self, what: str, ask: Callable[[], T]) -> T:
        def step() -> T:
            self.sync_pods()
            self.sync_names()
            return ask()

        return until(what, step)

    def sync_pods(self) -> None:
        for found in api("GET", self.path)["items"]:
            name = found["metadata"]["name"]
            if name not in self.pods:
                self.pods[name] = Pod(found, self.network)
            elif "deletionTimestamp" not in found["metadata"]:
                self.pods[name].check()
            elif self.pods[name].stop():
                del self.pods[name]
                self.stopped.append(name)

    def sync_names(self) -> None:
        addresses = {}
        for service in api("GET", f"{CORE}/services")["items"]:
            metadata, spec = service["metadata"], service["spec"]
            external = metadata["annotations"].get("external-dns.alpha.kubernetes.io/hostname")
            for pod in self.pods.values() if spec.get("publishNotReadyAddresses") else self.ready():
                if spec["selector"].items() <= pod.metadata["labels"].items():
                    prefix = f"{pod.name}." if pod.spec["subdomain"] == metadata["name"] else ""
                    addresses[external or f"{prefix}{metadata['name']}.{DOMAIN}"] = pod.container.address
        publish(addresses)
