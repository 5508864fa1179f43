"""Each route of the HTTP API, the schema registry and the Iceberg catalog, as the table of rights lists them: with the
costliest body, and with responses that are not read."""

import re
from pathlib import Path

import pulsar_frames as pulsar
from node import MIB, Node, expect
from web import api, ask, at_once, await_tables, call, register

RIGHTS = Path(__file__).parents[5] / "docs/reference/rights.md"
NAMES = {"topic": "t", "table": "t", "subject": "t-value", "namespace": "thetis", "partition": "0", "offset": "0"}
# Below half of the connections of the admin listener.
CLIENTS = 24
# As a tree it takes a hundred times its size.
OBJECTS = b'{"schema":"{}","metadata":{"a":[' + b'{"":0},' * (MIB // 7 - 10) + b"0]}}"


def routes(heading: str) -> list[tuple[str, str]]:
    """Those that delete come last."""
    section = next(it for it in RIGHTS.read_text().split("\n## ") if heading in it.splitlines()[0])
    rows = re.findall(r"[|,] `([A-Z,]+) (/\S*)`", section)
    expect(len(rows) > 1, True, f"whether {heading} has routes")
    filled = [(methods, re.sub(r"\{(\w+)\}", lambda it: NAMES.get(it[1], "1"), path)) for methods, path in rows]
    return sorted(
        ((it, path) for methods, path in filled for it in methods.split(",")), key=lambda it: it[0] == "DELETE"
    )


def fill(node: Node) -> None:
    """Makes the responses about the topic `t` large."""
    api(
        node,
        "POST",
        "/topics",
        {"name": "t", "settings": {"thetis.table": "schema", "thetis.table.interval.ms": "200"}},
    )
    fields = [{"name": f"f{it}".ljust(120, "x"), "doc": "d" * 200, "type": "int", "default": 0} for it in range(1_900)]
    for version in range(7):
        schema = {"type": "record", "name": "R", "doc": str(version) * 250_000, "fields": fields[: 1_890 + version]}
        register(node, "t-value", "AVRO", schema)
        api(node, "POST", "/topics/t/records", {"encode": {}, "records": [{"value": "{}", "partition": 0}] * 5})
        await_tables(node)


def try_all(node: Node, listener: str, heading: str, prefix: str = "") -> None:
    for method, path in routes(heading):
        body = OBJECTS if method in ("POST", "PUT", "PATCH") else None
        request = (node, listener, method, prefix + path + "?query=x" * path.endswith("/search"), body)
        statuses = at_once(lambda it: call(*it)[0], [request] * (CLIENTS // 2 if body else CLIENTS))
        expect({it for it in statuses if it >= 500} - {503}, set(), f"the failures of {method} {path}")


def case_api(node: Node) -> None:
    fill(node)
    try_all(node, "admin", "HTTP API")


def case_state(node: Node) -> None:
    def problems(**state: list) -> int:
        return len(api(node, "POST", "/state", {"state": state, "prune": ["all"], "dry_run": True})["problems"])

    users = [{"name": f"u{it}", "password": "p"} for it in range(2_001)]
    expect((problems(user=users[1:]), problems(user=users)), (0, 1), "the problems of the most users, and of more")
    expect(problems(topic=[{"name": f"t{it}"} for it in range(MIB // 20)]), 0, "the problems of the most topics")
    expect(problems(topic=[{"name": "t"}] * (MIB // 20)), 100, "the problems of repeated topics")
    large = [{"name": f"t{it}", "partitions": 1, "settings": {"retention.ms": "30d"}} for it in range(50_000)]
    expect(problems(topic=large), 0, "the problems of a large state")
    for body in [b'{"state":[' + b'{"":0},' * (2 * MIB) + b"0]}", b'{"state":[' + b'{"":0},' * 249_000 + b"0]}"]:
        statuses = at_once(lambda it: call(*it)[0], [(node, "admin", "POST", "/api/v1/state", body)] * 4)
        expect(set(statuses), {400}, "the statuses of the costliest bodies")


def case_registry(node: Node) -> None:
    fill(node)
    try_all(node, "registry", "schema registry")


def case_catalog(node: Node) -> None:
    fill(node)
    try_all(node, "admin", "Iceberg", "/iceberg/v1")


def case_unread_responses(node: Node) -> None:
    fill(node)
    producer = pulsar.Client(node)
    producer.accepted(pulsar.producer("large"), pulsar.PRODUCER_SUCCESS)
    producer.accepted(pulsar.send(bytes(4 * MIB)), pulsar.SEND_RECEIPT)
    encoded = {"encode": {}, "records": [{"value": "{}"}] * 200}
    requests = [
        (200, "registry", "GET", "/schemas"),
        (
            300,
            "pulsar-http",
            "GET",
            "/admin/v2/persistent/public/default/large/examinemessage?initialPosition=earliest&messagePosition=1",
        ),
        (CLIENTS, "admin", "GET", "/iceberg/v1/namespaces/thetis/tables/t"),
        (4, "admin", "POST", "/api/v1/topics/t/encode", encoded),
    ]
    held = [ask(node, *request) for count, *request in requests for _ in range(count)]
    unread = [it.getresponse() for it in held]
    expect({it.status for it in unread} - {429, 503}, {200}, "statuses")
    for _, *request in requests:
        expect(call(node, *request)[0], 200, f"the status of {request[2]} for a client that reads")
