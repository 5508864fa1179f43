"""The nodes of both sites, with their settings, disks, certificates and clock. Needs a network and mounts of its own."""

import base64
import json
import os
import ssl
import subprocess
import time
from http.client import HTTPException, HTTPSConnection
from urllib.parse import quote

from programs.process import REPOSITORY
from programs.waiting import PATIENCE_S

PASSWORD = "a-year-in-an-hour"
TOKEN_SECRET = "s" * 32
DAY_MS = 86_400_000
# With less than 1 GiB free, a node holds no records for a link.
DISK_BYTES = 2 << 30
EAST = {"one": "127.0.0.1", "two": "127.0.0.2", "three": "127.0.0.3"}
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"

# These periods are timed by the monotonic clock, which cannot run faster without ending leases and elections.
SHORTER = {
    "maintenance.interval": "2s",
    "table.upkeep_interval": "2s",
    "table.orphan_age": "10s",
    "kafka.transactional_id_expiration": "1m",
    "kafka.session_lifetime": "1m",
    "group.offsets_retention": "1m",
    "group.rebalance_delay": "0ms",
}
# A light load would need most of the year to fill these once.
SMALLER = {"journal.file_bytes": "1MiB", "objects.cache": "1MiB", "kafka.internal_partitions": 6}


class Unavailable(Exception):
    """A request has failed in a way that a change of leaders can explain."""


def until(what, probe):
    """Waits for a true result, and returns it. A probe may also assert, to say what it has found instead."""
    deadline, found = time.monotonic() + PATIENCE_S, None
    while time.monotonic() < deadline:
        try:
            if found := probe():
                return found
        except (Unavailable, AssertionError) as error:
            found = error
        time.sleep(0.4)
    raise TimeoutError(f"waited in vain until {what}: {found}")


