"""`cargo xtask bench aged`: what a node costs that is full of old, small batches, beside a broker of Apache Kafka with
the same records. Bytes and CPU are those of the server's process. Requests are those of the whole device, so the
machine should be idle. All servers listen on 127.0.0.1."""

import argparse
import contextlib
import os
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

from aged_client import BATCH_BYTES, Client, Refused, now_ms
from moves import APACHE, CLUSTER_ID, JVM, OURS, PATIENCE_S, free_address, wait_for

TOPIC, LIVE_TOPIC = "aged", "live"
# A common cloud disk.
REQUESTS_PER_S, BYTES_PER_S = 3_000, 125_000_000
SEND_EVERY_S = 0.004
# Regrouping looks for work at each interval of maintenance.
AT_ONCE = ["--journal-regroup-after=1s", "--maintenance-interval=1s"]
NOT_YET = ["--maintenance-interval=1s"]


@dataclass
class Cost:
    seconds: float
    cpu_s: float
    read_bytes: float
    written_bytes: float
    read_requests: float


def device_of(directory: Path) -> Path:
    """The directory in sysfs of the whole device."""
    number = directory.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if not device.exists():
        raise SystemExit(f"{directory} is not on a block device; choose another with --directory")
    return device.parent if (device / "partition").exists() else device


class Server:
    def __init__(self, name: str, directory: Path, address: str, command: list[str]) -> None:
        self.name, self.directory, self.address, self.command = name, directory, address, command
        self.admin = ""
        self.start()

    def start(self, *flags: str) -> None:
        with self.directory.with_suffix(".log").open("a") as log:
            self.process = subprocess.Popen([*self.command, *flags], stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def serves(self, topic: str, partitions: int) -> bool:
        try:
            return bool(Client(self.address, topic).offsets_at(range(partitions), -1))
        except OSError, Refused:
            return False

    def restart(self, partitions: int, *flags: str) -> float:
        """Returns the seconds from a start with a cold cache until all partitions are served."""
        self.process.terminate()
        self.process.wait()
        self.evict()
        began = time.monotonic()
        self.start(*flags)
        wait_for("it serves", partial(self.serves, TOPIC, partitions))
        return time.monotonic() - began

    def create(self, topic: str, partitions: int) -> None:
        admin = AdminClient({"bootstrap.servers": self.address, "log_level": 0})
        admin.create_topics([NewTopic(topic, partitions)], request_timeout=120)[topic].result()
        wait_for("it serves", partial(self.serves, topic, partitions))

    def evict(self) -> None:
        os.sync()
        for path in self.directory.rglob("*"):
            with contextlib.suppress(IsADirectoryError, FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def counters(self) -> list[float]:
        process = Path(f"/proc/{self.process.pid}")
        io = dict(line.split(": ") for line in (process / "io").read_text().splitlines())
        # Linux's clock of the CPU time of a process. /proc counts only hundredths of a second.
        cpu_s = time.clock_gettime((~self.process.pid << 3) | 2)
        requests = (device_of(self.directory) / "stat").read_text().split()[0]
        return [time.monotonic(), cpu_s, *map(float, [io["read_bytes"], io["write_bytes"], requests])]

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"http://{self.admin}/metrics") as response:
            lines = response.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"thetis_journal_{name}"))

    def since(self, before: list[float]) -> Cost:
        return Cost(*(now - then for now, then in zip(self.counters(), before, strict=True)))


def start_ours(directory: Path, program: Path) -> Server:
    address, admin = free_address(), free_address()
    command = [str(program), "serve", f"--data={directory}", f"--kafka={address}", f"--admin={admin}"]
    server = Server(directory.name, directory, address, command)
    server.admin = admin
    return server


