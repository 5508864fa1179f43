"""A node with logins on all listeners and a cap on its memory, and what all cases need of sockets."""

import os
import socket
import struct
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

MEMORY_MIB_MAX = 1024
# What a node believes that is not told of its cap: so much that only the single limits hold.
UNTOLD_MIB = 16 << 10
KIB = 1 << 10
MIB = 1 << 20
USER = "admin"
PASSWORD = "the admin's password"
# For a response. Only a node that hangs gets there.
WAIT_SECONDS = 150
WATCH_SECONDS = 0.02

Address = tuple[str, int]


@dataclass(frozen=True)
class Setup:
    binary: Path
    # Addresses by the flag of the listener: kafka, pulsar, pulsar-http, text, admin, registry.
    listeners: dict[str, str]
    # The cap, if the node is told of it.
    told_mib: int | None = None


class Node:
    """Runs within `with`. It is killed when its RSS passes the cap."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._home = tempfile.TemporaryDirectory(prefix="thetis-worst-")
        # An identity provider that never responds.
        self._provider = socket.create_server(("127.0.0.1", 0))
        self._peak_kib = 0
        self.memory_mib = setup.told_mib or MEMORY_MIB_MAX

    def __enter__(self) -> Self:
        self._start()
        return self

    def restart(self) -> None:
        """Kills it, and starts it on the same data."""
        self.peak_mib()
        self._process.kill()
        self._process.communicate()
        self._start()

    def _start(self) -> None:
        home = Path(self._home.name)
        (home / "admin").touch(0o600)
        (home / "admin").write_text(f"{USER}:{PASSWORD}\n")
        command = [str(self._setup.binary), "serve", f"--data={home / 'data'}"]
        command += [f"--{name}={address}" for name, address in self._setup.listeners.items()]
        command += [f"--access-admin-file={home / 'admin'}", "--access-obey-rules=true"]
        command += [f"--{name}-authenticate=true" for name in ("kafka", "pulsar", "text", "admin")]
        command += [f"--node-memory={self._setup.told_mib or UNTOLD_MIB}MiB"]
        (home / "keys").write_text('{"keys": []}')
        (home / "secret").touch(0o600)
        (home / "secret").write_text("dummy")
        command += [f"--access-token-issuer=http://127.0.0.1:{self._provider.getsockname()[1]}"]
        command += [f"--access-token-keys-file={home / 'keys'}", "--access-token-audience=a"]
        command += [f"--access-console-client-secret-file={home / 'secret'}", "--access-console-client-id=a"]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("THETIS_")}
        with (home / "log").open("a") as log:
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=environment)
        if not any(b"ready" in line for line in self._process.stdout or []):
            raise RuntimeError(f"the node did not start:\n{self.log()}")
        threading.Thread(target=self._watch, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()
        self._provider.close()
        self._home.cleanup()

    def _watch(self) -> None:
        while self.is_running():
            if self.peak_mib() >= self.memory_mib:
                self._process.kill()
            time.sleep(WATCH_SECONDS)

    def address(self, listener: str) -> Address:
        host, port = self._setup.listeners[listener].rsplit(":", 1)
        return host, int(port)

    def connect(self, listener: str) -> socket.socket:
        return connect(self.address(listener))

    def is_running(self) -> bool:
        return self._process.poll() is None

    def peak_mib(self) -> int:
        """The highest RSS so far."""
        try:
            lines = Path(f"/proc/{self._process.pid}/status").read_text().splitlines()
        except OSError:
            lines = []
        peaks = [int(line.split()[1]) for line in lines if line.startswith("VmHWM:")]
        self._peak_kib = max([self._peak_kib, *peaks])
        return self._peak_kib // KIB

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def log(self) -> str:
        return Path(self._home.name, "log").read_text(errors="replace")


def connect(address: Address) -> socket.socket:
    connection = socket.create_connection(address, WAIT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def transmit(connection: socket.socket, data: bytes) -> None:
    """In one system call. With a timeout, Python needs its global lock for each piece. While other threads copy large
    requests, the pieces would come seconds apart, and the node would close the connection as too slow."""
    if len(data) < 64 * KIB:
        connection.sendall(data)
        return
    timeout = connection.gettimeout()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("ll", WAIT_SECONDS, 0))
    connection.settimeout(None)
    try:
        connection.sendall(data)
    finally:
        connection.settimeout(timeout)


def receive(connection: socket.socket, count: int) -> bytes:
    """Exactly so many bytes."""
    data = bytearray()
    while len(data) < count:
        piece = connection.recv(min(count - len(data), MIB))
        if not piece:
            raise ConnectionError("the node closed the connection")
        data += piece
    return bytes(data)


def is_closed_after(connection: socket.socket, data: bytes) -> bool:
    """Sends, and tells whether the node closes the connection without a response."""
    try:
        connection.sendall(data)
        return not connection.recv(1)
    except ConnectionError:
        return True


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise AssertionError(f"{what}: {found!r}, and not {wanted!r}")
