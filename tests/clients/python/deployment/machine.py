"""Runs a program of this directory on a machine of its own, where it may start container engines and a kubelet.

The machine has its own namespaces of every kind, its own cgroups and its own root directory, and no network device that
leads out. Its root user has no privileges outside, so an engine cannot change the kernel's settings. It sees the tools
and the checkout at their usual paths, and cannot write to them. Nothing of it remains when this program ends.
"""

import argparse
import contextlib
import ctypes
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

from sandbox import CHART, HERE, REPOSITORY

FIRST_USER, USERS = 1_000_000, 65_536
NOT_ROOT = 77
CGROUPS = Path("/sys/fs/cgroup")
IS_CGROUP_V2 = (CGROUPS / "cgroup.controllers").exists()
CLONE_NEWNS, CLONE_NEWUSER, PR_SET_PDEATHSIG = 0x2_0000, 0x1000_0000, 1
# Not every build of Python has functions for these calls.
SYS_PIDFD_OPEN, SYS_PIDFD_SEND_SIGNAL = 434, 424
LIBC = ctypes.CDLL(None, use_errno=True)
ENDINGS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
NEEDS = "the container tests need user namespaces, overlayfs and writable cgroups; run them outside of any container"


def unshare(kind: int) -> None:
    if LIBC.unshare(kind) != 0:
        raise OSError(f"could not make a namespace: {os.strerror(ctypes.get_errno())}")


def mount(kind: str, target: str, options: str = "rw") -> None:
    Path(target).mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-t", kind, "-o", options, kind, target], check=True)


