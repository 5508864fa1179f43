"""`cargo xtask bench counts`: the instructions, allocations, atomic operations and system calls of a server for one
batch of 1 kB, counted by callgrind. The clients wait until the server is idle before each step, so that the counts
depend little on the machine's load. All servers listen on 127.0.0.1."""

import argparse
import contextlib
import json
import shutil
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

import counts_kafka
import counts_pulsar
from aged_client import Refused
from counts_callgrind import Callgrind, Counts, count_calls, read_counts
from moves import START_PATIENCE_S, accepts, start, wait_for
from object_cluster import NODES, Node

TOPIC = "counts"
PARTITIONS = range(25)
# A round is one batch for each partition.
WARM_UP_ROUNDS, ROUNDS, REPLAY_ROUNDS = 20, 150, 2000
# A journal's first file is small, and its second is mapped. These rounds reach the third, which is typical.
FILL_ROUNDS = 800
FOLLOWER_ATTEMPTS = 3
# In a longer run, timers and heartbeats would distort the counts.
COUNT_S_MAX = 90
# Maintenance would fall into some runs and not into others. Valgrind cannot follow io_uring.
SETTINGS = ["--maintenance-interval=1h", "--journal-io-uring=false", "--node-memory=4GiB", "--journal-file-bytes=16MiB"]

Rows = dict[str, Counts]


class Run:
    """The nodes for one path of one binary."""

    def __init__(self, stack: contextlib.ExitStack, server: Path, home: Path) -> None:
        self.stack, self.server, self.home = stack, server, home
        self.node = Node(home / "counted")

    def command(self, node: Node, *flags: str) -> list[str]:
        listeners = [f"--{it}={node.addresses[it]}" for it in ["kafka", "pulsar", "admin"]]
        return [str(self.server), "serve", f"--data={node.data}", *listeners, *SETTINGS, *flags]

    def start_uncounted(self, stack: contextlib.ExitStack, node: Node, *flags: str) -> None:
        start(stack, ["env", "-i", "-C", self.home, *self.command(node, *flags)], node.data.with_suffix(".log"))

    def start_counted(self, *flags: str, by_thread: bool = False) -> None:
        self.callgrind = Callgrind(self.stack, self.command(self.node, *flags), self.home, by_thread)
        log, process = self.home / "counted.log", self.callgrind.process
        wait_for("the server is ready", lambda: "\nready\n" in log.read_text() or process.poll() is not None)
        if process.poll() is not None:
            raise SystemExit(f"{self.server} did not start:\n{log.read_text()}")

    def count(self, name: str, work: Callable[[], None], rounds: int) -> Counts:
        profile = self.callgrind.profile(work).rename(self.home / f"{name}.callgrind")
        if not count_calls(profile.read_text())["malloc"]:
            raise SystemExit("callgrind saw no call of malloc; use a server that is linked dynamically with glibc")
        return {kind: total / rounds / len(PARTITIONS) for kind, total in read_counts(profile).items()}

    def count_rounds(self, name: str, one_round: Callable[[], object]) -> Counts:
        deadline = time.monotonic() + COUNT_S_MAX

        def repeat(rounds: int) -> None:
            for _ in range(rounds):
                one_round()
                self.callgrind.await_idle()
                if time.monotonic() > deadline:
                    raise SystemExit(f"{name} took over {COUNT_S_MAX} s; use a release build, or a less busy machine")

        self.callgrind.control("instrumentation", "on")
        repeat(WARM_UP_ROUNDS)
        return self.count(name, partial(repeat, ROUNDS), ROUNDS)


def create_topic(node: Node, partitions: int = len(PARTITIONS)) -> list[int]:
    """Returns the partitions that this node leads."""
    address = node.addresses["kafka"]
    wait_for("the server accepts", partial(accepts, address))
    admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
    admin.create_topics([NewTopic(TOPIC, partitions)], request_timeout=START_PATIENCE_S)[TOPIC].result()
    metadata = admin.list_topics(TOPIC, START_PATIENCE_S)
    (broker,) = (it.id for it in metadata.brokers.values() if f"{it.host}:{it.port}" == address)
    return sorted(it.id for it in metadata.topics[TOPIC].partitions.values() if it.leader == broker)


