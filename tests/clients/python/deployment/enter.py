"""Runs a command as a restricted container would: with a read-only root that has no shell, without privileges, and
without io_uring. `sandbox.py` starts it in a new mount namespace."""

import ctypes
import errno
import json
import os
import struct
import subprocess
import sys
from pathlib import Path

# The libraries are for the debug binary, which is not static. The image has the certificates, too.
SHARED = ["/proc", "/dev", "/etc/hosts", "/etc/nsswitch.conf", "/etc/ssl/certs/ca-certificates.crt", "/lib", "/lib64"]
PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 22, 2
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
FAIL_WITH, ALLOW = 0x0005_0000, 0x7FFF_0000
IO_URING_SETUP = 425


def change_root(mounts: dict[str, str]) -> None:
    root = Path("root")
    root.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", root], check=True)
    for inside, outside in ({path: path for path in SHARED if Path(path).exists()} | mounts).items():
        target = root / inside.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        if Path(outside).is_dir():
            target.mkdir()
        else:
            target.touch()
        subprocess.run(["mount", "--rbind", outside, target], check=True)
    subprocess.run(["mount", "-o", "remount,bind,ro", root], check=True)
    os.chroot(root)
    os.chdir("/data")


def refuse_io_uring() -> None:
    steps = [
        (LOAD, 0, 0, 0),
        (JUMP_IF_EQUAL, 0, 1, IO_URING_SETUP),
        (RETURN, 0, 0, FAIL_WITH | errno.EPERM),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    assert ctypes.CDLL(None).prctl(PR_SET_SECCOMP, ctypes.c_ulong(SECCOMP_MODE_FILTER), program) == 0


def main() -> None:
    plan, command = json.loads(sys.argv[1]), sys.argv[2:]
    refuse_io_uring()
    change_root(plan["mounts"])
    os.setgroups([])
    os.setgid(plan["user"])
    os.setuid(plan["user"])
    os.execve(Path("/usr/bin") / command[0], command, plan["environment"])


main()
