"""Stands in for a container engine. The program that uses it is the first process of new namespaces, so its ports and
mounts are its own, and all that it starts ends with it. Each container has its own address on a bridge."""

import base64
import itertools
import json
import os
import shlex
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[3]
CHART = REPOSITORY / "packaging/helm/thetis"
HOME, SERVER, *TOOLS = (Path(argument).resolve() for argument in sys.argv[1:])
WAIT_SECONDS = 150
LOG_LINES_SHOWN = 25

# As xtask/src/package/image.rs makes the image.
IMAGE_USER = 65532
IMAGE_ENVIRONMENT = {
    "PATH": "/usr/bin",
    "THETIS_DATA_DIR": "/data",
    "THETIS_KAFKA_LISTEN": "0.0.0.0:9092",
    "THETIS_KAFKA_ADVERTISED": "localhost:9092",
}


def attempt(line: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(shlex.split(line), capture_output=True, text=True, check=False)


def run(line: str) -> str:
    done = attempt(line)
    assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
    return done.stdout


def refused(line: str, reason: str) -> None:
    done = attempt(line)
    assert done.returncode != 0 and reason in done.stderr, f"{line}: {done.stderr}"


def start(name: str, command: list[str]) -> subprocess.Popen[bytes]:
    with open(f"{name}.log", "ab") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def until(what: str, ask: Callable[[], T]) -> T:
    began = time.monotonic()
    while not (answer := ask()):
        assert time.monotonic() - began < WAIT_SECONDS, f"waited in vain until {what}"
        time.sleep(0.2)
    print(f"{what}: after {time.monotonic() - began:.1f} s")
    return answer


def http(url: str, method: str = "GET", body: object = None, headers: dict[str, str] | None = None) -> tuple[int, str]:
    """Returns the status 0 if there is no response. Like a kubelet's probe, it does not verify certificates."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, headers or {}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60, context=context) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def basic(login: str) -> dict[str, str]:
    return {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}


def make_certificate(names: list[str]) -> None:
    """Writes ca.crt, and tls.crt with tls.key for these host names."""
    new = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    Path("extensions").write_text("subjectAltName=" + ",".join(f"DNS:{name}" for name in names))
    run(f"openssl req -x509 {new} -subj /CN=authority -keyout ca.key -out ca.crt")
    run(f"openssl req {new} -subj /CN=node -keyout tls.key -out tls.csr")
    run("openssl x509 -req -in tls.csr -CA ca.crt -CAkey ca.key -days 30 -extfile extensions -out tls.crt")


def publish(addresses: dict[str, str]) -> None:
    """Replaces the host names that resolve. The file is mounted and in use, so it is overwritten and never empty."""
    lines = "".join(f"{address} {name}\n" for name, address in ({"localhost": "127.0.0.1"} | addresses).items())
    with open("hosts", "r+") as hosts:
        hosts.write(lines.ljust(4000))


@contextmanager
def sandbox() -> Iterator[None]:
    """Sets up the network. Ends the program afterwards; after a failure, with the ends of all logs."""
    assert os.getpid() == 1, "start this through tests/e2e/deployment.rs, which makes the namespaces"
    path = ":".join([*map(str, TOOLS), os.environ["PATH"]])
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(HOME))
    os.umask(0o022)
    os.chdir(HOME)
    Path("hosts").touch()
    publish({})
    Path("nsswitch.conf").write_text("hosts: files\n")
    run("mount --bind hosts /etc/hosts")
    run("mount --bind nsswitch.conf /etc/nsswitch.conf")
    run("mount -t tmpfs tmpfs /run")
    run("ip link set lo up")
    # Without an address of its own, a bridge changes its address when containers come and go.
    run("ip link add name bridge0 address 02:00:00:00:00:01 up type bridge")
    run("ip address add 192.0.2.1/24 dev bridge0")
    run("ip address add 2001:db8::1/64 dev bridge0 nodad")
    try:
        yield
    except BaseException:
        for log in sorted(HOME.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)
        raise
    # The threads of client libraries may still run, and must not meet an interpreter that shuts down.
    os._exit(0)


def volume(name: str) -> Path:
    """A directory that outlives containers, and begins like a new file system."""
    path = HOME / "volumes" / name
    (path / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
    os.chown(path, 0, IMAGE_USER)
    path.chmod(0o2775)
    return path


@dataclass(frozen=True)
class Network:
    """A container has either an IPv4 or an IPv6 address. `prepare` gets the name of its namespace before it starts."""

    is_ipv6: bool = False
    prepare: Callable[[str], None] | None = None


IPV4 = Network()


class Container:
    """The server as the image runs it, at an address that no container had before."""

    numbers = itertools.count(2)

    def __init__(
        self,
        name: str,
        arguments: list[str],
        environment: dict[str, str],
        mounts: dict[str, Path],
        kind: Network = IPV4,
    ) -> None:
        number = next(self.numbers)
        self.address = f"2001:db8::{number}" if kind.is_ipv6 else f"192.0.2.{number}"
        self.host = f"[{self.address}]" if kind.is_ipv6 else self.address
        subnet = f"{self.address}/64 nodad" if kind.is_ipv6 else f"{self.address}/24"
        network = f"container{number}"
        run(f"ip netns add {network}")
        run(f"ip link add name {network} master bridge0 up type veth peer name eth0 netns {network}")
        for step in (f"address add {subnet} dev eth0", "link set eth0 up", "link set lo up"):
            run(f"ip -netns {network} {step}")
        if kind.prepare:
            kind.prepare(network)
        mounts = mounts | {"/usr/bin/thetis": SERVER}
        plan = {"user": IMAGE_USER, "environment": IMAGE_ENVIRONMENT | environment, "mounts": mounts}
        self.enter = ["nsenter", f"--net=/run/netns/{network}", "unshare", "--mount"]
        self.enter += [sys.executable, str(HERE / "enter.py"), json.dumps(plan, default=str)]
        self.process = start(name, [*self.enter, "thetis", *arguments])

    def execute(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        return attempt(shlex.join(self.enter + command))
