"""Plays random histories on Apache Kafka and on Thetis, and compares what clients observe.

docs/conformance/kafka-histories.md describes the method.
"""

import threading
import time
from collections import Counter, defaultdict

from history_run import Options, say, say_working

from .faults import FAULTS, TOUR
from .history import generate
from .play import Play, Servers, play_all, shrink
from .wire import Server

WORKING_SECONDS = 30
# Histories after which their differences are printed.
REPORT_EVERY = 100
BROKER_LOGGER_RESOURCE = 8


def show_work() -> None:
    while True:
        time.sleep(WORKING_SECONDS)
        say_working()


def silence(apache: Server) -> None:
    """Apache Kafka logs dozens of lines for each topic and segment, which nobody reads."""
    configs = [{"name": "root", "config_operation": 0, "value": "ERROR"}]
    resource = {"resource_type": BROKER_LOGGER_RESOURCE, "resource_name": "1", "configs": configs}
    apache.call(apache.addresses[0], "IncrementalAlterConfigs", 1, {"resources": [resource]})


def connect(options: Options) -> Servers:
    thetis = Server([it.kafka for it in options.thetis.nodes], is_apache=False)

    def prepare(phase: int) -> None:
        options.thetis.prepare(phase)
        thetis.restarted([it.kafka for it in options.thetis.nodes])

    return Servers(Server([options.apache.nodes[0].kafka], is_apache=True), thetis, prepare)


def report_differences(plays: dict[int, Play], options: Options) -> None:
    """Prints the shortest history for each kind of difference."""
    kinds = defaultdict(list)
    for seed, play in sorted(plays.items(), key=lambda it: len(it[1].played)):
        if play.differences:
            kinds[play.signature()].append(seed)
    for signature, seeds in kinds.items():
        say(f"\nDIFFERENT in {len(seeds)} histories: {signature}\nseeds: {seeds[:20]}\n{plays[seeds[0]].report()}")
        say(options.to_repeat(seeds[0]))


def play_seeds(servers: Servers, options: Options) -> dict[int, Play]:
    seeds = options.seeds
    plays = {}
    for begin in range(0, len(seeds), REPORT_EVERY):
        some = seeds[begin : begin + REPORT_EVERY]
        played = dict(zip(some, play_all(servers, [generate(seed) for seed in some]), strict=True))
        report_differences(played, options)
        say(f"seeds {some[0]} to {some[-1]}: {summary(list(played.values()))}")
        plays |= played
    return plays


def summary(plays: list[Play]) -> str:
    steps = sum(len(it.played) for it in plays)
    different = sum(bool(it.differences) for it in plays)
    ended = sum(it.is_over for it in plays) - different
    return f"{len(plays)} histories, {steps} steps: {different} differ, {ended} end early at an intended difference"


def report_counts(plays: list[Play]) -> None:
    for reason, count in Counter(it.reason for play in plays for it in set(play.intended)).most_common():
        say(f"intended, in {count} histories: {reason}")
    say(summary(plays))


def find_planted_faults(servers: Servers) -> bool:
    """True if the tour agrees without a fault, and each fault shows in the value that it is meant for."""
    layers = [None, *(fault.layer for fault in FAULTS)]
    sound, *plays = play_all(servers, [TOUR] * len(layers), layers)
    if sound.is_over:
        say(f"DIFFERENT without a planted fault:\n{sound.report()}")
    missed = 0
    for fault, play in zip(FAULTS, plays, strict=True):
        if fault.shows_in not in (it.kind for it in play.differences):
            say(f"NOT FOUND in '{fault.shows_in}': {fault.description}\n{play.report()}")
            missed += 1
    say(f"{len(FAULTS) - missed} of {len(FAULTS)} planted faults are found")
    return not sound.is_over and not missed


def run(options: Options) -> bool:
    threading.Thread(target=show_work, daemon=True).start()
    servers = connect(options)
    say(f"{options.times} histories from seed {options.seed} on")
    silence(servers.apache)
    plays = play_seeds(servers, options)
    report_counts(list(plays.values()))
    if different := [seed for seed, play in plays.items() if play.differences]:
        seed = min(different, key=lambda it: len(plays[it].played))
        say(f"\nshrinking the history of seed {seed}")
        say(shrink(servers, plays[seed]).report())
        return False
    return not options.planted or find_planted_faults(servers)
