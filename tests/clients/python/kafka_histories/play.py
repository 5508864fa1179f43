"""Plays histories on both servers, step by step, and compares the outcomes."""

import itertools
import os
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from .client import Call, Client, Outcome, Stuck
from .differences import INTENDED, Difference, Intended
from .history import History, Step, show
from .producers import LONG_TIMEOUT_MS, await_timeouts
from .topics import Delete
from .wire import Server

# Histories that advance at a time, and so share their waits for timeouts, compaction and retention.
THREADS = 50
# Histories that share their restarts; their topics are deleted afterwards. One that differs and was disturbed is played
# again among fewer others. Its last play counts in any case.
ROUND_SIZES = (50, 20, 5, 1)
# Of a transaction that is meant to time out, in the first play. It doubles with each further one.
SHORT_TIMEOUT_MS = 2_000

# Wraps the requests to Thetis.
Layer = Callable[[Call], Call]

_serial = itertools.count()


@dataclass(frozen=True)
class Servers:
    apache: Server
    thetis: Server
    # Restarts Thetis, or fails it over, in front of the phase with this number. Before phase 0 all nodes run.
    prepare: Callable[[int], None]


class Play:
    """One history on both servers. It ends at the first difference that is not intended."""

    def __init__(self, servers: Servers, history: History, layer: Layer | None, attempt: int) -> None:
        self.history = history
        prefix = f"h{os.getpid()}-{next(_serial)}"
        began_ms = time.time_ns() // 1_000_000
        timeout_ms = SHORT_TIMEOUT_MS << attempt
        self.apache = Client(servers.apache, servers.apache.call, prefix, began_ms, timeout_ms)
        call = layer(servers.thetis.call) if layer else servers.thetis.call
        self.thetis = Client(servers.thetis, call, prefix, began_ms, timeout_ms)
        # Phase, step and Apache Kafka's outcome.
        self.played: list[tuple[int, Step, Outcome]] = []
        self.intended: list[Intended] = []
        self.differences: list[Difference] = []

    @property
    def is_over(self) -> bool:
        return bool(self.differences) or any(it.diverges for it in self.intended)

    @property
    def disturbance(self) -> str | None:
        return self.apache.disturbance or self.thetis.disturbance

    def advance(self, phase: int) -> None:
        self.apache.phase = self.thetis.phase = phase
        self.thetis.routes.clear()
        for step in self.history[phase] if phase < len(self.history) else ():
            if self.is_over:
                return
            apache = _outcome(self.apache, step)
            thetis = _outcome(self.thetis, step)
            self.played.append((phase, step, apache))
            self._compare(step, apache, thetis)
            if time.time_ns() // 1_000_000 - self.apache.began_ms >= LONG_TIMEOUT_MS:
                self.apache.disturbance = "the play took as long as the timeout of its transactions"

    def _compare(self, step: Step, apache: Outcome, thetis: Outcome) -> None:
        names = ["stuck"] if "stuck" in apache | thetis else apache | thetis
        for name in names:
            if name == "stuck" or apache.get(name) != thetis.get(name):
                difference = Difference(step, name, apache, thetis, self.apache)
                intended = next((it for it in INTENDED if it.matches(difference)), None)
                if intended is None:
                    self.differences.append(difference)
                    continue
                self.intended.append(intended)
                if intended.diverges:
                    return

    def clean_up(self) -> None:
        for client in (self.apache, self.thetis):
            for group in client.groups.values():
                for member in group.members.values():
                    if member.joining:
                        member.joining.close()
            for topic in client.topics:
                Delete(topic).send(client)

    def signature(self) -> str | None:
        """What is the same in plays that show the same fault."""
        if not self.differences:
            return None
        first = self.differences[0]
        words = [it for it in first.values if isinstance(it, str) and "\n" not in it]
        return " ".join([type(first.step).__name__, first.kind, *words])

    def report(self) -> str:
        """The steps with Apache Kafka's outcomes, and what differs in the last one."""
        lines = []
        last_phase = 0
        for phase, step, outcome in self.played:
            lines += ["  -- Thetis is restarted, or loses a node"] * (phase - last_phase)
            last_phase = phase
            brief = [f"{name}={it}" for name, it in outcome.items() if isinstance(it, int | str)]
            lines.append(f"  {show(step)}  {' '.join(brief)}"[:240])
        for difference in self.differences:
            apache, thetis = difference.values
            lines += [f"  {difference.name}:", f"    Apache Kafka: {apache}", f"    Thetis:       {thetis}"]
        if self.disturbance:
            lines.append(f"  Timing may matter: {self.disturbance}")
        return "\n".join(lines)


def _outcome(client: Client, step: Step) -> Outcome:
    try:
        await_timeouts(client)
        return step.run(client)
    except Stuck as stuck:
        return {"stuck": f"waits in vain for {stuck}"}
    except OSError as error:
        client.disturbance = f"a request that cannot be repeated failed: {error}"
        return {"stuck": "a request failed"}
    except AttributeError, LookupError, TypeError:
        # A response that no client expects. The report has to name the seed all the same.
        return {"stuck": traceback.format_exc()}


def play_all(servers: Servers, histories: list[History], layers: list[Layer | None] | None = None) -> list[Play]:
    """The play that counts of each history."""
    layers = layers or [None] * len(histories)
    plays = {}
    waiting = list(range(len(histories)))
    for attempt, size in enumerate(ROUND_SIZES):
        for begin in range(0, len(waiting), size):
            numbers = waiting[begin : begin + size]
            plays |= {it: Play(servers, histories[it], layers[it], attempt) for it in numbers}
            _play_round(servers, [plays[it] for it in numbers])
        waiting = [it for it in waiting if plays[it].differences and plays[it].disturbance]
    return list(plays.values())


def _play_round(servers: Servers, plays: list[Play]) -> None:
    with ThreadPoolExecutor(THREADS) as threads:
        for phase in range(max(len(it.history) for it in plays)):
            if all(it.is_over for it in plays):
                break
            servers.prepare(phase)
            list(threads.map(Play.advance, plays, itertools.repeat(phase)))
        list(threads.map(Play.clean_up, plays))


def shrink(servers: Servers, play: Play) -> Play:
    """A play of fewer steps with the same difference. The candidates of one attempt share a round."""
    steps = [(phase, step) for phase, step, _ in play.played]
    for size in (8, 3, 1):
        # The last step shows the difference.
        chunks = [set(range(at, min(at + size, len(steps) - 1))) for at in range(0, len(steps) - 1, size)]
        removable = [it for it, _ in _still_differing(servers, play, steps, chunks)]
        # Chunks that can go alone may not be able to go together.
        unions = list(itertools.accumulate(removable, set.union))
        if found := _still_differing(servers, play, steps, unions):
            play = found[-1][1]
            steps = [(phase, step) for phase, step, _ in play.played]
    return play


def _still_differing(
    servers: Servers, play: Play, steps: list[tuple[int, Step]], removals: list[set[int]]
) -> list[tuple[set[int], Play]]:
    histories = []
    for removal in removals:
        kept = [it for number, it in enumerate(steps) if number not in removal]
        phases = range(steps[-1][0] + 1)
        histories.append(tuple(tuple(step for of, step in kept if of == phase) for phase in phases))
    plays = play_all(servers, histories)
    return [(removal, it) for removal, it in zip(removals, plays, strict=True) if it.signature() == play.signature()]
