"""What all histories have: phases, a transcript, and the ways in which they fail. Runs many of them side by side."""

import random
import time
import traceback
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor, as_completed
from queue import Empty
from typing import ClassVar

from history_run import Options, say_working
from pulsar_wire import PATIENCE_S, Refused

# The servers are restarted between the phases of a history.
PHASES = 3
STEPS_PER_PHASE = range(5, 15)
# Histories that share their restarts, and how many of them take a step at the same time.
WAVE = 250
THREADS = 16
# How often a history is begun before its interruptions count as a failure.
ATTEMPTS = 4
FAILURES_SHOWN = 10
POLL_S_MAX = 0.5

# Messages are old or fresh, and every limit of age lies between the two. So no comparison depends on speed.
DAY_S = 86_400
OLD_S, LIMIT_S, FRESH_S = 30 * DAY_S, DAY_S, 600
STARTED_S = int(time.time())


class Difference(Exception):
    """The server did something that the judge does not allow."""


class Interrupted(Exception):
    """A partition moved in the middle of a step, whose outcome is unknown. The history has to begin again."""


def eventually[T](what: str, ask: Callable[[], T | None]) -> T:
    """Polls until `ask` gives something other than None or False."""
    deadline, pause_s = time.monotonic() + PATIENCE_S, 0.01
    while (answer := ask()) is None or answer is False:
        if time.monotonic() > deadline:
            raise Difference(f"waited {PATIENCE_S} s in vain until {what}")
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_S_MAX)
    return answer


def listed(items: Iterable[object]) -> str:
    return "[" + " ".join(map(str, items)) + "]"


class History:
    """Each choice comes from the seed and from what has been observed, so servers that agree get the same steps."""

    # The names of the methods that are steps, with their weights. A history uses all of the first and some of the others.
    USUAL_STEPS: ClassVar[dict[str, int]]
    OTHER_STEPS: ClassVar[dict[str, int]]

    def __init__(self, seed: int, without: Iterable[str] = ()):
        self.seed, self.dice = seed, random.Random(seed)
        self.lines: list[str] = []
        self.failure: Exception | None = None
        chosen = {name: weight for name, weight in self.OTHER_STEPS.items() if self.once_in(3)}
        self.steps = {name: weight for name, weight in (self.USUAL_STEPS | chosen).items() if name not in without}
        self.old_messages = self.dice.randrange(20)

    def once_in(self, times: int) -> bool:
        return self.dice.randrange(times) == 0

    def some[T](self, items: list[T]) -> list[T]:
        """At least one of the items, in their order."""
        return [it for it in items if self.once_in(2)] or [self.dice.choice(items)]

    def time_ms(self, number: int) -> int:
        """The time of the message with this number."""
        return (STARTED_S - (OLD_S if number < self.old_messages else FRESH_S)) * 1000 + 10 * number

    def note(self, line: str) -> None:
        self.lines.append(line)

    def begin(self) -> None:
        raise NotImplementedError

    def resume(self) -> None:
        """Goes on after a restart."""
        raise NotImplementedError

    def finish(self) -> None:
        """Looks at everything once more."""
        raise NotImplementedError

    def release(self) -> None:
        """Closes the connections, and frees the server of the topic unless the history has failed."""
        raise NotImplementedError

    def run(self, phase: int) -> None:
        if self.failure:
            return
        try:
            self.resume() if phase else self.begin()
            for _ in range(self.dice.choice(STEPS_PER_PHASE)):
                getattr(self, self.dice.choices(list(self.steps), list(self.steps.values()))[0])()
            if phase == PHASES - 1:
                self.finish()
        except (Difference, Interrupted) as failure:
            self.failure = failure
        except Refused as refused:
            self.failure = Difference(f"a command was refused with error {refused}")
        except Empty:
            self.failure = Difference(f"waited {PATIENCE_S} s in vain for a message or a response")
        except OSError as error:
            self.failure = Interrupted(repr(error))
        except Exception:  # noqa: BLE001
            # Such as a response that cannot be decoded. The seed is what matters, and the other histories go on.
            self.failure = Difference(traceback.format_exc(limit=-3))
        if self.failure or phase == PHASES - 1:
            self.release()


def run_together(histories: list[History], prepare: Callable[[int], None] = lambda _: None) -> None:
    with ThreadPoolExecutor(THREADS) as pool:
        for phase in range(PHASES):
            if all(it.failure for it in histories):
                return
            prepare(phase)
            for _ in as_completed([pool.submit(it.run, phase) for it in histories]):
                say_working()


def run_all(options: Options, run_wave: Callable[[list[int]], list[History]]) -> list[History]:
    """The last attempt of each history. Only in a cluster may an interrupted one begin again."""
    last: dict[int, History] = {}
    seeds = options.seeds
    for _ in range(ATTEMPTS if options.nodes > 1 else 1):
        for start in range(0, len(seeds), WAVE):
            last |= {it.seed: it for it in run_wave(seeds[start : start + WAVE])}
        seeds = [seed for seed in seeds if isinstance(last[seed].failure, Interrupted)]
        for seed in seeds:
            print(f"seed {seed} was interrupted: {last[seed].failure}")
    return list(last.values())


def report(options: Options, histories: list[History], missed: list[str]) -> bool:
    """Prints the shortest failures and the planted faults that were `missed`. True if there are none."""
    failed = sorted((it for it in histories if it.failure), key=lambda it: len(it.lines))
    for history in failed[:FAILURES_SHOWN]:
        print(f"\nseed {history.seed}:", *history.lines, f"FAILED: {history.failure}", sep="\n  ")
        print(f"  {options.to_repeat(history.seed)}")
    for history in failed[FAILURES_SHOWN:]:
        print(f"seed {history.seed}: {' '.join(str(history.failure).split()):.300}")
    for fault in missed:
        print(f"no history has found the planted fault: {fault}")
    lines = sum(len(it.lines) for it in histories)
    print(f"{len(histories)} histories with {lines} steps, {len(failed)} failed")
    return not failed and not missed
