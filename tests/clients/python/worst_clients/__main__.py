"""Sends the worst that each limit allows, and what is just past it, while another client makes small requests.

Each module of `cases` has the cases of one protocol: functions whose names begin with `case_`. A case gets a fresh node
with logins, and raises if the node accepts what it should refuse, or refuses what it should accept. It also fails if the
node dies, passes its cap, or does not start again. Latency is only reported. The cases of the modules in TOLD tell the
node of its cap; the others show that each limit holds by itself.
"""

import argparse
import dataclasses
import importlib
import pkgutil
import resource
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import cases
from bystander import Bystander
from node import MEMORY_MIB_MAX, Node, Setup
from web import await_tables

Case = Callable[[Node], None]
PREFIX = "case_"
TOLD = ("together.", "decoding.", "routes.")


def all_cases() -> dict[str, Case]:
    # For the stand-ins of other tests.
    sys.path.append(str(Path(__file__).resolve().parents[1]))
    found = {}
    for module in pkgutil.iter_modules(cases.__path__):
        for name, case in vars(importlib.import_module(f"cases.{module.name}")).items():
            if name.startswith(PREFIX):
                found[f"{module.name}.{name.removeprefix(PREFIX)}"] = case
    return found


def run(name: str, case: Case, setup: Setup) -> bool:
    """Prints the line of one case, and returns whether it passed."""
    faults = []
    with Node(setup) as node:
        bystander = Bystander(node.address("kafka"))
        began = time.monotonic()
        try:
            case(node)
        except Exception:  # noqa: BLE001 - the other cases still run
            faults += [traceback.format_exc(limit=-3), f"the log ends with:\n{node.log()[-1000:]}"]
        seconds = time.monotonic() - began
        waits = bystander.finish()
        if waits.fault:
            faults.append(f"the other client failed: {waits.fault}")
        if node.is_running():
            try:
                node.restart()
                await_tables(node)
            except (OSError, RuntimeError, AssertionError) as error:
                faults.append(f"after a restart: {error!r}")
        if node.peak_mib() >= node.memory_mib:
            faults.append(f"the node passed {node.memory_mib} MiB")
        elif not node.is_running():
            faults.append(f"the node died:\n{node.log()[-2000:]}")
        figures = f"{node.peak_mib():>8} {waits.p99_ms:>8.1f} {waits.longest_ms:>8.1f} {waits.count:>8} {seconds:>8.1f}"
    print(f"{name:<52} {figures}  {'FAILED' if faults else 'ok'}", *faults, sep="\n")
    return not faults


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--listener", action="append", required=True, metavar="NAME=ADDRESS")
    parser.add_argument("--cases", default="", help="words in the names of cases, separated by commas")
    parser.add_argument("--memory-mib", type=int, default=MEMORY_MIB_MAX, help="the cap of a node that is told of it")
    arguments = parser.parse_args()
    setup = Setup(arguments.binary, dict(it.split("=") for it in arguments.listener))
    told = dataclasses.replace(setup, told_mib=arguments.memory_mib)
    words = arguments.cases.split(",")
    chosen = {name: case for name, case in all_cases().items() if any(word in name for word in words)}
    if not chosen:
        parser.error(f"no case has one of {words} in its name")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    print(f"{'case':<52} {'peak MiB':>8} {'p99 ms':>8} {'max ms':>8} {'requests':>8} {'seconds':>8}")
    passed = [run(name, case, told if name.startswith(TOLD) else setup) for name, case in chosen.items()]
    print(f"{sum(passed)} of {len(passed)} cases passed")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
