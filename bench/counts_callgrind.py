"""Runs a process under callgrind, and reads what it counted. Knows nothing of Thetis."""

import collections
import contextlib
import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

Counts = dict[str, float]

ALLOCATORS = {"malloc", "calloc", "realloc", "posix_memalign", "aligned_alloc", "memalign"}
PATIENCE_S = 120
POLL_INTERVAL_S = 0.0005
# Callgrind counts an instruction for each byte of a `rep movsb` or `rep stosb`, so libc must use loops instead.
ENVIRONMENT = {"GLIBC_TUNABLES": ":".join(f"glibc.cpu.x86_rep_{it}_threshold={1 << 30}" for it in ["movsb", "stosb"])}
FLAGS = ["--tool=callgrind", "--instr-atstart=no", "--collect-bus=yes", "--collect-systime=yes", "--dump-line=no"]


class Callgrind:
    def __init__(self, stack: contextlib.ExitStack, command: list[str], home: Path, by_thread: bool) -> None:
        self.home, self.dumps = home, 0
        self.pipes = f"--vgdb-prefix={home}/vgdb"
        valgrind = ["valgrind", *FLAGS, self.pipes, f"--callgrind-out-file={home}/profile"]
        valgrind += ["--separate-threads=yes"] if by_thread else []
        with (home / "counted.log").open("w") as log:
            self.process = subprocess.Popen([*valgrind, *command], env=ENVIRONMENT, cwd=home, stdout=log, stderr=log)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def control(self, *words: str) -> None:
        command = ["vgdb", self.pipes, f"--pid={self.process.pid}", *words]
        subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE_S)

    def profile(self, work: Callable[[], None]) -> Path:
        """Returns the file with what the process did during `work`. By thread, it is the prefix of their files."""
        # The command `zero` would not reset the system calls.
        self.dump()
        work()
        return self.dump()

    def dump(self) -> Path:
        self.control("dump")
        self.dumps += 1
        return self.home / f"profile.{self.dumps}"

    def is_idle(self) -> bool:
        try:
            threads = Path(f"/proc/{self.process.pid}/task").iterdir()
            return all((it / "stat").read_bytes().rpartition(b") ")[2].startswith(b"S") for it in threads)
        except FileNotFoundError, ProcessLookupError:
            return False

    def await_idle(self) -> None:
        """Waits until all threads sleep. It checks twice, since a thread can wake one that was already checked."""
        deadline = time.monotonic() + PATIENCE_S
        while not (self.is_idle() and self.is_idle()):
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise ChildProcessError(f"the server has ended, or was busy for {PATIENCE_S} s")
            time.sleep(POLL_INTERVAL_S)


def read_counts(profile: Path) -> Counts:
    text = profile.read_text()
    header = dict(re.findall(r"^(events|totals): (.*)", text, re.MULTILINE))
    # Zeros at the end of the line are omitted.
    totals = collections.defaultdict(
        int, zip(header["events"].split(), map(int, header["totals"].split()), strict=False)
    )
    calls = count_calls(text)
    return {
        "instructions": totals["Ir"],
        "allocations": sum(calls[it] for it in ALLOCATORS),
        "atomic_operations": totals["Ge"],
        # Reading the clock is a system call only under valgrind, which hides the vDSO.
        "system_calls": totals["sysCount"] - calls["clock_gettime"],
    }


def count_calls(profile: str) -> collections.Counter[str]:
    """How often each function was called, without the calls that the allocator makes itself."""
    names: dict[str, str] = {}
    current = {"fn": "", "cfn": ""}
    calls: collections.Counter[str] = collections.Counter()
    for key, number, name in re.findall(r"^(fn|cfn|calls)=\(?(\d+)\)? ?([^'@\n]*)", profile, re.MULTILINE):
        if key != "calls":
            # Only the first mention of a function has its name.
            current[key] = names.setdefault(number, name)
        elif current["fn"] not in ALLOCATORS:
            calls[current["cfn"]] += int(number)
    return calls
