"""Runs the programs of docs/clients/examples against a node with TLS, logins and ACLs, and checks the records.

Arguments: the client's name, and the setup as JSON (see tests/e2e/examples.rs).
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

EXAMPLES = Path(__file__).resolve().parents[3] / "docs/clients/examples"
# The quote and the backslash need escapes in Java's login configuration.
PASSWORD = 'open "sesame\\4711'
ORDERS = [f"customer-{number}: order {number}" for number in (1, 2, 3)]
# Less than the harness allows a driver to be silent.
TIMEOUT_S = 170


def run(command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False, **options)
    assert done.returncode == 0, f"{command} ended with {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def programs(client, setup, directory):
    """Builds a client's examples. Returns the commands of its producer and its consumer."""
    roles = ["producer", "consumer"]
    match client:
        case "python":
            return [[sys.executable, EXAMPLES / f"python/{role}.py"] for role in roles]
        case "pulsar":
            return [[sys.executable, EXAMPLES / f"python/pulsar_{role}.py"] for role in roles]
        case "node":
            return [["node", EXAMPLES / f"node/{role}.js"] for role in roles]
        case "java":
            jars = [*Path(setup["jars"]).glob("kafka-clients-*.jar"), *Path(setup["jars"]).glob("slf4j-api-*.jar")]
            path = ["-cp", ":".join(map(str, [directory, *jars]))]
            run(["javac", "-J-XX:TieredStopAtLevel=1", *path, "-d", directory, *EXAMPLES.glob("java/*.java")])
            return [["java", "-XX:TieredStopAtLevel=1", *path, f"Order{role.title()}"] for role in roles]
        case "go":
            # A first build takes minutes on a busy machine. Each package's name tells the harness that it goes on.
            build = ["go", "build", "-v", "-o", directory, "./..."]
            subprocess.run(build, cwd=EXAMPLES / "go", stderr=sys.stdout, check=True)
            run(["go", "vet", "./..."], cwd=EXAMPLES / "go")
            return [[directory / role] for role in roles]
    raise ValueError(f"unknown client {client}")


def consume(command, environment, count):
    """Waits for `count` records, and stops the consumer. Returns all lines that it printed, sorted."""
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as consumer:
        try:
            lines = [consumer.stdout.readline() for _ in range(count)]
            consumer.terminate()
            lines += consumer.stdout.readlines()
            # The JVM reports the signal even after an orderly shutdown.
            assert consumer.wait() in (0, 128 + signal.SIGTERM), f"{command} ended with {consumer.returncode}"
        finally:
            consumer.kill()
    return sorted(line.rstrip("\n") for line in lines)


def on_alarm(*_):
    raise TimeoutError("an example did not finish")


def main(client, setup):
    directory = Path(setup["directory"])
    producer, consumer = programs(client, setup, directory)
    print("built")
    signal.signal(signal.SIGALRM, on_alarm)
    signal.alarm(TIMEOUT_S)

    environment = {name: value for name, value in os.environ.items() if not name.startswith("THETIS_")}
    environment |= {"KAFKA_BROKERS": setup["kafka"], "PULSAR_URL": f"pulsar+ssl://{setup['pulsar']}"}
    environment["NODE_PATH"] = setup["modules"]
    for protocol in ["KAFKA", "PULSAR"]:
        environment[f"{protocol}_USER"] = "alice"
        environment[f"{protocol}_PASSWORD"] = PASSWORD
        environment[f"{protocol}_CA_FILE"] = str(directory / "certificate")

    def thetis(*arguments, **options):
        over_kafka = ["--server", setup["kafka"], "--tls-ca", directory / "certificate"]
        address = ["--admin", setup["admin"]] if arguments[0] == "acl" else over_kafka
        return run([setup["thetis"], *arguments, *address, "--login", directory / "admin"], env=environment, **options)

    (directory / "password").write_text(PASSWORD)
    thetis("user", "add", "alice", "--password-file", directory / "password")
    thetis("topic", "create", "orders")
    thetis("acl", "add", "--user", "alice", "--topic", "orders", "--operation", "read,write")
    thetis("acl", "add", "--user", "alice", "--group", "billing", "--operation", "read")

    # Pulsar's client would retry a wrong password for 30 s.
    if client != "pulsar":
        wrong = environment | {"KAFKA_PASSWORD": "wrong"}
        refused = subprocess.run(producer, env=wrong, capture_output=True, text=True, check=False)
        assert refused.returncode != 0 and "authentication" in refused.stderr.lower(), refused

    assert run(producer, env=environment) == "wrote 3 records\n"
    stored = thetis("consume", "orders", "--key-separator", ": ").splitlines()
    assert sorted(stored) == ORDERS, stored
    received = consume(consumer, environment, len(ORDERS))
    assert received == ORDERS, received

    # The consumer has committed its position, so its next run prints only the new record.
    (directory / "record").write_text("customer-4: order 4\n")
    thetis("produce", "orders", "--key-separator", ": ", "--file", directory / "record")
    received = consume(consumer, environment, 1)
    assert received == ["customer-4: order 4"], received


if __name__ == "__main__":
    main(sys.argv[1], json.loads(sys.argv[2]))