def fill(send: Callable[[], object], rounds: int = FILL_ROUNDS) -> None:
    for _ in range(rounds):
        send()


def difference(whole: Counts, part: Counts) -> Counts:
    return {kind: whole[kind] - part[kind] for kind in whole}


def count_kafka(run: Run) -> Rows:
    run.start_counted()
    create_topic(run.node)
    producer = counts_kafka.Producer(run.node.addresses["kafka"], TOPIC, PARTITIONS)
    fill(producer.send)
    produce = run.count_rounds("kafka-produce", producer.send)
    consumer = counts_kafka.Consumer(run.node.addresses["kafka"], TOPIC, PARTITIONS, producer.end)

    def one_round() -> None:
        consumer.send_fetch()
        run.callgrind.await_idle()
        producer.send()
        run.callgrind.await_idle()
        consumer.receive_until(producer.end)

    both = run.count_rounds("kafka-sum", one_round)
    return {"Kafka produce": produce, "Kafka fetch": difference(both, produce), "Kafka, sum": both}


def count_pulsar(run: Run) -> Rows:
    run.start_counted()
    create_topic(run.node)
    producer = counts_pulsar.Producer(run.node.addresses["pulsar"], TOPIC, PARTITIONS)
    fill(producer.send)
    send = run.count_rounds("pulsar-send", producer.send)
    consumer = counts_pulsar.Consumer(run.node.addresses["pulsar"], TOPIC, PARTITIONS)

    def one_round() -> None:
        sent = producer.send()
        run.callgrind.await_idle()
        consumer.receive_and_acknowledge(sent)

    both = run.count_rounds("pulsar-sum", one_round)
    return {"Pulsar send": send, "Pulsar dispatch and acknowledgement": difference(both, send), "Pulsar, sum": both}


def count_replication(profile: Path) -> Counts:
    """Counts the thread that receives each round. The cluster's heartbeats cost more, and depend on the time taken."""
    for file in profile.parent.glob(f"{profile.name}-*"):
        calls = count_calls(file.read_text())
        if calls["recv"] >= ROUNDS and not calls["epoll_wait"]:
            totals = read_counts(file.rename(profile.with_name("follower.callgrind")))
            return {kind: total / ROUNDS / len(PARTITIONS) for kind, total in totals.items()}
    raise RuntimeError("no thread of the follower has received all rounds outside the event loop")


def count_follower(run: Run) -> Rows:
    leader, other = Node(run.home / "leader"), Node(run.home / "other")
    # Each acknowledgement waits for the counted node, so that it never takes two rounds at once.
    flags = [f"--topic-min-insync-replicas={NODES}", "--cluster-balance=false"]
    run.start_uncounted(run.stack, leader, f"--cluster={leader.addresses['cluster']}", *flags)
    flags.append(f"--join={leader.addresses['cluster']}")
    run.start_uncounted(run.stack, other, f"--cluster={other.addresses['cluster']}", *flags)
    run.start_counted(f"--cluster={run.node.addresses['cluster']}", *flags, by_thread=True)
    nodes = [leader, other, run.node]
    await_whole = partial(wait_for, "each node leads a shard", lambda: all(it.leads_whole_shard() for it in nodes))
    await_whole()
    partitions = create_topic(leader, NODES * len(PARTITIONS))
    if len(partitions) != len(PARTITIONS):
        raise RuntimeError(f"the first node leads {len(partitions)} partitions instead of {len(PARTITIONS)}")
    producer = counts_kafka.Producer(leader.addresses["kafka"], TOPIC, partitions)
    fill(producer.send)
    run.callgrind.control("instrumentation", "on")
    for _ in range(FOLLOWER_ATTEMPTS):
        try:
            fill(producer.send, WARM_UP_ROUNDS)
            return {"Follower": count_replication(run.callgrind.profile(partial(fill, producer.send, ROUNDS)))}
        except Refused:
            # Valgrind has paused the follower until the leader dropped it. Catching up must not be counted.
            await_whole()
            producer.end = max(producer.offsets_at(partitions, -1))
    raise SystemExit(f"the follower fell behind {FOLLOWER_ATTEMPTS} times; try again when the machine is less busy")


