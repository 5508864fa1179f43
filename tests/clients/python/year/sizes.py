"""Measures what must level off, and compares the last quarter with the second."""

import contextlib
import json
import math
import os
import re
import signal
import time
from collections import Counter, defaultdict
from pathlib import Path
from statistics import mean, median

GROWTH_MAX = 1.1
# A replaced node and its shard leave one key or file of each of these kinds.
OF_A_RETIRED_SHARD = re.compile(
    r"cluster/(term|shard|heir)/\*|shard/\*/(store/.*|object-log/(store|run/\*)|kafka/leader-epochs)"
    r"|checksums/\*|\*(/store.tht|/~unfinished|/owner|/owner/\*.tht)?"
)
KEY_BYTES_MAX = 600
# A shard lists its last 1 000 terms, and a year does not fill that list.
TERM_LIST_BYTES = 4000
# The bitmap of deleted logs gets a key for 4 096 log numbers, and each opening of a shard skips up to 64.
BITMAP_KEYS_PER_QUARTER = 2
# After a burst, redb shrinks its file only while half of it is free. The content is measured as keys and bytes.
METADATA_FILE_SLACK_KIB = 512


def of_process(node, file, field):
    return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{node.process.pid}/{file}").read_text())[1])


def files(root):
    """The number of files and folders, and their KiB, by folder and extension."""
    counts, sizes = Counter(), Counter()
    for folder, folders, names in os.walk(root):
        for path in (Path(folder, it) for it in folders + names):
            place = path.relative_to(root)
            kind = re.sub(r"(?:[^/.]*\d[^/]*?|[a-f]{16})(?=/|\.[a-z]+$|$)", "*", str(place))
            with contextlib.suppress(FileNotFoundError):
                if path.name in names:
                    sizes[kind] += math.ceil(path.stat().st_size / 1024)
                counts[kind] += 1
    return counts, sizes


def metadata(node):
    """The number of keys, and their bytes, by kind. e2e/year.rs counts them in a copy."""
    node.process.send_signal(signal.SIGSTOP)
    os.waitpid(node.process.pid, os.WUNTRACED)
    copy = (node.data / "meta.redb").read_bytes()
    node.process.send_signal(signal.SIGCONT)
    (node.sites.directory / "meta.redb").write_bytes(copy)
    print(f"count {node.sites.directory}\n", end="")
    kinds = json.loads(input())
    return ({kind: it[column] for kind, it in kinds.items()} for column in range(2))


class Sizes:
    def __init__(self, sites):
        self.sites, self.quarter = sites, 0
        # For each size and quarter, the samples. A sample has the parts of the size by name.
        self.samples = defaultdict(lambda: [[], [], [], []])

    def add(self, name, parts):
        self.samples[name][self.quarter].append(parts if isinstance(parts, dict) else {"": parts})
        with open("sizes.jsonl", "a") as file:
            print(json.dumps([self.sites.day, name, parts]), file=file)

    def measure(self):
        """Looks at the nodes that run all year, because a restart would hide a leak."""
        for node in [self.sites.one, self.sites.west]:
            metrics = node.request("GET", "/metrics")[1]
            kept = re.findall(r'^thetis_kept_memory_bytes\{purpose="(.*)"\} (\d+)', metrics, re.MULTILINE)
            found = {
                "memory, KiB": of_process(node, "status", "RssAnon"),
                "memory kept for clients, bytes": {purpose: int(it) for purpose, it in kept},
                "shards": len(node.api("GET", "cluster")["shards"]),
                "threads": of_process(node, "status", "Threads"),
                "open files and sockets": len(os.listdir(f"/proc/{node.process.pid}/fd")),
                "lines of metrics": metrics.count("\n"),
            }
            found["metadata, keys"], found["metadata, bytes"] = metadata(node)
            found["disk, files"], found["disk, KiB"] = files(node.data)
            found["bucket, files"], found["bucket, KiB"] = files(self.sites.directory / "buckets" / node.site)
            for name, parts in found.items():
                self.add(f"{node.site}: {name}", parts)

    def measure_start(self, node):
        """The work of a start, which depends less on other programs than its duration does."""
        # As clock_getcpuclockid(3), which Python lacks.
        self.add("restart: CPU, ms", time.clock_gettime(~node.process.pid << 3 | 2) * 1000)
        self.add("restart: read, KiB", of_process(node, "io", "rchar") / 1024)

    def allowance(self, name, part):
        """What a part may gain by design. Its total has no allowance."""
        if name.endswith("disk, KiB") and part == "meta.redb":
            return METADATA_FILE_SLACK_KIB
        is_bytes = name.endswith("metadata, bytes")
        if is_bytes and part.endswith("kafka/leader-epochs"):
            return TERM_LIST_BYTES
        if name.startswith("east: metadata") and part.endswith("object-log/gone/*"):
            return BITMAP_KEYS_PER_QUARTER * (KEY_BYTES_MAX if is_bytes else 1)
        if name.startswith(("east: metadata", "east: bucket")) and OF_A_RETIRED_SHARD.fullmatch(part):
            return KEY_BYTES_MAX if is_bytes else 1
        return 0

    def report(self):
        """Prints the table, and returns the names of what has grown."""
        grown = []

        def row(label, figures, has_grown):
            ratio = f"{figures[3] / figures[1]:.2f}" if figures[1] else "-"
            print(f"{label:60}{''.join(f'{it:12.1f}' for it in figures)}{ratio:>7}{'  GROWS' if has_grown else ''}")

        print(f"{'quarter':60}{1:12}{2:12}{3:12}{4:12}{'4 / 2':>7}")
        for name, quarters in sorted(self.samples.items()):
            average = median if name.startswith("restart") else mean
            totals = [average(sum(it.values()) for it in samples) for samples in quarters]
            # Other programs can double the CPU time of a start, but never lower it.
            last = min(it[""] for it in quarters[3]) if "CPU" in name else totals[3]
            # A size can fall for a quarter, as when clients happen to use other nodes.
            row(name, totals, has_grown := last > GROWTH_MAX * max(totals[:2]))
            grown += [name] * has_grown
            for part in sorted({part for samples in quarters for it in samples for part in it if part}):
                values = [[it.get(part, 0) for it in samples] for samples in quarters]
                # The mean of a small part is mostly chance, but a leak must not hide in a large total.
                has_grown = min(values[3]) > GROWTH_MAX * max(values[1]) + self.allowance(name, part)
                row(f"    {part}", list(map(mean, values)), has_grown)
                grown += [f"{name}: {part}"] * has_grown
        return grown
