"""What all kinds of `histories.py` share: the options, the servers, and the lines exchanged with tests/e2e/histories.rs."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple


def say(text: str) -> None:
    # One write, because several threads print.
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def say_working() -> None:
    """The test takes a silent program for a hanging one."""
    say("working")


class Node(NamedTuple):
    """The addresses of its listeners; empty for those that it lacks."""

    pulsar: str
    http: str
    kafka: str


class Server:
    """The nodes that run, written as `PULSAR,HTTP,KAFKA` with spaces between them."""

    def __init__(self, addresses: str):
        self.nodes = [Node(*it.split(",")) for it in addresses.split()]

    def node(self, number: int) -> Callable[[], Node]:
        """Where a client goes first."""
        return lambda: self.nodes[number % len(self.nodes)]

    def prepare(self, phase: int) -> None:
        """The test restarts the node, or stops one of three, and names those that run. Before phase 0 all nodes run."""
        say(f"prepare {phase}")
        self.nodes = Server(input()).nodes


@dataclass
class Options:
    """The command line of `histories.py`."""

    kind: str
    thetis: Server
    apache: Server | None
    seed: int
    times: int
    planted: bool
    without: list[str]
    recorded: Path | None
    nodes: int

    @property
    def seeds(self) -> list[int]:
        return list(range(self.seed, self.seed + self.times))

    def to_repeat(self, seed: int) -> str:
        return f"to repeat: cargo xtask experiment histories {self.kind} --seed {seed} --times 1 --nodes {self.nodes}"
