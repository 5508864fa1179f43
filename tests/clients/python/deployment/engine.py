"""Podman on the machine of `machine.py`, under the name `docker`, which the manual uses."""

import json
import re
import resource
import shutil
from pathlib import Path

from sandbox import HOME, Json, run

(ARCHIVE,) = (HOME / "target/dist").glob("*-image.tar.gz")
VERSION = ARCHIVE.name.removeprefix("thetis-").removesuffix("-image.tar.gz")
IMAGE = f"thetis:{VERSION}"
SOCKET = Path("/run/podman.sock")

# Nobody may raise these limits here, and there is no systemd.
FILES_MAX, PROCESSES_MAX = (resource.getrlimit(kind)[1] for kind in (resource.RLIMIT_NOFILE, resource.RLIMIT_NPROC))
SETTINGS = f"""
containers.default_ulimits = ["nofile={FILES_MAX}:{FILES_MAX}", "nproc={PROCESSES_MAX}:{PROCESSES_MAX}"]
containers.pids_limit = 0
containers.log_driver = "k8s-file"
engine.cgroup_manager = "cgroupfs"
engine.events_logger = "file"
engine.runtime = "runc"
network.network_backend = "netavark"
"""
STORAGE = 'storage = {driver = "overlay", graphroot = "/var/lib/containers", runroot = "/run/containers"}'
DOCKER = f"""#!/bin/sh
if [ "$1" = compose ]; then shift; DOCKER_HOST=unix://{SOCKET} exec docker-compose "$@"; fi
exec podman "$@"
"""


def set_up_podman() -> None:
    settings = Path("/etc/containers")
    settings.mkdir()
    (settings / "containers.conf").write_text(SETTINGS)
    (settings / "storage.conf").write_text(STORAGE)
    (settings / "policy.json").write_text(json.dumps({"default": [{"type": "insecureAcceptAnything"}]}))
    Path("bin/docker").write_text(DOCKER)
    Path("bin/docker").chmod(0o755)


def inspect(container: str) -> Json:
    return json.loads(run(f"podman container inspect {container}"))[0]


def make_image(name: str, program: Path, *arguments: str) -> Path:
    """Returns the archive of an image that has only a program and its libraries."""
    root = Path("images", program.name)
    libraries = re.findall(r"(/\S+) \(0x", run(f"ldd {program} || true"))
    for inside, source in ({f"/usr/bin/{program.name}": program} | {path: path for path in libraries}).items():
        target = root / inside.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)
    entry = json.dumps([f"/usr/bin/{program.name}", *arguments])
    run(f"tar -C {root} -c . | podman import --change 'ENTRYPOINT {entry}' - docker.io/library/{name}")
    run(f"podman save --output {root}.tar docker.io/library/{name}")
    return root.with_suffix(".tar")