def run(command):
    done = subprocess.run(command.split(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"


class Node:
    def __init__(self, sites, name, host):
        self.sites, self.name, self.host = sites, name, host
        self.site = "east" if name in EAST else "west"
        self.data, self.process = sites.directory / name, None
        self.data.mkdir()
        self.new_disk()

    def new_disk(self):
        if self.data.is_mount():
            run(f"umount {self.name}")
        run(f"mount -t tmpfs -o size={DISK_BYTES} tmpfs {self.name}")

    def resize_disk(self, size=DISK_BYTES):
        run(f"mount -o remount,size={size} {self.name}")

    def certify(self, lapse_day):
        for file, ca in [(self.name, "ca"), (f"{self.name}-server", "server-ca")]:
            run(
                f"openssl req -x509 {NEW_KEY} -subj /CN={self.name} -CA {ca}.pem -CAkey {ca}.key -days {lapse_day} "
                f"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{self.host} -keyout new.key -out new.pem"
            )
            for kind in ["key", "pem"]:
                os.replace(f"new.{kind}", f"{file}.{kind}")

    def settings(self):
        """What overrides production.toml."""
        settings = {
            "data.dir": self.data,
            "objects.url": f"file://{self.sites.directory}/buckets/{self.site}",
            "access.admin_file": "admin.txt",
            "access.super_users": "User:visitor",
            "cluster.join": ",".join(f"{it.host}:9300" for it in self.sites.nodes if it.site == self.site),
            "cluster.rack": self.name,
            "cluster.tls_ca_file": "ca.pem",
            "cluster.advertised": "listen",
            "kafka.advertised": "listen",
            "pulsar.tls_listen": f"{self.host}:6651",
            "pulsar.http_listen": f"{self.host}:8080",
            "pulsar.token_secret_file": "token-secret",
            "pulsar.authenticate": "true",
            "registry.authenticate": "true",
        }
        for section, port in {"cluster": 9300, "kafka": 9092, "admin": 9600, "registry": 8081, "pulsar": 6650}.items():
            file = self.name if section == "cluster" else f"{self.name}-server"
            settings[f"{section}.listen"] = f"{self.host}:{port}"
            settings[f"{section}.tls_certificate_file"] = f"{file}.pem"
            settings[f"{section}.tls_key_file"] = f"{file}.key"
        if self.site == "west":
            settings["topic.min_insync_replicas"] = 1
        return settings | SHORTER | SMALLER

    def start(self):
        variables = {f"THETIS_{key.upper().replace('.', '_')}": str(value) for key, value in self.settings().items()}
        variables |= {
            "LD_PRELOAD": self.sites.faketime,
            "FAKETIME_TIMESTAMP_FILE": "clock",
            # All nodes then read the file at the same full second.
            "FAKETIME_CACHE_DURATION": "0",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
            "TEST_THETIS_TRUSTS_CLOCK": "1",
        }
        command = [self.sites.program, "--config", REPOSITORY / "packaging/production.toml", "serve"]
        with open(f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=log, text=True)
        assert "ready\n" in self.process.stdout, f"node {self.name} did not start"

    def stop(self, signal):
        process, self.process = self.process, None
        process.send_signal(signal)
        process.wait(PATIENCE_S)

    def request(self, method, path, body=None):
        login = base64.b64encode(f"admin:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        connection = HTTPSConnection(self.host, 9600, timeout=60, context=self.sites.tls)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, HTTPException) as error:
            raise Unavailable(f"{self.name}: {path}: {error!r}") from error
        finally:
            connection.close()

    def api(self, method, path, body=None):
        status, text = self.request(method, f"/api/v1/{path}", body)
        found = json.loads(text or "{}")
        if status >= 500 or found.get("unanswered"):
            raise Unavailable(f"{self.name}: {method} {path}: {text}")
        assert status < 300, f"{self.name}: {method} {path}: {text}"
        return found

    def items(self, path):
        page = self.api("GET", f"{path}?limit=1000")
        assert not page["next_cursor"], f"{self.name} has over 1000 {path}"
        return page["items"]

    def logs(self, topic):
        logs = [it.get("log") for it in self.items(f"topics/{quote(topic, '')}/partitions")]
        assert all(logs), f"a partition of {topic} has no leader"
        return logs

    def problems(self):
        return json.loads(self.request("GET", "/health")[1]).get("problems", [])

    def await_fault(self, code):
        until(f"node {self.name} reports {code}", lambda: any(it["code"] == code for it in self.problems()))


class Sites:
    """Three nodes in the east and one in the west. All files are in `directory`, which is the current one."""

    def __init__(self, program, faketime, directory):
        self.program, self.faketime, self.directory = program, faketime, directory
        run("ip link set lo up")
        # A killed process leaves libfaketime's files there.
        run("mount -t tmpfs tmpfs /dev/shm")
        os.mkdir("buckets")
        run("mount -t tmpfs tmpfs buckets")
        (directory / "admin.txt").write_text(f"admin:{PASSWORD}")
        (directory / "token-secret").write_text(TOKEN_SECRET)
        for ca in ["ca", "server-ca"]:
            usage = "-addext keyUsage=keyCertSign"
            run(f"openssl req -x509 {NEW_KEY} {usage} -days 3650 -subj /CN={ca} -keyout {ca}.key -out {ca}.pem")
        self.tls = ssl.create_default_context(cafile="server-ca.pem")
        self.nodes = [Node(self, name, host) for name, host in (EAST | {"west": "127.0.0.4"}).items()]
        self.one, self.two, self.three, self.west = self.nodes
        self.east = self.nodes[:3]
        self.set_day(0)

    def set_day(self, day):
        self.day = day
        (self.directory / "clock.next").write_text(f"+{day}d\n")
        os.replace("clock.next", "clock")

    def now_ms(self):
        return int(time.time() * 1000) + self.day * DAY_MS

    def await_date(self):
        """A session lasts half a day from the time that the node works with."""
        for node in self.nodes:
            until("the day has begun", lambda it=node: it.api("POST", "session")["expires_ms"] > self.now_ms())

    def await_copy(self):
        def ends(node, topic):
            return [it["end"] for it in node.logs(topic)]

        # On a busy machine the link may pause for minutes before it looks for new topics.
        until("the link has copied the topics", lambda: self.west.api("POST", "links/east/sync") is not None)
        for topic in [it["name"] for it in self.one.items("topics") if it["name"][0] != "_"]:
            until(f"{topic} is copied", lambda it=topic: ends(self.west, it) == ends(self.one, it))

    def await_whole(self):
        def is_whole():
            cluster = self.one.api("GET", "cluster")
            assert len(cluster["nodes"]) == 3 and not cluster["moves_pending"], cluster
            for shard in cluster["shards"]:
                # That of a replaced node may stay for days, so it is left to the sizes.
                assert shard["home"] in (shard["owner"], None), shard
                assert len(shard["copies"]) == 3, shard
            # Only now, because a shard that has just returned home is not open yet.
            faults = [it for node in self.nodes for it in node.problems() if it["severity"] != "warning"]
            assert not faults, faults
            return True

        until("both sites are whole", is_whole)
