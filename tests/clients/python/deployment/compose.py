"""Follows the guide to the Compose file with Docker Compose on Podman, and kills the nodes under load."""

import json
import os
import threading
import time
from pathlib import Path

from clients import TOPIC, Load, is_whole, subscribe
from engine import ARCHIVE, SOCKET, inspect, set_up_podman
from sandbox import attempt, http, manual, run, sandbox, start, until

CONTAINERS = {f"thetis-{number}": f"thetis-thetis-{number}-1" for number in (1, 2, 3)}
ADMINS = [f"127.0.0.1:{port}" for port in (9600, 9601, 9602)]


def trigger_health_checks() -> None:
    """Podman leaves this timer to systemd."""
    while True:
        time.sleep(5)
        for container in CONTAINERS.values():
            attempt(f"podman healthcheck run {container}")


def await_whole(load: Load) -> None:
    until("the cluster is whole", lambda: is_whole(ADMINS))
    load.await_progress()


def kill(*services: str) -> None:
    run(f"docker compose stop --timeout 0 {' '.join(services)}")
    assert all(inspect(CONTAINERS[service])["State"]["ExitCode"] == 137 for service in services)


def use_inner_network(load: Load) -> None:
    run(f"docker compose exec thetis-1 thetis topic list --server thetis-2:9092 | grep {TOPIC}")
    with Path("/etc/hosts").open("a") as hosts:
        for service, container in CONTAINERS.items():
            print(inspect(container)["NetworkSettings"]["Networks"]["thetis_default"]["IPAddress"], service, file=hosts)
    load.check("thetis-2:9092")
    subscribe("pulsar://thetis-3:6650")


def main() -> None:
    set_up_podman()
    start("podman", ["podman", "system", "service", "--time=0", f"unix://{SOCKET}"])
    until("Podman serves Docker's API", SOCKET.exists)
    run(f"docker load --input {ARCHIVE}")
    threading.Thread(target=trigger_health_checks, daemon=True).start()
    run(manual("operations/kubernetes.md", "docker compose up"))
    os.chdir("packaging/compose")
    until("the cluster has formed", lambda: is_whole(ADMINS))
    load = Load({"bootstrap.servers": "127.0.0.1:9092"})
    load.await_progress()
    for port in (8081, 8082, 8083):
        until("the registry responds", lambda port=port: http(f"http://127.0.0.1:{port}/subjects") == (200, "[]"))

    nodes = json.loads(http(f"http://{ADMINS[0]}/cluster")[1])["nodes"]
    leader = next(node["kafka"].split(":")[0] for node in nodes if node["node"] in load.leaders())
    kill(leader)
    load.await_progress()
    run(f"docker compose start {leader}")
    await_whole(load)

    kill(*CONTAINERS)
    run("docker compose down")
    assert not run("docker ps --all --quiet")
    run("openssl rand -hex 32 > cluster.secret && docker compose up --wait")
    await_whole(load)

    load.finish()
    load.check("127.0.0.1:9094")
    use_inner_network(load)
    run("docker compose down --volumes")
    assert not run("docker volume ls --quiet")


with sandbox():
    main()
