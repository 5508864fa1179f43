"""The oracle of health, with the rules of e2e/random_faults/health.rs: no false alarm, and no stall without a fault."""

import contextlib
import threading
import time
from collections import Counter

from .sites import Unavailable

SILENCE_MAX_S = 30
OF_A_RESTART = {
    "node_unavailable",
    "metadata_unavailable",
    "shard_unserved",
    "shard_without_quorum",
    "shard_underreplicated",
}
OF_A_STALL = {"appends_waiting", "disk_hanging", "disk_full", "storage_stopped", "node_unfit"}


def is_of_a_departure(node, fault):
    """A link rightly reports a visitor's topic from its deletion at the source until that of its copy."""
    if fault["code"] != "link_degraded":
        return False
    # Only this route has the whole messages.
    messages = [it["message"] for it in node.api("GET", "health")["problems"] if it["code"] == fault["code"]]
    return all("visitor-" in it and "the source has no such topic any more" in it for it in messages)


class Oracle:
    def __init__(self, sites):
        self.sites, self.codes, self.failures = sites, Counter(), {}
        self.expected, self.writing_since = set(), None
        threading.Thread(target=self.watch, daemon=True).start()

    @contextlib.contextmanager
    def expecting(self, *codes):
        self.expected = set(codes)
        yield
        self.sites.await_whole()
        self.expected = set()

    @contextlib.contextmanager
    def writing(self):
        self.writing_since = time.monotonic()
        yield
        self.writing_since = None

    def fail(self, kind, why):
        """The year goes on, so that its sizes are known too."""
        if kind not in self.failures:
            self.failures[kind] = f"day {self.sites.day}: {why}"
            print(f"{self.failures[kind]}\n", end="")

    def faults(self, node):
        before = self.expected
        try:
            faults = [it for it in node.problems() if it["severity"] != "warning"]
            faults = [it for it in faults if not is_of_a_departure(node, it)]
        except Unavailable:
            return set()
        for fault in faults:
            # The clocks may step in the middle of a comparison.
            if fault["code"] not in before | self.expected | {"clock_wrong"}:
                self.fail(fault["code"], f"a false alarm on node {node.name}: {fault}")
        return {it["code"] for it in faults}

    def watch(self):
        explained_at = time.monotonic()
        while True:
            codes = set().union(*map(self.faults, self.sites.nodes))
            self.codes.update(codes)
            now = time.monotonic()
            if codes & (OF_A_RESTART | OF_A_STALL):
                explained_at = now
            if now - max(explained_at, self.writing_since or now) > SILENCE_MAX_S:
                self.fail("stall", f"producers have waited {SILENCE_MAX_S} s, and no node has reported a fault")
            time.sleep(2)