def start_apache(directory: Path, jars: Path) -> Server:
    address, controller, properties = free_address(), free_address(), directory.with_suffix(".properties")
    properties.write_text(
        f"process.roles=broker,controller\nnode.id=1\nlog.dirs={directory}\ncontroller.listener.names=CONTROLLER\n"
        f"listeners=PLAINTEXT://{address},CONTROLLER://{controller}\ncontroller.quorum.voters=1@{controller}\n"
    )
    java = ["java", *JVM, "-cp", f"{jars}/*"]
    formatting = ["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(properties)]
    subprocess.run([*java, *formatting], check=True, capture_output=True)
    return Server(APACHE, directory, address, [*java, "kafka.Kafka", str(properties)])


@contextlib.contextmanager
def limited(servers: list[Server]) -> Iterator[None]:
    """Limits the reads of each of the servers with a control group of version 1, which needs root."""
    root, number = Path("/sys/fs/cgroup/blkio"), (device_of(servers[0].directory) / "dev").read_text().strip()
    with contextlib.ExitStack() as stack:
        for server in servers:
            group = root / f"thetis-bench-{server.process.pid}"
            group.mkdir()
            stack.callback(group.rmdir)
            (group / "blkio.throttle.read_iops_device").write_text(f"{number} {REQUESTS_PER_S}")
            (group / "blkio.throttle.read_bps_device").write_text(f"{number} {BYTES_PER_S}")
            (group / "cgroup.procs").write_text(str(server.process.pid))
            stack.callback((root / "cgroup.procs").write_text, str(server.process.pid))
        yield


class Run:
    """One size and one number of partitions."""

    def __init__(self, options: argparse.Namespace, gigabytes: float, partitions: int) -> None:
        self.options, self.partitions = options, partitions
        self.batches = int(gigabytes * 1e9 / partitions / BATCH_BYTES)
        self.bytes = self.batches * partitions * BATCH_BYTES
        self.middle_ms: dict[str, int] = {}
        self.next_partition = 0

    def fill(self, server: Server) -> None:
        server.create(TOPIC, self.partitions)
        client, before = Client(server.address, TOPIC), server.counters()
        client.fill(self.partitions, self.batches // 2)
        self.middle_ms[server.name] = now_ms()
        client.fill(self.partitions, self.batches - self.batches // 2)
        os.sync()
        cost = server.since(before)
        print(f"{server.name}: filled in {cost.seconds:.0f} s; {cost.written_bytes / self.bytes:.2f} written per byte")

    def idle(self, servers: list[Server]) -> None:
        for server in servers:
            server.evict()
        before = [server.counters() for server in servers]
        time.sleep(self.options.idle)
        for server, cost in zip(servers, list(map(Server.since, servers, before)), strict=True):
            read, share = cost.read_bytes / 1e6 * 60 / cost.seconds, 100 * cost.cpu_s / cost.seconds
            print(f"{server.name}: idle, {read:.2f} MB read a minute, {share:.2f} % of a core")

    def others(self, count: int) -> list[int]:
        """Partitions that were not read last: the servers' own caches must not help."""
        self.next_partition += count
        return [it % self.partitions for it in range(self.next_partition - count, self.next_partition)]

    def compare(self, title: str, servers: list[Server], rounds: int, work: Callable[[Server], list[float]]) -> None:
        """Prints the medians of `work`, in which the servers take turns."""
        found: dict[str, list[list[float]]] = {server.name: [] for server in servers}
        for server in servers * rounds:
            server.evict()
            found[server.name].append(work(server))
        for name, figures in found.items():
            medians = "".join(f"{statistics.median(it):10.2f}" for it in zip(*figures, strict=True))
            print(f"  {title:<22}{name:<14}{medians}")

    def replay(self, count: int, server: Server) -> list[float]:
        client, before = Client(server.address, TOPIC), server.counters()
        got = client.replay(self.others(count), self.batches, self.options.seconds)
        cost = server.since(before)
        request_kib = cost.read_bytes / max(cost.read_requests, 1) / 1024
        return [cost.read_bytes / got, request_kib, got / 1e6 / cost.seconds, cost.cpu_s / got * 1e9]

    def replays(self, servers: list[Server]) -> None:
        print(f"  {'replay':<36}{'read/byte':>10}{'KiB/req':>10}{'MB/s':>10}{'CPU s/GB':>10}")
        shares = {"one": 1, "a tenth": self.partitions // 10, "all": self.partitions}
        for share, count in shares.items():
            self.compare(share, servers, self.options.rounds, partial(self.replay, count))
        if self.options.limit:
            with limited(servers):
                for share, count in shares.items():
                    self.compare(f"{share}, limited", servers, 1, partial(self.replay, count))

    def look_up(self, server: Server) -> list[float]:
        client, before = Client(server.address, TOPIC), server.counters()
        (offset,) = client.offsets_at(self.others(1), self.middle_ms[server.name])
        if abs(offset - self.batches // 2) > self.batches // 10:
            raise RuntimeError(f"{server.name} has found offset {offset} in the middle of {self.batches}")
        cost = server.since(before)
        return [cost.seconds * 1000, cost.read_bytes / 1024]

    def producers_beside_regrouping(self, ours: Server) -> None:
        """Each restart ends the regrouping, so the next round finds the same work."""
        ours.create(LIVE_TOPIC, 1)
        found: dict[bool, list[float]] = {False: [], True: []}
        for regroups in [False, True] * self.options.rounds:
            ours.restart(self.partitions, *(AT_ONCE if regroups else NOT_YET))
            if regroups:
                wait_for("it regroups", lambda: any(ours.directory.rglob("*.regrouped.prepare")))
            waits = Client(ours.address, LIVE_TOPIC).waits(SEND_EVERY_S, self.options.seconds)
            found[regroups].append(1000 * statistics.quantiles(waits, n=100)[-1])
        calm, busy = (", ".join(f"{it:.2f}" for it in sorted(rounds)) for rounds in found.values())
        print(f"{OURS}: p99 of a producer in ms: {calm}; while regrouping: {busy}")

    def regroup(self, ours: Server) -> None:
        ours.restart(self.partitions, *AT_ONCE, "--journal-regroup-rate=4GiB")
        before, last_written = ours.counters(), [-1.0]

        def has_ended() -> bool:
            time.sleep(3)
            last_written.append(ours.since(before).written_bytes)
            return ours.metric("regrouped_bytes") > 0 and last_written[-1] == last_written[-2]

        wait_for("all is regrouped", has_ended, PATIENCE_S)
        cost, left = ours.since(before), ours.metric("regroup_due_bytes")
        print(
            f"{ours.name}: regrouped in {cost.seconds:.0f} s with {cost.cpu_s / self.bytes * 1e9:.1f} CPU s/GB; "
            f"{cost.written_bytes / self.bytes:.2f} written per byte; {left / 1e6:.0f} MB wait for more"
        )

    def play(self, servers: list[Server]) -> None:
        ours = [it for it in servers if it.name != APACHE]
        for server in servers:
            self.fill(server)
        self.idle(servers)
        print("before regrouping")
        self.replays(ours)
        self.producers_beside_regrouping(ours[0])
        for server in ours:
            self.regroup(server)
            server.restart(self.partitions)
        print("after regrouping")
        self.replays(servers)
        print(f"  {'':<36}{'ms':>10}{'KiB read':>10}")
        self.compare("lookup by time", servers, 3 * self.options.rounds, self.look_up)
        self.compare("restart", servers, 1, lambda it: [1000 * it.restart(self.partitions), it.counters()[2] / 1024])


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask bench aged", description=__doc__)
    parser.add_argument("--server", type=Path, required=True, help="a program that is already built")
    parser.add_argument("--before", type=Path, metavar="BINARY", help="another build to compare with")
    parser.add_argument("--jars", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--gigabytes", type=float, nargs="+", default=[2, 20], help="what each server stores")
    parser.add_argument("--partitions", type=int, nargs="+", default=[200, 2000])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="after which a replay ends")
    parser.add_argument("--idle", type=float, default=60, help="seconds without a client")
    parser.add_argument("--limit", action="store_true", help="also replay at 3 000 requests and 125 MB a second")
    parser.add_argument("--alone", action="store_true", help="without Apache Kafka")
    parser.add_argument("--directory", type=Path, help="where the servers keep their data")
    options = parser.parse_args()
    if options.limit and not os.access("/sys/fs/cgroup/blkio", os.W_OK):
        parser.error("--limit needs root, and the controller blkio of control groups version 1")
    for gigabytes in options.gigabytes:
        for partitions in options.partitions:
            print(f"\n{gigabytes:g} GB in {partitions} partitions")
            with contextlib.ExitStack() as stack:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
                device_of(directory)
                servers = [start_ours(directory / OURS, options.server)]
                stack.callback(servers[0].kill)
                if options.before:
                    servers.append(start_ours(directory / "before", options.before))
                    stack.callback(servers[-1].kill)
                if not options.alone:
                    servers.append(start_apache(directory / APACHE, options.jars))
                    stack.callback(servers[-1].kill)
                Run(options, gigabytes, partitions).play(servers)


if __name__ == "__main__":
    main()