def count_replay(run: Run) -> Rows:
    address = run.node.addresses["kafka"]
    with contextlib.ExitStack() as filling:
        run.start_uncounted(filling, run.node)
        create_topic(run.node)
        producer = counts_kafka.Producer(address, TOPIC, PARTITIONS)
        fill(producer.send, REPLAY_ROUNDS)
    # The restart seals the last file, and empties the server's memory.
    run.start_counted()
    # From the device, the work would depend on how far the kernel has read ahead.
    for file in run.node.data.rglob("*"):
        with contextlib.suppress(IsADirectoryError, FileNotFoundError):
            file.read_bytes()
    consumer = counts_kafka.Consumer(address, TOPIC, PARTITIONS, 0)

    def replay() -> None:
        while min(consumer.offsets.values()) < producer.end:
            consumer.send_fetch()
            consumer.receive_batches()
            run.callgrind.await_idle()

    run.callgrind.await_idle()
    run.callgrind.control("instrumentation", "on")
    return {"Replay": run.count("replay", replay, REPLAY_ROUNDS)}


PATHS = {"kafka": count_kafka, "pulsar": count_pulsar, "follower": count_follower, "replay": count_replay}


def measure(server: Path, paths: list[str], keep: Path | None) -> Rows:
    rows: Rows = {}
    for path in paths:
        with tempfile.TemporaryDirectory(prefix="thetis-counts-") as home, contextlib.ExitStack() as stack:
            try:
                rows |= PATHS[path](Run(stack, server.resolve(), Path(home)))
            finally:
                if keep:
                    (keep / path).mkdir(parents=True, exist_ok=True)
                    for file in [*Path(home).glob("*.callgrind"), *Path(home).glob("*.log")]:
                        shutil.copy(file, keep / path)
    return rows


def figure(count: float) -> str:
    return f"{count:,.0f}".replace(",", " ") if count >= 100 else f"{count:.3g}"


def print_table(rows: Rows, before: Rows | None) -> None:
    print("| for one batch of 1 kB | instructions | allocations | atomic operations | system calls |")
    print("|---|--:|--:|--:|--:|")
    for name, counts in rows.items():
        cells = [name]
        for kind, count in counts.items():
            earlier = before[name][kind] if before else 0
            cells.append(figure(count) + (f" ({count / earlier:.2f} of {figure(earlier)})" if earlier else ""))
        print(f"| {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask bench counts", description=__doc__)
    parser.add_argument("--server", type=Path, required=True, metavar="BINARY", help="default: a new release build")
    parser.add_argument("--before", type=Path, metavar="BINARY", help="another build to compare with")
    parser.add_argument("--only", choices=PATHS, action="append", help="count only this path; may be repeated")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep callgrind's profiles and the logs here")
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    options = parser.parse_args()
    if not shutil.which("valgrind"):
        parser.error("valgrind is not installed; on Debian, run `apt-get install valgrind`")
    binaries = {name: binary for name in ["server", "before"] if (binary := getattr(options, name))}
    for binary in binaries.values():
        if not binary.is_file():
            parser.error(f"{binary} is not a file; give the path of a `thetis` program")
    paths = options.only or list(PATHS)
    results = {name: measure(it, paths, options.keep and options.keep / name) for name, it in binaries.items()}
    if options.json:
        print(json.dumps(results, indent=2))
    else:
        print_table(results["server"], results.get("before"))


if __name__ == "__main__":
    main()
