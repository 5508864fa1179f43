"""Runs the container commands of the installation guide under Podman, and uses the nodes through published ports."""

import json
from pathlib import Path

from clients import TOPIC, Load, subscribe
from engine import ARCHIVE, IMAGE, inspect, set_up_podman
from sandbox import http, manual, refused, run, sandbox, until

GUIDE = "operations/install.md"
KAFKA, PULSAR, REGISTRY = "127.0.0.1:9092", "127.0.0.1:6650", "http://127.0.0.1:8081"


def check_manifests() -> None:
    """Docker may read another manifest than Podman; both must lead to the same image."""
    (docker,) = json.loads(run(f"tar -xOf {ARCHIVE} manifest.json"))
    (loaded,) = json.loads(run(f"podman image inspect {IMAGE}"))
    assert docker["Config"] == f"blobs/sha256/{loaded['Id']}" and IMAGE in docker["RepoTags"], docker
    assert docker["Layers"] == [f"blobs/{layer.replace(':', '/')}" for layer in loaded["RootFS"]["Layers"]], docker


def await_ready(container: str) -> None:
    def is_ready() -> bool:
        assert inspect(container)["State"]["Running"], f"{container} has ended"
        return "ready" in run(f"docker logs {container}")

    until(f"{container} is ready", is_ready)


def use(container: str, kafka: str, pulsar: str) -> Load:
    await_ready(container)
    load = Load({"bootstrap.servers": kafka})
    load.await_progress()
    load.finish()
    load.check(kafka)
    subscribe(f"pulsar://{pulsar}")
    # Both clients have reached this container, and no other.
    assert len(run(f"docker exec {container} thetis consume {TOPIC}").split()) == load.acknowledged
    assert "audit" in run(f"docker exec {container} thetis subscription list")
    return load


def use_random_ports() -> None:
    run(manual(GUIDE, "--advertised-from"))
    kafka, pulsar = (run(f"docker port thetis-test {port}").strip() for port in (9092, 6650))
    use("thetis-test", kafka, pulsar)
    run("echo hello | docker exec --interactive thetis-test thetis produce greetings")
    run("docker stop thetis-test")


def use_server() -> None:
    commands = manual(GUIDE, "docker load")
    run(commands)
    load = use("thetis", KAFKA, PULSAR)
    run(manual(GUIDE, "docker exec"))
    until("the registry responds", lambda: http(f"{REGISTRY}/subjects") == (200, "[]"))
    # Meanwhile this server has the usual ports, and would get the clients of a wrong address.
    use_random_ports()

    run("docker stop --time 120 thetis")
    assert inspect("thetis")["State"]["ExitCode"] == 0
    run("docker rm thetis")
    run(commands[commands.index("docker run") :])
    await_ready("thetis")
    load.check(KAFKA)
    run("docker stop thetis")


def use_demo() -> None:
    run(manual(GUIDE, "--name thetis-demo"))
    until("the console responds", lambda: "<html" in http("http://127.0.0.1:9600/", headers={"Accept": "text/html"})[1])
    until("the demo has topics", lambda: '"orders"' in http("http://127.0.0.1:9600/api/v1/topics")[1])
    until("the demo has schemas", lambda: "-value" in http(f"{REGISTRY}/subjects")[1])
    use("thetis-demo", KAFKA, PULSAR)
    run("docker stop thetis-demo")


def use_directory_of_the_host() -> None:
    Path("data").mkdir()
    options = f"--network none --volume ./data:/data {IMAGE}"
    refused(f"docker run --rm {options}", "chown -R 65532:65532")
    refused(f"docker run --rm --user 1000:0 {options}", "chown -R 1000:0")
    run(f"chown -R 65532:65532 data && docker run --detach --name owner --read-only --cap-drop ALL {options}")
    await_ready("owner")


with sandbox():
    set_up_podman()
    use_server()
    use_demo()
    use_directory_of_the_host()
    check_manifests()
