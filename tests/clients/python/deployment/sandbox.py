"""What the programs of this directory share: commands, waits and HTTP. They run in namespaces of their own, so they can
use fixed ports and addresses, and all that they start ends with them."""

import base64
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
import traceback
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[3]
CHART = REPOSITORY / "packaging/helm/thetis"
HOME = Path.cwd()
WAIT_SECONDS = 300
LOG_LINES_SHOWN = 25
CONTAINER_LOGS = ["log/pods/*/*/*.log", "lib/containers/overlay-containers/*/userdata/ctr.log"]


@dataclass(frozen=True)
class Network:
    """The address of the machine, and the ranges of Kubernetes. All are reserved for documentation."""

    machine: str
    pods: str
    services: str


IPV4 = Network("192.0.2.1", "203.0.113.0/24", "198.51.100.0/24")
IPV6 = Network("2001:db8::1", "2001:db8:1::/64", "2001:db8:2::/112")


def manual(page: str, text: str) -> str:
    """The first code block of a page that contains the text."""
    blocks = re.findall(r"(?ms)^```\w+\n(.*?)^```", (REPOSITORY / "docs" / page).read_text())
    found = [block for block in blocks if text in block]
    assert found, f"no block of {page} contains {text!r}"
    return found[0]


def attempt(line: str) -> subprocess.CompletedProcess[str]:
    command = ["bash", "-e", "-o", "pipefail", "-c", line]
    return subprocess.run(command, input="", capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)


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


def until[T](what: str, ask: Callable[[], T]) -> T:
    began = time.monotonic()
    while not (answer := ask()):
        assert time.monotonic() - began < WAIT_SECONDS, f"waited in vain until {what}"
        time.sleep(0.5)
    print(f"{what}: after {time.monotonic() - began:.1f} s")
    return answer


def http(url: str, method: str = "GET", body: object = None, headers: dict[str, str] | None = None) -> tuple[int, str]:
    """Returns the status 0 if there is no response. It does not verify certificates."""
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


def make_parent_chart() -> None:
    """Writes the chart `parent`, which has this chart twice: as `thetis` and as `second`."""
    shutil.copytree(CHART, "parent/charts/thetis")
    dependency = {"name": "thetis", "version": "*"}
    second = dependency | {"alias": "second", "condition": "second.enabled"}
    dependencies = [dependency | {"condition": "thetis.enabled"}, second]
    chart = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": dependencies}
    Path("parent/Chart.yaml").write_text(json.dumps(chart))
    Path("parent/values.yaml").write_text(json.dumps({"global": {"team": "sales"}, "second": {"enabled": False}}))


def show_logs() -> None:
    logs = list(HOME.glob("*.log"))
    # Only under machine.py is /var the test's own.
    if os.getppid() == 1:
        logs += [log for pattern in CONTAINER_LOGS for log in Path("/var").glob(pattern)]
    for log in sorted(logs):
        print(f"--- {log}", *log.read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)


@contextmanager
def sandbox() -> Iterator[None]:
    """Sets up the network. Ends the program afterwards; after a failure, with the ends of all logs."""
    assert not run("ip route show table all"), "start this through its test in tests/e2e, which makes the namespaces"
    path = os.environ["PATH"]
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(HOME))
    os.umask(0o022)
    run("ip link set lo up")
    run("ip link add name machine up type bridge")
    run(f"ip address add {IPV4.machine} dev machine")
    run(f"ip address add {IPV6.machine} dev machine nodad")
    # The threads of client libraries may still run, and must not meet an interpreter that shuts down.
    try:
        yield
        os._exit(0)
    finally:
        show_logs()
        traceback.print_exc()
        os._exit(1)
