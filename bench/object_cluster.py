"""The processes of `bench object`: three nodes on one store, and a producer. Knows nothing of the targets."""

import collections
import contextlib
import json
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path
from typing import Any

from moves import START_PATIENCE_S, free_address, start, wait_for
from object_sender import FAILED
from object_store import Store

NODES = 3
BENCH = Path(__file__).resolve().parent
TOOLS = BENCH.parent / ".tools"
FLUSH_PATIENCE_S = 30
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Node:
    def __init__(self, data: Path) -> None:
        self.data = data
        self.addresses = {it: free_address() for it in ["kafka", "pulsar", "admin", "registry", "cluster"]}
        self.running = contextlib.ExitStack()

    def start(self, serve: list[object]) -> None:
        environment = ["env", "-i", f"AWS_ACCESS_KEY_ID={self.data.name}", "AWS_SECRET_ACCESS_KEY=unchecked"]
        listeners = [f"--{name}={address}" for name, address in self.addresses.items()]
        start(self.running, [*environment, *serve, "--data", self.data, *listeners], self.data.with_suffix(".log"))

    def kill(self) -> None:
        self.running.close()

    def get(self, path: str) -> str:
        with DIRECT.open(f"http://{self.addresses['admin']}{path}", timeout=START_PATIENCE_S) as response:
            return str(response.read().decode())

    def leads_whole_shard(self) -> bool:
        try:
            self.get("/ready")
            view = json.loads(self.get("/cluster"))
        except OSError:
            return False
        replicas = [shard["copies"] for shard in view["shards"] if shard["owner"] == view["node"]]
        return any(sum(it["state"] in ("serves", "follows") for it in its) == NODES for its in replicas)


class Cluster:
    def __init__(self, stack: contextlib.ExitStack, home: Path, server: Path, flags: list[str], etcd: Path | None):
        self.server = server
        self.store = stack.enter_context(Store(home / "bucket"))
        stack.callback(self.store.shutdown)
        self.nodes = [Node(home / f"node{number}") for number in range(NODES)]
        self.serve: list[object] = [server, "serve", "--objects", self.store.url, *flags]
        if etcd:
            self.serve += ["--metadata", start_etcd(stack, etcd, home / "etcd")]
            self.metadata = home / "etcd/member/snap"
        else:
            self.serve += ["--join", self.addresses("cluster")]
            self.metadata = self.nodes[0].data
        stack.callback(self.kill)
        self.start()
        self.await_whole()

    def addresses(self, listener: str) -> str:
        return ",".join(node.addresses[listener] for node in self.nodes)

    def client(self, **settings: object) -> dict[str, Any]:
        own = {name.replace("_", "."): value for name, value in settings.items()}
        return {"bootstrap.servers": self.addresses("kafka"), "log_level": 0, **own}

    def start(self) -> None:
        self.requests_before_start = len(self.store.log)
        for node in self.nodes:
            node.start(self.serve)

    def await_whole(self) -> None:
        wait_for("each node leads a shard", lambda: all(node.leads_whole_shard() for node in self.nodes))

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def metric(self, beginning: str) -> float:
        lines = [line for node in self.nodes for line in node.get("/metrics").splitlines()]
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"thetis_{beginning}"))

    def metadata_bytes(self) -> int:
        size = 0
        for path in self.metadata.glob("*db"):
            with contextlib.suppress(FileNotFoundError):
                size += path.stat().st_size
        return size

    def requests_in_cost(self) -> float:
        command = [str(self.server), "cost", "--json", "--admin", self.nodes[0].addresses["admin"]]
        cost = json.loads(subprocess.run(command, env={}, capture_output=True, check=True).stdout)
        return float(sum(it["count"] for it in cost["requests"]))


def start_etcd(stack: contextlib.ExitStack, program: Path, data: Path) -> str:
    clients, peers = free_address(), free_address()
    flags = [f"--{it}-client-urls=http://{clients}" for it in ["listen", "advertise"]]
    flags += [f"--{it}-peer-urls=http://{peers}" for it in ["listen", "initial-advertise"]]
    flags += [f"--initial-cluster=default=http://{peers}", "--auto-compaction-retention=1m"]
    start(stack, [program, "--data-dir", data, *flags], data.with_suffix(".log"))
    return f"etcd://{clients}/bench"


class Sender:
    """A producer in a process of its own."""

    def __init__(self, stack: contextlib.ExitStack, cluster: Cluster, client: str, *arguments: object) -> None:
        jars = f"{TOOLS}/pulsar-client/*:{TOOLS}/kafka/*"
        java = ["java", "-XX:+UseSerialGC", "-cp", jars, BENCH / "object/Sender.java"]
        program = [sys.executable, "-B", BENCH / "object_sender.py"] if client in ["librdkafka", "idempotent"] else java
        address = cluster.addresses("pulsar" if client == "pulsar" else "kafka")
        command = list(map(str, [*program, client, address, *arguments]))
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)
        self.lines: collections.deque[bytes] = collections.deque()
        self.failures = 0
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()
        wait_for("the producer has connected", lambda: self.lines or self.process.poll())
        if not self.lines:
            raise ChildProcessError("the producer could not connect")

    def read(self) -> None:
        for line in self.process.stdout or []:
            self.lines.append(line)

    def take_waits_ms(self) -> collections.Counter[int]:
        """The records that were acknowledged since the last call, by how long they took."""
        waits: collections.Counter[int] = collections.Counter()
        while self.lines:
            waits.update({int(wait): records for wait, records in json.loads(self.lines.popleft()).items()})
        self.failures += waits.pop(FAILED, 0)
        return waits

    def finish(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()
        try:
            self.process.wait(FLUSH_PATIENCE_S)
        finally:
            self.process.kill()
        self.reader.join()