def show(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-o", "bind,ro", source, target], check=True)


def hand_over(path: Path) -> None:
    subprocess.run(["chown", "-hR", f"{FIRST_USER}:{FIRST_USER}", path], check=True)


def hierarchies() -> dict[str, Path]:
    """This process's cgroups of version 1, by the mount option of their hierarchy."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {kind: CGROUPS / kind.removeprefix("name=") / path.lstrip("/") for _, kind, path in lines if kind}


def enter_cgroup(group: Path) -> None:
    group.mkdir()
    for name in ("cpuset.cpus", "cpuset.mems"):
        if not IS_CGROUP_V2 and (group / name).exists():
            (group / name).write_text((group.parent / name).read_text())
    # By default, all of its processes together would get as much CPU as one thread of another test.
    for name, weight in (("cpu.shares", 8 * 1024), ("cpu.weight", 8 * 100)):
        if (group / name).exists():
            (group / name).write_text(str(weight))
    hand_over(group)
    (group / "cgroup.procs").write_text("0")


def remove_cgroup(group: Path) -> None:
    """The kernel refuses until the last process has ended."""
    deadline = time.monotonic() + 60
    while group.exists():
        assert time.monotonic() < deadline, f"{group} still has processes"
        for directory, _, _ in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(directory)
        time.sleep(0.05)


def write_files(options: argparse.Namespace) -> None:
    for directory in ("etc/ssl", "dev", "run", "tmp", "var/lib", "var/log", "var/tmp", "outside", "test"):
        Path(directory).mkdir(parents=True)
    for name in ("bin", "sbin", "lib", "lib64"):
        Path(name).symlink_to(f"usr/{name}")
    Path("var/run").symlink_to("../run")
    for name in ("passwd", "group", "os-release", "ld.so.cache", "ssl/openssl.cnf"):
        shutil.copy(f"/etc/{name}", f"etc/{name}")
    shutil.copytree("/etc/alternatives", "etc/alternatives", symlinks=True)
    Path("etc/hosts").write_text("127.0.0.1 localhost\n")
    Path("etc/resolv.conf").touch()
    Path("etc/machine-id").write_text(secrets.token_hex(16))
    # Installing the package would make these links.
    Path("test/bin").mkdir()
    for name in ("iptables", "ip6tables"):
        for suffix in ("", "-save", "-restore"):
            Path("test/bin", name + suffix).symlink_to("/usr/sbin/xtables-nft-multi")
    shutil.copytree(REPOSITORY / "packaging", "test/packaging")
    for source, target in options.file:
        Path("test", target).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, Path("test", target))


def enter_root(root: Path, options: argparse.Namespace) -> None:
    unshare(CLONE_NEWNS)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["mount", "--bind", root, root], check=True)
    os.chdir(root)
    root.chmod(0o755)
    write_files(options)
    hand_over(root)
    layers = [Path(f"layers/{number}") for number in range(len(options.unpacked))]
    for unpacked, layer in zip(options.unpacked, layers, strict=True):
        show(unpacked / "usr", layer)
    mount("overlay", "usr", f"lowerdir={':'.join(map(str, layers))}:/usr")
    mount("proc", "proc")
    mount("sysfs", "sys")
    subprocess.run(["mount", "--rbind", "/dev", "dev"], check=True)
    mount("tmpfs", "dev/shm")
    # The directories above these are new, so it does not matter who may enter the real ones.
    for path in (Path(sys.base_prefix), Path(sys.prefix), HERE, CHART, REPOSITORY / "docs", *options.programs):
        if path != Path("/usr"):
            show(path, path.relative_to("/"))
    subprocess.run(["pivot_root", ".", "outside"], check=True)
    subprocess.run(["umount", "--lazy", "/outside"], check=True)
    os.chdir("/test")


def boot_script() -> str:
    """What the first process does: only there do /sys and the cgroups show the new namespaces."""
    lines = ["hostname machine", "mount -t sysfs sysfs /sys"]
    if IS_CGROUP_V2:
        # A cgroup that has processes cannot pass controllers on.
        lines += [f"mount -t cgroup2 cgroup2 {CGROUPS}", f"mkdir {CGROUPS}/init"]
        lines += [f"echo 0 > {CGROUPS}/init/cgroup.procs"]
    else:
        lines += [f"mount -t tmpfs -o mode=755 tmpfs {CGROUPS}"]
        for kind in hierarchies():
            lines += [f"mount --mkdir -t cgroup -o {kind} cgroup {CGROUPS / kind.removeprefix('name=')}"]
    return "\n".join([*lines, "mount --make-rshared /", 'exec unshare --pid --kill-child --mount-proc "$@"'])


def boot(root: Path, groups: list[Path], options: argparse.Namespace) -> None:
    os.umask(0o022)
    os.environ["PATH"] = "/usr/sbin:/usr/bin"
    for group in groups:
        enter_cgroup(group)
    enter_root(root, options)
    unshare(CLONE_NEWUSER)
    # Only a process outside of the namespace can map its users.
    os.kill(os.getpid(), signal.SIGSTOP)
    os.setgroups([])
    os.setgid(0)
    os.setuid(0)
    path = ":".join(["/test/bin", *map(str, options.programs), os.environ["PATH"]])
    namespaces = ["unshare", "--mount", "--net", "--cgroup", "--ipc", "--uts"]
    program = ["catatonit", "--", sys.executable, "-u", str(HERE / options.program), *options.arguments]
    os.execvpe("unshare", [*namespaces, "sh", "-ec", boot_script(), "sh", *program], {"PATH": path})


def supervise(child: int) -> int:
    """Returns the exit code. The kernel ends all processes of the machine with the first one."""
    process = LIBC.syscall(SYS_PIDFD_OPEN, child, 0)
    if process < 0:
        raise OSError(f"could not open the machine's process: {os.strerror(ctypes.get_errno())}")

    def end(*_signal: object) -> None:
        # It fails only if the process has ended.
        LIBC.syscall(SYS_PIDFD_SEND_SIGNAL, process, signal.SIGKILL, None, 0)

    for ending in ENDINGS:
        signal.signal(ending, end)
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    try:
        if not os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1]):
            sys.exit(NEEDS)
        for kind in ("uid", "gid"):
            Path(f"/proc/{child}/{kind}_map").write_text(f"0 {FIRST_USER} {USERS}")
        os.kill(child, signal.SIGCONT)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    except OSError as error:
        sys.exit(f"{error}: {NEEDS}")
    finally:
        end()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog="All paths outside must be absolute.")
    parser.add_argument("program")
    parser.add_argument("arguments", nargs="*")
    parser.add_argument("--unpacked", type=Path, action="append", required=True, help="Debian packages to add to /usr")
    parser.add_argument("--programs", type=Path, nargs="+", default=[], help="directories to add to the PATH")
    parser.add_argument("--file", nargs=2, action="append", default=[], help="a file, and its relative path inside")
    options = parser.parse_args()
    if os.getuid() != 0:
        return NOT_ROOT
    with tempfile.TemporaryDirectory(prefix="thetis-machine-") as directory:
        root = Path(directory)
        groups = [parent / root.name for parent in ([CGROUPS] if IS_CGROUP_V2 else hierarchies().values())]
        if (child := os.fork()) == 0:
            try:
                boot(root, groups, options)
            finally:
                traceback.print_exc()
                os._exit(1)
        try:
            return supervise(child)
        finally:
            for group in groups:
                remove_cgroup(group)


sys.exit(main())
