"""The servers of a case as it sees them: their clients, `thetis link`, and faults."""

import json
import os
import re
import shlex
import subprocess
import urllib.error
import urllib.request
from functools import cached_property
from pathlib import Path

import pulsar

from direct_http import direct
from programs.kafka import Kafka
from programs.process import REPOSITORY, Process
from programs.waiting import PATIENCE_S, eventually


def order(*words):
    print("servers:", *words)
    input()


def http(method, url, body=None, headers=None):
    """The status, and the JSON or text of the response."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"} | (headers or {}), method=method)
    try:
        response = direct.open(request, timeout=PATIENCE_S)
    except urllib.error.HTTPError as error:
        response = error
    text = response.read().decode()
    return response.status, json.loads(text) if text.startswith(("{", "[")) else text


class Site:
    def __init__(self, name, nodes, program):
        self.name, self.nodes, self.program = name, nodes, program
        self.flags = []
        # Kept until the process ends: a closed client's threads may still run, and destroying it does not wait for them.
        self.pulsar_clients = []
        self.bootstrap = self.all("kafka")

    @property
    def registry(self):
        return f"http://{self.nodes[0]['registry']}"

    def all(self, listener):
        return ",".join(node[listener] for node in self.nodes)

    @cached_property
    def kafka(self):
        return Kafka(self.bootstrap)

    def pulsar(self):
        logger = pulsar.FileLogger(pulsar.LoggerLevel.Error, os.devnull)
        client = pulsar.Client(f"pulsar://{self.all('pulsar')}", operation_timeout_seconds=PATIENCE_S, logger=logger)
        self.pulsar_clients.append(client)
        return client

    def command(self, *arguments):
        environment = os.environ | {"THETIS_ADMIN": self.all("admin"), "THETIS_SERVER": self.bootstrap}
        command = [self.program, *map(str, arguments), *self.flags]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def thetis(self, *arguments):
        done = self.command(*arguments)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def refuses(self, words, *arguments):
        done = self.command(*arguments)
        assert done.returncode != 0 and words in done.stdout + done.stderr, f"{arguments}: {done}"
        return done.stdout + done.stderr

    def link(self, *arguments):
        return json.loads(self.thetis("link", *arguments, "--json"))

    def topics(self, link):
        return {it["topic"]: it for it in self.link("status", link)["topics"]}

    def await_copy(self, link, ends):
        """Waits until the partitions of some topics have these ends."""

        def found():
            topics = self.topics(link)
            return {name: [it["end"] for it in topics.get(name, {}).get("partitions", [])] for name in ends}

        eventually(f"{link} has caught up", found, ends)

    def health(self):
        return self.command("health").stdout

    def order(self, act, *indexes):
        order(act, self.name, *(indexes or range(len(self.nodes))))


class Sites:
    def __init__(self, setup):
        self.directory = Path(setup["directory"])
        self.program, self.seed = setup["thetis"], setup["seed"]
        self.east, self.west = (
            Site(name, setup["sites"][name], self.program) if name in setup["sites"] else None
            for name in ["east", "west"]
        )
        self.apache = Kafka(",".join(setup["apache"])) if setup["apache"] else None
        self.processes = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()

    def spawn(self, name, command):
        process = Process(command, self.directory / f"{len(self.processes)}-{name}.log")
        self.processes.append(process)
        return process

    def manual(self, page):
        return Manual(self, page)


class Manual:
    """The commands of a page, which a case runs in their order."""

    def __init__(self, sites, page):
        self.sites = sites
        text = (REPOSITORY / "docs/operations" / page).read_text()
        for site in filter(None, [sites.east, sites.west]):
            text = text.replace(f"{site.name}.example:9600", site.all("admin"))
            text = text.replace(f"{site.name}.example:9092", site.bootstrap)
        text = text.replace("kafka.example:9092", sites.apache.bootstrap if sites.apache else "")
        blocks = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
        self.left = [shlex.split(line) for block in blocks for line in block.splitlines() if line.strip()]

    def run(self, words):
        """Runs the next command, which begins with these words."""
        command = self.left.pop(0)
        assert " ".join(command).startswith(f"thetis {words}"), command
        output = self.sites.west.thetis(*command[1:])
        print(f"$ {' '.join(command)}\n{output}")
        return output
